//! `admin decommission` and `admin rebalance`.

use std::collections::BTreeSet;

use basalt_encoding::date;
use clap::Subcommand;
use serde_json::{Value, json};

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
                let pools = pools.context(|| format!("cannot list the pools of `{alias}`"))?;
                let head = ["POOL", "DRIVES", "USED", "STATUS"].map(str::to_owned);
                let rows = [head].into_iter().chain(pools.items().iter().map(decommission_row));
                let obstacles = pools.items().iter().map(|pool| &pool["decommissionInfo"]);
                session
                    .output
                    .print(&pools, with_obstacles(table(&Vec::from_iter(rows)), obstacles));
                Ok(())
            }
        }
    }
}

fn decommission_row(pool: &Value) -> [String; 4] {
    let (used, all) = (used_bytes(pool), pool["decommissionInfo"]["totalSize"].number());
    let (number, name) = ((pool["id"].number() + 1).to_string(), pool["cmdline"].text().to_owned());
    [number, name, format!("{} of {}", size(used), size(all)), decommission_status(pool)]
}

fn used_bytes(pool: &Value) -> u64 {
    let info = &pool["decommissionInfo"];
    // `currentSize` is the free space.
    info["totalSize"].number().saturating_sub(info["currentSize"].number())
}

pub(super) fn decommission_status(pool: &Value) -> String {
    let info = &pool["decommissionInfo"];
    let began_ms = date::parse_iso(info["startTime"].text()).filter(|ms| *ms > 0);
    let mut status = match began_ms {
        _ if info["complete"] == true => "Complete".to_owned(),
        _ if info["canceled"] == true => "Canceled".to_owned(),
        _ if info["failed"] == true => "Failed".to_owned(),
        None => "Active".to_owned(),
        Some(began_ms) => {
            let seconds =
                date::parse_iso(pool["lastUpdate"].text()).unwrap_or(0).saturating_sub(began_ms)
                    / 1000;
            let left = info["bytesLeft"].as_u64().unwrap_or(used_bytes(pool));
            let done = info["bytesDecommissioned"].number();
            let bytes = match info["stalled"] == true {
                true => format!("{}, nothing is moving", progress(done, left, 0)),
                false => progress(done, left, seconds),
            };
            format!(
                "Draining: {bytes}; {} moved",
                count(info["objectsDecommissioned"].number(), "key")
            )
        }
    };
    if let failed @ 1.. = info["objectsDecommissionedFailed"].number() {
        status += &format!("; {} failed, see the server's log", count(failed, "object"));
    }
    status + &lost_versions(info).map(|it| format!("; {it}")).unwrap_or_default()
}

pub(super) fn lost_versions(info: &Value) -> Option<String> {
    let lost = info["versionsLost"].number();
    (lost > 0).then(|| format!("{} moved as lost, see the server's log", count(lost, "version")))
}

/// Appends a line for each obstacle that the `entries` name.
pub(super) fn with_obstacles<'a>(
    text: String,
    entries: impl IntoIterator<Item = &'a Value>,
) -> String {
    let obstacles =
        BTreeSet::from_iter(entries.into_iter().filter_map(|it| it["obstacle"].as_str()));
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
                let rows =
                    [head].into_iter().chain(status["pools"].items().iter().map(rebalance_row));
                let text = with_obstacles(table(&Vec::from_iter(rows)), status["pools"].items());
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

fn rebalance_row(pool: &Value) -> [String; 3] {
    let [objects, bytes, elapsed, eta] =
        ["objects", "bytes", "elapsed", "eta"].map(|it| pool["progress"][it].number());
    let rate = size(bytes / (elapsed / NANOS_PER_SECOND).max(1));
    let moved = format!("moved {}, {}, {rate}/s", count(objects, "object"), size(bytes));
    let status = match pool["status"].text() {
        "None" => "has nothing to move".to_owned(),
        "Started" if eta > 0 => {
            format!("Started: {moved}, {} left", readable_duration(eta / NANOS_PER_SECOND))
        }
        status => format!("{status}: {moved}"),
    };
    let status = status + &lost_versions(pool).map(|it| format!("; {it}")).unwrap_or_default();
    let used = format!("{:.1}%", 100.0 * pool["used"].as_f64().unwrap_or(0.0));
    [(pool["id"].number() + 1).to_string(), used, status]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_decommission_has_no_rate_and_no_time() {
        let status = |stalled: bool| {
            decommission_status(&json!({
                "lastUpdate": "2027-01-01T00:00:10.000Z",
                "decommissionInfo": {
                    "startTime": "2027-01-01T00:00:00.000Z",
                    "bytesDecommissioned": 10 << 20,
                    "bytesLeft": 30 << 20,
                    "objectsDecommissioned": 7,
                    "stalled": stalled,
                },
            }))
        };
        let (moving, stalled) = (status(false), status(true));
        assert!(moving.contains("/s, 30s left") && moving.ends_with("7 keys moved"), "{moving}");
        assert!(stalled.contains("nothing is moving") && !stalled.contains("left"), "{stalled}");
    }
}
