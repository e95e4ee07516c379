//! `admin decommission` and `admin rebalance`.

use basalt_wire::date;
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
                session.output.print(&pools, table(&Vec::from_iter(rows)));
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
            format!("Draining: {}", progress(info["bytesDecommissioned"].number(), left, seconds))
        }
    };
    if let failed @ 1.. = info["objectsDecommissionedFailed"].number() {
        status += &format!("; {} failed, see the server's log", count(failed, "object"));
    }
    status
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
                session.output.print(&status, table(&Vec::from_iter(rows)));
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
    let used = format!("{:.1}%", 100.0 * pool["used"].as_f64().unwrap_or(0.0));
    [(pool["id"].number() + 1).to_string(), used, status]
}
