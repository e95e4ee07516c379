//! Takes a drive offline, or brings it back, on an operator's request. The drive's own node does both.

use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::wire::message::{Call, CallAnswer};
use basalt_store::Store;
use futures_util::future::join_all;

use crate::drives::held;
use crate::health::Overview;
use crate::layout::{DeploymentInventory, InventoryDrive};

/// Begins the name of the report that carries out a [`DriveOrder`].
pub const REPORTS: &str = "drive/";
/// The report of the locations that a node has taken offline, or is about to.
pub const LEAVING_REPORT: &str = "leaving-drives";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Covers the maintenance check and the closing of the drive.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DriveOrder {
    /// As on the command line, or only its path if no other node has that.
    pub drive: String,
    pub is_offline: bool,
}

impl DriveOrder {
    pub fn of_report(name: &str) -> Option<Self> {
        let (state, drive) = name.strip_prefix(REPORTS)?.split_once('/')?;
        Some(Self { drive: drive.to_owned(), is_offline: state == "offline" })
    }

    /// Returns the drive's full name, or why the order is refused.
    pub async fn carry_out(&self, store: &Store, overview: &Overview) -> Result<String, String> {
        let places = &*overview.places;
        let (at, drive) = find(places, &self.drive)?;
        if drive.node != places.this {
            let state = if self.is_offline { "offline" } else { "online" };
            let name = format!("{REPORTS}{state}/{}", drive.name);
            let report = overview.nodes.report_within(CALL_TIMEOUT, drive.node, &name).await;
            let node = &places.nodes[usize::from(drive.node.0)].endpoint;
            return report.map_err(|reason| format!("node {node}: {reason}"));
        }
        let path = Path::new(&drive.path);
        if self.is_offline {
            take_offline(store, overview, at, path).await?;
            tracing::info!(drive = drive.path, "an administrator has taken the drive offline");
        } else if held::end_hold(path) {
            tracing::info!(
                drive = drive.path,
                "an administrator has allowed the drive back online"
            );
        }
        Ok(drive.name.clone())
    }
}

/// Answers [`LEAVING_REPORT`].
pub fn report_leaving() -> String {
    serde_json::json!(held::leaving()).to_string()
}

async fn take_offline(
    store: &Store,
    overview: &Overview,
    (set, position): (SetIndex, DriveIndex),
    path: &Path,
) -> Result<(), String> {
    // Of two concurrent commands, at least one counts the drive of the other as gone.
    let _announced = held::announce(path);
    // A drive that serves nothing is free to go, whatever the state of its set is.
    if !held::is_held(path) && overview.serves(store, (set, position)).await {
        let leaving = leaving_drives(overview, set).await;
        let stopping = |of| if of == set { leaving } else { DriveSet::EMPTY };
        overview.check_drives(store, &stopping).await.map_err(|blocker| {
            format!("{}; wait until the other drives are online and healed", blocker.text("it"))
        })?;
    }
    held::hold(path);
    let clock = store.runtime();
    let deadline = clock.now().plus(CLOSE_TIMEOUT);
    while !held::is_closed(path) {
        if !held::is_held(path) {
            return Err("another command has brought the drive back online".to_owned());
        } else if clock.now() >= deadline {
            return Err("the drive is being taken offline, but its I/O or its repair has not \
                        ended; repeat the command, and check dmesg for device errors"
                .to_owned());
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The drives of `set` that a command has taken offline, or is about to. Those of a node that does not
/// answer count as leaving, and a node of an earlier release has none.
async fn leaving_drives(overview: &Overview, set: SetIndex) -> DriveSet {
    let places = &*overview.places;
    let is_leaving = async |(position, drive): (u8, &InventoryDrive)| {
        let paths = match drive.node == places.this {
            true => Some(held::leaving()),
            false => {
                let call = Call::Report { name: LEAVING_REPORT.to_owned() };
                match overview.nodes.call(drive.node, call).await {
                    Some(CallAnswer::Report(list)) => serde_json::from_str(&list).ok(),
                    refusal => refusal.map(|_| Vec::new()),
                }
            }
        };
        let is_listed = |paths: Vec<PathBuf>| paths.iter().any(|it| it == Path::new(&drive.path));
        paths.is_none_or(is_listed).then_some(DriveIndex(position))
    };
    let drives = (0..).zip(&places.drives[usize::from(set.0)]);
    join_all(drives.map(&is_leaving)).await.into_iter().flatten().collect()
}

fn find<'a>(
    places: &'a DeploymentInventory,
    name: &str,
) -> Result<((SetIndex, DriveIndex), &'a InventoryDrive), String> {
    let (wanted, removed) = (name.trim_end_matches('/'), places.removed.borrow());
    let sets = (0..).map(SetIndex).zip(&places.drives).filter(|(set, _)| !removed.contains(set));
    let drives = sets.flat_map(|(set, drives)| {
        (0..).map(move |position| (set, DriveIndex(position))).zip(drives)
    });
    let is_named = |it: &InventoryDrive| {
        [&it.name, &it.path].iter().any(|known| known.trim_end_matches('/') == wanted)
    };
    match Vec::from_iter(drives.filter(|(_, drive)| is_named(drive)))[..] {
        [only] => Ok(only),
        [] => Err(format!("there is no drive `{name}`; name it as the server's command line does")),
        [(_, first), ..] => Err(format!(
            "several nodes have a drive `{name}`; give its URL, such as {}",
            first.name
        )),
    }
}
