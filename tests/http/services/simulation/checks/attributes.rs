//! Decides which tags, retention and legal hold a version may end with, and whether it is
//! protected. Each attribute is a register of its own, in which the last write wins.

use std::fmt::Debug;
use std::time::Duration;

use basalt_engine::record::{Retention, RetentionMode};

use super::Check;
use super::key::Findings;
use crate::simulation::history::{Action, Attributes, Operation};
use crate::simulation::snapshot::{Snapshot, Version};

/// The operations on one version that may have had an effect.
pub(super) struct VersionHistory<'a> {
    pub operations: Vec<&'a Operation>,
    pub skew: Duration,
}

/// Returns the value that an action gives to one attribute.
type Register<T> = fn(&Action) -> Option<T>;

const TAG: Register<Option<String>> = |action| match action {
    Action::Put(_, Attributes { tag, .. }) | Action::Tag(tag) => Some(tag.clone()),
    _ => None,
};
const RETENTION: Register<Option<Retention>> = |action| match action {
    Action::Put(_, Attributes { retention, .. }) | Action::Retain(retention) => Some(*retention),
    _ => None,
};
const HOLD: Register<bool> = |action| match action {
    Action::Put(_, Attributes { is_held, .. }) | Action::Hold(is_held) => Some(*is_held),
    _ => None,
};

fn is_in_force(retention: Option<Retention>, now_ms: u64) -> bool {
    retention.is_some_and(|retention| now_ms < retention.until_ms)
}

/// The end of a compliance retention, or 0.
fn compliance_ms(retention: Option<Retention>) -> u64 {
    retention.filter(|one| one.mode == RetentionMode::Compliance).map_or(0, |one| one.until_ms)
}

impl VersionHistory<'_> {
    pub(super) fn check(&self, copies: &[(&Snapshot, &Version)], found: &mut Findings) {
        let Some((first, _)) = copies.first().filter(|(_, copy)| !copy.is_marker) else { return };
        let (tags, holds) =
            (self.last_values(TAG, |_, _| false), self.last_values(HOLD, |_, _| false));
        let retentions = self.last_retentions(first.wall_ms);
        found.extend(compare(Check::Tags, copies, |one| &one.tag, &tags));
        found.extend(compare(Check::Retention, copies, |one| &one.retention, &retentions));
        found.extend(compare(Check::LegalHold, copies, |one| &one.is_held, &holds));
    }

    pub(super) fn deletes(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().copied().filter(|operation| operation.deletes_version())
    }

    /// Whether a client may have protected a copy that the delete had not reached yet.
    pub(super) fn is_contested(&self, delete: &Operation) -> bool {
        self.operations.iter().any(|change| {
            matches!(change.action, Action::Hold(true) | Action::Retain(Some(_)))
                && (change.site != delete.site
                    || !change.is_acknowledged()
                    || delete.happens_before(change))
                && !change.happens_before(delete)
        })
    }

    /// An operation that has certainly protected the version at `site` ever since.
    pub(super) fn protector(&self, site: usize, now_ms: u64) -> Option<&Operation> {
        let is_bypassed = (self.deletes())
            .any(|delete| matches!(delete.action, Action::Delete { bypasses_governance: true }));
        let protects = |operation: &&Operation| {
            let is_retained = self.stays(RETENTION, operation, |value| is_in_force(value, now_ms));
            // A concurrent compliance retention replaces a governance retention, whatever the clocks say.
            let is_replaced = self.changes(RETENTION).any(|(other, to)| {
                other.site != operation.site
                    && !other.happens_before(operation)
                    && (1..=now_ms).contains(&compliance_ms(to))
            });
            now_ms < compliance_ms(RETENTION(&operation.action).flatten())
                || (is_retained && !is_bypassed && !is_replaced)
                || self.stays(HOLD, operation, |is_held| is_held)
        };
        let is_known = |one: &&Operation| one.site == site || one.creates_version();
        let operations = self.operations.iter().copied();
        operations.filter(|operation| operation.is_acknowledged()).filter(is_known).find(protects)
    }

    /// A delete takes the unsent changes of a copy with it, even if the version then returns.
    fn is_durable(&self, change: &Operation) -> bool {
        change.is_acknowledged()
            && !self
                .deletes()
                .any(|delete| delete.epoch <= change.epoch && self.is_contested(delete))
    }

    fn changes<T>(&self, register: Register<T>) -> impl Iterator<Item = (&Operation, T)> {
        self.operations.iter().filter_map(move |one| Some((*one, register(&one.action)?)))
    }

    /// Whether `since` and every change that may win over it set a value that `is_good`.
    fn stays<T>(
        &self,
        register: Register<T>,
        since: &Operation,
        is_good: impl Fn(T) -> bool,
    ) -> bool {
        register(&since.action).is_some()
            && self.changes(register).all(|(one, to)| is_good(to) || one.precedes(since, self.skew))
    }

    /// The values of the changes that no acknowledged change must win over. A value that
    /// `is_stronger` may also win over a later, concurrent one.
    fn last_values<T>(
        &self,
        register: Register<T>,
        is_stronger: impl Fn(&T, &T) -> bool,
    ) -> Vec<T> {
        let is_replaced = |(change, value): &(&Operation, T)| {
            self.changes(register).filter(|(other, _)| self.is_durable(other)).any(|(other, to)| {
                change.happens_before(other)
                    || (change.precedes(other, self.skew) && !is_stronger(value, &to))
            })
        };
        self.changes(register).filter(|change| !is_replaced(change)).map(|(_, to)| to).collect()
    }

    /// A compliance retention is never weakened while it is in force.
    fn last_retentions(&self, now_ms: u64) -> Vec<Option<Retention>> {
        let mut values = self.last_values(RETENTION, |one, other| {
            let strength = |retention: Retention| (retention.mode, retention.until_ms);
            // A retention that has ended before it arrives must not lift one that is still in force.
            let has_outlasted = one.zip(*other).is_some_and(|(one, other)| {
                other.until_ms <= now_ms && other.until_ms < one.until_ms
            });
            other.map(strength) < one.map(strength) || has_outlasted
        });
        for (change, to) in self.changes(RETENTION) {
            if change.is_acknowledged() && now_ms < compliance_ms(to) {
                values.retain(|value| compliance_ms(to) <= compliance_ms(*value));
            }
        }
        values
    }
}

/// All copies must have the same value, which must be `allowed`.
fn compare<T: PartialEq + Debug>(
    check: Check,
    copies: &[(&Snapshot, &Version)],
    attribute: fn(&Attributes) -> &T,
    allowed: &[T],
) -> Option<(Check, String)> {
    let values: Vec<_> = copies.iter().map(|(_, copy)| attribute(&copy.attributes)).collect();
    let is_right = allowed.contains(values[0]) && values.iter().all(|value| *value == values[0]);
    let id = &copies[0].1.id;
    (!is_right).then(|| (check, format!("{id} has {values:?}; expected one of {allowed:?}")))
}
