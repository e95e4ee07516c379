//! `admin heal`: the state of automatic healing, or a pass over objects that this command drives.

use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use super::info::drive_problem;
use crate::error::{Context, Error, Result};
use crate::location::RemotePath;
use crate::output::{Field, without_empty};
use crate::remote::{Remote, admin};
use crate::session::Session;
use crate::units::{readable_duration, size};

/// The delay after a response without items.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
pub(crate) struct Heal {
    /// ALIAS for the state of the drives, or ALIAS/BUCKET[/PREFIX] to check objects
    target: String,
    /// Check all objects below the target
    #[arg(long, short)]
    recursive: bool,
    /// `deep` reads and verifies every byte
    #[arg(long, default_value = "normal", value_parser = ["normal", "deep"])]
    scan: String,
    /// Only report what is missing or corrupt
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// Code objects again that lack the current parity of their storage class. Implies --recursive
    #[arg(long, conflicts_with = "dry_run")]
    update_parity: bool,
    /// This client asks for no confirmation, and always names the drives.
    #[arg(long, short = 'v', hide = true, aliases = ["force", "all-drives"], action = clap::ArgAction::Count)]
    verbose: u8,
}

#[derive(Default)]
struct Totals {
    items: u64,
    items_healed: u64,
    objects: u64,
    objects_healed: u64,
    objects_degraded: u64,
    objects_recoded: u64,
    objects_failed: u64,
    bytes: u64,
}

impl Heal {
    pub(crate) fn run(mut self, session: &Session) -> Result<()> {
        self.recursive |= self.update_parity;
        let path = session.remote_path(&self.target)?;
        match path.bucket().is_empty() && !self.recursive {
            true => show_drives(session, &path.remote),
            false => self.heal_objects(session, &path),
        }
        .context(|| format!("`admin heal` failed for `{}`", self.target))
    }

    fn heal_objects(&self, session: &Session, path: &RemotePath) -> Result<()> {
        let (call, began) = (admin::call("POST", &format!("heal/{}", path.path())), Instant::now());
        let scan_mode = if self.scan == "deep" { 2 } else { 1 };
        let options = json!({
            "recursive": self.recursive, "dryRun": self.dry_run, "scanMode": scan_mode,
            "updateParity": self.update_parity,
        });
        let started = path.remote.json(&call.clone().body(options.to_string()))?;
        let (call, mut totals) =
            (call.query("clientToken", started["clientToken"].text()), Totals::default());
        loop {
            let state = path.remote.json(&call)?;
            state["Items"].items().iter().for_each(|item| totals.add(session, item));
            match state["Summary"].text() {
                "finished" => break,
                "stopped" => {
                    return Err(Error::new(state["Detail"].text(), "run the command again"));
                }
                _ if state["Items"].items().is_empty() => std::thread::sleep(POLL_INTERVAL),
                _ => {}
            }
        }
        let (
            Totals {
                items,
                items_healed,
                objects,
                objects_healed,
                objects_degraded,
                objects_recoded,
                objects_failed,
                bytes,
            },
            seconds,
        ) = (totals, began.elapsed().as_secs());
        let mut fields = json!({
            "type": "summary", "objects_scanned": objects, "objects_healed": objects_healed,
            "items_scanned": items, "items_healed": items_healed, "size": bytes, "duration": seconds,
        });
        let mut text = format!(
            "Healed:\t{objects_healed}/{objects} objects; {} in {}",
            size(bytes),
            readable_duration(seconds)
        );
        if self.update_parity {
            fields["objects_recoded"] = objects_recoded.into();
            text += &format!("\nNew parity:\t{objects_recoded}/{objects} objects");
        }
        session.output.success(fields, text);
        if self.update_parity && objects_failed > 0 {
            let cause = format!("{objects_failed} of {objects} objects keep their parity");
            let remedy = "bring all drives online or add space, as each object's line says, and run the command again";
            return Err(Error::new(cause, remedy));
        }
        if objects_degraded > 0 && !self.dry_run {
            let cause = format!("{objects_degraded} of {objects} objects still lack shards");
            session.output.warn(&Error::new(cause, "`admin info` shows which drives are offline"));
        }
        Ok(())
    }
}

impl Totals {
    fn add(&mut self, session: &Session, item: &Value) {
        let [before, after] = ["before", "after"].map(|when| health(item, &item[when]["drives"]));
        let is_healed = u64::from(after["online"].number() > before["online"].number());
        (self.items, self.items_healed) = (self.items + 1, self.items_healed + is_healed);
        if item["type"] == "object" {
            (self.objects, self.objects_healed) =
                (self.objects + 1, self.objects_healed + is_healed);
            self.objects_degraded += u64::from(after["color"] != "green");
            self.objects_recoded += u64::from(item["recoded"] == true);
            self.objects_failed += u64::from(!item["detail"].text().is_empty());
            self.bytes += item["objectSize"].number();
        }
        let (name, detail) =
            (format!("{}/{}", item["bucket"].text(), item["object"].text()), item["detail"].text());
        let text = format!(
            "[{:<6} -> {:>6}] {name} {detail}",
            before["color"].text(),
            after["color"].text()
        );
        let fields = json!({
            "type": item["type"], "name": name, "before": before, "after": after, "size": item["objectSize"], "detail": detail,
        });
        session.output.success(without_empty(fields), text.trim_end());
    }
}

/// Green has all its shards, yellow can lose more, red can lose no more, and grey cannot be read.
fn health(item: &Value, drives: &Value) -> Value {
    let count =
        |state: &str| drives.items().iter().filter(|drive| drive["state"] == state).count() as u64;
    let (online, all) = (count("ok"), drives.items().len() as u64);
    let needed =
        if item["type"] == "object" { item["dataBlocks"].number() } else { all.div_ceil(2) };
    let color = match online {
        // An empty object has no shards.
        0 if all == 0 && item["detail"].text().is_empty() => "green",
        _ if online < needed.max(1) => "grey",
        _ if online == all => "green",
        _ if online > needed => "yellow",
        _ => "red",
    };
    json!({
        "color": color, "online": online, "offline": count("offline"), "missing": count("missing"),
        "corrupted": count("corrupt"), "drives": drives,
    })
}

fn show_drives(session: &Session, remote: &Remote) -> Result<()> {
    let state = remote.json(&admin::call("POST", "background-heal/status"))?;
    let drives = state["sets"].items().iter().flat_map(|set| set["disks"].items());
    let nodes = state["offline_nodes"].texts().into_iter().map(|node| format!("{node}: offline"));
    let mut lines = Vec::from_iter(nodes.chain(drives.filter_map(drive_problem)));
    if state["HealDisks"].items().is_empty() {
        lines.push("No drive is healing.".to_owned());
    }
    session.output.success(json!({ "HealInfo": state }), lines.join("\n"));
    Ok(())
}
