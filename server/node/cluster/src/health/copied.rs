//! Decides the state of a set whose drives were copied while a server ran on them. Such drives may be
//! of different moments, so the set is not healthy before its drives are compared, and it is torn while
//! it has objects that cannot be read. It may also be of another moment than the other sets.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, SetIndex};
use basalt_jobs::Jobs;
use basalt_store::Store;
use futures_util::future::join;

use super::probe::with_timeout;
use super::state::{CopyVerdict, SetState};

/// Between two searches for unreadable objects, and before a failed comparison resumes.
const INTERVAL: Duration = Duration::from_secs(2);

/// What one node has found out about one set since it started.
#[derive(Default)]
pub(super) struct CopyCheck {
    last: Option<(Moment, CopyVerdict)>,
    /// What the comparison has found, which is `Sound` once it has ended; `None` before it starts.
    compared: Option<Rc<Cell<CopyVerdict>>>,
}

impl CopyCheck {
    pub(super) async fn verdict(&mut self, store: &Store, state: &SetState) -> CopyVerdict {
        let statuses = state.drives.iter().map(|(_, status)| status);
        let mut copies = statuses.filter(|status| status.is_live_copy).peekable();
        if copies.peek().is_none() || matches!(self.last, Some((_, CopyVerdict::Sound))) {
            return CopyVerdict::Sound;
        }
        // A drive without peers decides by itself.
        if state.members.len() == 1 && store.sets().count() == 1 {
            return self.decide(store, state, CopyVerdict::Sound).await;
        }
        if self.compared.is_none() && state.voting() == state.members.len() {
            let found = self.compared.insert(Rc::new(Cell::new(CopyVerdict::Unchecked)));
            store.runtime().spawn(compare(store.clone(), state.set, Rc::clone(found)));
        }
        let now = store.runtime().now();
        let before = match self.last {
            Some((at, verdict)) if now.since(at) < INTERVAL => return verdict,
            Some((_, verdict)) => verdict,
            None => CopyVerdict::Unchecked,
        };
        let compared = self.compared.as_ref().map_or(CopyVerdict::Unchecked, |it| it.get());
        if matches!(compared, CopyVerdict::Torn | CopyVerdict::OlderThanMove) {
            return self.decide(store, state, compared).await;
        }
        // The drives' own checks and their comparison leave what they find among the unsettled keys.
        let is_checked = compared == CopyVerdict::Sound
            && copies.all(|drive| !drive.is_comparing && !drive.is_torn);
        let (inspector, drives) = (store.inspector(), state.drives.iter().map(|it| it.0));
        let search = inspector.has_unrecoverable(state.set, DriveSet::from_iter(drives));
        let verdict = match with_timeout(store.runtime(), Box::pin(search)).await.flatten() {
            Some(true) => CopyVerdict::Torn,
            Some(false) if is_checked => CopyVerdict::Sound,
            Some(false) => CopyVerdict::Unchecked,
            None => before,
        };
        self.decide(store, state, verdict).await
    }

    async fn decide(
        &mut self,
        store: &Store,
        state: &SetState,
        verdict: CopyVerdict,
    ) -> CopyVerdict {
        if verdict == CopyVerdict::Sound {
            let own = state.drives.iter().filter(|(_, status)| status.is_live_copy);
            let own = DriveSet::from_iter(own.map(|it| it.0));
            // A drive that misses this is compared again after the next start.
            store.sets().poll(state.set, own, INTERVAL, || Request::AcceptCopy).await;
        }
        self.last.insert((store.runtime().now(), verdict)).1
    }
}

async fn compare(store: Store, set: SetIndex, found: Rc<Cell<CopyVerdict>>) {
    tracing::info!(
        set = set.0,
        "drives were copied without a stop of their server; the set is degraded until they are compared"
    );
    let other_sets = Box::pin(compare_with_other_sets(&store, set, &found));
    join(Box::pin(compare_drives(&store, set)), other_sets).await;
    found.set(CopyVerdict::Sound);
}

async fn compare_drives(store: &Store, set: SetIndex) {
    let mut after = None;
    loop {
        match store.repair().compare_for_a_while(set, after.clone()).await {
            Ok((_, None)) => return,
            Ok((_, next)) => after = next,
            Err(error) => {
                tracing::debug!(set = set.0, %error, "the comparison of copied drives is interrupted");
                store.runtime().sleep(INTERVAL).await;
            }
        }
    }
}

/// Stops at each loss until the operator has resolved it.
async fn compare_with_other_sets(store: &Store, set: SetIndex, found: &Cell<CopyVerdict>) {
    if store.sets().count() == 1 {
        return;
    }
    loop {
        let rebalancer = store.rebalancer();
        let gathered = Box::pin(rebalancer.gather_receipts(set)).await;
        match gathered.and(rebalancer.is_older_than_a_move(set).await) {
            Ok(false) => break found.set(CopyVerdict::Unchecked),
            Ok(true) => found.set(CopyVerdict::OlderThanMove),
            Err(error) => tracing::debug!(set = set.0, %error, "could not read the set's receipts"),
        }
        store.runtime().sleep(INTERVAL).await;
    }
    let inspector = store.inspector();
    let await_data = async |key: &Key| loop {
        match inspector.has_lost_data(set, key).await {
            Some(false) => return,
            Some(true) => found.set(CopyVerdict::Torn),
            None => {}
        }
        store.runtime().sleep(INTERVAL).await;
    };
    while let Err(error) = inspector.visit_keys_with_remote_data(set, &await_data).await {
        tracing::debug!(set = set.0, %error, "the search for data on other sets is interrupted");
        store.runtime().sleep(INTERVAL).await;
    }
    found.set(CopyVerdict::Unchecked);
}
