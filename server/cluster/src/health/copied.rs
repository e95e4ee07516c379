//! Decides the state of a set whose drives were copied while a server ran on them. Such drives may be
//! of different moments, so the set is not healthy before its drives are compared, and it is torn while
//! it has objects that cannot be read.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_jobs::Jobs;
use basalt_store::Store;

use super::probe::with_timeout;
use super::state::{CopyVerdict, SetState};

/// Between two searches for unreadable objects, and before a failed comparison resumes.
const INTERVAL: Duration = Duration::from_secs(2);

/// What one node has found out about one set since it started.
#[derive(Default)]
pub(super) struct CopyCheck {
    last: Option<(Moment, CopyVerdict)>,
    /// Whether the comparison has ended; `None` before it starts.
    is_compared: Option<Rc<Cell<bool>>>,
}

impl CopyCheck {
    pub(super) async fn verdict(&mut self, store: &Store, state: &SetState) -> CopyVerdict {
        let statuses = state.drives.iter().map(|(_, status)| status);
        let mut copies = statuses.filter(|status| status.is_live_copy).peekable();
        // A drive without peers decides by itself.
        if copies.peek().is_none() || state.members.len() == 1 {
            return CopyVerdict::Sound;
        }
        if self.is_compared.is_none() && state.voting() == state.members.len() {
            let is_compared = Rc::clone(self.is_compared.insert(Rc::default()));
            store.runtime().spawn(compare(store.clone(), state.set, is_compared));
        }
        let now = store.runtime().now();
        let before = match self.last {
            Some((_, CopyVerdict::Sound)) => return CopyVerdict::Sound,
            Some((at, verdict)) if now.since(at) < INTERVAL => return verdict,
            Some((_, verdict)) => verdict,
            None => CopyVerdict::Unchecked,
        };
        // Both checks leave what they find among the unsettled keys.
        let is_checked = self.is_compared.as_ref().is_some_and(|it| it.get())
            && copies.all(|drive| !drive.is_comparing && !drive.is_torn);
        let (inspector, drives) = (store.inspector(), state.drives.iter().map(|it| it.0));
        let search = inspector.has_unrecoverable(state.set, DriveSet::from_iter(drives));
        let verdict = match with_timeout(store.runtime(), Box::pin(search)).await.flatten() {
            Some(true) => CopyVerdict::Torn,
            Some(false) if is_checked => CopyVerdict::Sound,
            Some(false) => CopyVerdict::Unchecked,
            None => before,
        };
        if verdict == CopyVerdict::Sound {
            let own = state.drives.iter().filter(|(_, status)| status.is_live_copy);
            let own = DriveSet::from_iter(own.map(|it| it.0));
            // A drive that misses this is compared again after the next start.
            store.sets().poll(state.set, own, INTERVAL, || Request::AcceptCopy).await;
        }
        self.last.insert((now, verdict)).1
    }
}

async fn compare(store: Store, set: SetIndex, is_compared: Rc<Cell<bool>>) {
    tracing::info!(
        set = set.0,
        "drives were copied without a stop of their server; the set is degraded until they are compared"
    );
    let mut after = None;
    loop {
        match store.repair().compare_for_a_while(set, after.clone()).await {
            Ok((_, None)) => return is_compared.set(true),
            Ok((_, next)) => after = next,
            Err(error) => {
                tracing::debug!(set = set.0, %error, "the comparison of copied drives is interrupted");
                store.runtime().sleep(INTERVAL).await;
            }
        }
    }
}
