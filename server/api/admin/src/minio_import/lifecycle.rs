//! Reports the lifecycle rules under which Basalt may delete what MinIO keeps. The evaluation of
//! imported buckets follows MinIO in all other cases.

use basalt_s3::bucket::imported::ImportedBucket;
use basalt_sets::rules::lifecycle::{Expiration, Rule};

use super::findings::Findings;

pub(super) fn compare(bucket: &ImportedBucket, findings: &mut Findings) {
    let rules = || bucket.lifecycle_rules().filter(|rule| rule.is_enabled);
    for rule in rules() {
        let (filter, expires) =
            (&rule.filter, rule.expiration.is_some() || rule.noncurrent.is_some());
        let is_scanned =
            || rules().any(|it| starts_scan(it) && filter.prefix.starts_with(&it.filter.prefix));
        // No setting shows whether objects use SSE-C, or were compressed earlier.
        let cause = if expires && filter.larger_than.is_some() {
            "if they are compressed, MinIO compares their stored size, and Basalt their original size"
        } else if expires && filter.smaller_than.is_some() {
            "if they are encrypted, MinIO compares their stored size, and Basalt their original size"
        } else if rule.deleted_days.is_some() && !is_scanned() {
            "MinIO applies a lone DelMarkerExpiration only when a client lists their versions"
        } else {
            continue;
        };
        let reason = format!("rule {:?} may delete objects that MinIO keeps: {cause}", rule.id);
        findings.differs("lifecycle", bucket.name(), reason);
    }
}

/// Whether the rule makes MinIO's scanner evaluate the keys under its prefix, on any date.
fn starts_scan(rule: &Rule) -> bool {
    let expires = !matches!(
        rule.expiration,
        None | Some(Expiration::LoneMarker(false) | Expiration::DateMs(_))
    );
    expires || rule.noncurrent.is_some() || rule.tiers().next().is_some()
}
