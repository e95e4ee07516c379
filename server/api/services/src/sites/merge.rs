//! The replicated state of one site metadata item (a user, group, policy, access key or bucket),
//! and the rule that merges two copies of it. The code is synchronous. `docs/operating/sites.md`
//! describes the rule.
//!
//! Invariants: [`State::merged`] gives the same result regardless of the order and repetition of
//! updates. Only a site that had an item and no longer has it reports a removal; never having seen
//! an item is not a removal.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The field of a bucket that holds its policy.
pub const POLICY: &str = basalt_store::BucketSetting::Policy.site_field().expect("sites share it");
pub const SECRET: &str = "secret";

/// Item kinds in the order in which they are applied: dependencies come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Policy,
    Group,
    User,
    AccessKey,
    Bucket,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Item {
    pub kind: Kind,
    pub name: String,
}

impl Item {
    /// The page of the site metadata that holds this item.
    pub fn page(&self) -> u8 {
        Sha256::digest(&self.name)[0]
    }
}

/// One generation of the items that successively had a name. The greater generation wins, with all
/// its fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ItemGeneration {
    /// 0 for an item that a site had before it joined.
    pub number: u64,
    /// If `number` is 0, it is greater the earlier the site joined. It also grows by one whenever a
    /// bucket's deletion is undone.
    pub seniority: u64,
    /// Distinguishes items that were created at several sites at once.
    pub birth: u64,
    pub is_over: bool,
}

impl ItemGeneration {
    /// How often clients have deleted the bucket and created it again; `None` if never.
    pub fn recreations(self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.number.saturating_sub(1))
    }

    /// The generation of a bucket that a site could not delete. It outranks the deletion, but not
    /// a bucket that a client has created since.
    fn restored(self) -> Self {
        Self { seniority: self.seniority.saturating_add(1), is_over: false, ..self }
    }
}

/// The time at which a change was detected, with a random tie-breaker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp(pub u64, pub u32);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Field {
    changes: u64,
    stamp: Stamp,
    /// Empty where it was taken away.
    value: String,
}

/// Non-empty values by field name. They may include a secret.
pub type Values = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub life: ItemGeneration,
    fields: BTreeMap<String, Field>,
}

impl State {
    /// An estimate. Most of a small state is one node of its map.
    pub fn memory_bytes(&self) -> u64 {
        let fields = self.fields.iter().map(|(name, field)| 128 + name.len() + field.value.len());
        (1024 + fields.sum::<usize>()) as u64
    }

    /// The field values; `None` if the item is removed.
    pub fn values(&self) -> Option<Values> {
        let set = self.fields.iter().filter(|(_, field)| !field.value.is_empty());
        let values = set.map(|(name, field)| (name.clone(), field.value.clone()));
        (!self.life.is_over).then(|| values.collect())
    }

    pub fn merged(&self, other: &Self) -> Self {
        if self.life != other.life {
            return if self.life > other.life { self.clone() } else { other.clone() };
        }
        let mut merged = self.clone();
        for (name, theirs) in &other.fields {
            let rank = |field: &Field| {
                (field.changes, name == POLICY && field.value.is_empty(), field.stamp)
            };
            if merged.fields.get(name).is_none_or(|ours| rank(ours) < rank(theirs)) {
                merged.fields.insert(name.clone(), theirs.clone());
            }
        }
        merged
    }

    /// Gives an unset field a value that any client's change outranks.
    pub fn set_fallback(&mut self, name: &str, value: String) {
        let fallback = Field { changes: 0, stamp: Stamp(0, 0), value };
        self.fields.entry(name.to_owned()).or_insert(fallback);
    }

    /// A hash that distinguishes states without revealing their values.
    pub fn fingerprint(&self, item: &Item) -> u64 {
        let fields = self.fields.iter().map(|(name, field)| (name, field.changes, field.stamp));
        fingerprint(&(item, self.life, fields.collect::<Vec<_>>()))
    }

    fn change_to(&mut self, values: &Values, stamp: Stamp) {
        let names: BTreeSet<String> = self.fields.keys().chain(values.keys()).cloned().collect();
        for name in names {
            let value = values.get(&name).cloned().unwrap_or_default();
            let former = self.fields.get(&name);
            if former.is_none_or(|former| former.value != value) {
                let changes = former.map_or(0, |former| former.changes).saturating_add(1);
                self.fields.insert(name, Field { changes, stamp, value });
            }
        }
    }
}

pub fn fingerprint(of: &impl Serialize) -> u64 {
    let digest = Sha256::digest(serde_json::to_vec(of).expect("texts, numbers and lists"));
    u64::from_le_bytes(digest[..8].try_into().expect("eight"))
}

/// An item as this site has it.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct LocalItem {
    /// Another one for each that has the name. Of a bucket it is this site's own; of the others, their birth.
    pub mark: u64,
    pub values: Values,
}

impl LocalItem {
    /// Whether this is an identity whose secret is locked.
    pub fn lacks_secret(&self, kind: Kind) -> bool {
        matches!(kind, Kind::User | Kind::AccessKey) && !self.values.contains_key(SECRET)
    }
}

/// The site metadata entry of an item.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub item: Item,
    pub state: Option<State>,
    /// As it was found here.
    pub mark: u64,
    /// The item being copied from another site. After an interruption it is not mistaken for a newer local change.
    pub expected: Option<ItemGeneration>,
}

impl Entry {
    pub fn blank(item: Item) -> Self {
        Self { item, state: None, mark: 0, expected: None }
    }

    /// An entry that expects the local item, and takes it for one of generation `life`.
    pub fn assumed(item: Item, found: Option<&LocalItem>, life: ItemGeneration) -> Self {
        let Some(found) = found else { return Self::blank(item) };
        let mut state =
            State { life: ItemGeneration { is_over: false, ..life }, fields: BTreeMap::new() };
        state.change_to(&found.values, Stamp(0, 0));
        Self { item, state: Some(state), mark: found.mark, expected: None }
    }

    /// The expected local item, if it has not changed since this entry was written.
    pub fn found(&self) -> Option<LocalItem> {
        Some(LocalItem { mark: self.mark, values: self.state.as_ref()?.values()? })
    }

    /// This entry updated with the local changes to the item. `joined_ms` is set if this site has
    /// newly joined.
    pub fn with_local_changes(
        &self,
        found: Option<&LocalItem>,
        joined_ms: Option<u64>,
        stamp: Stamp,
    ) -> Self {
        let anew = |life| State { life, fields: BTreeMap::new() };
        let Some(found) = found else {
            let state = self
                .state
                .as_ref()
                .map(|state| anew(ItemGeneration { is_over: true, ..state.life }));
            return Self { state, ..self.clone() };
        };
        let is_bucket = self.item.kind == Kind::Bucket;
        let is_meant = |life: &ItemGeneration| is_bucket || life.birth == found.mark;
        let born = |number, seniority| {
            anew(ItemGeneration { number, seniority, birth: found.mark, is_over: false })
        };
        let (mut state, expected) = match (&self.state, self.expected.filter(is_meant)) {
            (Some(state), _) if !state.life.is_over && self.mark == found.mark => {
                (state.clone(), self.expected)
            }
            (Some(state), _) if is_bucket && self.mark == found.mark => {
                (anew(state.life.restored()), self.expected)
            }
            (_, Some(expected)) => (anew(expected), None),
            // Numbers 0 and 1 both stand for the first bucket of a name.
            (Some(state), None) if is_bucket && state.life.number == 0 => (born(2, 0), None),
            (Some(state), None) => (born(state.life.number.saturating_add(1), 0), None),
            (None, None) => (joined_ms.map_or(born(1, 0), |joined_ms| born(0, !joined_ms)), None),
        };
        state.change_to(&found.values, stamp);
        Self { item: self.item.clone(), state: Some(state), mark: found.mark, expected }
    }
}

/// The sum of the fingerprints on each non-empty page of the site metadata.
pub type Summary = BTreeMap<u8, u64>;

#[cfg(test)]
mod tests {
    use super::*;

    fn after(entry: &Entry, mark: u64, values: &[(&str, &str)], at: u64) -> Entry {
        let values = values.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        entry.with_local_changes(Some(&LocalItem { mark, values }), None, Stamp(at, 0))
    }

    fn blank() -> Entry {
        Entry::blank(Item { kind: Kind::User, name: "ann".to_owned() })
    }

    #[test]
    fn accounts_merge_to_the_same_in_any_order() {
        let first = after(&blank(), 1, &[(SECRET, "a"), (POLICY, "p")], 1);
        let entries = [
            after(&first, 1, &[(SECRET, "b"), (POLICY, "q")], 9),
            after(&first, 1, &[(SECRET, "c")], 2),
            first.with_local_changes(None, None, Stamp(3, 0)),
            after(&blank(), 2, &[(SECRET, "d")], 4),
            first,
        ];
        let states = entries.map(|entry| entry.state.expect("it was noticed"));
        for one in &states {
            for other in &states {
                assert!(one.merged(other) == other.merged(one));
                for third in &states {
                    assert!(one.merged(other).merged(third) == one.merged(&other.merged(third)));
                }
            }
        }
        let both = states[0].merged(&states[1]).values();
        assert_eq!(both, Some(Values::from([(SECRET.to_owned(), "b".to_owned())])));
    }

    #[test]
    fn an_identity_imported_just_before_a_crash_does_not_survive_its_removal() {
        let theirs = after(&blank(), 2, &[(SECRET, "theirs")], 1);
        let expected = theirs.state.as_ref().map(|state| state.life);
        let ours = Entry { expected, ..after(&blank(), 1, &[(SECRET, "ours")], 1) };
        let ours = after(&ours, 2, &[(SECRET, "theirs")], 9).state.expect("noticed");
        let removed = theirs.with_local_changes(None, None, Stamp(2, 0)).state.expect("noticed");
        assert_eq!(ours.merged(&removed).values(), None);
    }
}
