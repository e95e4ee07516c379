//! `admin info`

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};

use crate::error::{Context, Result};
use crate::output::{Field, table};
use crate::remote::admin;
use crate::session::Session;
use crate::units::{count, readable_duration, size};

#[derive(Args, Debug)]
pub(crate) struct Info {
    alias: String,
    /// Show only the nodes that are offline or have offline drives
    #[arg(long)]
    offline: bool,
}

impl Info {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let info = session.remote(&self.alias)?.json(&admin::call("GET", "info"));
        let info = info.context(|| format!("cannot get the state of `{}`", self.alias))?;
        let servers = info["servers"].items().iter().filter(|server| {
            !self.offline
                || server["state"] != "online"
                || !server["drives"].items().iter().all(is_online)
        });
        let mut text: String = servers.map(node).collect();
        text += &format!("{}\n\n", pools(&info));
        if let [_, ..] = info["sqsARN"].texts()[..] {
            text += &format!("Event targets: {}\n", info["sqsARN"].texts().join(" "));
        }
        let [buckets, objects, versions] =
            [("buckets", "Bucket"), ("objects", "Object"), ("versions", "Version")]
                .map(|(member, noun)| count(info[member]["count"].number(), noun));
        text += &format!(
            "{} Used, {buckets}, {objects}, {versions}\n",
            size(info["usage"]["size"].number())
        );
        let backend = &info["backend"];
        let [online, offline] =
            ["onlineDisks", "offlineDisks"].map(|it| count(backend[it].number(), "drive"));
        text += &format!(
            "{online} online, {offline} offline, EC:{}",
            backend["standardSCParity"].number()
        );
        for (_, warning) in info["warnings"].as_object().into_iter().flatten() {
            text += &format!("\nWarning: {}", warning.text());
        }
        session.output.success(json!({ "info": info }), text);
        Ok(())
    }
}

fn is_online(drive: &Value) -> bool {
    drive["state"] == "ok"
}

fn node(server: &Value) -> String {
    let (drives, mut text) = (server["drives"].items(), format!("{}\n", server["endpoint"].text()));
    if server["state"] == "online" {
        let peers = Vec::from_iter(server["network"].as_object().into_iter().flatten());
        let reached = peers.iter().filter(|(_, state)| *state == "online").count();
        text += &format!("   Uptime: {}\n", readable_duration(server["uptime"].number()));
        text += &format!("   Version: {}\n", server["version"].text());
        text += &format!("   Network: {reached}/{} OK\n", peers.len());
    } else {
        text += &format!("   Uptime: {}\n", server["state"].text());
    }
    text += &format!(
        "   Drives: {}/{} OK\n",
        drives.iter().filter(|it| is_online(it)).count(),
        drives.len()
    );
    let problems = drives.iter().filter(|_| server["state"] == "online").filter_map(drive_problem);
    text.extend(problems.map(|problem| format!("     {problem}\n")));
    text + "\n"
}

/// A line about a drive that is offline, damaged or healing.
pub(super) fn drive_problem(drive: &Value) -> Option<String> {
    let (name, healing) = (drive["endpoint"].text(), &drive["heal_info"]);
    let [done, all] = ["bytes_done", "objects_total_size"].map(|it| healing[it].number());
    match (is_online(drive), drive["healing"] == true) {
        (true, false) => None,
        (true, true) if all == 0 => Some(format!("{name}: healing")),
        (true, true) => {
            let [began, last] = ["started", "last_update"]
                .map(|it| basalt_encoding::date::parse_iso(healing[it].text()));
            let seconds = last.unwrap_or(0).saturating_sub(began.unwrap_or(0)) / 1000;
            Some(format!(
                "{name}: healing, {}",
                super::pools::progress(done, all.saturating_sub(done), seconds)
            ))
        }
        (false, _) => Some(format!("{name}: {}", drive["state"].text())),
    }
}

/// The space is that of the online drives, with parity.
fn pools(info: &Value) -> String {
    let mut space = BTreeMap::<u64, [u64; 2]>::new();
    for drive in info["servers"].items().iter().flat_map(|server| server["drives"].items()) {
        let [used, all] = space.entry(drive["pool_index"].number()).or_default();
        (*used, *all) = (*used + drive["usedspace"].number(), *all + drive["totalspace"].number());
    }
    let rows = space.into_iter().map(|(pool, [used, all])| {
        let of_pool = |member: &str| info["backend"][member][pool as usize].number().to_string();
        [
            (pool + 1).to_string(),
            size(used),
            size(all),
            of_pool("totalSets"),
            of_pool("totalDrivesPerSet"),
        ]
    });
    let head =
        ["POOL", "RAW USED", "RAW CAPACITY", "ERASURE SETS", "DRIVES PER SET"].map(str::to_owned);
    table(&Vec::from_iter([head].into_iter().chain(rows)))
}
