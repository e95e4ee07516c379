//! A bucket's replication rules, which determine the changes that each target receives. This module
//! does no I/O.
//!
//! Invariant: for each target, only the matching enabled rule with the highest priority applies.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::Tags;

/// The prefix of a target's ARN. The region, a UUID and the bucket follow.
pub const ARN_PREFIX: &str = "arn:minio:replication:";
/// The prefix of a site rule's id. The site's deployment id follows.
pub const SITE_RULE_PREFIX: &str = "site-repl-";

/// Identifies a target within a bucket: the first eight digits of the UUID in its ARN.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TargetId(u32);

pub type Targets = BTreeSet<TargetId>;

impl TargetId {
    pub fn parse(digits: &str) -> Option<Self> {
        u32::from_str_radix(digits, 16).ok().map(Self)
    }

    pub fn of_arn(arn: &str) -> Option<Self> {
        let (_region, rest) = arn.strip_prefix(ARN_PREFIX)?.split_once(':')?;
        Self::parse(rest.get(..8)?)
    }
}

impl fmt::Display for TargetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// A random UUID, of 122 of these bits.
pub fn uuid(bits: u128) -> String {
    let digits = format!("{:032x}", bits & !(0xf << 76 | 3 << 62) | 4 << 76 | 2 << 62);
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]).join("-")
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rules(pub Vec<Rule>);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rule {
    pub id: String,
    pub is_enabled: bool,
    pub priority: u32,
    pub prefix: String,
    pub tags: Tags,
    pub arn: String,
    pub target: TargetId,
    /// The storage class of replicas, where that is not the one of their source.
    pub class: Option<String>,
    pub sends_markers: bool,
    pub sends_removals: bool,
    pub sends_existing: bool,
    pub sends_changes_of_replicas: bool,
    /// Replicas from before then are sent as existing versions are: a new site gets those of one that is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hands_on_before_ms: Option<u64>,
    /// In a site rule, how often the bucket has been deleted and created again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recreations: Option<NonZeroU64>,
}

/// A kind of change that may need replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicatedChange {
    /// A new version, or other tags or protection of one.
    Version,
    Marker,
    Removal,
    /// A version that was there before the rules.
    Existing {
        is_marker: bool,
    },
    /// Other tags or protection that a client gave to a replica.
    ChangeOfReplica,
}

impl Rule {
    pub fn is_for_site(&self) -> bool {
        self.id.starts_with(SITE_RULE_PREFIX)
    }

    fn holds(&self, key: &[u8], tags: Option<&Tags>) -> bool {
        let has_tags = |tags: &Tags| self.tags.iter().all(|tag| tags.contains(tag));
        self.is_enabled && key.starts_with(self.prefix.as_bytes()) && tags.is_none_or(has_tags)
    }

    fn sends(&self, news: ReplicatedChange) -> bool {
        match news {
            ReplicatedChange::Version => true,
            ReplicatedChange::Marker => self.sends_markers,
            ReplicatedChange::Removal => self.sends_removals,
            ReplicatedChange::Existing { is_marker } => {
                self.sends_existing && (self.sends_markers || !is_marker)
            }
            ReplicatedChange::ChangeOfReplica => self.sends_changes_of_replicas,
        }
    }
}

impl Rules {
    /// All targets that the rules name, including disabled rules.
    pub fn targets(&self) -> Targets {
        self.0.iter().map(|rule| rule.target).collect()
    }

    /// The targets that are other sites.
    pub fn sites(&self) -> Targets {
        let of_sites = self.0.iter().filter(|rule| rule.is_for_site() && rule.sends_removals);
        of_sites.map(|rule| rule.target).collect()
    }

    /// Finds the rule that applies. Without `tags`, only prefixes are matched.
    pub fn deciding(&self, target: TargetId, key: &[u8], tags: Option<&Tags>) -> Option<&Rule> {
        let holding = self.0.iter().filter(|rule| rule.target == target && rule.holds(key, tags));
        holding.max_by_key(|rule| rule.priority)
    }

    pub fn targets_for(&self, news: ReplicatedChange, key: &[u8], tags: Option<&Tags>) -> Targets {
        let is_pending = |target: &TargetId| {
            self.deciding(*target, key, tags).is_some_and(|rule| rule.sends(news))
        };
        self.targets().into_iter().filter(is_pending).collect()
    }

    /// Whether replication to the target is paused because all of its rules are disabled.
    pub fn is_paused(&self, target: TargetId) -> bool {
        !self.0.iter().any(|rule| rule.target == target && rule.is_enabled)
    }

    /// Whether a replica of that time is sent to a target that lacks it.
    pub fn hand_on(&self, target: TargetId, modified_ms: u64) -> bool {
        self.0
            .iter()
            .any(|rule| rule.target == target && Some(modified_ms) < rule.hands_on_before_ms)
    }

    pub fn send_existing(&self) -> bool {
        self.0.iter().any(|rule| rule.is_enabled && rule.sends_existing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(target: u32, priority: u32, prefix: &str) -> Rule {
        Rule {
            id: priority.to_string(),
            is_enabled: true,
            priority,
            prefix: prefix.to_owned(),
            tags: Vec::new(),
            arn: String::new(),
            target: TargetId(target),
            class: None,
            sends_markers: true,
            sends_removals: false,
            sends_existing: false,
            sends_changes_of_replicas: false,
            hands_on_before_ms: None,
            recreations: None,
        }
    }

    #[test]
    fn the_matching_rule_with_the_highest_priority_decides_for_its_target() {
        let tags = vec![("a".to_owned(), "b".to_owned())];
        let rules = Rules(vec![
            rule(1, 1, ""),
            Rule { sends_markers: false, ..rule(1, 2, "kept/") },
            Rule { is_enabled: false, ..rule(1, 3, "kept/") },
            Rule { tags: tags.clone(), ..rule(2, 4, "") },
        ]);
        let targets_for = |news, key: &str, tags: &Tags| -> Vec<u32> {
            rules
                .targets_for(news, key.as_bytes(), Some(tags))
                .iter()
                .map(|target| target.0)
                .collect()
        };
        assert_eq!(targets_for(ReplicatedChange::Version, "kept/a", &Vec::new()), [1]);
        assert_eq!(targets_for(ReplicatedChange::Version, "kept/a", &tags), [1, 2]);
        assert_eq!(targets_for(ReplicatedChange::Marker, "kept/a", &tags), [2]);
        assert_eq!(targets_for(ReplicatedChange::Marker, "other", &Vec::new()), [1]);
        assert!(targets_for(ReplicatedChange::Removal, "other", &tags).is_empty());
    }

    #[test]
    fn a_target_id_is_parsed_from_its_arn() {
        assert_eq!(uuid(u128::MAX), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        let arn = format!("{ARN_PREFIX}eu:{}:bucket", uuid(0xab << 96));
        assert_eq!(TargetId::of_arn(&arn), Some(TargetId(0xab)));
        assert_eq!(TargetId::of_arn("arn:aws:s3:::bucket"), None);
    }
}
