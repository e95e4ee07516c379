//! A bucket's lifecycle rules and their evaluation. This module does no I/O and reads no clock: the
//! lifecycle pass applies the results, and the S3 layer parses the XML.
//!
//! Rules are stored as JSON under these field names. A rule with an unknown field is rejected,
//! because that field may narrow its scope.

mod scan;
pub mod succession;
mod transition;

use serde::{Deserialize, Serialize};

use super::{DAY_MS, Tags};

pub use scan::{Action, Cadence, Scan};
pub use succession::{DueExpiry, ScannedVersion, VersionEvaluator, VersionPosition};
pub use transition::{DueTransition, NoncurrentTransition, Transition, TransitionTime};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rules(pub Vec<Rule>);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    pub id: String,
    pub is_enabled: bool,
    pub filter: Filter,
    pub expiration: Option<Expiration>,
    pub noncurrent: Option<NoncurrentExpiry>,
    /// So long after a key got the delete marker that is current, all of its versions go.
    pub deleted_days: Option<u32>,
    /// So long after it began, an upload is aborted.
    pub upload_days: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transition: Option<Transition>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub noncurrent_transition: Option<NoncurrentTransition>,
}

/// Selects the objects that a rule applies to. All conditions must match.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    pub prefix: String,
    pub tags: Tags,
    pub larger_than: Option<u64>,
    pub smaller_than: Option<u64>,
    /// It was written as a prefix of the rule itself, and is answered so.
    pub is_bare: bool,
}

/// How a client wrote its rules. It changes nothing about what they do, and is stored apart from them, because nodes of
/// earlier releases refuse rules with unknown fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Presentation {
    /// The value of `x-amz-transition-default-minimum-object-size`.
    pub minimum_size: Option<String>,
    /// One for each rule, or none.
    pub filters: Vec<FilterSyntax>,
}

/// The elements that a filter was written with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FilterSyntax {
    pub has_filter: bool,
    pub has_and: bool,
    pub has_prefix: bool,
}

/// What becomes of a key's current version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiration {
    /// At this age it is deleted; so is a delete marker that has nothing behind it.
    Days(u32),
    /// The same, and all versions go with it for good.
    AllVersionsDays(u32),
    /// From this moment on it is deleted, whatever its age.
    DateMs(u64),
    /// Whether a delete marker that has nothing behind it goes at once.
    LoneMarker(bool),
}

/// Expires a noncurrent version when both conditions hold. At least one is above zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoncurrentExpiry {
    /// Since the next newer version was written.
    pub days: u32,
    /// So many newer ones that are not current stay.
    pub newer: u32,
}

/// The first midnight of UTC at which more than `days` have passed.
pub fn after_days(since_ms: u64, days: u32) -> u64 {
    (since_ms / DAY_MS + u64::from(days) + 1).saturating_mul(DAY_MS)
}

impl Filter {
    /// A delete marker has no size, and no tags.
    fn holds(&self, key: &[u8], size: Option<u64>, tags: &Tags) -> bool {
        let fits = |size| {
            self.larger_than.is_none_or(|bound| size > bound)
                && self.smaller_than.is_none_or(|bound| size < bound)
        };
        key.starts_with(self.prefix.as_bytes())
            && self.tags.iter().all(|tag| tags.contains(tag))
            && size.is_none_or(fits)
    }

    pub fn matches_by_key_only(&self) -> bool {
        self.tags.is_empty() && self.larger_than.is_none() && self.smaller_than.is_none()
    }
}

impl Rule {
    /// The tiers that the rule transitions versions to.
    pub fn tiers(&self) -> impl Iterator<Item = &str> {
        let current = self.transition.iter().map(|transition| transition.tier.as_str());
        current.chain(self.noncurrent_transition.iter().map(|transition| transition.tier.as_str()))
    }

    fn limits_versions(&self) -> bool {
        self.noncurrent.is_some_and(|expiry| expiry.newer > 0)
    }

    fn takes_all_versions(&self) -> bool {
        self.deleted_days.is_some()
            || matches!(self.expiration, Some(Expiration::AllVersionsDays(_)))
    }

    /// Of a current object that the filter holds for.
    fn expiry_ms(&self, modified_ms: u64) -> Option<u64> {
        match self.expiration? {
            Expiration::Days(days) | Expiration::AllVersionsDays(days) => {
                Some(after_days(modified_ms, days))
            }
            Expiration::DateMs(date_ms) => Some(date_ms),
            Expiration::LoneMarker(_) => None,
        }
    }
}

impl Rules {
    pub fn take_all_versions(&self) -> bool {
        self.0.iter().any(Rule::takes_all_versions)
    }

    fn enabled(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().filter(|rule| rule.is_enabled)
    }

    /// The only rule with `NewerNoncurrentVersions` that MinIO applies to a key: the first that
    /// would match an empty object without tags.
    fn minio_version_limit(&self, key: &[u8]) -> Option<&Rule> {
        let mut limits = self.enabled().filter(|rule| rule.limits_versions());
        limits.find(|rule| rule.filter.holds(key, Some(0), &Tags::new()))
    }

    /// When each rule expires a current object, with the rule's id.
    pub fn expiries(
        &self,
        key: &[u8],
        size: u64,
        tags: &Tags,
        modified_ms: u64,
    ) -> impl Iterator<Item = (u64, &str)> {
        let rules = self.enabled().filter(move |rule| rule.filter.holds(key, Some(size), tags));
        rules.filter_map(move |rule| Some((rule.expiry_ms(modified_ms)?, rule.id.as_str())))
    }

    pub fn has_upload_rules(&self) -> bool {
        self.enabled().any(|rule| rule.upload_days.is_some())
    }

    pub fn is_upload_due(&self, key: &[u8], begun_ms: u64, now_ms: u64) -> bool {
        let rules = self.enabled().filter(|rule| rule.filter.holds(key, None, &Tags::new()));
        rules.filter_map(|rule| rule.upload_days).any(|days| after_days(begun_ms, days) <= now_ms)
    }

    /// The prefixes under which versions may be due, sorted and without overlap.
    pub fn prefixes(&self) -> Vec<&str> {
        let rules = self.enabled().filter(|rule| {
            rule.expiration.is_some()
                || rule.noncurrent.is_some()
                || rule.deleted_days.is_some()
                || rule.tiers().next().is_some()
        });
        disjoint_prefixes(rules)
    }
}

fn disjoint_prefixes<'a>(rules: impl Iterator<Item = &'a Rule>) -> Vec<&'a str> {
    let mut prefixes: Vec<&str> = rules.map(|rule| rule.filter.prefix.as_str()).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
    prefixes
}

#[cfg(test)]
mod tests;
