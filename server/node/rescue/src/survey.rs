//! Walks all records once, and reports those that are lost or may be out of date.

use std::collections::BTreeSet;

use basalt_engine::drive::KeyRange;
use basalt_engine::record::Kind;
use basalt_engine::seam::Storage;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::set_name;
use basalt_sets::version::archived_in;
use futures_channel::mpsc;
use futures_util::StreamExt;

use crate::listing::Cursor;
use crate::records::{Choice, Flaw, Records};
use crate::report::{Finding, Severity};
use crate::shards::Check;

/// The objects or versions that can be served, as far as their records tell.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
}

impl Flaw {
    fn describe(self) -> (Severity, &'static str) {
        let reason = match self {
            Self::Lost => return (Severity::Lost, "too few of its shards are left"),
            Self::Earlier => {
                "too few shards of its newest write are left, so an earlier version is served"
            }
            Self::Noncurrent => {
                "its current record is lost, so its newest noncurrent version is served"
            }
            Self::MayBeDeleted => "it may have been deleted",
            Self::Unconfirmed => "its write may not have been acknowledged",
        };
        (Severity::Doubtful, reason)
    }
}

impl<S: Storage> Records<S> {
    pub(crate) async fn survey(
        &self,
        with_versions: bool,
        report: &dyn Fn(Finding),
        on_progress: &dyn Fn(Totals),
    ) -> Totals {
        self.drives.findings.iter().cloned().for_each(report);
        let buckets = Vec::from_iter(self.buckets.borrow().names.keys().copied());
        let spaces =
            [Keyspace::Objects].into_iter().chain(with_versions.then_some(Keyspace::Versions));
        let mut prefixes = vec![Key::new(Keyspace::System, Incarnation::default(), b"bucket/")];
        prefixes.extend(
            spaces.flat_map(|space| buckets.iter().map(move |it| Key::new(space, *it, b""))),
        );
        let mut totals = Totals::default();
        for prefix in prefixes {
            let mut cursor = Cursor::new(self, prefix);
            while let Some(page) = cursor.next_page().await {
                for (key, choice) in page.iter().filter(|(key, _)| !key.is_catalog_record()) {
                    if let Some((severity, reason)) = self.judge(key, choice).await {
                        report(Finding::new(severity, self.subject(key, Some(choice)), reason));
                    }
                    if choice.record.kind() == Kind::Data && key.space() != Keyspace::System {
                        totals.objects += 1;
                        totals.bytes += choice.record.size();
                    }
                }
                on_progress(totals);
            }
        }
        self.report_lost_pages(with_versions, report);
        totals
    }

    async fn judge(&self, key: &Key, choice: &Choice) -> Option<(Severity, &'static str)> {
        if let Some(flaw) = choice.flaw {
            return Some(flaw.describe());
        }
        let (drives, set) = (&self.drives, choice.set);
        // A set without a quorum is reported as a whole. So is a bucket that was recovered.
        let is_served = choice.record.kind().is_version() || choice.record.kind() == Kind::Removed;
        if !is_served || !drives.is_quorum(set, drives.current(set)) {
            return None;
        }
        if !drives.are_certain_of(set, key).await {
            return Some((
                Severity::Doubtful,
                "a lost index page may have had a later change of it",
            ));
        }
        let reason = "only outdated or damaged drives have it, so it may have been deleted";
        (!choice.is_on_current_drive).then_some((Severity::Doubtful, reason))
    }

    /// Reports the ranges of keys that too few drives of a set can list.
    fn report_lost_pages(&self, with_versions: bool, report: &dyn Fn(Finding)) {
        let drives = &self.drives;
        for drive in drives.all.iter().filter(|it| it.drive.has_lost_pages()) {
            let subject = format!("drive {}", drive.name);
            report(Finding::new(Severity::Note, subject, "pages of its index are lost"));
        }
        for set in BTreeSet::from_iter(drives.all.iter().map(|it| it.set)) {
            let in_set = drives.all.iter().filter(|it| it.set == set);
            let lost = Vec::from_iter(in_set.map(|it| (it, it.drive.lost_ranges())));
            let is_covered = |range: &KeyRange| {
                let lists_it =
                    |(_, own): &&(_, Vec<KeyRange>)| !own.iter().any(|it| it.overlaps(range));
                let others = lost.iter().filter(lists_it).map(|(drive, _)| *drive);
                drives.is_quorum(set, others.filter(|it| it.is_current))
            };
            let ranges = lost.iter().flat_map(|(_, ranges)| ranges);
            let open = ranges.filter(|it| is_wanted(it, with_versions) && !is_covered(it));
            for range in KeyRange::joined(open.cloned()) {
                report(self.lost_range(set, &range));
            }
        }
    }

    fn lost_range(&self, set: SetIndex, KeyRange { after, last }: &KeyRange) -> Finding {
        let bound = |key: &Option<Key>, open: &str| {
            key.as_ref().map_or_else(|| open.to_owned(), |key| self.subject(key, None))
        };
        let subject =
            format!("keys after {} up to {}", bound(after, "the start"), bound(last, "the end"));
        let reason = format!(
            "index pages of erasure {} are lost, so objects in this range may be missing",
            set_name::of(set)
        );
        Finding::new(Severity::Lost, subject, reason)
    }

    fn subject(&self, key: &Key, choice: Option<&Choice>) -> String {
        let buckets = self.buckets.borrow();
        let (bucket, archived) = (buckets.names.get(&key.bucket()), archived_in(key));
        match (key.space(), bucket, archived) {
            (Keyspace::Objects, Some(bucket), _) => Finding::object(bucket, key.name(), None),
            (Keyspace::Versions, Some(bucket), Some((object, which))) => {
                let name = choice.map(|it| which.name(&it.record).to_string());
                Finding::object(bucket, object.name(), Some(&name.as_deref().unwrap_or("any")))
            }
            _ => format!("the internal record {:?}", String::from_utf8_lossy(key.name())),
        }
    }

    pub(crate) async fn verify_suspects(
        &self,
        mut suspects: mpsc::Receiver<Key>,
        report: &dyn Fn(Finding),
    ) {
        while let Some(key) = suspects.next().await {
            let Some(choice) = self.look_up(&key).await else { continue };
            let operation = choice.record.operation();
            let is_known = self.found_lost.borrow_mut().get(&operation).is_some();
            if !is_known && !self.shards.pass(&key, &choice.record, Check::Intact).await {
                self.found_lost.borrow_mut().insert(operation, ());
                let subject = self.subject(&key, Some(&choice));
                report(Finding::new(Severity::Lost, subject, "too few of its shards are intact"));
            }
        }
    }
}

/// Whether a range may have buckets, objects or wanted versions, and not only unfinished uploads.
fn is_wanted(KeyRange { after, last }: &KeyRange, with_versions: bool) -> bool {
    after.as_ref().is_none_or(|after| after.space() <= Keyspace::Objects)
        || with_versions && last.as_ref().is_none_or(|last| last.space() == Keyspace::Versions)
}
