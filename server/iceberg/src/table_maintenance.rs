//! Maintains one table: expires snapshots, and deletes the files that only they used, old metadata
//! files and orphans.
//!
//! Invariant: a file is deleted only if the metadata that was current after the file was listed
//! does not need it. The commit that expires snapshots thus decides nothing about files, and its
//! outcome may be unknown. Two nodes may maintain a table at once.

mod status;
mod worker;

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_engine::checksum::crc64;
use basalt_store::ListedObject;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::error::{ErrorKind, Result, invalid};
use crate::files::COPIES_TO_PARSE;
use crate::location::{file_number, key_of};
use crate::metadata::{Contents, Expiry, Mode};
use crate::names::TableName;
use crate::plan::{Plan, Subject};
use crate::records::{Entry, Kind, Report, Run, UNSWEPT_BYTES_MAX};
use crate::sweep::{NamedFiles, Ownership, Selection, Sweep};
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;

pub(crate) use worker::TableWorker;

/// What a set of name digests takes for each.
const NAME_BYTES: u64 = 16;

/// How much a run does.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) is_dry_run: bool,
    /// Whether it looks for old metadata and orphans even if no snapshot has expired.
    pub(crate) always_sweeps: bool,
    /// Whether the worker has started it. It then ends when table maintenance is turned off.
    pub(crate) is_scheduled: bool,
}

/// The files that a table needs, by the last segment of their paths. However an engine spells the
/// rest of a path, the file is kept. So is another with the same name.
#[derive(Default)]
struct LiveNames(BTreeSet<u64>);

impl LiveNames {
    fn contains(&self, key: &[u8]) -> bool {
        self.0.contains(&crc64(key.rsplit(|byte| *byte == b'/').next().unwrap_or_default()))
    }
}

impl Collector for LiveNames {
    fn add_file(&mut self, path: &str, is_live: bool) {
        let Some(name) = path.rsplit('/').next().filter(|_| is_live) else { return };
        self.0.insert(crc64(name.as_bytes()));
        if name.contains('%') {
            self.0.extend(basalt_wire::percent::decode(name, false).map(|it| crc64(it.as_bytes())));
        }
    }

    fn add_manifest(&mut self, path: &str) {
        self.add_file(path, true);
    }

    fn bytes(&self) -> u64 {
        self.0.len() as u64 * NAME_BYTES
    }
}

/// Selects what a table no longer needs, and follows the table's commits.
struct Garbage<'a> {
    warehouse: &'a Warehouse<'a>,
    name: &'a TableName,
    /// The entry whose metadata was added last.
    seen: Entry,
    uuid: String,
    mode: Option<Mode>,
    request: Request,
    live: Walk<'a, LiveNames>,
    /// The snapshots whose files do not count as live. In a real run, none after its commit.
    ignored: BTreeSet<i64>,
    /// A commit in progress has a file with a higher number than the current one, and the export names
    /// none lower than this.
    number_limit: Option<u64>,
    orphaned_before_ms: u64,
}

impl Garbage<'_> {
    async fn add(&mut self, entry: Entry, contents: &Contents) -> Result<()> {
        if entry.id != self.seen.id || contents.uuid != self.uuid {
            return Err(ErrorKind::CommitFailed.with("The table was replaced meanwhile."));
        }
        check_gc(contents)?;
        let is_live = |id: &i64| !self.ignored.contains(id);
        self.live.folders.clone_from(&entry.folders);
        self.live
            .add_snapshots(contents.snapshots.iter().filter(|it| is_live(&it.snapshot_id)))
            .await?;
        let statistics = contents.statistics.iter().filter(|it| is_live(&it.snapshot_id));
        let statistics = statistics.map(|it| &it.statistics_path);
        for path in statistics.chain(&contents.log).chain([&entry.metadata_location]) {
            self.live.collector.add_file(path, true);
        }
        self.number_limit = self.number_limit.min(file_number(&entry.metadata_location));
        (self.seen, self.mode) = (entry, contents.mode());
        Ok(())
    }

    async fn follow(&mut self, always: bool) -> Result<()> {
        let (warehouse, name, seen) = (self.warehouse, self.name, &self.seen);
        let read = async || {
            let entry = warehouse.entry(Kind::Table, name).await?;
            if !always
                && (&entry.id, &entry.metadata_location) == (&seen.id, &seen.metadata_location)
            {
                return Ok(None);
            }
            Ok(Some((warehouse.current_contents(name, &entry).await?, entry)))
        };
        match warehouse.retry(read).await? {
            Some((contents, entry)) => self.add(entry, &contents).await,
            None => Ok(()),
        }
    }
}

impl Selection for Garbage<'_> {
    fn selects_metadata(&self, object: &ListedObject, may_be_orphan: bool) -> bool {
        let numbers = file_number(&String::from_utf8_lossy(&object.key)).zip(self.number_limit);
        let is_old = numbers.is_some_and(|(number, limit)| number <= limit);
        let is_orphan = may_be_orphan && object.modified_ms < self.orphaned_before_ms;
        (is_old || is_orphan) && !self.live.collector.contains(&object.key)
    }

    fn selects(&self, object: &ListedObject, ownership: Ownership) -> bool {
        let may_go = match ownership {
            Ownership::File | Ownership::Manifest => true,
            Ownership::PossibleOrphan => object.modified_ms < self.orphaned_before_ms,
            Ownership::DirectoryMarker => false,
        };
        may_go && !self.live.collector.contains(&object.key)
    }

    async fn confirm(&mut self) -> Result<bool> {
        self.follow(false).await?;
        self.warehouse.check_mode(self.request, self.mode).await.map(|()| true)
    }
}

impl Warehouse<'_> {
    /// Maintains a table, and stores the result in its entry.
    pub(crate) fn maintain_table<'a>(
        &'a self,
        name: &'a TableName,
        request: Request,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, mut run) = (self.entry(Kind::Table, name).await?.id, None);
            let outcome = self.run_maintenance(name, request, &mut run).await;
            let report = |entry: &Entry| {
                let mut report = Report {
                    checked_ms: self.now_ms(),
                    is_dry_run: request.is_dry_run,
                    ..entry.report.clone().unwrap_or_default()
                };
                report.set_problem(outcome.as_ref().err());
                if outcome.is_ok() && run.is_some_and(|run| !run.dry_run) {
                    report.unswept = None;
                }
                report.last = run.or(report.last);
                report.total += run.filter(|run| !run.dry_run).unwrap_or_default().freed;
                (entry.id == id).then(|| Entry { report: Some(report), ..entry.clone() })
            };
            let stored = self.amend(name, report).await;
            outcome.and(stored.map(drop))
        })
    }

    /// `run` holds what was freed, also after an error.
    async fn run_maintenance(
        &self,
        name: &TableName,
        request: Request,
        run: &mut Option<Run>,
    ) -> Result<()> {
        let (Request { is_dry_run, always_sweeps, .. }, now_ms) = (request, self.confirmed_ms()?);
        let read = async || {
            let entry = self.entry(Kind::Table, name).await?;
            Ok((self.decide_expiry(name, &entry, now_ms).await?, entry))
        };
        let ((contents, expiry), entry) = self.retry(read).await?;
        check_gc(&contents)?;
        if entry.is_standby() {
            return Err(invalid(
                "The table was imported, and the site that commits to it maintains it. A commit here changes that.",
            ));
        }
        self.check_other_sites(&entry, &contents).await?;
        if expiry.is_empty() && !always_sweeps && unswept_file(&entry).is_none() {
            return Ok(());
        }

        // All manifests are read before anything changes.
        let mut garbage = Garbage {
            warehouse: self,
            name,
            seen: entry.clone(),
            uuid: contents.uuid.clone(),
            mode: contents.mode(),
            request,
            live: Walk::new(self, &entry.folders, LiveNames::default(), OnDamage::Fail),
            ignored: expiry.snapshots.clone(),
            number_limit: file_number(&entry.metadata_location),
            orphaned_before_ms: now_ms.saturating_sub(contents.orphan_age_ms()?),
        };
        garbage.add(entry.clone(), &contents).await?;
        let mut expired = Walk::new(self, &entry.folders, NamedFiles::default(), OnDamage::Fail);
        expired.visited.clone_from(&garbage.live.visited);
        add_expired(&mut expired, &contents, &expiry).await?;
        if let Some(file) = unswept_file(&entry) {
            garbage.live.collector.add_file(&file, true);
            self.add_unswept(&mut expired, &file, now_ms).await?;
        }

        let mut sweep = Sweep::new(self, &entry, &contents).await?;
        sweep.is_dry_run = is_dry_run;

        let run = run.insert(Run { timestamp_ms: now_ms, dry_run: is_dry_run, ..Run::default() });
        if is_dry_run {
            run.freed.snapshots = expiry.snapshots.len() as u64;
        } else {
            if !expiry.is_empty() {
                self.note_unswept(name, &entry).await?;
            }
            run.freed.snapshots = self.expire((name, &entry.id), request, &expiry, now_ms).await?;
            garbage.ignored.clear();
            garbage.follow(true).await?;
            self.refresh_export(&name.key()).await?;
        }
        let logged = BTreeSet::from_iter(contents.log.iter().chain([&entry.metadata_location]));
        let is_logged = |key: &str| logged.contains(&format!("s3://{}/{key}", self.name()));
        let swept = async {
            sweep.delete_metadata(&mut garbage, is_logged).await?;
            sweep.delete_files(&mut garbage, &expired.collector).await
        };
        let outcome = swept.await;
        run.freed += sweep.freed;
        run.keeps_orphans = !sweep.can_find_orphans();
        outcome
    }

    /// Lets the next run finish the deletions if this one is interrupted after its commit.
    async fn note_unswept(&self, name: &TableName, before: &Entry) -> Result<()> {
        let file = before.metadata_location.rsplit('/').next();
        let unswept = file.filter(|it| it.len() <= UNSWEPT_BYTES_MAX).map(str::to_owned);
        let note = |entry: &Entry| {
            let report =
                Report { unswept: unswept.clone(), ..entry.report.clone().unwrap_or_default() };
            (entry.id == before.id).then(|| Entry { report: Some(report), ..entry.clone() })
        };
        self.amend(name, note).await.map(drop)
    }

    /// Adds what remains of the snapshots that had expired in an earlier metadata file.
    async fn add_unswept(
        &self,
        walk: &mut Walk<'_, NamedFiles>,
        file: &str,
        now_ms: u64,
    ) -> Result<()> {
        let read = async {
            let Some(file) = self.read_file(key_of(self.name(), file)?, COPIES_TO_PARSE).await?
            else {
                return Ok(None);
            };
            self.expiry_in(file.text, now_ms).await.map(Some)
        };
        walk.on_damage = OnDamage::Skip;
        match read.await {
            Ok(Some((contents, expiry))) => add_expired(walk, &contents, &expiry).await,
            Err(error) if !error.is_permanent() => Err(error),
            _ => Ok(()),
        }
    }

    async fn decide_expiry(
        &self,
        name: &TableName,
        entry: &Entry,
        now_ms: u64,
    ) -> Result<(Contents, Expiry)> {
        let text = self.current_metadata(name, entry, COPIES_TO_PARSE).await?.text;
        self.expiry_in(text, now_ms).await
    }

    async fn expiry_in(&self, text: Bytes, now_ms: u64) -> Result<(Contents, Expiry)> {
        let bytes = text.len();
        let decide = move || {
            let contents = Contents::parse(&text)?;
            contents.expiry(now_ms.cast_signed()).map(|expiry| (contents, expiry))
        };
        self.catalog.compute(bytes, decide).await
    }

    /// Removes what is `planned` and has still expired, since a commit may have added a tag or raised a
    /// limit. Returns the number of snapshots.
    async fn expire(
        &self,
        (name, id): (&TableName, &str),
        request: Request,
        planned: &Expiry,
        now_ms: u64,
    ) -> Result<u64> {
        let turn = self.turn_of(&name.key());
        self.retry(async || {
            let _turn = turn.lock().await;
            let before = self.read_to_change(&name.key()).await?;
            let entry = before.entry_of(Kind::Table, name)?;
            let (contents, mut expiry) = self.decide_expiry(name, entry, now_ms).await?;
            check_gc(&contents)?;
            self.check_mode(request, contents.mode()).await?;
            expiry.snapshots.retain(|id| planned.snapshots.contains(id));
            if entry.id != id || expiry.is_empty() {
                return Ok(0);
            }
            let (count, mut plan) = (expiry.snapshots.len() as u64, Plan::default());
            let subject = Subject { caller: None, kind: Kind::Table, name, before };
            self.plan_update(&mut plan, subject, &Arc::new(expiry.into_request())).await?;
            self.execute(plan).await.map(|_| count)
        })
        .await
    }

    async fn check_mode(&self, request: Request, of_table: Option<Mode>) -> Result<()> {
        if request.is_scheduled && !request.is_dry_run && self.mode_of(of_table).await? != Mode::On
        {
            return Err(ErrorKind::CommitFailed.with("It was turned off meanwhile."));
        }
        Ok(())
    }
}

async fn add_expired(
    walk: &mut Walk<'_, NamedFiles>,
    contents: &Contents,
    expiry: &Expiry,
) -> Result<()> {
    let is_expired = |id: i64| expiry.snapshots.contains(&id);
    for file in contents.statistics.iter().filter(|it| is_expired(it.snapshot_id)) {
        walk.collector.add_file(&file.statistics_path, true);
    }
    walk.add_snapshots(contents.snapshots.iter().filter(|it| is_expired(it.snapshot_id))).await
}

fn unswept_file(entry: &Entry) -> Option<String> {
    let (directory, _) = entry.metadata_location.rsplit_once('/')?;
    Some(format!("{directory}/{}", entry.report.as_ref()?.unswept.as_ref()?))
}

fn check_gc(contents: &Contents) -> Result<()> {
    match contents.allows_deletes() {
        true => Ok(()),
        false => Err(invalid(
            "The property gc.enabled is not true, so another table may use these files. Leave table maintenance off for this table, unless you know that none does.",
        )),
    }
}
