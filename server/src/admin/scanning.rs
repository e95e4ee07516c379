//! What the background is at, as `mc admin scanner status` reads it: the drives that are being verified.

use basalt_engine::seam::WallMs;
use serde_json::{Value, json};

use crate::node::overview::SetState;
use crate::node::places::Places;
use crate::s3::precise;

/// What clients take for no time at all.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// One message of several. Clients stop reading after the one that `is_last`.
pub(super) fn message(places: &Places, sets: &[SetState], now: WallMs, is_last: bool) -> Value {
    let works = sets.iter().flat_map(|set| set.works.iter().map(move |work| (set.set, work)));
    let active = works.filter(|(_, (_, work))| work.scrub.done < work.scrub.all);
    let active = active.map(|(set, (position, work))| {
        let name = &places.seat(set, *position).name;
        format!("{name}: {} % verified", work.scrub.percent())
    });
    let hosts = places.nodes.iter().map(|node| node.endpoint.as_str());
    json!({
        "hosts": hosts.collect::<Vec<&str>>(),
        "aggregated": {
            "scanner": {
                "collected": precise(now.0),
                "current_cycle": 0,
                "current_started": NEVER,
                "cycle_complete_times": null,
                "ongoing_buckets": 0,
                "last_minute": {},
                "active": active.collect::<Vec<String>>(),
            },
        },
        "final": is_last,
    })
}

/// The same for every bucket: drives count what it has while it changes, and are verified whole.
pub(super) fn of_bucket(places: &Places, sets: &[SetState], now: WallMs) -> Value {
    let told = sets.iter().map(|set| {
        let (pool, id) = places.pool_of(set.set);
        json!({
            "Pool": pool,
            "Set": id,
            "Cycle": 0,
            "Ongoing": set.works.iter().any(|(_, work)| work.scrub.done < work.scrub.all),
            "LastUpdate": if set.voting > 0 { precise(now.0) } else { NEVER.to_owned() },
            "LastStarted": NEVER,
            "Completed": null,
        })
    });
    told.collect()
}
