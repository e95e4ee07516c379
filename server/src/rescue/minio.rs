//! Gives the store of a rescue the files that MinIO wrote and that are not converted yet, and
//! reports those that cannot be read.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use basalt_cluster::takeover::description::Description;
use basalt_cluster::takeover::marker::{MARKER_FILE, Marker, Stage};
use basalt_config::memory::directory_cache_bytes;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::thread_pool::{PoolClient, ThreadPool};
use basalt_engine::seam::SpawnBlocking;
use basalt_engine::units::{DeploymentId, SetIndex};
use basalt_minio::format::{self, Format};
use basalt_minio::message::Found;
use basalt_minio::{
    Drive, DriveError, DriveId, Drives, Entry, ListQuery, LocalFiles, Reply, Request,
};
use basalt_rescue::{Finding, Severity, Totals};
use basalt_sets::set_name;
use basalt_store::Store;
use basalt_store::minio::{FileRemover, Phase, Removal, awaits_import, is_too_long};
use futures_util::future::LocalBoxFuture;

use super::RescueConfig;
use super::report::Report;

const PAGE_KEYS: usize = 1000;

/// Reports a takeover that still needs MinIO's files, when no drive's marker has led to them.
pub(super) async fn report_missing(store: &Store, report: &Report) {
    let phase = store.minio().state().await.ok().flatten().map(|takeover| takeover.phase);
    if matches!(phase, Some(Phase::Importing | Phase::Serving | Phase::Converting)) {
        let reason = format!(
            "no drive has a readable {MARKER_FILE}, so the unconverted objects are left out. Name the \
             directories of the original drives, or copy that file from another drive of the deployment"
        );
        report.add(Finding::new(Severity::Failed, "MinIO's files", reason));
    }
}

/// The directories of a takeover whose conversion has not ended.
pub(super) struct MinioFiles {
    pub(super) deployment: DeploymentId,
    minio: Description,
    directories: BTreeMap<DriveId, PathBuf>,
}

impl MinioFiles {
    pub(super) async fn find(runtime: &CoreRuntime, config: &RescueConfig) -> Option<Self> {
        let paths = config.drives.clone();
        runtime.spawn_blocking(move || Self::among(&paths)).await.ok()?
    }

    /// Of two copies of a drive, the one from an earlier stage has more files.
    fn among(paths: &[PathBuf]) -> Option<Self> {
        let mut marked =
            Vec::from_iter(paths.iter().map(|path| (Marker::read(path).ok().flatten(), path)));
        marked.sort_by_key(|(marker, _)| marker.as_ref().map_or(Stage::Reverted, |it| it.stage));
        let marker = marked[0].0.clone().filter(|marker| marker.stage != Stage::Converted)?;
        let deployment =
            DeploymentId(u128::from_be_bytes(basalt_minio::parse_uuid(&marker.deployment)?));
        let identify = |path: &PathBuf| {
            let format = Format::parse(&std::fs::read(path.join(format::PATH)).ok()?).ok()?;
            let first_of_set = format.sets.get(usize::from(format.set))?.first()?;
            let set = marker.minio.sets.iter().position(|set| set.id == *first_of_set)?;
            Some(DriveId { set: set as u16, position: format.position })
        };
        let directories =
            marked.iter().rev().filter_map(|(_, path)| Some((identify(path)?, (*path).clone())));
        Some(Self { deployment, directories: directories.collect(), minio: marker.minio })
    }

    /// Returns the names of MinIO's buckets.
    pub(super) async fn attach(
        self,
        runtime: &CoreRuntime,
        config: &RescueConfig,
        store: &Store,
        report: &Report,
    ) -> Vec<String> {
        if store.sets().deployment() != self.deployment {
            let reason =
                "they belong to another deployment than the other drives, and are left out";
            report.add(Finding::new(Severity::Doubtful, "MinIO's files", reason));
            return Vec::new();
        }
        let layout = self.minio.layout;
        let is_lost = |set: &u16| {
            let all = layout.drives_of(*set);
            2 * all.iter().filter(|it| self.directories.contains_key(it)).count() < all.len()
        };
        let lost_sets = BTreeSet::from_iter((0..layout.set_count()).filter(is_lost));
        for set in &lost_sets {
            let subject = format!("MinIO's files in erasure {}", set_name::of(SetIndex(*set)));
            let reason = "fewer than half of the drives have them, so its unconverted objects cannot be read";
            report.add(Finding::new(Severity::Lost, subject, reason));
        }
        let cache_bytes = directory_cache_bytes(config.node.index_bytes) as usize;
        let open =
            |(id, path)| (id, Arc::new(Drive::with_cache(LocalFiles::new(path), cache_bytes)));
        let drives = Rc::new(ReadOnlyDrives {
            drives: self.directories.into_iter().map(open).collect(),
            lost_sets,
            threads: (PoolClient::new(runtime), Arc::clone(&config.file_threads)),
        });
        let deployment = config.node.minio.deployment(runtime, layout, drives.clone());
        let buckets = deployment.buckets();
        store.minio().attach(deployment, drives);
        buckets.await.unwrap_or_else(|error| {
            report.add(Finding::new(Severity::Doubtful, "MinIO's buckets", error.to_string()));
            Vec::new()
        })
    }
}

struct ReadOnlyDrives {
    drives: BTreeMap<DriveId, Arc<Drive<LocalFiles>>>,
    /// Sets with fewer drives than any object has data shards. They count as empty, because every
    /// listing would fail on them.
    lost_sets: BTreeSet<u16>,
    threads: (PoolClient, Arc<ThreadPool>),
}

impl Drives for ReadOnlyDrives {
    fn request(
        &self,
        drive: DriveId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Reply, DriveError>> {
        if self.lost_sets.contains(&drive.set) {
            return Box::pin(ready(Ok(match request {
                Request::Key { .. } => Reply::Key { found: Found::Nothing, is_healing: false },
                Request::Walk(_) => Reply::Walk(Default::default()),
                Request::Read { .. } => Reply::Read(None),
                Request::Directory { .. } => {
                    Reply::Directory { entries: Vec::new(), is_truncated: false, is_healing: false }
                }
            })));
        }
        let (drive, (client, pool)) = (self.drives.get(&drive).cloned(), self.threads.clone());
        Box::pin(async move {
            let drive = drive.ok_or(DriveError::Blank)?;
            let served = client.run(&pool, move || drive.serve(request)).await;
            // A drive that fails will not come back, so it must not hold up a decision.
            served.ok().and_then(Result::ok).ok_or(DriveError::Blank)
        })
    }
}

impl FileRemover for ReadOnlyDrives {
    fn remove(&self, _: DriveId, _: Removal) -> LocalBoxFuture<'static, Result<(), DriveError>> {
        Box::pin(ready(Err(DriveError::Offline("it is open for a rescue".to_owned()))))
    }
}

/// Reports the keys that a listing of MinIO's files leaves out, and adds the others to `totals`.
pub(super) async fn survey(
    store: &Store,
    with_versions: bool,
    (mut totals, on_progress): (Totals, &dyn Fn(Totals)),
    report: &Report,
) -> Totals {
    let minio = store.minio();
    let Ok(deployment) = minio.deployment() else { return totals };
    let buckets = store.buckets().list().await.unwrap_or_default();
    for bucket in buckets.into_iter().filter(|it| minio.backs(&it.name, it.incarnation)) {
        let bucket = bucket.name;
        let mut query =
            ListQuery { bucket: bucket.clone(), limit: PAGE_KEYS, ..ListQuery::default() };
        loop {
            let page = deployment.list(&query).await.unwrap_or_else(|error| {
                let reason = format!("MinIO's files cannot be listed: {error}");
                report.add(Finding::new(Severity::Lost, format!("bucket {bucket}"), reason));
                Default::default()
            });
            for entry in page.entries {
                let Entry::Key(key, object) = entry else { continue };
                let add = |severity, reason| {
                    report.add(Finding::new(
                        severity,
                        Finding::object(&bucket, &key, None),
                        reason,
                    ));
                };
                if is_too_long(&key) {
                    add(
                        Severity::Failed,
                        "its name in MinIO's files is too long for a key".to_owned(),
                    );
                    continue;
                }
                if minio.read_log(&bucket, &key).await.is_ok_and(|log| !awaits_import(&log)) {
                    continue;
                }
                match object {
                    Err(error) => add(Severity::Lost, error.to_string()),
                    Ok(object) => {
                        let severity = if object.versions.is_empty() {
                            Severity::Lost
                        } else {
                            Severity::Doubtful
                        };
                        object.doubt.into_iter().for_each(|doubt| add(severity, doubt));
                        let wanted =
                            object.versions.iter().take(if with_versions { usize::MAX } else { 1 });
                        for version in wanted.filter(|it| !it.is_marker) {
                            totals.objects += 1;
                            totals.bytes += version.size;
                        }
                    }
                }
            }
            on_progress(totals);
            query.after = page.next;
            if query.after.is_none() {
                break;
            }
        }
    }
    totals
}
