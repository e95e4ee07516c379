//! `admin info`

use std::collections::BTreeMap;

use basalt_admin_types::drives::Drive;
use basalt_admin_types::info::{Server, ServerInfo};
use basalt_admin_types::read;
use clap::Args;
use serde_json::json;

use super::pools::progress;
use crate::error::{Context, Result};
use crate::output::table;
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
        let document = info.context(|| format!("cannot get the state of `{}`", self.alias))?;
        let info: ServerInfo = read(&document);
        let servers = info.servers.iter().filter(|server| {
            !self.offline || server.state != "online" || !server.drives.iter().all(is_online)
        });
        let mut text: String = servers.map(node).collect();
        text += &format!("{}\n\n", pools(&info));
        if let Some(targets @ [_, ..]) = info.event_targets.as_deref() {
            text += &format!("Event targets: {}\n", targets.join(" "));
        }
        let [buckets, objects, versions] =
            [(info.buckets, "Bucket"), (info.objects, "Object"), (info.versions, "Version")]
                .map(|(figure, noun)| count(figure.count, noun));
        text += &format!("{} Used, {buckets}, {objects}, {versions}\n", size(info.usage.size));
        let backend = info.backend;
        let [online, offline] =
            [backend.online_disks, backend.offline_disks].map(|it| count(it as u64, "drive"));
        text += &format!("{online} online, {offline} offline, EC:{}", backend.standard_parity);
        text.extend(info.warnings.values().map(|warning| format!("\nWarning: {warning}")));
        session.output.success(json!({ "info": document }), text);
        Ok(())
    }
}

fn is_online(drive: &Drive) -> bool {
    drive.state == "ok"
}

fn node(server: &Server) -> String {
    let (drives, mut text) = (&server.drives, format!("{}\n", server.endpoint));
    if server.state == "online" {
        let reached = server.network.values().filter(|state| *state == "online").count();
        text += &format!("   Uptime: {}\n", readable_duration(server.uptime.unwrap_or(0)));
        text += &format!("   Version: {}\n", server.version.as_deref().unwrap_or_default());
        text += &format!("   Network: {reached}/{} OK\n", server.network.len());
    } else {
        text += &format!("   Uptime: {}\n", server.state);
    }
    let online = drives.iter().filter(|it| is_online(it)).count();
    text += &format!("   Drives: {online}/{} OK\n", drives.len());
    let problems = drives.iter().filter(|_| server.state == "online").filter_map(drive_problem);
    text.extend(problems.map(|problem| format!("     {problem}\n")));
    text + "\n"
}

/// A line about a drive that is offline, damaged or healing.
pub(super) fn drive_problem(drive: &Drive) -> Option<String> {
    let name = &drive.endpoint;
    match &drive.heal_info {
        _ if !is_online(drive) => Some(format!("{name}: {}", drive.state)),
        _ if drive.healing != Some(true) => None,
        Some(healing) if healing.objects_total_size > 0 => {
            let [began, last] = [&healing.started, &healing.last_update]
                .map(|it| basalt_encoding::date::parse_iso(it).unwrap_or(0));
            let left = healing.objects_total_size.saturating_sub(healing.bytes_done);
            let seconds = last.saturating_sub(began) / 1000;
            Some(format!("{name}: healing, {}", progress(healing.bytes_done, left, seconds)))
        }
        _ => Some(format!("{name}: healing")),
    }
}

/// The space is that of the online drives, with parity.
fn pools(info: &ServerInfo) -> String {
    let mut space = BTreeMap::<usize, [u64; 2]>::new();
    for drive in info.servers.iter().flat_map(|server| &server.drives) {
        let [used, all] = space.entry(drive.pool_index).or_default();
        *used += drive.usedspace.unwrap_or(0);
        *all += drive.totalspace.unwrap_or(0);
    }
    let rows = space.into_iter().map(|(pool, [used, all])| {
        let [sets, drives] = [&info.backend.total_sets, &info.backend.total_drives_per_set]
            .map(|by_pool| by_pool.get(pool).unwrap_or(&0).to_string());
        [(pool + 1).to_string(), size(used), size(all), sets, drives]
    });
    let head =
        ["POOL", "RAW USED", "RAW CAPACITY", "ERASURE SETS", "DRIVES PER SET"].map(str::to_owned);
    table(&Vec::from_iter([head].into_iter().chain(rows)))
}
