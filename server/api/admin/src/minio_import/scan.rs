//! Reads the metadata of every object and unfinished upload, all erasure sets at once. It counts
//! them, names those that cannot be carried over, and draws the sample for the time estimate.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment, Random};
use basalt_minio::{Deployment, Entry, ListQuery, Object, Sse, Version};
use basalt_store::ClassParity;
use basalt_store::minio::space::{Coding, Demand};
use basalt_store::minio::{check_version, is_too_long};
use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::Serialize;

use super::{Error, Finding, Plan};

const PAGE_KEYS: usize = 1000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Up to this size, the time for a version depends on requests rather than on bytes.
pub(super) const SMALL_BYTES_MAX: u64 = 1 << 20;
const SAMPLE_VERSIONS: usize = 64;

/// A key or version that is in several pools counts once for each.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize)]
pub struct ObjectCounts {
    pub keys: u64,
    /// Without delete markers.
    pub versions: u64,
    pub delete_markers: u64,
    /// As clients see them.
    pub bytes: u64,
    pub compressed: u64,
    pub encrypted: u64,
    pub on_tiers: u64,
    pub degraded_keys: u64,
    /// Keys of which a drive has files that it should have deleted.
    pub stale_keys: u64,
    /// Keys for which a drive did not reply.
    pub incompletely_checked_keys: u64,
    pub uploads: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Progress {
    pub keys: u64,
    pub bytes: u64,
    pub problems: usize,
    pub elapsed: Duration,
}

/// The space on each drive of one erasure set.
pub(super) struct SetUsage {
    /// The bytes of the shards alone.
    pub before: u64,
    pub after: u64,
    pub coding: Coding,
    pub demand: Demand,
}

impl SetUsage {
    /// If the settings are refused, the estimate assumes a parity of up to 4.
    fn new(minio: &Deployment, plan: &Plan, set: u16) -> Self {
        let drives = minio.drives_of(set).len() as u8;
        let usual = (drives / 2).min(4);
        let settings = plan.settings.effective.as_ref();
        let parity = settings.and_then(|settings| settings.parity.get(usize::from(set)).copied());
        let parity = parity.unwrap_or(ClassParity { standard: usual, reduced_redundancy: usual });
        let coding = Coding { drives: drives.into(), parity };
        Self { before: 0, after: 0, coding, demand: Demand::default() }
    }
}

/// The small or the large versions.
#[derive(Default)]
pub(super) struct SizeClass {
    pub versions: u64,
    pub stored_bytes: u64,
    /// Each version has the same chance to be in it, with its name.
    pub sample: Vec<(String, Version)>,
}

impl SizeClass {
    fn add(&mut self, path: &str, version: &Version, stored_bytes: u64, random: u64) {
        self.versions += 1;
        self.stored_bytes = self.stored_bytes.saturating_add(stored_bytes);
        let entry = || (name_of(path, version), version.clone());
        if self.sample.len() < SAMPLE_VERSIONS {
            self.sample.push(entry());
        } else if let Some(slot) = self.sample.get_mut((random % self.versions) as usize) {
            *slot = entry();
        }
    }
}

#[derive(Default)]
pub(super) struct Scan {
    pub counts: ObjectCounts,
    pub sets: Vec<SetUsage>,
    pub small: SizeClass,
    pub large: SizeClass,
    pub problems: Vec<Finding>,
    pub elapsed: Duration,
}

pub(super) async fn scan(
    runtime: &RuntimeHandle,
    minio: &Deployment,
    plan: &Plan,
    progress: &dyn Fn(&Progress),
) -> Result<Scan, Error> {
    let began = runtime.now();
    let sets = (0..minio.set_count()).map(|set| SetUsage::new(minio, plan, set)).collect();
    let found = RefCell::new(Scan { sets, ..Scan::default() });
    let scanner =
        Scanner { runtime, minio, plan, progress, began, reported: Cell::new(began), found };
    for bucket in &plan.buckets {
        try_join_all((0..minio.set_count()).map(|set| scanner.bucket(bucket.settings.name(), set)))
            .await?;
    }
    scanner.uploads().await?;
    let mut scan = Scan { elapsed: runtime.now().since(began), ..scanner.found.into_inner() };
    scan.problems.sort_by(|one, other| one.item.cmp(&other.item));
    Ok(scan)
}

struct Scanner<'a> {
    runtime: &'a RuntimeHandle,
    minio: &'a Deployment,
    plan: &'a Plan,
    progress: &'a dyn Fn(&Progress),
    began: Moment,
    reported: Cell<Moment>,
    found: RefCell<Scan>,
}

impl Scanner<'_> {
    async fn bucket(&self, bucket: &str, set: u16) -> Result<(), Error> {
        let mut query = ListQuery {
            bucket: bucket.to_owned(),
            prefix: Bytes::new(),
            after: None,
            folders: false,
            only_set: Some(set),
            limit: PAGE_KEYS,
        };
        loop {
            let page = match self.minio.list(&query).await {
                Ok(page) => page,
                Err(error) => {
                    return self.listing_failed(
                        &format!("bucket {bucket} on erasure set {}", set + 1),
                        &error,
                    );
                }
            };
            for entry in page.entries {
                if let Entry::Key(key, object) = entry {
                    self.key(bucket, &key, set, object).await;
                }
            }
            self.report_progress();
            query.after = page.next;
            if query.after.is_none() {
                return Ok(());
            }
        }
    }

    async fn key(
        &self,
        bucket: &str,
        key: &[u8],
        set: u16,
        mut object: basalt_minio::Result<Object>,
    ) {
        // Drives also disagree while MinIO is in the middle of a write. A key in the wrong set is
        // not found by name, and keeps its first result.
        if !object.as_ref().is_ok_and(|object| object.doubt.is_none())
            && let Ok(again) = self.minio.inspect(bucket, key).await
            && again.files.iter().any(|(drive, _)| drive.set == set)
        {
            object = Ok(again);
        }
        let path = format!("{bucket}/{}", String::from_utf8_lossy(key));
        let object = match object {
            Ok(object) => object,
            Err(error) => return self.problem(Finding::new(path, error)),
        };
        if is_too_long(key) {
            return self.problem(Finding::new(path, "the path is longer than any key"));
        }
        if let Some(doubt) = &object.doubt {
            let remedy = Some("heal it with `mc admin heal`, or delete it, while MinIO runs");
            let reason = format!("conversion will keep its files: {doubt}");
            self.problem(Finding { remedy, ..Finding::new(&path, reason) });
        }
        self.found.borrow_mut().counts.stale_keys += u64::from(object.has_stale_files);
        if let Err(error) = self.minio.unlock(&object.versions).await {
            return self.problem(Finding::new(path, error));
        }
        for version in &object.versions {
            if let Err(reason) = self.check(version) {
                let remedy = "delete this version, and restore it from a backup if you need it";
                let remedy = version.encoding.check_sizes().is_err().then_some(remedy);
                self.problem(Finding { remedy, ..Finding::new(name_of(&path, version), reason) });
            }
        }
        if !object.versions.is_empty() {
            self.count((&path, key), set, &object);
        }
    }

    fn check(&self, version: &Version) -> Result<(), String> {
        check_version(version, self.minio.keys())?;
        match version.tier.as_ref().filter(|remote| !self.plan.tiers.contains_key(&remote.tier)) {
            Some(remote) => {
                Err(format!("its data is on the tier {}, which is not configured", remote.tier))
            }
            None => Ok(()),
        }
    }

    fn count(&self, (path, key): (&str, &[u8]), set: u16, object: &Object) {
        let Scan { counts, sets, small, large, .. } = &mut *self.found.borrow_mut();
        counts.keys += 1;
        counts.degraded_keys += u64::from(object.is_degraded);
        counts.incompletely_checked_keys += u64::from(!object.is_complete);
        let usage = &mut sets[usize::from(set)];
        usage.demand.add(key, object, usage.coding);
        for version in &object.versions {
            counts.versions += u64::from(!version.is_marker);
            counts.delete_markers += u64::from(version.is_marker);
            counts.bytes = counts.bytes.saturating_add(version.size);
            counts.compressed += u64::from(version.encoding.is_compressed);
            counts.encrypted += u64::from(version.encoding.encryption.is_some());
            counts.on_tiers += u64::from(version.tier.is_some());
            let stored = if version.has_local_data { version.encoding.stored_size() } else { 0 };
            usage.before =
                usage.before.saturating_add(stored.div_ceil(version.shard_counts().0 as u64));
            usage.after =
                usage.after.saturating_add(stored.div_ceil(usage.coding.data_shards_of(version)));
            let class = if stored <= SMALL_BYTES_MAX { &mut *small } else { &mut *large };
            class.add(path, version, stored, self.runtime.random_u64());
        }
    }

    /// MinIO does not store an upload's bucket and key, so it is named by its directory.
    async fn uploads(&self) -> Result<(), Error> {
        let listed = match self.minio.uploads().await {
            Ok(listed) => listed,
            Err(error) => return self.listing_failed("unfinished uploads", &error),
        };
        self.found.borrow_mut().counts.uploads = listed.len() as u64;
        for (directory, encryption) in listed {
            let item = format!("unfinished upload .minio.sys/{directory}");
            match encryption {
                Ok(Some(Sse::Customer(_))) => {
                    self.problem(Finding::new(
                        item,
                        "it uses SSE-C, so its client must start it again",
                    ));
                }
                Ok(_) => {}
                Err(error) => self.problem(Finding::new(item, error)),
            }
        }
        Ok(())
    }

    fn listing_failed(&self, item: &str, error: &basalt_minio::Error) -> Result<(), Error> {
        if let basalt_minio::Error::Unavailable(reason) = error {
            return Err(Error::Unavailable(format!("cannot list {item}: {reason}")));
        }
        self.problem(Finding::new(item, format!("the listing ended early: {error}")));
        Ok(())
    }

    fn problem(&self, finding: Finding) {
        self.found.borrow_mut().problems.push(finding);
    }

    fn report_progress(&self) {
        let (now, found) = (self.runtime.now(), self.found.borrow());
        if now.since(self.reported.get()) >= PROGRESS_INTERVAL {
            self.reported.set(now);
            let ObjectCounts { keys, bytes, .. } = found.counts;
            let (problems, elapsed) = (found.problems.len(), now.since(self.began));
            (self.progress)(&Progress { keys, bytes, problems, elapsed });
        }
    }
}

fn name_of(path: &str, version: &Version) -> String {
    version.id_text().map_or_else(|| path.to_owned(), |id| format!("{path} (version {id})"))
}
