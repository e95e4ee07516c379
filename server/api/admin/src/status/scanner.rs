//! Builds the responses to `mc admin scanner status`: usage scanner cycles and the drives being
//! scrubbed.

use basalt_cluster::health::SetState;
use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::date::precise;
use basalt_engine::seam::WallMs;
use serde_json::{Value, json};

use crate::metrics::usage_scanner::Cycles;

/// What clients take for no time at all.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// One message of the stream, about the `named` nodes or else all. Clients stop reading after the
/// one that `is_last`. Only this node's cycles are reported.
pub(crate) fn message(
    places: &DeploymentInventory,
    (sets, cycles): (&[SetState], &Cycles),
    named: &[String],
    now: WallMs,
    is_last: bool,
) -> Value {
    let is_meant = |node| named.is_empty() || named.iter().any(|one| one == places.endpoint(node));
    let hosts = places.all_nodes().filter(|node| is_meant(*node));
    let hosts: Vec<&str> = hosts.map(|node| places.endpoint(node)).collect();
    if hosts.is_empty() {
        return json!({ "hosts": null, "aggregated": {}, "final": is_last });
    }
    let works = sets.iter().flat_map(|set| {
        set.works.iter().map(|(position, work)| (places.drive(set.set, *position), work.scrub))
    });
    let active = works.filter(|(drive, scrub)| is_meant(drive.node) && scrub.done < scrub.all);
    let active =
        active.map(|(drive, scrub)| format!("{}: {} % verified", drive.name, scrub.percent()));
    let cycles = if is_meant(places.this) { cycles } else { &Cycles::default() };
    json!({
        "hosts": hosts,
        "aggregated": {
            "scanner": {
                "collected": precise(now.0),
                "current_cycle": if cycles.is_under_way { cycles.count + 1 } else { 0 },
                "current_started": last_start(cycles),
                "cycle_complete_times": end_times(cycles),
                "ongoing_buckets": u8::from(cycles.is_under_way),
                "last_minute": {},
                "active": active.collect::<Vec<String>>(),
            },
        },
        "final": is_last,
    })
}

/// The scan status of a bucket. It is the same for all buckets, because drives count usage as it
/// changes and are scrubbed as a whole. The cycles are those of this node's usage scanner.
pub(crate) fn of_bucket(
    places: &DeploymentInventory,
    sets: &[SetState],
    cycles: &Cycles,
    now: WallMs,
) -> Value {
    let entries = sets.iter().map(|set| {
        let (pool, id) = places.pool_of(set.set);
        json!({
            "Pool": pool,
            "Set": id,
            "Cycle": cycles.count,
            "Ongoing": set.works.iter().any(|(_, work)| work.scrub.done < work.scrub.all),
            "LastUpdate": if set.voting() > 0 { precise(now.0) } else { NEVER.to_owned() },
            "LastStarted": last_start(cycles),
            "Completed": end_times(cycles),
        })
    });
    entries.collect()
}

fn last_start(cycles: &Cycles) -> String {
    cycles.began.map_or(NEVER.to_owned(), |began| precise(began.0))
}

fn end_times(cycles: &Cycles) -> Option<Vec<String>> {
    (!cycles.ends.is_empty()).then(|| cycles.ends.iter().map(|end| precise(end.0)).collect())
}
