//! The message of `mc admin decommission status`: which pools there are. None is ever emptied to be taken away.

use basalt_engine::request::DriveStatus;
use basalt_engine::seam::WallMs;
use serde_json::{Value, json};

use super::call::Parameters;
use super::refusal::{Reason, Refusal};
use super::usage::NEVER;
use crate::node::overview::SetState;
use crate::node::places::Places;
use crate::s3::iso;

pub(super) fn message(places: &Places, sets: &[SetState], now: WallMs) -> Value {
    let pools =
        places.pools.iter().zip(&places.arguments).enumerate().map(|(id, (pool, argument))| {
            let own = sets.iter().skip(pool.first_set).take(pool.sets);
            let drives: Vec<&DriveStatus> =
                own.flat_map(|set| &set.drives).map(|(_, one)| one).collect();
            let sum = |figure: fn(&DriveStatus) -> u64| -> u64 {
                drives.iter().copied().map(figure).sum()
            };
            json!({
                "id": id,
                "cmdline": argument,
                "lastUpdate": iso(now.0),
                "decommissionInfo": {
                    "startTime": NEVER,
                    "startSize": 0,
                    // Bytes of the drives that answer; clients call what is free the current size.
                    "totalSize": sum(|drive| drive.capacity_bytes),
                    "currentSize": sum(|drive| drive.free_bytes),
                    "complete": false,
                    "failed": false,
                    "canceled": false,
                    "objectsDecommissioned": 0,
                    "objectsDecommissionedFailed": 0,
                    "bytesDecommissioned": 0,
                    "bytesDecommissionedFailed": 0,
                },
            })
        });
    pools.collect()
}

/// Of the message about `all` pools, the one that is named: by its argument of the command line, or by its number.
pub fn named(all: &str, parameters: &Parameters) -> Result<String, Refusal> {
    let all: Vec<Value> = serde_json::from_str(all).expect("it was written here");
    let name = parameters.one("pool");
    let found = match parameters.one("by-id") {
        "true" => name.parse().ok().and_then(|id: usize| all.get(id)),
        _ => all.iter().find(|pool| pool["cmdline"] == name),
    };
    found.map(Value::to_string).ok_or_else(|| {
        let there: Vec<&str> = all.iter().filter_map(|pool| pool["cmdline"].as_str()).collect();
        let what = format!("there is no pool '{name}'; name one of {}", there.join(", "));
        Refusal::because(Reason::InvalidArgument, what)
    })
}
