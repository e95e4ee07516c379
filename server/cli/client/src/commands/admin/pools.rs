//! `admin decommission` and `admin rebalance`.

use std::collections::BTreeSet;

use basalt_admin_types::pools::{PoolRebalance, PoolStatus, RebalanceProgress, RebalanceStatus};
use basalt_admin_types::read;
use basalt_encoding::date;
use clap::Subcommand;
use serde_json::json;

use crate::error::{Context, Result};
use crate::output::{Field, table};
use crate::remote::admin;
use crate::session::Session;
use crate::units::{count, readable_duration, size};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

#[derive(Subcommand, Debug)]
pub(crate) enum Decommission {
    /// Start to move a pool's data to the other pools
    Start {
        alias: String,
        /// The pool as it is written on the server's command line
        pool: String,
    },
    /// Show the progress of all pools, or of one
    Status { alias: String, pool: Option<String> },
    /// Use the pool again
    Cancel { alias: String, pool: String },
}

#[derive(Subcommand, Debug)]
pub(crate) enum Rebalance {
    /// Resume the rebalance
    Start { alias: String },
    /// Show its progress
    Status { alias: String },
    /// Pause it
    Stop { alias: String },
    /// Give up the data of an object's unreadable versions, so that a rebalance, decommission or reshape can end
    MarkLost { alias: String, bucket: String, key: String },
}

impl Decommission {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let change = |alias: &str, pool: &str, operation: &str, done: &str| {
            let sent =
                session.remote(alias)?.send(&admin::call("POST", operation).query("pool", pool));
            sent.context(|| format!("the decommission of `{pool}` was not {done}"))?;
            session.output.success(
                json!({ "pool": pool }),
                format!("Decommission {done} successfully for `{pool}`."),
            );
            Ok(())
        };
        match self {
            Self::Start { alias, pool } => change(&alias, &pool, "pools/decommission", "started"),
            Self::Cancel { alias, pool } => change(&alias, &pool, "pools/cancel", "canceled"),
            Self::Status { alias, pool } => {
                let call =
                    admin::call("GET", if pool.is_some() { "pools/status" } else { "pools/list" });
                let pools = session.remote(&alias)?.json(&call.queries("pool", pool));
                let document = pools.context(|| format!("cannot list the pools of `{alias}`"))?;
                let pools: Vec<PoolStatus> = read(&document);
                let head = ["POOL", "DRIVES", "USED", "STATUS"].map(str::to_owned);
                let rows = [head].into_iter().chain(pools.iter().map(decommission_row));
                let obstacles = pools.iter().flat_map(|pool| &pool.decommission_info.obstacle);
                let text = with_obstacles(table(&Vec::from_iter(rows)), obstacles);
                session.output.print(&document, text);
                Ok(())
            }
        }
    }
}

fn decommission_row(pool: &PoolStatus) -> [String; 4] {
    let used = format!("{} of {}", size(used_bytes(pool)), size(pool.decommission_info.total_size));
    [(pool.id + 1).to_string(), pool.cmdline.clone(), used, decommission_status(pool)]
}

fn used_bytes(pool: &PoolStatus) -> u64 {
    pool.decommission_info.total_size.saturating_sub(pool.decommission_info.current_size)
}

pub(super) fn decommission_status(pool: &PoolStatus) -> String {
    let info = &pool.decommission_info;
    let began_ms = date::parse_iso(&info.start_time).filter(|ms| *ms > 0);
    let mut status = match began_ms {
        _ if info.complete => "Complete".to_owned(),
        _ if info.canceled => "Canceled".to_owned(),
        _ if info.failed => "Failed".to_owned(),
        None => "Active".to_owned(),
        Some(began_ms) => {
            let seconds =
                date::parse_iso(&pool.last_update).unwrap_or(0).saturating_sub(began_ms) / 1000;
            let left = info.bytes_left.unwrap_or(used_bytes(pool));
            let done = info.bytes_decommissioned;
            let bytes = match info.stalled == Some(true) {
                true => format!("{}, nothing is moving", progress(done, left, 0)),
                false => progress(done, left, seconds),
            };
            format!("Draining: {bytes}; {} moved", count(info.objects_decommissioned, "key"))
        }
    };
    if let failed @ 1.. = info.objects_decommissioned_failed {
        status += &format!("; {} failed, see the server's log", count(failed, "object"));
    }
    status + &lost_versions(info.versions_lost).map(|it| format!("; {it}")).unwrap_or_default()
}

pub(super) fn lost_versions(lost: Option<u64>) -> Option<String> {
    let lost = lost.filter(|lost| *lost > 0)?;
    Some(format!("{} moved as lost, see the server's log", count(lost, "version")))
}

/// Appends a line for each distinct obstacle.
fn with_obstacles<'a>(text: String, obstacles: impl Iterator<Item = &'a String>) -> String {
    let obstacles = BTreeSet::from_iter(obstacles);
    obstacles.into_iter().fold(text, |text, obstacle| format!("{text}\nObstacle: {obstacle}"))
}

/// The bytes so far, their rate, and the time that the rest needs at that rate.
pub(super) fn progress(done: u64, left: u64, seconds: u64) -> String {
    let amounts = format!("{} of {}", size(done), size(done + left));
    match done.checked_div(seconds).filter(|rate| *rate > 0) {
        Some(rate) => {
            format!("{amounts}, {}/s, {} left", size(rate), readable_duration(left / rate))
        }
        None => amounts,
    }
}

impl Rebalance {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (alias, operation, done) = match self {
            Self::Start { alias } => (alias, "start", "started"),
            Self::Stop { alias } => (alias, "stop", "stopped"),
            Self::Status { alias } => {
                let status = session.remote(&alias)?.json(&admin::call("GET", "rebalance/status"));
                let status =
                    status.context(|| format!("cannot get the rebalance status of `{alias}`"))?;
                let head = ["POOL", "USED", "STATUS"].map(str::to_owned);
                let RebalanceStatus { pools, .. } = read(&status);
                let rows = [head].into_iter().chain(pools.iter().map(rebalance_row));
                let obstacles = pools.iter().flat_map(|pool| &pool.obstacle);
                let text = with_obstacles(table(&Vec::from_iter(rows)), obstacles);
                session.output.print(&status, text);
                return Ok(());
            }
            Self::MarkLost { alias, bucket, key } => {
                let call = admin::call("POST", "rebalance/mark-lost");
                let marked =
                    session.remote(&alias)?.json(&call.query("bucket", &bucket).query("key", &key));
                let marked = marked.context(|| format!("cannot mark `{bucket}/{key}` as lost"))?;
                let versions = count(marked["versions"].number(), "version");
                session
                    .output
                    .success(marked, format!("Marked {versions} of `{bucket}/{key}` as lost."));
                return Ok(());
            }
        };
        let sent =
            session.remote(&alias)?.send(&admin::call("POST", &format!("rebalance/{operation}")));
        sent.context(|| format!("cannot {operation} the rebalance of `{alias}`"))?;
        session.output.success(json!({ "url": alias }), format!("Rebalance {done} for {alias}"));
        Ok(())
    }
}

fn rebalance_row(pool: &PoolRebalance) -> [String; 3] {
    let RebalanceProgress { objects, bytes, elapsed, eta, .. } = pool.progress.unwrap_or_default();
    let rate = size(bytes / (elapsed / NANOS_PER_SECOND).max(1));
    let moved = format!("moved {}, {}, {rate}/s", count(objects, "object"), size(bytes));
    let status = match pool.status.as_str() {
        "None" => "has nothing to move".to_owned(),
        "Started" if eta > 0 => {
            format!("Started: {moved}, {} left", readable_duration(eta / NANOS_PER_SECOND))
        }
        status => format!("{status}: {moved}"),
    };
    let lost = lost_versions(pool.versions_lost).map(|it| format!("; {it}")).unwrap_or_default();
    [(pool.id + 1).to_string(), format!("{:.1}%", 100.0 * pool.used), status + &lost]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_decommission_has_no_rate_and_no_time() {
        let status = |stalled: bool| {
            decommission_status(&read(&json!({
                "lastUpdate": "2027-01-01T00:00:10.000Z",
                "decommissionInfo": {
                    "startTime": "2027-01-01T00:00:00.000Z",
                    "bytesDecommissioned": 10 << 20,
                    "bytesLeft": 30 << 20,
                    "objectsDecommissioned": 7,
                    "stalled": stalled,
                },
            })))
        };
        let (moving, stalled) = (status(false), status(true));
        assert!(moving.contains("/s, 30s left") && moving.ends_with("7 keys moved"), "{moving}");
        assert!(stalled.contains("nothing is moving") && !stalled.contains("left"), "{stalled}");
    }
}
