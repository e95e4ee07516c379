//! Asks the drives of one set for what [`SetState`] is decided from. A drive that has not answered within a second
//! counts as offline.

use std::pin::pin;
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Runtime};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_jobs::redundancy::{UNSETTLED_MAX, Unsettled};
use basalt_store::Store;
use basalt_store::membership::map_key;
use futures_util::future::{Either, join, select};

use super::backlog::Backlog;
use super::state::{Answers, SetState};
use crate::layout::DeploymentInventory;
use crate::supervisor::liveness;

/// How long drives may take to answer: one second, not counting stalls of this core.
const TIMEOUT_POLLS: u32 = 4;
/// A larger drive goes on comparing while it serves, so that a start after a crash stays short.
const COMPARISON_WAIT_MAX: Duration = Duration::from_secs(3);
const COMPARISON_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Gives drives without peers time to find out that they are torn copies, before the first poll
/// reports them as healthy.
pub(super) async fn await_comparisons(store: &Store) {
    let (sets, clock) = (store.sets(), store.runtime());
    let deadline = clock.now().plus(COMPARISON_WAIT_MAX);
    let is_lone = |set: &SetIndex| sets.is_in_use(*set) && sets.mailbox().drive_count(*set) == 1;
    for set in sets.indexes().filter(is_lone) {
        while clock.now() < deadline
            && ask(store, set, DriveSet::all(1)).await.statuses.iter().any(|it| it.1.is_comparing)
        {
            clock.sleep(COMPARISON_POLL_INTERVAL).await;
        }
    }
}

/// The drives of a set as they are now, without regard to objects pending heal.
pub(super) async fn drives(store: &Store, places: &DeploymentInventory, set: SetIndex) -> SetState {
    let answers = ask(store, set, DriveSet::all(store.sets().mailbox().drive_count(set))).await;
    let parity = usize::from(places.parity(usize::from(set.0)).standard);
    SetState::new(set, parity, &store.sets().map(set), answers)
}

pub(super) async fn ask(store: &Store, set: SetIndex, drives: DriveSet) -> Answers {
    // A node that is silent right now may speak, and its drives answer, before the second is over.
    let ask = |request: Request| {
        store
            .sets()
            .mailbox()
            .send_required(set, drives.iter().map(|drive| (drive, request.clone())).collect())
    };
    let mut statuses = ask(Request::Status);
    // The probe reads nothing, and only a drive that serves requests answers it.
    let mut probes = ask(Request::Holds { payloads: Vec::new() });
    let mut answers = Answers::default();
    let Answers { statuses: reported, serving, refusing, failing, .. } = &mut answers;
    let collect_statuses = async {
        while let Some((drive, reply)) = statuses.next().await {
            if let Reply::Status(status) = reply {
                reported.push((drive, *status));
            }
        }
    };
    let collect_probes = async {
        while let Some((drive, reply)) = probes.next().await {
            match reply {
                Reply::Holds(_) => serving.insert(drive),
                Reply::Failed(Error::Unavailable { .. }) => refusing.insert(drive),
                _ => failing.insert(drive),
            }
        }
    };
    with_timeout(store.runtime(), join(collect_statuses, collect_probes)).await;
    if store.sets().mailbox().drive_count(set) == 1 && answers.failing == drives {
        let mut digest = ask(Request::Digest { key: map_key(set), payload: false });
        let collect_digest = async {
            if let Some((drive, Reply::Digest(_))) = digest.next().await {
                answers.read_only.insert(drive);
            }
        };
        with_timeout(store.runtime(), collect_digest).await;
    }
    answers
}

/// As [`drives`], and whether objects are pending heal. `backlog` carries that from poll to poll.
pub(super) async fn look(
    store: &Store,
    places: &DeploymentInventory,
    set: SetIndex,
    backlog: &mut Backlog,
) -> SetState {
    let mut state = drives(store, places, set).await;
    let (clock, all) = (store.runtime(), DriveSet::all(state.quorums.drives));
    let most = state.unsettled();
    if backlog.see_drives(state.voting() == all.len(), most > 0, clock.now()) {
        let sample = match most > UNSETTLED_MAX as u64 {
            true => Some(Unsettled::TooMany),
            false => with_timeout(clock, store.inspector().unsettled(set, all)).await,
        };
        backlog.see_sample(sample.unwrap_or(Unsettled::NoAnswer), clock.now());
    }
    state.has_backlog = backlog.exists();
    state
}

pub(super) async fn with_timeout<T>(
    clock: &impl Runtime,
    work: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(work), pin!(liveness::sleep_in_steps(clock, TIMEOUT_POLLS))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
