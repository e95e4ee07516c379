use basalt_engine::units::OperationId;

use super::Expiration::{AllVersionsDays, DateMs, Days, LoneMarker};
use super::*;
use crate::version::VersionName;

const NOW_MS: u64 = 1000 * DAY_MS;

fn enabled() -> Rule {
    Rule { is_enabled: true, ..Rule::default() }
}

fn expiring(expiration: Expiration) -> Rule {
    Rule { expiration: Some(expiration), ..enabled() }
}

fn noncurrent(days: u32, newer: u32) -> Rule {
    Rule { noncurrent: Some(NoncurrentExpiry { days, newer }), ..enabled() }
}

/// Versions of one key, each an object, a marker, protected, lost, tagged (g) or on a tier, in capitals if current, with its age in days.
/// Returns the first letter of the standing in which each is due, or L where it is leaving.
fn judged(rule: Rule, versions: &str) -> String {
    judged_by(vec![rule], false, versions)
}

fn judged_by(rules: Vec<Rule>, follows_minio: bool, versions: &str) -> String {
    let (rules, mut succession, mut dues) = (Rules(rules), VersionEvaluator::default(), Vec::new());
    succession.follow_minio(follows_minio);
    for (place, word) in (0..).zip(versions.split(' ')) {
        let seen = ScannedVersion {
            key: "key".into(),
            name: VersionName::Null,
            operation: OperationId(place),
            modified_ms: NOW_MS - word[1..].parse::<u64>().unwrap() * DAY_MS,
            size: (!word.starts_with(['m', 'M'])).then_some(1),
            tags: Tags::from_iter(word.starts_with(['g', 'G']).then(tag)),
            is_current: word.starts_with(char::is_uppercase),
            is_protected: word.starts_with(['p', 'P']),
            is_lost: word.starts_with(['l', 'L']),
            is_on_tier: word.starts_with(['t', 'T']),
        };
        dues.extend(succession.see(&rules, seen, NOW_MS));
    }
    let mut letters = vec!['-'; versions.split(' ').count()];
    for due in dues.into_iter().chain(succession.end()) {
        letters[due.operation.0 as usize] = format!("{:?}", due.standing).remove(0);
    }
    for leaving in succession.take_due_transitions() {
        letters[leaving.operation.0 as usize] = 'L';
    }
    letters.into_iter().collect()
}

fn tag() -> (String, String) {
    ("t".to_owned(), "v".to_owned())
}

/// The last column keeps at least the versions that MinIO's releases from 2023-08 to 2025-01 kept.
#[test]
fn rules_of_buckets_from_minio_delete_no_more_than_minio() {
    let with = |filter: Filter, newer| Rule { filter, ..noncurrent(0, newer) };
    let tagged =
        |newer| with(Filter { tags: Tags::from_iter([tag()]), ..Filter::default() }, newer);
    let larger = with(Filter { larger_than: Some(0), ..Filter::default() }, 1);
    let smaller = with(Filter { smaller_than: Some(1), ..Filter::default() }, 3);
    let elsewhere = with(Filter { prefix: "other".to_owned(), ..Filter::default() }, 3);
    for (rules, of_s3, of_minio) in [
        (vec![noncurrent(0, 3), noncurrent(0, 1)], "--BBB", "----B"),
        (vec![noncurrent(0, 1), noncurrent(0, 3)], "--BBB", "--BBB"),
        (vec![elsewhere, noncurrent(0, 1)], "--BBB", "--BBB"),
        (vec![tagged(1)], "--BBB", "-----"),
        (vec![tagged(1), noncurrent(0, 2)], "--BBB", "---BB"),
        (vec![larger], "--BBB", "-----"),
        (vec![smaller, noncurrent(0, 1)], "--BBB", "-----"),
        (vec![noncurrent(0, 3), noncurrent(1, 0)], "-BBBB", "-BBBB"),
        (vec![expiring(Days(1)), expiring(AllVersionsDays(1))], "AUUUU", "C----"),
        (vec![expiring(AllVersionsDays(1))], "AUUUU", "AUUUU"),
    ] {
        let judged = |follows_minio| judged_by(rules.clone(), follows_minio, "G5 g6 g7 g8 g9");
        assert_eq!([judged(false), judged(true)], [of_s3, of_minio], "{rules:?}");
    }
}

#[test]
fn expiration_rules_select_the_versions_that_are_due() {
    let deleted = || Rule { deleted_days: Some(3), ..enabled() };
    for (rule, versions, expected) in [
        (expiring(Days(3)), "O3 o9", "--"),
        (expiring(Days(3)), "O4 o9", "C-"),
        (expiring(Days(3)), "P4", "C"),
        (expiring(Days(3)), "M3", "-"),
        (expiring(Days(3)), "M4", "A"),
        (expiring(Days(3)), "M4 o9", "--"),
        (expiring(Days(u32::MAX)), "O999", "-"),
        (Rule { is_enabled: false, ..expiring(Days(3)) }, "O9", "-"),
        (expiring(DateMs(NOW_MS)), "O0 o9", "C-"),
        (expiring(DateMs(NOW_MS + 1)), "O9", "-"),
        (expiring(LoneMarker(true)), "M0", "A"),
        (expiring(LoneMarker(true)), "M9 o9", "--"),
        (expiring(LoneMarker(true)), "O9", "-"),
        (expiring(LoneMarker(false)), "M9", "-"),
        (expiring(AllVersionsDays(3)), "O4 m5 o6", "AUU"),
        (expiring(AllVersionsDays(3)), "O3 o9", "--"),
        (expiring(AllVersionsDays(3)), "M4 o9", "--"),
        (expiring(AllVersionsDays(3)), "O4 p5 o6", "--U"),
        (expiring(AllVersionsDays(3)), "P4", "-"),
        (deleted(), "M4 o5", "AU"),
        (deleted(), "M3 o9", "--"),
        (deleted(), "O9 m9 o9", "---"),
        (noncurrent(3, 0), "O3 o90 m91 o92", "--BB"),
        (noncurrent(3, 0), "O9 o1", "--"),
        (noncurrent(3, 0), "O9 p9 o9", "--B"),
        (noncurrent(0, 2), "O0 o0 o0 o0 o0", "---BB"),
        (noncurrent(3, 0), "L9 o9", "--"),
        (noncurrent(3, 1), "O9 l9 o9 o9", "---B"),
        (noncurrent(3, 1), "O9 o9 o9", "--B"),
        (noncurrent(3, 1), "O1 o2 o4 o5", "---B"),
        (Rule { expiration: Some(LoneMarker(true)), ..noncurrent(3, 0) }, "M4 o5", "AB"),
        // Replicas that came after a newer version.
        (noncurrent(3, 0), "O1 o9 o8", "---"),
        (noncurrent(3, 0), "o9 O1 o8", "---"),
        // A listing that has missed the current version, and one that begins a key again.
        (noncurrent(3, 0), "o9 o9", "--"),
        (noncurrent(0, 1), "O9 o9 O9 o9", "----"),
    ] {
        assert_eq!(judged(rule.clone(), versions), expected, "{versions} by {rule:?}");
    }
}

#[test]
fn a_filter_matches_only_if_all_its_conditions_hold() {
    let tags = |pairs: &str| -> Tags {
        let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    };
    let (prefix, larger_than, smaller_than) = ("logs/".to_owned(), Some(4), Some(6));
    let filter = Filter { prefix, tags: tags("a=1 b="), larger_than, smaller_than, is_bare: false };
    for (key, size, pairs, holds) in [
        ("logs/x", Some(5), "c=3 b= a=1", true),
        ("logs", Some(5), "a=1 b=", false),
        ("logs/x", Some(4), "a=1 b=", false),
        ("logs/x", Some(6), "a=1 b=", false),
        ("logs/x", Some(5), "a=1", false),
        ("logs/x", Some(5), "a=1 b=2", false),
        ("logs/x", None, "", false),
    ] {
        assert_eq!(
            filter.holds(key.as_bytes(), size, &tags(pairs)),
            holds,
            "{key} {size:?} {pairs}"
        );
    }
}

#[test]
fn stored_rules_are_read_as_they_were_written_or_not_at_all() {
    let stored = r#"[{"id":"","is_enabled":true,"expiration":{"all_versions_days":1},
        "filter":{"prefix":"","tags":[],"larger_than":null,"smaller_than":null,"is_bare":false},
        "noncurrent":{"days":2,"newer":3},"deleted_days":null,"upload_days":null}]"#;
    let rule = Rule { expiration: Some(AllVersionsDays(1)), ..noncurrent(2, 3) };
    assert_eq!(serde_json::from_str::<Rules>(stored).unwrap(), Rules(vec![rule]));
    assert!(serde_json::from_str::<Rules>(&stored.replace("larger", "older")).is_err());
}

#[test]
fn transition_rules_select_the_versions_that_are_due() {
    let tier = || "COLD".to_owned();
    let at = |when| Rule { transition: Some(Transition { when, tier: tier() }), ..enabled() };
    let behind = |days, newer| {
        let transition = NoncurrentTransition { days, newer, tier: tier() };
        Rule { noncurrent_transition: Some(transition), ..enabled() }
    };
    for (rule, versions, expected) in [
        (at(TransitionTime::Days(0)), "O0 o9", "L-"),
        (at(TransitionTime::Days(3)), "O3", "-"),
        (at(TransitionTime::Days(3)), "P4", "L"),
        (at(TransitionTime::Days(0)), "T4", "-"),
        (at(TransitionTime::Days(0)), "M4 o9", "--"),
        (at(TransitionTime::Days(0)), "L4", "-"),
        (at(TransitionTime::DateMs(NOW_MS)), "O0", "L"),
        (at(TransitionTime::DateMs(NOW_MS + DAY_MS)), "O9", "-"),
        (Rule { expiration: Some(Days(3)), ..at(TransitionTime::Days(1)) }, "O4", "C"),
        (behind(0, 0), "O0 o1 m2 t3 o4", "-L--L"),
        (behind(3, 0), "O3 o4 o9", "--L"),
        (behind(0, 1), "O0 o1 o2", "--L"),
        (
            Rule { noncurrent: Some(NoncurrentExpiry { days: 3, newer: 0 }), ..behind(0, 0) },
            "O0 o4 o9",
            "-LB",
        ),
    ] {
        assert_eq!(judged(rule.clone(), versions), expected, "{versions} by {rule:?}");
    }
}
