//! Adds MinIO's files to the state of each erasure set, from a takeover until its conversion ends.
//!
//! A drive's status describes only its data file. It omits the space that MinIO's files use, and a
//! drive votes once it is healed, although healing restores none of those files.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_jobs::{Jobs, Unconverted};
use basalt_store::Store;
use futures_util::future::{join, join_all};

use super::SetState;
use crate::takeover::calls::{Answer, Call, DriveFiles, Failure};
use crate::takeover::description::Slot;
use crate::takeover::marker::Stage;
use crate::takeover::router::Router;

const INTERVAL: Duration = Duration::from_secs(1);

const ADVICE: &str = "unconverted objects from MinIO lack redundancy: bring back their original \
    drives, or convert them with `basalt minio convert start`; see docs/runbooks/degraded-set.md";

/// The redundancy of the keys that an erasure set has yet to convert.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MinioRedundancy {
    /// The drives that are offline, or have replaced one of MinIO's.
    pub without_files: DriveSet,
    /// The keys that the survey found on too few drives. `None` until its result has been read.
    pub degraded_keys: Option<u64>,
}

impl MinioRedundancy {
    pub(super) fn is_full(self) -> bool {
        self.without_files.is_empty() && self.degraded_keys == Some(0)
    }

    /// What an operator should do, if keys are known to lack redundancy.
    pub fn advice(self) -> Option<&'static str> {
        (self.degraded_keys.is_some() && !self.is_full()).then_some(ADVICE)
    }
}

/// The latest measurements. They run beside the polls of the drives, so that a slow file system
/// delays no poll.
#[derive(Default)]
pub(super) struct MinioFiles {
    /// The number of MinIO's erasure sets, while the conversion has not ended.
    sets: Cell<Option<u16>>,
    drives: RefCell<BTreeMap<Slot, DriveFiles>>,
    keys: RefCell<BTreeMap<SetIndex, Option<Unconverted>>>,
    /// Nodes of earlier releases do not report their files.
    has_older_nodes: Cell<bool>,
}

impl MinioFiles {
    /// Measures until the conversion has ended. `router` is `None` without a takeover.
    pub(super) async fn watch(store: &Store, router: Option<Rc<Router>>) -> Rc<Self> {
        let files = Rc::new(Self::default());
        if let Some(router) = router {
            if files.follow_phase(store, &router) {
                // The first snapshot should not show a full drive as empty.
                store.runtime().timeout(INTERVAL, Box::pin(files.measure_drives(&router))).await;
            }
            store.runtime().spawn(Rc::clone(&files).run(store.clone(), router));
        }
        files
    }

    async fn run(self: Rc<Self>, store: Store, router: Rc<Router>) {
        let drives = async {
            while self.follow_phase(&store, &router) {
                self.measure_drives(&router).await;
                store.runtime().sleep(INTERVAL).await;
            }
        };
        let keys = async {
            while self.follow_phase(&store, &router) {
                self.read_keys(&store).await;
                store.runtime().sleep(INTERVAL).await;
            }
        };
        join(drives, keys).await;
    }

    /// Returns `false` once the conversion has ended.
    fn follow_phase(&self, store: &Store, router: &Router) -> bool {
        let Some(marker) = router.local.node.takeover.get() else { return true };
        let has_ended = marker.stage == Stage::Converted
            || store.minio().is_attached() && !store.minio().may_have_keys();
        self.sets.set((!has_ended).then(|| marker.minio.layout.set_count()));
        !has_ended
    }

    /// A drive whose node does not answer keeps its size, but its files are unavailable.
    async fn measure_drives(&self, router: &Router) {
        let answers = router.call_all(Call::Files).await;
        let is_older = |(_, answer): &(_, _)| matches!(answer, Err(Failure::Unsupported));
        self.has_older_nodes.set(answers.iter().any(is_older));
        let mut drives = self.drives.borrow_mut();
        drives.values_mut().for_each(|drive| drive.has_files = false);
        for (_, answer) in answers {
            if let Ok(Answer::Files(measured)) = answer {
                drives.extend(measured);
            }
        }
    }

    /// A set that cannot be read keeps its last result.
    async fn read_keys(&self, store: &Store) {
        let count = self.sets.get().unwrap_or(0);
        let read = async |set| {
            if let Ok(keys) = store.converter().unconverted(set).await {
                self.keys.borrow_mut().insert(set, keys);
            }
        };
        join_all(store.sets().indexes().filter(|set| set.0 < count).map(read)).await;
    }

    /// Whether the figures can change although no drive's status does.
    pub(super) fn is_active(&self) -> bool {
        self.sets.get().is_some()
    }

    pub(super) fn add_to(&self, set: &mut SetState) {
        let Some(count) = self.sets.get() else { return };
        let (drives, number) = (self.drives.borrow(), set.set.0);
        let files = |position: DriveIndex| drives.get(&Slot { set: number, position: position.0 });
        for (position, status) in &mut set.drives {
            status.capacity_bytes += files(*position).map_or(0, |files| files.other_bytes);
        }
        let keys = self.keys.borrow().get(&set.set).copied();
        if number >= count || keys == Some(None) {
            return;
        }
        let has_files = |position: DriveIndex| {
            set.drive_state(position).is_online()
                && files(position).map_or(self.has_older_nodes.get(), |files| files.has_files)
        };
        let all = DriveSet::all(set.members.len()).iter();
        set.minio = Some(MinioRedundancy {
            without_files: all.filter(|position| !has_files(*position)).collect(),
            degraded_keys: keys.flatten().map(|keys| keys.degraded_keys),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::State;
    use crate::health::testing::drawn;

    const INTACT: Option<Unconverted> = Some(Unconverted { degraded_keys: 0 });

    /// Set 0 of a takeover. Its first drives have reported whether they have MinIO's files.
    fn measured(has_files: &[bool], keys: Option<Option<Unconverted>>) -> MinioFiles {
        let drives = (0..).zip(has_files).map(|(position, &has_files)| {
            (Slot { set: 0, position }, DriveFiles { has_files, other_bytes: 9000 })
        });
        MinioFiles {
            sets: Cell::new(Some(1)),
            drives: RefCell::new(drives.collect()),
            keys: RefCell::new(keys.map(|keys| (SetIndex(0), keys)).into_iter().collect()),
            has_older_nodes: Cell::new(false),
        }
    }

    /// The state, and whether there is advice.
    fn verdict(files: &MinioFiles, drives: &str) -> (State, bool) {
        let mut set = drawn(drives);
        files.add_to(&mut set);
        (set.state(), set.minio_advice().is_some())
    }

    #[test]
    fn a_set_is_healthy_only_if_its_unconverted_keys_are_on_every_drive() {
        let (all, replaced) = ([true; 4], [true, false, true, true]);
        let stale = Some(Unconverted { degraded_keys: 1 });
        for (has_files, keys, drives, expected) in [
            (all, Some(INTACT), "vvvv", (State::Healthy, false)),
            (all, Some(INTACT), "vvv-", (State::Degraded, true)),
            (all, Some(stale), "vvvv", (State::Degraded, true)),
            (all, None, "vvvv", (State::Degraded, false)),
            (replaced, Some(INTACT), "vvvv", (State::Degraded, true)),
            (replaced, Some(None), "vvvv", (State::Healthy, false)),
        ] {
            let files = measured(&has_files, keys);
            assert_eq!(verdict(&files, drives), expected, "{has_files:?} {keys:?} {drives}");
        }
    }

    #[test]
    fn only_a_node_of_an_earlier_release_is_trusted_without_a_report() {
        let files = measured(&[true; 3], Some(INTACT));
        assert_eq!(verdict(&files, "vvvv"), (State::Degraded, true));
        files.has_older_nodes.set(true);
        assert_eq!(verdict(&files, "vvvv"), (State::Healthy, false));
    }

    #[test]
    fn the_files_count_as_used_until_the_conversion_has_ended() {
        let files = measured(&[true; 4], Some(INTACT));
        let space = || {
            let mut set = drawn("vvvv");
            files.add_to(&mut set);
            (set.drives[0].1.capacity_bytes, set.drives[0].1.free_bytes)
        };
        assert_eq!(space(), (10_000, 400));
        files.sets.set(None);
        assert_eq!(space(), (1000, 400));
    }
}
