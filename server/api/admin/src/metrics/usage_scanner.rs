//! The usage scanner: lists the versions of all buckets for the size and version-count
//! distributions, which drives do not track. Its counters and cycles are named after MinIO's
//! scanner.
//!
//! The scanner only lists. A scan starts when metrics or cycles are requested, so an unmonitored
//! deployment is not scanned. It skips the buckets in which no drive has reported a change, and sleeps
//! so that all nodes together list for a fiftieth of the time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use basalt_cluster::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, Setting, SettingWatch, StepResult, Worker,
};
use basalt_engine::seam::{Clock, Moment, Spawn, WallMs};
use basalt_engine::units::{Incarnation, Keyspace};
use basalt_sets::version::VersionName;
use basalt_store::{
    ChangeFeeds, DAY_MS, Error, ListVersions, ListedVersion, PartUsage, Result, Store,
};
use bytes::Bytes;
use futures_util::task::AtomicWaker;

use super::Text;

const PAGE_VERSIONS: u32 = 1000;
/// A node sleeps for its listing time multiplied by this factor and by the number of nodes.
const REST_FACTOR: u32 = 50;
/// The most time that counts for one page. A slower page was waiting, not working.
const PAGE_TIME_MAX: Duration = Duration::from_millis(100);
/// The number of pages between two sleeps, so that a small store is scanned without a pause.
const PAGES_AT_ONCE: u32 = 4;
/// The delay after a failed pass.
const RETRY: Duration = Duration::from_secs(10);
/// How many end times of passes are kept. Clients use no more.
const ENDS_MAX: usize = 16;

/// MinIO's label for a range, its start, and its exclusive end.
type Range = (&'static str, u64, u64);

/// The size ranges. The sixth spans the four before it.
const SIZES: [Range; 11] = [
    ("LESS_THAN_1024_B", 0, 1 << 10),
    ("BETWEEN_1024_B_AND_64_KB", 1 << 10, 64 << 10),
    ("BETWEEN_64_KB_AND_256_KB", 64 << 10, 256 << 10),
    ("BETWEEN_256_KB_AND_512_KB", 256 << 10, 512 << 10),
    ("BETWEEN_512_KB_AND_1_MB", 512 << 10, 1 << 20),
    ("BETWEEN_1024B_AND_1_MB", 1 << 10, 1 << 20),
    ("BETWEEN_1_MB_AND_10_MB", 1 << 20, 10 << 20),
    ("BETWEEN_10_MB_AND_64_MB", 10 << 20, 64 << 20),
    ("BETWEEN_64_MB_AND_128_MB", 64 << 20, 128 << 20),
    ("BETWEEN_128_MB_AND_512_MB", 128 << 20, 512 << 20),
    ("GREATER_THAN_512_MB", 512 << 20, u64::MAX),
];
const VERSIONS: [Range; 7] = [
    ("UNVERSIONED", 0, 1),
    ("SINGLE_VERSION", 1, 2),
    ("BETWEEN_2_AND_10", 2, 10),
    ("BETWEEN_10_AND_100", 10, 100),
    ("BETWEEN_100_AND_1000", 100, 1000),
    ("BETWEEN_1000_AND_10000", 1000, 10_000),
    ("GREATER_THAN_10000", 10_000, u64::MAX),
];

/// Histograms of keys, by the total size of their versions and by the number of versions that have an ID.
#[derive(Clone, Default)]
struct Distribution {
    sizes: [u64; SIZES.len()],
    versions: [u64; VERSIONS.len()],
    parts: PartUsage,
}

/// The results for buckets that have not changed since they were listed.
#[derive(Default)]
struct Unchanged {
    feeds: ChangeFeeds,
    /// The results last for this day only, because no drive reports changes of MinIO's files.
    day: u64,
    buckets: BTreeMap<Incarnation, Distribution>,
}

/// Scan counters since the process started.
#[derive(Clone, Copy, Default)]
struct ScanCounters {
    keys: u64,
    versions: u64,
    folders: u64,
    buckets_begun: u64,
    buckets_ended: u64,
}

/// The passes since the process started.
#[derive(Clone, Default, Debug)]
pub(crate) struct Cycles {
    /// The number of completed passes.
    pub(crate) count: u64,
    /// The end times of the latest completed passes, oldest first.
    pub(crate) ends: Vec<WallMs>,
    /// When the newest pass began.
    pub(crate) began: Option<WallMs>,
    pub(crate) is_under_way: bool,
}

impl Cycles {
    fn begin(&mut self, now: WallMs) {
        (self.began, self.is_under_way) = (Some(now), true);
    }

    fn complete(&mut self, now: WallMs) {
        self.count += 1;
        if self.ends.len() == ENDS_MAX {
            self.ends.remove(0);
        }
        self.ends.push(now);
    }
}

#[derive(Clone, Default)]
pub(super) struct UsageScanResult {
    passed: ScanCounters,
    pub(super) cycles: Cycles,
    /// When the last whole pass ended, and what it found in each bucket.
    last: Option<(Moment, Arc<BTreeMap<String, Distribution>>)>,
}

impl UsageScanResult {
    pub(super) fn versions(&self) -> u64 {
        self.passed.versions
    }
}

/// The usage scanner, which runs on one core of the node.
pub(super) struct UsageScanner {
    store: Store,
    nodes: u32,
    /// The current setting for the pause between two passes.
    pause: Setting<Duration>,
    /// Whether a pass, or the pause after it, is in progress.
    is_busy: Cell<bool>,
    /// The pages listed since the last sleep, and how long they took.
    unrested: Cell<(u32, Duration)>,
    scanned: RefCell<UsageScanResult>,
    worker: AtomicWaker,
}

struct ScanWorker {
    scanner: Rc<UsageScanner>,
    /// `None` before the first pass.
    unchanged: Option<Unchanged>,
}

impl Worker for ScanWorker {
    const NAME: &'static str = "usage-scanner";
    const UNIT: &'static str = "versions";

    fn schedule(&self) -> Schedule {
        Schedule { retry: RETRY, ..Schedule::now_and_every(self.scanner.pause.get()) }
    }

    fn watch(&self) -> Option<SettingWatch> {
        Some(self.scanner.pause.watch())
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let scanner = &self.scanner;
        // The pause after the last pass has ended.
        scanner.is_busy.update(|is_busy| is_busy && self.unchanged.is_none());
        let request = poll_fn(|task| {
            scanner.worker.register(task.waker());
            if scanner.is_busy.get() { Poll::Ready(()) } else { Poll::Pending }
        });
        context.sleep_until(request).await;
        let before = scanner.scanned.borrow().versions();
        let passed = scanner.pass(self.unchanged.get_or_insert_default()).await;
        scanner.scanned.borrow_mut().cycles.is_under_way = false;
        context.reporter().add_processed(scanner.scanned.borrow().versions() - before);
        passed?;
        context.reporter().finish_pass();
        Ok(Next::After(scanner.pause.get()))
    }
}

impl UsageScanner {
    pub(super) fn start(
        runner: &Runner,
        store: Store,
        nodes: u32,
        pause: Setting<Duration>,
    ) -> Rc<Self> {
        let (is_busy, unrested, scanned, worker) = Default::default();
        let scanner = Rc::new(Self { store, nodes, pause, is_busy, unrested, scanned, worker });
        let worker = ScanWorker { scanner: Rc::clone(&scanner), unchanged: None };
        scanner.store.runtime().spawn(runner.task(Scope::Deployment, Ownership::Local, |_| worker));
        scanner
    }

    pub(super) fn scanned(&self) -> UsageScanResult {
        self.scanned.borrow().clone()
    }

    pub(super) fn begin_if_due(&self) {
        if !self.is_busy.replace(true) {
            self.scanned.borrow_mut().cycles.begin(self.store.runtime().wall());
            self.worker.wake();
        }
    }

    async fn pass(&self, unchanged: &mut Unchanged) -> Result<()> {
        self.unrested.take();
        let (sets, buckets) = (self.store.sets(), self.store.buckets().list().await?);
        let existing = BTreeSet::from_iter(buckets.iter().map(|bucket| bucket.incarnation));
        let changed = unchanged.feeds.poll(sets, &Vec::from_iter(sets.indexes())).await;
        unchanged.buckets.retain(|id, _| existing.contains(id) && !changed.has_objects_of(*id));
        let today = self.store.runtime().wall().0 / DAY_MS;
        if std::mem::replace(&mut unchanged.day, today) != today {
            unchanged.buckets.clear();
        }
        let mut with_parts = BTreeSet::new();
        for set in sets.indexes() {
            with_parts.extend(sets.incarnations(set, &[Keyspace::Parts]).await?);
        }
        let mut found = BTreeMap::new();
        for bucket in buckets {
            self.scanned.borrow_mut().passed.buckets_begun += 1;
            let mut distribution = match unchanged.buckets.get(&bucket.incarnation) {
                Some(distribution) => distribution.clone(),
                None => match self.walk(&bucket.name).await {
                    Err(Error::NoSuchBucket) => continue,
                    walked => walked?,
                },
            };
            unchanged.buckets.insert(bucket.incarnation, distribution.clone());
            if with_parts.contains(&bucket.incarnation) {
                distribution.parts = self.store.buckets().part_usage(bucket.incarnation).await?;
            }
            found.insert(bucket.name, distribution);
            self.scanned.borrow_mut().passed.buckets_ended += 1;
        }
        let (runtime, mut scanned) = (self.store.runtime(), self.scanned.borrow_mut());
        scanned.last = Some((runtime.now(), Arc::new(found)));
        scanned.cycles.complete(runtime.wall());
        Ok(())
    }

    async fn walk(&self, bucket: &str) -> Result<Distribution> {
        let (mut count, mut after) = (Count::default(), None);
        loop {
            let (bucket, prefix) = (bucket.to_owned(), Bytes::new());
            let list =
                ListVersions { bucket, prefix, delimiter: None, after, limit: PAGE_VERSIONS };
            let began = self.store.runtime().now();
            let page = self.store.lister().list_versions(list).await?;
            for entry in page.entries {
                if let ListedVersion::Version { object, name, .. } = entry {
                    let passed = &mut self.scanned.borrow_mut().passed;
                    count.version(object.key, object.size, name != VersionName::Null, passed);
                }
            }
            self.rest(self.store.runtime().now().since(began)).await;
            after = page.next;
            if after.is_none() {
                return Ok(count.finish());
            }
        }
    }

    async fn rest(&self, took: Duration) {
        let (pages, listed) = self.unrested.take();
        let listed = listed + took.min(PAGE_TIME_MAX);
        match pages + 1 {
            PAGES_AT_ONCE => self.store.runtime().sleep(listed * REST_FACTOR * self.nodes).await,
            pages => self.unrested.set((pages, listed)),
        }
    }
}

/// Builds the distribution of one bucket from its versions, which arrive in key order.
#[derive(Default)]
struct Count {
    distribution: Distribution,
    /// The current key (empty before the first), followed by its totals so far.
    key: Bytes,
    bytes: u64,
    ids: u64,
}

impl Count {
    fn version(&mut self, key: Bytes, bytes: u64, has_id: bool, passed: &mut ScanCounters) {
        if key != self.key {
            self.end_key();
            let common = key.iter().zip(&self.key).take_while(|(one, other)| one == other).count();
            passed.folders += key[common..].iter().filter(|byte| **byte == b'/').count() as u64;
            passed.keys += 1;
            (self.key, self.bytes, self.ids) = (key, 0, 0);
        }
        passed.versions += 1;
        self.bytes += bytes;
        self.ids += u64::from(has_id);
    }

    fn end_key(&mut self) {
        let add = |counts: &mut [u64], ranges: &[Range], value: u64| {
            for (count, &(_, first, end)) in counts.iter_mut().zip(ranges) {
                *count += u64::from((first..end).contains(&value));
            }
        };
        if !self.key.is_empty() {
            add(&mut self.distribution.sizes, &SIZES, self.bytes);
            add(&mut self.distribution.versions, &VERSIONS, self.ids);
        }
    }

    fn finish(mut self) -> Distribution {
        self.end_key();
        self.distribution
    }
}

/// Name, help, ranges, and the keys in each.
type Family = (&'static str, &'static str, &'static [Range], fn(&Distribution) -> &[u64]);

const FAMILIES: [Family; 2] = [
    ("objects_size_distribution", "Objects by total size of their versions.", &SIZES, |one| {
        &one.sizes
    }),
    ("objects_version_distribution", "Objects by number of versions.", &VERSIONS, |one| {
        &one.versions
    }),
];

type PartFamily = (&'static str, &'static str, fn(PartUsage) -> u64);

const PART_FAMILIES: [PartFamily; 2] = [
    ("basalt_bucket_unfinished_parts", "Parts of unfinished uploads.", |it| it.parts),
    ("basalt_bucket_unfinished_parts_bytes", "Size of those parts.", |it| it.bytes),
];

impl UsageScanResult {
    pub(super) fn cluster(&self, server: &str, now: Moment, text: &mut Text) {
        let ScanCounters { keys, versions, folders, buckets_begun, buckets_ended } = self.passed;
        for (figure, help, count) in [
            ("objects_scanned", "Objects scanned by the usage scanner.", keys),
            ("versions_scanned", "Versions scanned.", versions),
            ("directories_scanned", "Directories scanned.", folders),
            ("bucket_scans_started", "Bucket scans started.", buckets_begun),
            ("bucket_scans_finished", "Bucket scans finished.", buckets_ended),
        ] {
            text.single(&format!("minio_node_scanner_{figure}"), help, "counter", server, count);
        }
        let Some((ended, found)) = &self.last else { return };
        age(now.since(*ended), server, text);
        for (figure, help, ranges, counts) in FAMILIES {
            let name = format!("minio_cluster_{figure}");
            text.family(&name, help, "gauge");
            for (index, (range, ..)) in ranges.iter().enumerate() {
                let sum: u64 = found.values().map(|one| counts(one)[index]).sum();
                text.sample(&name, &[("server", &server), ("range", range)], sum);
            }
        }
    }

    pub(super) fn buckets(&self, server: &str, now: Moment, text: &mut Text) {
        let Some((ended, found)) = &self.last else { return };
        age(now.since(*ended), server, text);
        for (name, help, of) in PART_FAMILIES {
            text.family(name, help, "gauge");
            for (bucket, distribution) in &**found {
                let labels: [(&str, &dyn Display); 2] = [("server", &server), ("bucket", bucket)];
                text.sample(name, &labels, of(distribution.parts));
            }
        }
        for (figure, help, ranges, counts) in FAMILIES {
            let name = format!("minio_bucket_{figure}");
            text.family(&name, help, "gauge");
            for (bucket, distribution) in &**found {
                for ((range, ..), count) in ranges.iter().zip(counts(distribution)) {
                    let labels: [(&str, &dyn Display); 3] =
                        [("server", &server), ("bucket", bucket), ("range", range)];
                    text.sample(&name, &labels, count);
                }
            }
        }
    }
}

fn age(age: Duration, server: &str, text: &mut Text) {
    let name = "minio_usage_last_activity_nano_seconds";
    text.single(name, "Time since the last usage scan ended.", "gauge", server, age.as_nanos());
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{BlockCount, DriveIndex};
    use basalt_store::testing::{DRIVES, TestStore};
    use basalt_store::{BytesSource, Put};

    use super::*;

    #[test]
    fn a_key_counts_once_with_all_its_versions() {
        let (mut count, mut passed) = (Count::default(), ScanCounters::default());
        for (key, bytes, has_id) in [
            ("a/b/one", 1023, false),
            ("a/b/two", 1000, true),
            ("a/b/two", 24, true),
            ("a/c/one", 512 << 20, true),
        ] {
            count.version(Bytes::from(key), bytes, has_id, &mut passed);
        }
        assert_eq!((passed.keys, passed.versions, passed.folders), (3, 4, 3));
        let found = count.finish();
        assert_eq!(found.sizes, [1, 1, 0, 0, 0, 1, 0, 0, 0, 0, 1]);
        assert_eq!(found.versions, [1, 1, 1, 0, 0, 0, 0]);
        assert_eq!(Count::default().finish().sizes, [0; SIZES.len()]);
    }

    #[test]
    fn a_pass_lists_only_the_buckets_that_have_changed() {
        const BUCKETS: usize = 40;
        let world = TestStore::with_small_sets(4, BlockCount(1 << 16)).upgraded();
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let put = async |bucket: usize, key: &'static str| {
                let (bucket, key) = (format!("bucket-{bucket}"), Bytes::from(key));
                let (class, metadata, tags, condition) = Default::default();
                let put = Put { bucket, key, size: 1, class, metadata, tags, condition };
                Box::pin(store.objects().put(put, &mut BytesSource::new("x".into())))
                    .await
                    .unwrap();
            };
            for bucket in 0..BUCKETS {
                store.buckets().create(&format!("bucket-{bucket}")).await.unwrap();
                put(bucket, "first").await;
            }
            let scanner = UsageScanner::start(
                &Runner::new(store.runtime().clone()),
                store.clone(),
                1,
                Setting::fixed(Duration::ZERO),
            );
            let (mut unchanged, pages) = (Unchanged::default(), &store.test_mailbox().pages);
            let mut objects_and_pages = async || {
                store.runtime().sleep(Duration::from_secs(60)).await;
                pages.take();
                Box::pin(scanner.pass(&mut unchanged)).await.unwrap();
                let (_, found) = scanner.scanned().last.unwrap();
                (found.values().map(|bucket| bucket.sizes[0] as usize).sum::<usize>(), pages.get())
            };
            let (objects, all_pages) = objects_and_pages().await;
            assert_eq!(objects, BUCKETS);
            put(7, "second").await;
            for _ in 0..3 {
                let (objects, pages) = objects_and_pages().await;
                assert_eq!(objects, BUCKETS + 1);
                assert!(pages < all_pages / 10, "{pages} of {all_pages} pages");
            }
        });
    }

    #[test]
    fn only_a_completed_pass_counts_as_a_cycle() {
        let world = TestStore::new(1, 1_700_000_000_000);
        let scanner = UsageScanner::start(
            &Runner::new(world.store.runtime().clone()),
            world.store.clone(),
            1,
            Setting::fixed(Duration::from_secs(60)),
        );
        let ask_and_wait = |seconds| {
            scanner.begin_if_due();
            let cycles = scanner.scanned().cycles;
            world.simulation.run_for(Duration::from_secs(seconds));
            (cycles.count, cycles.is_under_way)
        };
        assert_eq!([30, 40, 70].map(ask_and_wait), [(0, true), (1, false), (1, true)]);
        world.mailbox.off.borrow_mut().extend((0..DRIVES).map(DriveIndex));
        assert_eq!(ask_and_wait(600), (2, true));
        world.mailbox.off.borrow_mut().clear();
        for count in 2..20 {
            assert_eq!(ask_and_wait(70), (count, true));
        }
        let Cycles { ends, began, .. } = scanner.scanned().cycles;
        assert!(ends.len() == ENDS_MAX && ends.is_sorted_by_key(|end| end.0), "{ends:?}");
        assert!(began.is_some_and(|began| (ends[14].0..=ends[15].0).contains(&began.0)));
    }
}
