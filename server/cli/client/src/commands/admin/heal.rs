//! `admin heal`: the state of automatic healing, or a pass over objects that this command drives.

use std::time::{Duration, Instant};

use basalt_admin_types::heal::{HealItem, HealPage, HealStart, HealStatus, ItemDrive};
use basalt_admin_types::read;
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use super::info::drive_problem;
use crate::error::{Context, Error, Result};
use crate::location::RemotePath;
use crate::output::without_empty;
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
        let started: HealStart = read(&path.remote.json(&call.clone().body(options.to_string()))?);
        let (call, mut totals) =
            (call.query("clientToken", started.client_token), Totals::default());
        loop {
            let page: HealPage = read(&path.remote.json(&call)?);
            page.items.iter().for_each(|item| totals.add(session, item));
            match page.summary.as_str() {
                "finished" => break,
                "stopped" => return Err(Error::new(page.detail, "run the command again")),
                _ if page.items.is_empty() => std::thread::sleep(POLL_INTERVAL),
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
    fn add(&mut self, session: &Session, item: &HealItem) {
        let [before, after] = [&item.before, &item.after].map(|it| health(item, &it.drives));
        let is_healed = u64::from(after.online > before.online);
        (self.items, self.items_healed) = (self.items + 1, self.items_healed + is_healed);
        if item.kind == "object" {
            (self.objects, self.objects_healed) =
                (self.objects + 1, self.objects_healed + is_healed);
            self.objects_degraded += u64::from(after.color != "green");
            self.objects_recoded += u64::from(item.recoded == Some(true));
            self.objects_failed += u64::from(!item.detail.is_empty());
            self.bytes += item.object_size.unwrap_or(0).max(0) as u64;
        }
        let (name, detail) = (format!("{}/{}", item.bucket, item.object), &item.detail);
        let text = format!("[{:<6} -> {:>6}] {name} {detail}", before.color, after.color);
        let fields = json!({
            "type": item.kind, "name": name, "before": before, "after": after, "size": item.object_size, "detail": detail,
        });
        session.output.success(without_empty(fields), text.trim_end());
    }
}

#[derive(Serialize)]
struct Health<'a> {
    color: &'static str,
    online: usize,
    offline: usize,
    missing: usize,
    corrupted: usize,
    drives: &'a Value,
}

/// Green has all its shards, yellow can lose more, red can lose no more, and grey cannot be read.
fn health<'a>(item: &HealItem, drives: &'a Value) -> Health<'a> {
    let states: Vec<ItemDrive> = read(drives);
    let [online, offline, missing, corrupted] = ["ok", "offline", "missing", "corrupt"]
        .map(|state| states.iter().filter(|drive| drive.state == state).count());
    let (all, data_shards) = (states.len(), item.data_blocks.unwrap_or(0).into());
    let needed = if item.kind == "object" { data_shards } else { all.div_ceil(2) };
    let color = match online {
        // An empty object has no shards.
        0 if all == 0 && item.detail.is_empty() => "green",
        _ if online < needed.max(1) => "grey",
        _ if online == all => "green",
        _ if online > needed => "yellow",
        _ => "red",
    };
    Health { color, online, offline, missing, corrupted, drives }
}

fn show_drives(session: &Session, remote: &Remote) -> Result<()> {
    let document = remote.json(&admin::call("POST", "background-heal/status"))?;
    let status: HealStatus = read(&document);
    let drives = status.sets.iter().flat_map(|set| &set.disks);
    let nodes = status.offline_nodes.iter().map(|node| format!("{node}: offline"));
    let mut lines = Vec::from_iter(nodes.chain(drives.filter_map(drive_problem)));
    if status.healing_drives.is_empty() {
        lines.push("No drive is healing.".to_owned());
    }
    session.output.success(json!({ "HealInfo": document }), lines.join("\n"));
    Ok(())
}
