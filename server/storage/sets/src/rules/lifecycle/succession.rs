//! Evaluates lifecycle rules over a version listing (key by key, newest first) in constant memory.
//!
//! Invariants: no version is due if its key's current version was not listed or is lost. The
//! current version is handled last, and is permanently deleted only when no other remains, so a
//! rule never makes an older version current.

use basalt_engine::units::OperationId;
use bytes::Bytes;

use super::transition::{DueTransition, TransitionTime};
use super::{Expiration, Rule, Rules, after_days};
use crate::rules::Tags;
use crate::version::VersionName;

/// A version as it was listed.
#[derive(Clone, Debug)]
pub struct ScannedVersion {
    pub key: Bytes,
    pub name: VersionName,
    /// Of its record; a change of tags or protection makes another.
    pub operation: OperationId,
    pub modified_ms: u64,
    /// `None`: it is a delete marker.
    pub size: Option<u64>,
    pub tags: Tags,
    pub is_current: bool,
    pub is_protected: bool,
    /// Its bytes are gone: it stands in for no older one.
    pub is_lost: bool,
    pub is_on_tier: bool,
}

/// A version to expire, provided that its record and position have not changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DueExpiry {
    pub key: Bytes,
    pub name: VersionName,
    pub operation: OperationId,
    pub standing: VersionPosition,
    pub is_marker: bool,
}

impl DueExpiry {
    /// Whether a GET without a version ID no longer finds the object afterwards.
    pub fn removes_object(&self) -> bool {
        !self.is_marker
            && matches!(self.standing, VersionPosition::Current | VersionPosition::Alone)
    }
}

/// A version's position among the versions of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionPosition {
    /// It is deleted as by a request that names no version. In every other standing it is removed for good.
    Current,
    /// It is the only one.
    Alone,
    /// It is not current, and this newer one is there with this record: the nearest that stays.
    Behind(VersionName, OperationId),
    /// It is not current, and this very record is.
    Under(OperationId),
}

/// The versions of one key that were seen so far.
#[derive(Default)]
pub struct VersionEvaluator {
    open: Option<OpenKey>,
    /// Those that stay, and are to go to a tier.
    leaving: Vec<DueTransition>,
    follows_minio: bool,
}

struct OpenKey {
    current: ScannedVersion,
    fate: CurrentVersionAction,
    /// The time of the version that was seen last.
    successor_ms: u64,
    /// How many stay beside the current one.
    kept: u32,
    /// Of the next one.
    behind: VersionPosition,
}

/// The action on a current version. If rules conflict, the later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CurrentVersionAction {
    Stays,
    IsDeleted,
    RemoveIfOnlyVersion,
    RemoveAllVersions,
}

impl VersionEvaluator {
    /// From now on, makes only those versions due that both S3 and MinIO would.
    pub fn follow_minio(&mut self, follows: bool) {
        self.follows_minio = follows;
    }

    /// Evaluates the next version. Returns a version now known to be due: this one, or the previous
    /// key's current version.
    pub fn see(&mut self, rules: &Rules, seen: ScannedVersion, now_ms: u64) -> Option<DueExpiry> {
        let (all, follows_minio) = (rules, self.follows_minio);
        let rules =
            || all.enabled().filter(|rule| rule.filter.holds(&seen.key, seen.size, &seen.tags));
        if seen.is_current {
            let ended = self.end().filter(|due| due.key != seen.key);
            let fates = || rules().map(|rule| fate(rule, &seen, now_ms));
            // Which of these two MinIO prefers depends on its release and on the order of the rules.
            let milder = CurrentVersionAction::IsDeleted;
            let fate = match follows_minio && fates().any(|fate| fate == milder) {
                true => milder,
                false => fates().max().unwrap_or(CurrentVersionAction::Stays),
            };
            if fate == CurrentVersionAction::Stays {
                let transitions = rules().filter_map(|rule| rule.transition.as_ref());
                let times = transitions.map(|one| (one.when.due_ms(seen.modified_ms), &one.tier));
                self.leaving.extend(seen.leaving(times, now_ms));
            }
            let (successor_ms, behind) =
                (seen.modified_ms, VersionPosition::Behind(seen.name, seen.operation));
            self.open = (!seen.is_lost).then_some(OpenKey {
                successor_ms,
                behind,
                current: seen,
                fate,
                kept: 0,
            });
            return ended;
        }
        let Some(open) = self.open.as_mut().filter(|open| open.current.key == seen.key) else {
            return self.end();
        };
        // The clocks of two writers may differ, and a replica may have come before an older one.
        let since_ms = match std::mem::replace(&mut open.successor_ms, seen.modified_ms) {
            successor_ms if successor_ms >= seen.modified_ms => successor_ms,
            _ => open.current.modified_ms.max(seen.modified_ms),
        };
        let only_limit = follows_minio.then(|| all.minio_version_limit(&seen.key));
        let applies = |rule: &&Rule| match only_limit {
            Some(only) if rule.limits_versions() => only.is_some_and(|it| std::ptr::eq(it, *rule)),
            _ => true,
        };
        let is_due = rules().filter(applies).filter_map(|rule| rule.noncurrent).any(|limit| {
            open.kept >= limit.newer
                && (limit.days == 0 || after_days(since_ms, limit.days) <= now_ms)
        });
        let standing = match open.fate {
            _ if seen.is_protected => None,
            CurrentVersionAction::RemoveAllVersions => {
                Some(VersionPosition::Under(open.current.operation))
            }
            _ => is_due.then_some(open.behind),
        };
        if standing.is_none() && !seen.is_lost {
            // MinIO ignores the transition of a rule that limits the number of versions.
            let transitions = rules()
                .filter(|rule| !(follows_minio && rule.limits_versions()))
                .filter_map(|rule| rule.noncurrent_transition.as_ref());
            let transitions = transitions.filter(|one| open.kept >= one.newer);
            let times =
                transitions.map(|one| (TransitionTime::Days(one.days).due_ms(since_ms), &one.tier));
            self.leaving.extend(seen.leaving(times, now_ms));
            open.kept = open.kept.saturating_add(1);
            open.behind = VersionPosition::Behind(seen.name, seen.operation);
        }
        standing.map(|standing| seen.due(standing))
    }

    /// Returns the transitions found since the last call.
    pub fn take_due_transitions(&mut self) -> Vec<DueTransition> {
        std::mem::take(&mut self.leaving)
    }

    /// The key has no more versions.
    pub fn end(&mut self) -> Option<DueExpiry> {
        let OpenKey { current, fate, kept, .. } = self.open.take()?;
        match fate {
            CurrentVersionAction::Stays => None,
            CurrentVersionAction::IsDeleted => Some(current.due(VersionPosition::Current)),
            CurrentVersionAction::RemoveIfOnlyVersion | CurrentVersionAction::RemoveAllVersions => {
                (kept == 0 && !current.is_protected).then(|| current.due(VersionPosition::Alone))
            }
        }
    }
}

impl ScannedVersion {
    /// For the tier that it was due for first. What has no bytes on the drives stays.
    fn leaving<'a>(
        &self,
        times: impl Iterator<Item = (u64, &'a String)>,
        now_ms: u64,
    ) -> Option<DueTransition> {
        let (_, tier) = times.min().filter(|(due_ms, _)| *due_ms <= now_ms)?;
        let (key, name, operation) = (self.key.clone(), self.name, self.operation);
        let has_bytes = self.size > Some(0) && !self.is_lost && !self.is_on_tier;
        has_bytes.then(|| DueTransition { key, name, operation, tier: tier.clone() })
    }

    fn due(self, standing: VersionPosition) -> DueExpiry {
        let is_marker = self.size.is_none();
        DueExpiry { key: self.key, name: self.name, operation: self.operation, standing, is_marker }
    }
}

/// By one rule whose filter holds.
fn fate(rule: &Rule, current: &ScannedVersion, now_ms: u64) -> CurrentVersionAction {
    use Expiration::{AllVersionsDays, DateMs, Days, LoneMarker};
    let have_passed = |days| after_days(current.modified_ms, days) <= now_ms;
    match (current.size, rule.expiration) {
        (None, _) if rule.deleted_days.is_some_and(have_passed) => {
            CurrentVersionAction::RemoveAllVersions
        }
        (None, Some(LoneMarker(true))) => CurrentVersionAction::RemoveIfOnlyVersion,
        (None, Some(Days(days) | AllVersionsDays(days))) if have_passed(days) => {
            CurrentVersionAction::RemoveIfOnlyVersion
        }
        (Some(_), Some(AllVersionsDays(days))) if have_passed(days) => {
            CurrentVersionAction::RemoveAllVersions
        }
        (Some(_), Some(Days(days))) if have_passed(days) => CurrentVersionAction::IsDeleted,
        (Some(_), Some(DateMs(date_ms))) if date_ms <= now_ms => CurrentVersionAction::IsDeleted,
        _ => CurrentVersionAction::Stays,
    }
}
