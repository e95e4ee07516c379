//! `admin activate` and `admin confirm-clock`

use clap::Args;

use crate::error::{Context, Result};
use crate::output::Field;
use crate::remote::admin;
use crate::session::Session;

const ACTIVATE_NOTES: &str = "\
A server on a backup changes nothing outside itself until this command. Afterwards it applies its
lifecycle rules, writes and deletes on its tiers, replicates, and sends events. That includes what
was changed or deleted on it since its start. The command also accepts the loss of objects that
moved between pools while their drives were copied.

Stop the original for good first. Do not activate a copy on which you have made tests: restore again.";

#[derive(Args, Debug)]
#[command(after_help = ACTIVATE_NOTES)]
pub(crate) struct Activate {
    alias: String,
}

impl Activate {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let alias = &self.alias;
        let result = session.remote(alias)?.json(&admin::call("POST", "activate"));
        let result = result.context(|| format!("cannot activate `{alias}`"))?;
        let text = match result["wasCopy"] == true {
            true => format!("Activated `{alias}`. It now replaces the original."),
            false => format!("`{alias}` is already active."),
        };
        session.output.success(result, text);
        Ok(())
    }
}

const CLOCK_NOTES: &str = "\
A single node ignores a step of its clock of more than a day, for one day. After this command it
follows the clock at once: retentions end and objects expire by the new time.";

#[derive(Args, Debug)]
#[command(after_help = CLOCK_NOTES)]
pub(crate) struct ConfirmClock {
    alias: String,
}

impl ConfirmClock {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let alias = &self.alias;
        let result = session.remote(alias)?.json(&admin::call("POST", "confirm-clock"));
        let result = result.context(|| format!("cannot confirm the clock of `{alias}`"))?;
        let text = format!("`{alias}` follows its clock, which shows {}.", result["time"].text());
        session.output.success(result, text);
        Ok(())
    }
}
