//! A store that has taken over generated MinIO drives. The tests run the conversion step by step.

mod attributes;
mod converting;
mod listing;
mod order;
mod repairs;
mod serving;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::sim::{Prng, SimDisk};
use basalt_engine::units::SetIndex;
use basalt_minio::testing::{Generator, MemoryFiles, TestDrives, keys, layout};
use basalt_minio::{DriveError, DriveId};
use basalt_store::minio::{FileRemover, Phase, Removal};
use basalt_store::testing::minio::{import, object_files, removal_steps, wrapping_keys};
use basalt_store::testing::{TestStore, WALL_START_MS};
use basalt_store::{Deletion, Store, TierRequest, VersionName, Versioning};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::SetConversion;
use crate::{ConversionStatus, Jobs};

const PLAIN: &str = "plain";
const VERSIONED: &str = "versioned";

struct Remover {
    drives: BTreeMap<DriveId, MemoryFiles>,
    /// File operations fail after this many.
    steps_left: Cell<usize>,
}

impl FileRemover for Remover {
    fn remove(
        &self,
        drive: DriveId,
        removal: Removal,
    ) -> LocalBoxFuture<'static, Result<(), DriveError>> {
        let removed = removal_steps(removal).into_iter().try_for_each(|step| {
            let left = self.steps_left.get().checked_sub(1);
            self.steps_left.set(left.ok_or(DriveError::Offline("interrupted".to_owned()))?);
            step(&self.drives[&drive]);
            Ok(())
        });
        Box::pin(std::future::ready(removed))
    }
}

struct TakenOver {
    store: Store,
    minio: Generator,
    readers: Rc<TestDrives<MemoryFiles>>,
    remover: Rc<Remover>,
    tier: Rc<RefCell<BTreeMap<String, Bytes>>>,
    disks: Vec<SimDisk>,
}

fn run(test: impl AsyncFnOnce(TakenOver) + 'static) {
    run_on(layout(&[(1, 4)]), test);
}

fn run_on(layout: basalt_minio::Layout, test: impl AsyncFnOnce(TakenOver) + 'static) {
    let world = match layout.set_count() {
        1 => TestStore::with_parts(1, WALL_START_MS, 1),
        sets => TestStore::with_sets(1, sets as u8),
    }
    .upgraded();
    let mut minio = Generator::new(1, layout, keys());
    minio.inline_limit = 1_000;
    let remover = Rc::new(Remover { drives: minio.drives(), steps_left: Cell::new(usize::MAX) });
    let (store, tier) = (world.store.clone(), Rc::<RefCell<BTreeMap<_, _>>>::default());
    let (deployment, readers) = minio.deployment();
    store.minio().attach(deployment, remover.clone());
    store.keyring().wrap_with(wrapping_keys());
    let objects = tier.clone();
    store.payload_io().set_tier_transport(Rc::new(move |_, request| {
        let mut objects = objects.borrow_mut();
        let response: Option<Bytes> = match request {
            TierRequest::Check => None,
            TierRequest::Send { name, bytes, .. } => objects.insert(name, bytes),
            TierRequest::Remove { name } => objects.remove(&name),
            TierRequest::Find { name } => objects.get(&name).map(|it| it.slice(..1)),
            TierRequest::Fetch { name, span } => {
                Some(objects[&name].slice(span.start as usize..span.end as usize))
            }
        };
        Box::pin(async { Ok(response.unwrap_or_default()) })
    }));
    let disks = world.disks.clone();
    world.simulation.block_on(&world.runtime, async move {
        import(&store, &[(PLAIN, Versioning::Unset), (VERSIONED, Versioning::Enabled)])
            .await
            .unwrap();
        Box::pin(test(TakenOver { store, minio, readers, remover, tier, disks })).await;
    });
}

fn content(length: usize) -> Bytes {
    let mut prng = Prng::new(length as u64);
    let pattern: Vec<u8> = (0..1_009).map(|_| prng.next_u64() as u8).collect();
    Bytes::from(pattern.repeat(length.div_ceil(pattern.len()))).slice(..length)
}

fn name(written: &basalt_minio::testing::Written) -> Option<VersionName> {
    VersionName::parse(&written.id_text())
}

impl TakenOver {
    fn drive(&self, position: u8) -> MemoryFiles {
        self.minio.files(DriveId { set: 0, position })
    }

    /// The number of files on all drives whose path starts with `prefix`.
    fn files(&self, prefix: &str) -> usize {
        let all = self.remover.drives.values().flat_map(object_files);
        all.filter(|path| path.starts_with(prefix.as_bytes())).count()
    }

    /// Runs a newly started worker until `is_enough`, for at most `steps`.
    async fn work(
        &self,
        steps: usize,
        is_enough: impl Fn(&ConversionStatus) -> bool,
    ) -> ConversionStatus {
        let mut worker = SetConversion::new(self.store.converter(), SetIndex(0)).unwrap();
        for step in 1.. {
            let rest = worker.step().await.map_or(Duration::from_secs(2), |step| step.rest);
            let status = self.store.converter().status().await.unwrap();
            if step == steps || is_enough(&status) {
                return status;
            }
            self.store.runtime().sleep(rest).await;
        }
        unreachable!()
    }

    async fn try_to_convert(&self) -> ConversionStatus {
        self.store.minio().start_conversion(None).await.unwrap();
        self.work(40, |status| status.phase == Phase::Converted).await
    }

    async fn convert(&self) {
        let status = self.try_to_convert().await;
        assert_eq!(
            (status.phase, self.kept().await, self.files("")),
            (Phase::Converted, vec![], 0),
            "{status}"
        );
    }

    async fn kept(&self) -> Vec<String> {
        let kept = self.store.converter().kept(None, 100).await.unwrap().0;
        let mut keys: Vec<String> = kept.into_iter().map(|kept| kept.key).collect();
        keys.sort();
        keys
    }

    async fn delete(&self, bucket: &str, key: &'static str, version: Option<VersionName>) {
        self.store
            .objects()
            .delete(bucket, &Deletion { version, ..Deletion::of(key.into()) })
            .await
            .unwrap();
    }
}
