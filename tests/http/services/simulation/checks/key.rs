//! Decides whether the sites' versions of one key agree with each other and with the history.
//! It knows only requests and responses, and uses none of the product's ordering or lifecycle code.

use std::collections::BTreeSet;

use super::Check;
use super::attributes::VersionHistory;
use crate::simulation::history::{Action, Operation};
use crate::simulation::options::Options;
use crate::simulation::snapshot::{Snapshot, Version};
use crate::simulation::world::DAY_MS;

pub(super) type Findings = Vec<(Check, String)>;

pub(super) struct KeyState<'a> {
    pub options: &'a Options,
    pub key: &'a str,
    /// Without those that were rejected.
    pub operations: Vec<&'a Operation>,
    pub sites: &'a [Snapshot],
}

/// The first midnight after a period of `days`.
fn due_ms(since_ms: u64, days: u64) -> u64 {
    (since_ms + days * DAY_MS).next_multiple_of(DAY_MS)
}

impl KeyState<'_> {
    pub(super) fn check(&self) -> Findings {
        let mut found = Findings::new();
        let listed = self.sites.iter().flat_map(|site| &site.versions).map(|version| &*version.id);
        let written = self.writes().map(|write| &*write.version).filter(|id| !id.is_empty());
        for id in listed.chain(written).collect::<BTreeSet<_>>() {
            let copies: Vec<_> =
                self.sites.iter().filter_map(|site| Some((site, site.get(id)?))).collect();
            match self.write_of(id) {
                Some(write) => {
                    self.check_presence(write, id, &mut found);
                    check_content(write, &copies, &mut found);
                    self.history_of(id).check(&copies, &mut found);
                }
                None => self.check_unknown_version(&copies, &mut found),
            }
        }
        for site in self.sites {
            self.check_order(site, &mut found);
            self.check_transitions(site, &mut found);
        }
        found
    }

    /// Whether a client or the site's lifecycle rule may have removed the version.
    pub(super) fn may_be_gone(&self, id: &str, site: usize, now_ms: u64) -> bool {
        self.history_of(id).deletes().next().is_some()
            || self.write_of(id).is_none_or(|write| self.may_have_expired(write, site, now_ms))
    }

    fn writes(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().copied().filter(|operation| operation.creates_version())
    }

    fn write_of(&self, id: &str) -> Option<&Operation> {
        self.writes().find(|write| write.version == id)
    }

    fn history_of(&self, id: &str) -> VersionHistory<'_> {
        let operations = self.operations.iter().copied().filter(|one| one.version == id).collect();
        VersionHistory { operations, skew: self.options.skew }
    }

    fn may_have_expired(&self, write: &Operation, site: usize, now_ms: u64) -> bool {
        let rule = self.options.lifecycle(site, self.key);
        let expired_ms = rule.expiry_days.map(|days| due_ms(write.wall_ms, days));
        if matches!(write.action, Action::PutMarker) && expired_ms.is_some_and(|ms| ms <= now_ms) {
            return true;
        }
        let may_follow = |other: &&Operation| {
            other.number != write.number && !other.precedes(write, self.options.skew)
        };
        let successors = self.writes().filter(may_follow).map(|other| other.wall_ms);
        let noncurrent_ms = successors.chain(expired_ms).min();
        noncurrent_ms.zip(rule.noncurrent_days).is_some_and(|(ms, days)| due_ms(ms, days) <= now_ms)
    }

    fn check_presence(&self, write: &Operation, id: &str, found: &mut Findings) {
        let history = self.history_of(id);
        let holder = self.sites.iter().find(|site| site.get(id).is_some());
        // The delete of a version that has already expired at its site does nothing.
        let is_final = |delete: &&Operation| {
            delete.is_acknowledged()
                && !history.is_contested(delete)
                && !self.may_have_expired(write, delete.site, delete.wall_ms)
        };
        if let Some((holder, delete)) = holder.zip(history.deletes().find(is_final)) {
            let message = format!("site {} has {id} after #{}", holder.site, delete.number);
            return found.push((Check::Deletion, message));
        }
        let is_deleted = holder.is_none() && history.deletes().next().is_some();
        for &Snapshot { site, wall_ms, .. } in self.sites.iter().filter(|at| at.get(id).is_none()) {
            if let Some(Operation { number, .. }) = history.protector(site, wall_ms) {
                let message = format!("site {site} lacks {id}, which #{number} protects");
                found.push((Check::Protection, message));
            } else if !is_deleted && !self.may_have_expired(write, site, wall_ms) {
                found.push((Check::Presence, format!("site {site} lacks {id}")));
            }
        }
    }

    /// A version that no client knows as its own is the marker of an expiry, or that of a DELETE
    /// without a response.
    fn check_unknown_version(&self, copies: &[(&Snapshot, &Version)], found: &mut Findings) {
        let (site, Version { id, is_marker, modified_ms, .. }) = copies[0];
        if !is_marker {
            return found.push((Check::Content, format!("no accepted PUT created {id}")));
        }
        let below =
            site.rank(id).and_then(|rank| site.versions[rank..].iter().find(|one| !one.is_marker));
        let is_due = |days| below.is_none_or(|v| due_ms(v.modified_ms, days) <= site.wall_ms);
        let rule = self.options.lifecycle(site.site, self.key);
        if copies.len() == 1 && rule.expiry_days.is_some_and(is_due) {
            return;
        }
        let may_be_its_write = |write: &&Operation| {
            matches!(write.action, Action::PutMarker)
                && !write.is_acknowledged()
                && write.wall_ms / DAY_MS == modified_ms / DAY_MS
        };
        match self.writes().find(may_be_its_write) {
            Some(write) => self.check_presence(write, id, found),
            None => {
                let sites: Vec<_> = copies.iter().map(|(at, _)| at.site).collect();
                let message = format!("the marker {id} at {sites:?} is not a local, due expiry");
                found.push((Check::Lifecycle, message));
            }
        }
    }

    fn check_order(&self, at: &Snapshot, found: &mut Findings) {
        let mut report = |text| found.push((Check::Order, format!("site {} {text}", at.site)));
        let current = at.versions.first().filter(|version| !version.is_marker);
        if at.served.as_ref() != current.map(|version| &version.id) {
            report(format!("serves {:?}, unlike its listing", at.served));
        }
        // Compared with itself, a site shows whether it lists a version twice.
        for other in self.sites.iter().filter(|other| at.site <= other.site) {
            let ranks = at.versions.iter().filter_map(|version| other.rank(&version.id));
            if !ranks.is_sorted_by(|above, below| above < below) {
                report(format!("and site {} have different orders", other.site));
            }
        }
        let writes: Vec<_> = at.versions.iter().map(|version| self.write_of(&version.id)).collect();
        for (rank, write) in writes.iter().enumerate() {
            let Some(write) = write else { continue };
            for (above, its_write) in at.versions[..rank].iter().zip(&writes) {
                // A version that has returned after a delete may have been absent during the write.
                let history = self.history_of(&above.id);
                let is_older = match history
                    .deletes()
                    .any(|delete| history.is_contested(delete) && !write.happens_before(delete))
                {
                    true => its_write
                        .is_some_and(|one| one.is_earlier_by_every_clock(write, self.options.skew)),
                    false => {
                        its_write.is_some_and(|one| one.precedes(write, self.options.skew))
                            || write.seen.contains(&above.id)
                    }
                };
                if is_older {
                    report(format!("ranks {} above the later {}", above.id, write.version));
                }
            }
        }
    }

    fn check_transitions(&self, at: &Snapshot, found: &mut Findings) {
        let days = self.options.lifecycle(at.site, self.key).transition_days;
        for Version { id, modified_ms, .. } in at.versions.iter().filter(|one| one.is_on_tier) {
            if !days.is_some_and(|days| days == 0 || due_ms(*modified_ms, days) <= at.wall_ms) {
                found.push((Check::Lifecycle, format!("site {} transitioned {id} early", at.site)));
            }
        }
    }
}

fn check_content(write: &Operation, copies: &[(&Snapshot, &Version)], found: &mut Findings) {
    for (Snapshot { site, .. }, Version { id, is_marker, modified_ms, status, data, .. }) in copies
    {
        let is_as_written = match &write.action {
            Action::Put(content, _) => {
                let has_crc32 = data.checksums.iter().any(|sum| sum.starts_with("crc32 "));
                (data.number, data.size, &*data.encryption, has_crc32)
                    == (Some(write.number), content.size, content.encryption, content.has_crc32)
                    && data.has_right_bytes
            }
            _ => *is_marker,
        };
        let first = copies[0].1;
        if !is_as_written || (data, *modified_ms) != (&first.data, first.modified_ms) {
            found.push((Check::Content, format!("{id} differs at site {site}: {data:?}")));
        }
        if matches!(&**status, "PENDING" | "FAILED") {
            found.push((Check::Progress, format!("{id} stays {status} at site {site}")));
        }
    }
}
