//! `admin drive offline` and `admin drive online`

use clap::{Args, Subcommand};

use crate::error::{Context, Result};
use crate::output::Field;
use crate::remote::admin;
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Close a drive, so that it can be unmounted, repaired or replaced
    Offline(Target),
    /// Let a drive that was taken offline be used again
    Online(Target),
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    alias: String,
    /// The drive's path, or in a cluster its URL
    drive: String,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Target { alias, drive }, state, outcome) = match self {
            Self::Offline(target) => (
                target,
                "offline",
                "is offline and closed, until `admin drive online` or a restart of its node",
            ),
            Self::Online(target) => {
                (target, "online", "may be used again. Its node opens it, or heals an empty one")
            }
        };
        let call = admin::call("POST", &format!("drive/{state}")).query("drive", &drive);
        let result = session.remote(&alias)?.json(&call);
        let result = result.context(|| format!("cannot take `{drive}` {state}"))?;
        let text = format!("Drive `{}` {outcome}.", result["drive"].text());
        session.output.success(result, text);
        Ok(())
    }
}
