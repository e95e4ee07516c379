//! Maintains one table in two steps. A run [marks](marking) the files that only expiring snapshots use,
//! old metadata files and orphans, and then expires those snapshots. A run after the grace period
//! [deletes](deletion) the marked files that are still unreferenced.
//!
//! The commit that expires snapshots thus decides nothing about files, and its outcome may be unknown.
//! Two nodes may maintain a table at once.

mod deletion;
mod live;
mod marking;
mod restore;
mod status;
mod worker;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, OptionFuture};

use crate::adopters::Adopters;
use crate::error::{ErrorKind, Result, invalid};
use crate::files::COPIES_TO_PARSE;
use crate::location::key_of;
use crate::manifests::Status;
use crate::metadata::{Contents, ExpiredSnapshots, Expiry, Mode};
use crate::names::TableName;
use crate::pending::{Batch, Marker, Pending};
use crate::plan::{Plan, Subject};
use crate::records::{Entry, Freed, Kind, Report, Run};
use crate::sweep::{Deleter, NamedFiles, Sweep, refuse_foreign_commits};
use crate::walk::{Collector, OnDamage, Walk};
use crate::warehouse::Warehouse;
use deletion::Deletion;
use live::{LiveFiles, check_gc};
use marking::Marking;

pub(crate) use worker::TableWorker;

/// How often in a grace period the mark of a file is renewed while others keep that file.
const RENEWALS: u64 = 8;
const TAKE_OVER: &str = "If that catalog still uses the table, drop it here without a purge. \
    To keep the state here and discard those commits, run table maintenance with take-over.";

/// How much a run does.
#[derive(Clone, Copy, Default)]
pub(crate) struct Request {
    pub(crate) is_dry_run: bool,
    /// Whether it looks for old metadata and orphans even if no snapshot has expired.
    pub(crate) always_sweeps: bool,
    /// Whether the worker has started it. It then obeys the bucket policy, and ends when table
    /// maintenance is turned off.
    pub(crate) is_scheduled: bool,
    /// Whether the commits of another catalog are given up.
    pub(crate) takes_over: bool,
}

/// What a run has done, also after an error.
#[derive(Default)]
struct Outcome {
    run: Option<Run>,
    /// The files that wait for the end of their grace period, and when the first is due.
    pending: Option<(Freed, Option<u64>)>,
    /// All that was marked up to this time is deleted.
    deleted_ms: Option<u64>,
    /// Snapshots can no longer be restored, so the table may have released adopted files.
    has_forgotten_snapshots: bool,
}

/// A table as a run has found it.
struct Found {
    entry: Entry,
    text: Bytes,
    contents: Contents,
    expiry: Expiry,
    now_ms: u64,
}

impl Warehouse<'_> {
    /// Maintains a table, and stores the result in its entry.
    pub(crate) fn maintain_table<'a>(
        &'a self,
        name: &'a TableName,
        request: Request,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, mut outcome) = (self.entry(Kind::Table, name).await?.id, Outcome::default());
            let result = self.run_maintenance(name, request, &mut outcome).await;
            let report = |entry: &Entry| {
                let mut entry = Some(entry).filter(|it| it.id == id)?.clone();
                let report = entry.report.get_or_insert_default();
                (report.checked_ms, report.is_dry_run) = (self.now_ms(), request.is_dry_run);
                report.set_problem(result.as_ref().err());
                outcome.add_to(report);
                let may_have_released =
                    outcome.has_forgotten_snapshots && !entry.adopted.is_empty();
                entry.summary = entry.summary.filter(|_| !may_have_released);
                Some(entry)
            };
            let stored = self.amend(name, report).await;
            result.and(stored.map(drop))
        })
    }

    async fn run_maintenance(
        &self,
        name: &TableName,
        request: Request,
        outcome: &mut Outcome,
    ) -> Result<()> {
        let now_ms = self.confirmed_ms()?;
        let read = async || {
            let entry = self.entry(Kind::Table, name).await?;
            let (text, contents, expiry) = self.decide_expiry(name, &entry, now_ms).await?;
            Ok(Found { entry, text, contents, expiry, now_ms })
        };
        let found = self.retry(read).await?;
        let Found { entry, contents, expiry, .. } = &found;
        check_gc(contents)?;
        if entry.is_standby() {
            return Err(invalid(
                "The table was imported, and the site that commits to it maintains it. A commit here changes that.",
            ));
        }
        self.check_allowed(request, entry, contents.mode()).await?;
        let mut exports = self.check_other_sites(entry, contents).await?;
        let (grace_ms, pending) = (contents.grace_period_ms()?, self.pending(&entry.id).await?);
        let is_due = !request.is_dry_run && found.due_ms(&pending, grace_ms).is_some();
        if expiry.is_empty() && !request.always_sweeps && !is_due {
            return Ok(());
        }

        // All manifests are read before anything changes.
        let mut live = LiveFiles::read((self, name), (entry, contents), &expiry.snapshots).await?;
        let mut adopters = Adopters::new(self, entry);
        let find_others = async {
            if is_due || grace_ms == 0 {
                let at_targets =
                    self.check_replication_targets(entry, contents, ErrorKind::BadRequest);
                exports.extend(at_targets.await?);
            }
            adopters.add_adopted_elsewhere(entry, &exports)?;
            adopters.add_states(entry, &exports).await?;
            adopters.refresh().await
        };
        // Marks and expiry destroy nothing, so a failure to find other users of the files stops only the deletion.
        let doubt = Box::pin(find_others).await;
        let marking = self.mark(&found, request, (&live, &adopters, &pending));
        let (run, unreferenced) = Box::pin(marking).await?;
        let run = outcome.run.insert(run);
        if request.is_dry_run {
            run.freed = Freed { snapshots: expiry.snapshots.len() as u64, ..unreferenced };
            return doubt;
        }
        drop(pending);
        run.freed.snapshots = self.expire((name, &entry.id), request, expiry, now_ms).await?;
        let pending = self.pending(&entry.id).await?;
        outcome.pending = Some(found.waiting(unreferenced, &pending.batches, grace_ms));
        let due_ms = found.due_ms(&pending, grace_ms).filter(|_| is_due || grace_ms == 0);
        let Some(due_ms) = due_ms else { return Ok(()) };

        doubt?;
        let (live, adopters, marker) = (&mut live, &mut adopters, Marker::new(self, entry));
        let deleter = Deleter::default();
        let mut deletion =
            Deletion { warehouse: self, request, live, adopters, marker, deleter, due_ms };
        let result =
            Box::pin(deletion.run(name, &Sweep::new(self, (entry, contents), &pending))).await;
        let (freed, due) = (deletion.deleter.freed, pending.until(due_ms));
        run.freed += freed;
        outcome.pending =
            Some(found.waiting(unreferenced.less(freed), &pending.batches[due.len()..], grace_ms));
        result?;
        outcome.has_forgotten_snapshots = due.iter().any(|batch| batch.snapshots() > 0);
        self.remove_batches(due).await.map(|()| outcome.deleted_ms = Some(due_ms))
    }

    /// Returns the run, and all that is unreferenced.
    async fn mark<'a>(
        &'a self,
        found: &'a Found,
        request: Request,
        (live, adopters, pending): (&'a LiveFiles<'a>, &'a Adopters<'a>, &'a Pending),
    ) -> Result<(Run, Freed)> {
        let Found { entry, contents, expiry, now_ms, .. } = found;
        let mut expiring = Walk::new(self, &entry.folders, NamedFiles::default(), OnDamage::Fail);
        expiring.visited.clone_from(live.visited());
        let expires = |id: i64| expiry.snapshots.contains(&id);
        for file in contents.statistics.iter().filter(|it| expires(it.snapshot_id)) {
            expiring.collector.add_file(&file.statistics_path, Status::Existing);
        }
        expiring
            .add_snapshots(contents.snapshots.iter().filter(|it| expires(it.snapshot_id)))
            .await?;

        let sweep = Sweep::new(self, (entry, contents), pending);
        let given_up = &sweep.foreign_commits().await?;
        if !request.takes_over {
            refuse_foreign_commits(given_up, TAKE_OVER)?;
        }
        let mut marker = (!request.is_dry_run).then(|| Marker::new(self, entry));
        if let Some(marker) = &mut marker
            && !expiry.snapshots.is_empty()
            && contents.grace_period_ms()? > 0
        {
            let (text, ids) = (found.text.clone(), expiry.snapshots.clone());
            let expired =
                self.catalog.compute(text.len(), move || ExpiredSnapshots::of(&text, &ids));
            let file = key_of(self.name(), &entry.metadata_location)?;
            let beside = &file[..file.rfind('/').map_or(0, |slash| slash + 1)];
            marker.keep_snapshots(beside, &expired.await?).await?;
        }
        for file in given_up {
            OptionFuture::from(marker.as_mut().map(|marker| marker.add(file))).await.transpose()?;
        }
        let orphaned_before_ms = match entry.retains_former_state(*now_ms) {
            true => None,
            false => Some(now_ms.saturating_sub(contents.orphan_age_ms()?)),
        };
        let renewed_before_ms = now_ms.saturating_sub(contents.grace_period_ms()? / RENEWALS);
        let (unreferenced, adopted) = Default::default();
        let mut marking = Marking {
            live,
            adopters,
            marker,
            orphaned_before_ms,
            pending,
            renewed_before_ms,
            unreferenced,
            adopted,
        };
        sweep.visit_metadata(&mut marking).await?;
        sweep.visit_files(&mut marking, &expiring.collector).await?;
        if let Some(marker) = &mut marking.marker {
            marker.flush().await?;
        }
        let run = Run {
            timestamp_ms: *now_ms,
            dry_run: request.is_dry_run,
            keeps_orphans: !sweep.can_find_orphans(),
            files_kept_for_other_tables: marking.adopted.files,
            freed: Freed::default(),
        };
        Ok((run, marking.unreferenced))
    }

    async fn decide_expiry(
        &self,
        name: &TableName,
        entry: &Entry,
        now_ms: u64,
    ) -> Result<(Bytes, Contents, Expiry)> {
        let text = self.current_metadata(name, entry, COPIES_TO_PARSE).await?.text;
        let bytes = text.len();
        let decide = move || {
            let contents = Contents::parse(&text)?;
            contents.expiry(now_ms.cast_signed()).map(|expiry| (text, contents, expiry))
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
            let (_, contents, mut expiry) = self.decide_expiry(name, entry, now_ms).await?;
            check_gc(&contents)?;
            self.check_allowed(request, entry, contents.mode()).await?;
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

    /// Fails if the worker may no longer change the table.
    async fn check_allowed(
        &self,
        request: Request,
        entry: &Entry,
        mode: Option<Mode>,
    ) -> Result<()> {
        if !request.is_scheduled || request.is_dry_run {
            return Ok(());
        }
        if self.mode_of(mode).await? != Mode::On {
            return Err(ErrorKind::CommitFailed.with("It was turned off meanwhile."));
        }
        let file = key_of(self.name(), &entry.metadata_location)?;
        match self.catalog.auth.denied_to_table_maintenance(self.name(), &entry.folders, file).await? {
            None => Ok(()),
            Some(action) => Err(ErrorKind::Forbidden.with(format!(
                "The bucket policy denies {action} in the table's location. Change the policy, or set the table property basalt.maintenance to off."
            ))),
        }
    }
}

impl Found {
    /// The time up to which marks are due, if there is a deletion to begin or to finish.
    fn due_ms(&self, pending: &Pending, grace_ms: u64) -> Option<u64> {
        if self.now_ms < self.entry.marks_from_ms().saturating_add(grace_ms) {
            return None;
        }
        let limit_ms = if grace_ms == 0 { u64::MAX } else { self.now_ms.saturating_sub(grace_ms) };
        pending.until(limit_ms).last().map(|batch| batch.marked_ms).max(self.entry.deleting_ms())
    }

    fn waiting(&self, files: Freed, batches: &[Batch], grace_ms: u64) -> (Freed, Option<u64>) {
        let pending = Freed { snapshots: batches.iter().map(Batch::snapshots).sum(), ..files };
        let from_ms = batches.first().map(|batch| batch.marked_ms.max(self.entry.marks_from_ms()));
        let due_ms = from_ms.map(|ms| ms.saturating_add(grace_ms));
        (pending, due_ms.filter(|_| pending != Freed::default()))
    }
}

impl Outcome {
    fn add_to(&self, report: &mut Report) {
        report.last = self.run.or(report.last);
        report.total += self.run.filter(|run| !run.dry_run).unwrap_or_default().freed;
        (report.pending, report.due_ms) = self.pending.unwrap_or((report.pending, report.due_ms));
        report.deleting_ms = report.deleting_ms.filter(|ms| Some(*ms) > self.deleted_ms);
    }
}
