//! Divides a bucket's rules into independent scans, and gives each the prefixes that it must list.

use std::collections::BTreeSet;

use super::{Expiration, Rule, Rules, TransitionTime};

/// One part of a bucket's lifecycle work.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Scan {
    pub action: Action,
    pub cadence: Cadence,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    Expire,
    Transition { tier: String },
}

/// When versions become due.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cadence {
    /// Any write can make a version due.
    Continuous,
    /// Versions become due by their age in days, and so at midnight UTC.
    Daily,
}

impl Scan {
    /// The scan that also aborts multipart uploads.
    pub const OF_UPLOADS: Self = Self { action: Action::Expire, cadence: Cadence::Continuous };
}

impl Rule {
    /// `None` if the rule cannot make any version due for `action` yet.
    fn cadence(&self, action: &Action, now_ms: u64) -> Option<Cadence> {
        let of_days = |days| if days == 0 { Cadence::Continuous } else { Cadence::Daily };
        let of_date = |date_ms| (date_ms <= now_ms).then_some(Cadence::Continuous);
        match action {
            Action::Expire => {
                let current = self.expiration.and_then(|expiration| match expiration {
                    Expiration::Days(_) | Expiration::AllVersionsDays(_) => Some(Cadence::Daily),
                    Expiration::DateMs(date_ms) => of_date(date_ms),
                    Expiration::LoneMarker(is_on) => is_on.then_some(Cadence::Continuous),
                });
                let noncurrent = self.noncurrent.map(|expiry| of_days(expiry.days));
                let deleted = self.deleted_days.map(|_| Cadence::Daily);
                [current, noncurrent, deleted].into_iter().flatten().min()
            }
            Action::Transition { tier } => {
                let current = self.transition.iter().filter(|one| one.tier == *tier);
                let current = current.filter_map(|one| match one.when {
                    TransitionTime::Days(days) => Some(of_days(days)),
                    TransitionTime::DateMs(date_ms) => of_date(date_ms),
                });
                let noncurrent = self.noncurrent_transition.iter().filter(|one| one.tier == *tier);
                current.chain(noncurrent.map(|one| of_days(one.days))).min()
            }
        }
    }
}

impl Rules {
    /// The scans that together apply all rules.
    pub fn scans(&self, now_ms: u64) -> BTreeSet<Scan> {
        let mut scans = BTreeSet::from_iter(self.has_upload_rules().then_some(Scan::OF_UPLOADS));
        for rule in self.enabled() {
            let transitions = rule.tiers().map(|tier| Action::Transition { tier: tier.to_owned() });
            for action in transitions.chain([Action::Expire]) {
                scans.extend(rule.cadence(&action, now_ms).map(|cadence| Scan { action, cadence }));
            }
        }
        scans
    }

    /// As [`Self::prefixes`], for one scan. A scan evaluates all rules on the versions that it lists,
    /// so the daily one omits prefixes that the continuous one covers.
    pub fn prefixes_of(&self, scan: &Scan, now_ms: u64) -> Vec<&str> {
        let with = |cadence| {
            super::disjoint_prefixes(
                self.enabled().filter(|rule| rule.cadence(&scan.action, now_ms) == Some(cadence)),
            )
        };
        let mut prefixes = with(scan.cadence);
        if scan.cadence == Cadence::Daily {
            let covered = with(Cadence::Continuous);
            prefixes.retain(|prefix| !covered.iter().any(|other| prefix.starts_with(other)));
        }
        prefixes
    }
}
