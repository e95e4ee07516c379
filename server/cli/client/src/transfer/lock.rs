//! Weighs the object lock of a source against the default retention of the target's bucket.
//!
//! Invariant: a source's retention replaces the default only if it is as strict and lasts as long.

use basalt_encoding::date;
use basalt_s3_client::Answer;
use serde_json::json;

use super::attributes::{Headers, LEGAL_HOLD, LOCK_MODE, LOCK_UNTIL};
use crate::error::Result;
use crate::location::RemotePath;
use crate::output::Field;
use crate::remote::xml;
use crate::units::now_ms;

const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Copy)]
struct Retention {
    is_compliance: bool,
    until_ms: u64,
}

impl Retention {
    fn of<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let is_compliance = header(LOCK_MODE)?.eq_ignore_ascii_case("compliance");
        Some(Self { is_compliance, until_ms: date::parse_iso(header(LOCK_UNTIL)?)? })
    }

    /// The default retention of an object that is written now.
    fn by_default(target: &RemotePath) -> Option<Self> {
        let setting = target.setting("object-lock").ok()??;
        let rule = &setting["Rule"]["DefaultRetention"];
        let number = |name: &str| rule[name].text().parse::<u32>().map_or(0, u64::from);
        let days = number("Days") + number("Years") * 365;
        let is_compliance = rule["Mode"].text().eq_ignore_ascii_case("compliance");
        (days > 0).then(|| Self { is_compliance, until_ms: now_ms() + days * DAY_MS })
    }

    /// Some stores keep whole seconds.
    fn covers(self, other: Self) -> bool {
        (self.is_compliance || !other.is_compliance)
            && self.until_ms / 1000 >= other.until_ms / 1000
    }

    fn conflicts_with(self, other: Self) -> bool {
        !self.covers(other) && !other.covers(self)
    }
}

fn value<'a>(lock: &'a Headers, name: &str) -> Option<&'a str> {
    lock.iter().find(|it| it.0 == name).map(|it| it.1.as_str())
}

/// Whether the target's bucket is known to have object lock.
pub(super) fn is_enabled(target: &RemotePath) -> bool {
    let setting = target.setting("object-lock");
    setting.is_ok_and(|it| it.is_some_and(|it| it["ObjectLockEnabled"] == "Enabled"))
}

/// Whether the bucket may have a default that the key cannot read.
pub(super) fn is_default_unknown(target: &RemotePath) -> bool {
    target.setting("object-lock").is_err()
}

/// Changes `lock` so that it does not weaken the default. Returns false if the copy then has less
/// than its source: one retention is stricter, and the other lasts longer.
pub(super) fn yield_to_default(target: &RemotePath, lock: &mut Headers) -> bool {
    let Some(default) = Retention::by_default(target) else { return true };
    let own = Retention::of(|name| value(lock, name));
    if own.is_some_and(|own| own.covers(default)) {
        return true;
    }
    lock.retain(|it| it.0 == LEGAL_HOLD);
    // MinIO applies no default to an object that arrives with a hold.
    if !lock.is_empty() {
        let mode = if default.is_compliance { "COMPLIANCE" } else { "GOVERNANCE" };
        lock.push((LOCK_MODE.to_owned(), mode.to_owned()));
        lock.push((LOCK_UNTIL.to_owned(), date::iso(default.until_ms)));
    }
    own.is_none_or(|own| default.covers(own))
}

/// Locks an object that already has its bucket's default. The store refuses to weaken that.
pub(super) fn add(target: &RemotePath, lock: &Headers) -> Result<()> {
    let put = |name, root, document| {
        let call = target.call("PUT").query(name, "").document(xml::write(root, &document));
        target.remote.send(&call).map(drop)
    };
    let held = value(lock, LEGAL_HOLD)
        .map_or(Ok(()), |status| put("legal-hold", "LegalHold", json!({ "Status": status })));
    let Some(own) = Retention::of(|name| value(lock, name)) else { return held };
    let head = target.head(None).ok().flatten();
    if head.and_then(|head| Retention::of(|it| head.header(it))).is_some_and(|it| it.covers(own)) {
        return held;
    }
    let retention =
        json!({ "Mode": value(lock, LOCK_MODE), "RetainUntilDate": value(lock, LOCK_UNTIL) });
    held.and(put("retention", "Retention", retention))
}

/// Whether `copy` has as much of `lock` as a new copy would get.
pub(super) fn is_current(copy: &RemotePath, head: &Answer, lock: &Headers) -> bool {
    let actual = Retention::of(|name| head.header(name));
    let is_retained = Retention::of(|name| value(lock, name)).is_none_or(|own| {
        let default =
            || if is_default_unknown(copy) { actual } else { Retention::by_default(copy) };
        actual
            .is_some_and(|it| it.covers(own) || default().is_some_and(|it| it.conflicts_with(own)))
    });
    is_retained && value(lock, LEGAL_HOLD).is_none_or(|it| head.header(LEGAL_HOLD) == Some(it))
}
