//! Tests of transitions and the sweep on simulated drives, with an in-memory tier that fails,
//! corrupts data and delays.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::READ_GRACE_PERIOD;
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{BlockCount, DriveIndex, Key, Keyspace, SetIndex};
use basalt_sets::encryption::{CustomerKey, RequestedEncryption};
use basalt_sets::error::{Error, Result};
use basalt_sets::payload::tier::TierRequest;
use basalt_sets::register::range;
use basalt_sets::rules::lifecycle::{DueTransition, Rule, Rules, Transition, TransitionTime};
use basalt_sets::staging::stage::BytesSource;
use basalt_store::Span;
use basalt_store::Store;
use basalt_store::VersioningExclusions;
use basalt_store::testing::{TestStore, free_orphans, settle_all};
use basalt_store::{
    Body, CompletionClaims, Condition, Deletion, NewUpload, ObjectInfo, PartName, Put, VersionName,
    Versioning,
};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join4;
use md5::{Digest, Md5};

use super::restore::worker::Restorer;
use super::sweep::Sweep;
use super::usage::TierUsage;
use crate::Jobs;
use crate::rebalance::decommission_tests::{LENGTH, decommission, switch_off};

mod sets;

const BUCKET: &str = "bucket";
const TIER: &str = "COLD";
static KEY: Bytes = Bytes::from_static(b"key");

#[derive(Default)]
struct InMemory {
    tier_chunks: RefCell<BTreeMap<String, Bytes>>,
    /// The number of further requests that succeed.
    trips_left: Cell<usize>,
}

impl InMemory {
    fn make(&self, trip: TierRequest) -> Option<Bytes> {
        self.trips_left.set(self.trips_left.get().checked_sub(1)?);
        let mut tier_chunks = self.tier_chunks.borrow_mut();
        match trip {
            TierRequest::Check => {}
            TierRequest::Send { name, bytes, md5 } => {
                assert_eq!(md5, <[u8; 16]>::from(Md5::digest(&bytes)));
                let former = tier_chunks.insert(name, bytes.clone());
                assert!(former.is_none_or(|former| former == bytes), "a parcel has changed");
            }
            TierRequest::Find { name } => {
                return Some(tier_chunks.get(&name).map(|it| it.slice(..1)).unwrap_or_default());
            }
            TierRequest::Fetch { name, span } => {
                return Some(tier_chunks.get(&name)?.slice(span.start as usize..span.end as usize));
            }
            TierRequest::Remove { name } => drop(tier_chunks.remove(&name)),
        }
        Some(Bytes::new())
    }
}

struct Tested {
    store: Store,
    tier: Rc<InMemory>,
}

fn run(seed: u64, story: impl AsyncFnOnce(Tested) + 'static) {
    run_in(&TestStore::with_parts(seed, 1_700_000_000_000, 1).upgraded(), story);
}

fn run_in(world: &TestStore, story: impl AsyncFnOnce(Tested) + 'static) {
    world.mailbox.way.set(Duration::from_millis(2));
    let tier = Rc::new(InMemory { trips_left: Cell::new(usize::MAX), ..InMemory::default() });
    let (there, runtime, store) = (Rc::clone(&tier), world.runtime.clone(), world.store.clone());
    store.payload_io().set_tier_transport(Rc::new(move |_, trip| {
        let (there, runtime) = (Rc::clone(&there), runtime.clone());
        let carry = async move {
            runtime.sleep(runtime.delay(Duration::ZERO..Duration::from_millis(5))).await;
            there.make(trip).ok_or_else(|| "it is down".to_owned())
        };
        carry.boxed_local()
    }));
    world.simulation.block_on(&world.runtime, async move {
        store.buckets().create(BUCKET).await.unwrap();
        let transition = Some(Transition { when: TransitionTime::Days(0), tier: TIER.to_owned() });
        let rules = Rules(vec![Rule { is_enabled: true, transition, ..Rule::default() }]);
        store.buckets().set_rules(BUCKET, Some(&rules)).await.unwrap();
        Box::pin(story(Tested { store, tier })).await;
    });
}

fn bytes(length: usize) -> Bytes {
    (0..length as u64).map(|at| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect()
}

impl Tested {
    /// Writes a multipart upload with this many `parts`, or a single PUT if that is 0.
    async fn put(&self, body: &Bytes, parts: usize) {
        let store = &self.store;
        if parts == 0 {
            let (bucket, key, size) = (BUCKET.to_owned(), KEY.clone(), body.len() as u64);
            let (class, metadata, tags, condition) = Default::default();
            let put = Put { bucket, key, size, class, metadata, tags, condition };
            Box::pin(store.objects().put(put, &mut BytesSource::new(body.clone()))).await.unwrap();
            return;
        }
        let id = store.uploads().create(BUCKET, &KEY, NewUpload::default()).await.unwrap();
        let mut names = Vec::new();
        for (number, part) in (1..).zip(body.chunks(body.len().div_ceil(parts))) {
            let (size, mut part) = (part.len() as u64, BytesSource::new(body.slice_ref(part)));
            let written =
                Box::pin(store.uploads().put_part(BUCKET, &KEY, &id, number, size, &mut part))
                    .await;
            names.push(PartName {
                number,
                etag: written.unwrap().etag.to_string(),
                checksums: Vec::new(),
            });
        }
        let claims = CompletionClaims::default();
        store
            .uploads()
            .complete(BUCKET, &KEY, &id, &names, Condition::None, &claims)
            .await
            .unwrap();
    }

    async fn head(&self, version: Option<VersionName>) -> ObjectInfo {
        self.store.objects().head(BUCKET, &KEY, version).await.unwrap()
    }

    /// Transitions the version, with two encryption chunks in each tier chunk.
    async fn leave(&self, info: &ObjectInfo) -> Result<()> {
        let (name, tier) = (info.version.unwrap_or(VersionName::Null), TIER.to_owned());
        let leaving = DueTransition { key: KEY.clone(), name, operation: info.operation, tier };
        let bucket = self.store.buckets().get(BUCKET).await?;
        Box::pin(self.store.tiering().transition_in(2, &bucket, &leaving, async || Ok(()))).await
    }

    async fn read(
        &self,
        version: Option<VersionName>,
        start: usize,
        end: usize,
    ) -> Result<Vec<u8>> {
        let span = Span { start: start as u64, end: end as u64 };
        let (_, body) =
            Box::pin(self.store.objects().get(BUCKET, &KEY, version, |_| Some(span))).await?;
        let (mut body, mut read) = (body.expect("it was selected"), Vec::new());
        while let Some(bytes) = body.next().await? {
            read.extend_from_slice(&bytes);
        }
        Ok(read)
    }

    async fn delete(&self, version: Option<VersionName>) {
        Box::pin(
            self.store.objects().delete(BUCKET, &Deletion { version, ..Deletion::of(KEY.clone()) }),
        )
        .await
        .unwrap();
    }

    async fn tag(&self, version: Option<VersionName>) -> bool {
        let tags = vec![("a".to_owned(), "b".to_owned())];
        self.store.objects().set_tags(BUCKET, &KEY, version, &tags).await.is_ok()
    }

    async fn sweep(&self) {
        let Some(mut sweep) = Box::pin(Sweep::begin(&self.store.tiering(), TIER)).await.unwrap()
        else {
            return;
        };
        while Box::pin(sweep.step()).await == Ok(false) {}
    }

    fn tier_chunks(&self) -> usize {
        self.tier.tier_chunks.borrow().len()
    }

    /// The number of payloads on the drives after all background cleanup.
    async fn payloads(&self) -> usize {
        let (upkeep, set) = (self.store.for_records(), SetIndex(0));
        Box::pin(upkeep.uploads().sweep(set, Duration::ZERO)).await.unwrap();
        self.store.runtime().sleep(2 * READ_GRACE_PERIOD).await;
        Box::pin(settle_all(&upkeep)).await;
        Box::pin(upkeep.registers().release_relocated(set, DriveSet::all(4), None)).await.unwrap();
        Box::pin(free_orphans(&upkeep)).await;
        self.store.test_mailbox().drives.iter().map(|drive| drive.payload_count()).sum()
    }
}

#[test]
fn a_transition_frees_the_drives_and_preserves_every_kind_of_version() {
    let forms =
        [(1, 0), (20_000, 0), (2 << 16, 0), (400_000, 0), (70_000, 1), (400_000, 3), (400_000, 18)];
    for ((size, parts), key) in
        forms.into_iter().flat_map(|form| [(form, None), (form, Some([7; 32]))])
    {
        run(1, async move |tested| {
            let store = tested
                .store
                .with_encryption(key.map(CustomerKey).map(RequestedEncryption::Customer));
            let (tested, keyless) = (Tested { store, tier: Rc::clone(&tested.tier) }, tested);
            let (body, of_rules) = (bytes(size), tested.payloads().await);
            tested.put(&body, parts).await;
            let (before, table) =
                Box::pin(tested.store.objects().head_with_parts(BUCKET, &KEY, None)).await.unwrap();
            keyless.leave(&before).await.unwrap();
            assert_eq!(tested.payloads().await, of_rules, "{size} in {parts}");
            let uploads = Key::new(
                Keyspace::Uploads,
                tested.store.buckets().get(BUCKET).await.unwrap().incarnation,
                b"",
            );
            let mut uploads = range::Range::all(SetIndex(0), uploads);
            assert!(
                uploads.next(&tested.store.registers()).await.unwrap().is_none(),
                "its upload is forgotten"
            );
            let (after, same) =
                Box::pin(tested.store.objects().head_with_parts(BUCKET, &KEY, None)).await.unwrap();
            let expected =
                ObjectInfo { operation: after.operation, tier: Some(TIER.to_owned()), ..before };
            assert_eq!((after, same), (expected, table));
            assert!(tested.tag(None).await);
            tested.sweep().await;
            for (start, end) in [(0, size), (size - 1, size), (size / 3, size - size / 7)] {
                assert!(
                    tested.read(None, start, end).await.unwrap() == body[start..end],
                    "{size} in {parts}"
                );
            }
            let sample = &body[..size.min(16)];
            let has_it = |tier_chunk: &Bytes| {
                size > 16 && tier_chunk.windows(16).any(|there| there == sample)
            };
            assert!(!tested.tier.tier_chunks.borrow().values().any(has_it), "the tier sees it");
            let usage = TierUsage { bytes: size as u64, versions: 1, objects: 1 };
            assert_eq!(tested.store.tiering().tier_usage().await.unwrap()[TIER], usage);
            assert_eq!(Box::pin(tested.store.tiering().needs_tier(TIER)).await, Ok(true));

            tested.delete(None).await;
            tested.sweep().await;
            assert_eq!(tested.tier_chunks(), 0);
            assert!(
                Box::pin(Sweep::begin(&tested.store.tiering(), TIER)).await.unwrap().is_none(),
                "nothing is left"
            );
        });
    }
}

#[test]
fn a_transition_that_stops_anywhere_loses_nothing_and_leaves_nothing() {
    // Four requests store the tier chunks, and a fifth checks the last one.
    for trips in 0..5 {
        run(1, async move |tested| {
            let body = bytes(400_000);
            tested.put(&body, 0).await;
            let info = tested.head(None).await;
            tested.tier.trips_left.set(trips);
            assert!(matches!(tested.leave(&info).await, Err(Error::Tier { .. })));
            tested.payloads().await;
            assert!(tested.read(None, 0, body.len()).await.unwrap() == body, "without the tier");
            tested.tier.trips_left.set(usize::MAX);
            tested.sweep().await;
            assert_eq!(tested.tier_chunks(), trips, "another attempt may be under way");
            if trips % 2 == 0 {
                tested.leave(&info).await.unwrap();
                assert_eq!(tested.tier_chunks(), 4);
            } else {
                tested.store.buckets().set_rules(BUCKET, None).await.unwrap();
                assert_eq!(Box::pin(tested.store.tiering().needs_tier(TIER)).await, Ok(false));
                assert_eq!(
                    (tested.tier_chunks(), tested.leave(&info).await),
                    (0, Err(Error::PreconditionFailed))
                );
            }
            assert!(tested.read(None, 0, body.len()).await.unwrap() == body);
        });
    }
}

#[test]
fn a_transition_whose_version_has_changed_does_not_blame_the_tier() {
    run(1, async |tested| {
        tested.put(&bytes(100), 0).await;
        let info = tested.head(None).await;
        let (tier, store) = (Rc::clone(&tested.tier), tested.store.clone());
        // The version changes after the upload, and a sweep deletes the chunk.
        tested.store.payload_io().set_tier_transport(Rc::new(move |_, trip| {
            let tested = Tested { store: store.clone(), tier: Rc::clone(&tier) };
            let carry = async move {
                if matches!(trip, TierRequest::Fetch { .. }) {
                    assert!(tested.tag(None).await);
                    tested.sweep().await;
                }
                tested.tier.make(trip).ok_or_else(|| "no such chunk".to_owned())
            };
            carry.boxed_local()
        }));
        assert_eq!(tested.leave(&info).await, Err(Error::PreconditionFailed));
        assert_eq!(tested.tier_chunks(), 0);
    });
}

#[test]
fn an_altered_or_missing_tier_chunk_fails_the_read_and_no_chunk_is_deleted() {
    run(1, async |tested| {
        tested.put(&bytes(400_000), 0).await;
        tested.leave(&tested.head(None).await).await.unwrap();
        let sound = tested.tier.tier_chunks.borrow().clone();
        let (names, tier_chunks): (Vec<_>, Vec<_>) = sound.clone().into_iter().unzip();
        let mut flipped = tier_chunks[1].to_vec();
        flipped[70_000] ^= 1;
        for wrong in [Some(flipped.into()), Some(tier_chunks[0].clone()), None] {
            let mut altered = sound.clone();
            altered.remove(&names[1]);
            altered.extend(wrong.map(|wrong| (names[1].clone(), wrong)));
            tested.tier.tier_chunks.replace(altered.clone());
            assert!(matches!(tested.read(None, 0, 400_000).await, Err(Error::Tier { .. })));
            tested.sweep().await;
            assert_eq!(*tested.tier.tier_chunks.borrow(), altered);
        }
    });
}

#[test]
fn no_tier_chunk_is_deleted_while_its_key_cannot_be_read() {
    run(1, async |tested| {
        tested.put(&bytes(100), 0).await;
        tested.leave(&tested.head(None).await).await.unwrap();
        let mut sweep =
            Sweep::begin(&tested.store.tiering(), TIER).await.unwrap().expect("there is a receipt");
        tested.store.test_mailbox().off.replace((0..3).map(DriveIndex).collect());
        assert!(Box::pin(sweep.step()).await.is_err());
        assert_eq!(tested.tier_chunks(), 1);
    });
}

#[test]
#[ignore = "slow"]
fn races_with_a_transition_leave_every_version_intact_and_leak_no_tier_chunk() {
    let mut outcomes = BTreeMap::new();
    for seed in 0..180 {
        let left = Rc::new(Cell::new(false));
        let has_left = Rc::clone(&left);
        let world = match seed {
            0..120 => TestStore::with_parts(seed, 1_700_000_000_000, 1).upgraded(),
            _ => TestStore::with_pools(seed, 3, BlockCount(1 << 16)),
        };
        run_in(&world, async move |tested| {
            let (store, body) = (&tested.store, bytes(140_000));
            let keeps_versions = seed % 2 == 0;
            if keeps_versions {
                store
                    .buckets()
                    .set_versioning(BUCKET, Versioning::Enabled, VersioningExclusions::default())
                    .await
                    .unwrap();
            }
            tested.put(&body, 0).await;
            let info = tested.head(None).await;
            let pause = async || {
                store
                    .runtime()
                    .sleep(store.sim_runtime().delay(Duration::ZERO..Duration::from_millis(60)))
                    .await
            };
            let leave = async || {
                pause().await;
                tested.leave(&info).await
            };
            let change = async {
                pause().await;
                match seed / 2 % 3 {
                    0 => drop(tested.tag(info.version).await),
                    1 => tested.put(&body, 0).await,
                    _ => store.buckets().set_rules(BUCKET, None).await.unwrap(),
                }
            };
            let sweeps = async {
                for _ in 0..8 {
                    tested.sweep().await;
                }
            };
            let (one, other, (), ()) = Box::pin(join4(leave(), leave(), change, sweeps)).await;
            has_left.set(one.is_ok() || other.is_ok());
            tested.payloads().await;
            tested.sweep().await;
            for version in [info.version, None] {
                assert!(tested.read(version, 0, body.len()).await.unwrap() == body, "seed {seed}");
            }
            let is_there = tested.head(info.version).await.tier.is_some();
            assert!(!is_there || tested.tier_chunks() == 2, "seed {seed}");
            tested.delete(info.version).await;
            tested.sweep().await;
            assert_eq!(tested.tier_chunks(), 0, "seed {seed}");
        });
        *outcomes.entry(left.get()).or_insert(0) += 1;
    }
    assert!(outcomes.len() == 2 && outcomes.values().all(|count| *count >= 10), "{outcomes:?}");
}

#[test]
fn a_stub_its_restore_task_and_its_restored_copy_outlive_their_pools() {
    run_in(&TestStore::with_pools(1, 3, LENGTH), async |tested| {
        let (store, body) = (&tested.store, bytes(300_000));
        let remove_its_pool = async || {
            let set = store.registers().place(BUCKET, &KEY).set.0;
            Box::pin(decommission(store, set)).await;
            switch_off(store, set);
        };
        tested.put(&body, 0).await;
        tested.leave(&tested.head(None).await).await.unwrap();
        store.tiering().restore(BUCKET, &KEY, None, 1).await.unwrap();
        remove_its_pool().await;
        tested.sweep().await;
        for set in store.sets().indexes() {
            Restorer::new(&store.tiering(), set, Rc::new(|_| async {}.boxed_local()))
                .start_due()
                .await
                .unwrap();
        }
        store.runtime().sleep(Duration::from_secs(10)).await;
        remove_its_pool().await;
        tested.tier.trips_left.set(0);
        assert!(tested.read(None, 0, body.len()).await.unwrap() == body);
    });
}
