//! Checks that each kind of difference between source and manual is reported.

use crate::source::Source;
use crate::{IndirectCall, manual, problems};

const CALL: &str = r#"tracing::warn!(%error, kind = "a, b", "drive {name:?} is too slow");"#;
const ENTRY: &str = "- WARN `drive … is too slow`\n  - Cause: Load.\n  - Remedy: Wait.\n";

#[track_caller]
fn check(body: &str, indirect_calls: &[IndirectCall], page: &str, expected: &[&str]) {
    let mut source = Source::default();
    source.add("a.rs", &format!("fn f() {{ {body} }}"));
    let problems = problems(&source, indirect_calls, &manual::entries("a.md", page));
    let kinds: Vec<_> = problems.iter().filter_map(|it| it.split(": ").nth(1)).collect();
    assert_eq!(kinds, expected, "{body}\n{problems:#?}");
}

#[test]
fn every_way_to_log_needs_an_entry() {
    for body in [
        CALL,
        &format!("select! {{ _ = timer => {{ {CALL} }} }}"),
        &format!("#[cfg(not(test))] mod real {{ fn g() {{ {CALL} }} }}"),
        r#"let speed = "too slow"; warn!("drive {} is {speed}", name);"#,
        r#"self.warnings.push(format!("drive {name} is too slow"));"#,
        r#"pin!(async { state.begins(&format!("drive {name} is too slow")) });"#,
        r#"let text = format!("drive {name} is too slow"); self.warn_once(now, text.clone());"#,
    ] {
        check(body, &[], ENTRY, &[]);
        check(body, &[], "", &["not documented"]);
    }
}

#[test]
fn comments_tests_and_other_levels_do_not_keep_an_entry() {
    for body in [
        format!("/* {CALL} */"),
        format!("#[cfg(test)] mod tests {{ fn g() {{ {CALL} }} }}"),
        CALL.replace("warn", "info"),
    ] {
        check(&body, &[], ENTRY, &["not in the source"]);
    }
    check(&CALL.replace("warn", "error"), &[], ENTRY, &["not documented", "not in the source"]);
}

#[test]
fn an_entry_is_complete_and_unique() {
    for advice in ["Load", "  - Remedy: Wait.\n"] {
        let page = ENTRY.replace(advice, "") + ENTRY;
        check(CALL, &[], &page, &["lacks a cause or remedy", "documented twice"]);
    }
}

#[test]
fn a_call_cannot_hide_its_text() {
    for body in [
        r#"warn!("{text}");"#,
        r#"error!("failed: {}", error);"#,
        "warn!(%error);",
        r#"event!(level, "the drive is slow");"#,
        "use tracing::{info, warn as complain};",
        "warnings.extend(more());",
        r#"let text = "the drive is slow"; for text in texts { warn!("{text}") }"#,
        r#"let mut text = "the drive is slow"; warn!("{text}");"#,
        r#"{ let text = "the drive is slow"; } warn!("{text}");"#,
    ] {
        check(body, &[], "", &["hidden text"]);
        check(&body.repeat(2), &[("a.rs:f", &[])], "", &["hidden text"]);
    }
}

#[test]
fn an_indirect_call_is_followed_to_its_texts() {
    let body = r#"fn g() -> String { format!("drive {name} is too slow") } warn!("{}", g());"#;
    let listed: &[IndirectCall] = &[("a.rs:f", &["a.rs:g"])];
    check(body, listed, ENTRY, &[]);
    check(body, listed, "", &["not documented"]);
    check("", listed, "", &["no such call", "returns no text"]);
}

#[test]
fn an_excerpt_is_part_of_a_text_in_the_source() {
    let row = "| `clock is … s` | Drift | Use NTP |";
    let error = r#"#[error("its clock is {0} s ahead")] struct Skew(u64);"#;
    check(error, &[], row, &[]);
    check(error, &[], &row.replace("Use NTP", ""), &["lacks a cause or remedy"]);
    check("/** its clock is {0} s ahead */ struct Skew;", &[], row, &["not in the source"]);
}
