//! Reads the JSON of `ilm rule import` into rules, as the values of their XML.
//!
//! Invariant: a rule selects no object that the document does not. Stores skip what they do not
//! understand, and a rule without conditions applies to the whole bucket, so only the plain form of
//! each condition is sent.

use basalt_encoding::date;
use serde_json::{Map, Value, json};

use super::rule::{conditions, filter_of, members};
use crate::error::{Context, Error, Result};
use crate::input::Shape::{self, Count, Either, Flag, List, Object, Text};
use crate::input::{CORRECT_IT, read_document};
use crate::output::{Field, without_empty};

const LARGER: &str = "ObjectSizeGreaterThan";
const SMALLER: &str = "ObjectSizeLessThan";
/// Go's encoding of a date that is not set.
const NO_DATE: &str = "0001-01-01T00:00:00Z";

const TAG: Shape = Object(&[("Key", Text), ("Value", Text)]);
const AND: Shape =
    Object(&[("Prefix", Text), ("Tags", List(&TAG)), (LARGER, Count), (SMALLER, Count)]);
const FILTER: Shape =
    Object(&[("Prefix", Text), ("Tag", TAG), (LARGER, Count), (SMALLER, Count), ("And", AND)]);
const EXPIRATION: Shape = Object(&[
    ("Days", Count),
    ("Date", Text),
    ("ExpiredObjectDeleteMarker", Flag),
    ("ExpiredObjectAllVersions", Flag),
]);
const TRANSITION: Shape = Object(&[("Days", Count), ("Date", Text), ("StorageClass", Text)]);
const NONCURRENT_EXPIRATION: Shape =
    Object(&[("NoncurrentDays", Count), ("NewerNoncurrentVersions", Count)]);
const NONCURRENT_TRANSITION: Shape = Object(&[
    ("NoncurrentDays", Count),
    ("NewerNoncurrentVersions", Count),
    ("StorageClass", Text),
]);
const RULE: Shape = Object(&[
    ("ID", Text),
    ("Status", Text),
    ("Prefix", Text),
    ("Filter", FILTER),
    ("Expiration", EXPIRATION),
    ("NoncurrentVersionExpiration", NONCURRENT_EXPIRATION),
    // S3 allows several transitions, which an export has as a list.
    ("Transition", Either(&[TRANSITION, List(&TRANSITION)])),
    ("NoncurrentVersionTransition", Either(&[NONCURRENT_TRANSITION, List(&NONCURRENT_TRANSITION)])),
    ("AbortIncompleteMultipartUpload", Object(&[("DaysAfterInitiation", Count)])),
    ("DelMarkerExpiration", Object(&[("Days", Count)])),
    ("AllVersionsExpiration", Object(&[("Days", Count), ("DeleteMarker", Flag)])),
]);
const DOCUMENT: Shape = Object(&[("Rules", List(&RULE))]);

/// Reads the rules from standard input.
pub(super) fn read_rules() -> Result<Vec<Value>> {
    let document = read_document(None, &DOCUMENT)?;
    if document["Rules"].items().is_empty() {
        let remedy = "pass the output of `ilm rule export`";
        return Err(Error::usage("the document has no `Rules`", remedy));
    }
    let rules = document["Rules"].items().iter().enumerate();
    rules
        .map(|(at, rule)| from_json(rule).context(|| format!("cannot import `Rules[{at}]`")))
        .collect()
}

fn invalid<T>(cause: impl std::fmt::Display) -> Result<T> {
    Err(Error::new(cause, CORRECT_IT))
}

pub(super) fn from_json(given: &Value) -> Result<Value> {
    if !matches!(given["Status"].text(), "Enabled" | "Disabled") {
        return invalid("`Status` must be Enabled or Disabled");
    }
    let mut rule = json!({});
    for (name, given) in members(given).filter(|(name, _)| super::rule::is_action(name)) {
        let actions = given.items().iter().map(|it| action(name, it));
        let actions: Vec<_> = actions.filter_map(Result::transpose).collect::<Result<_>>()?;
        rule[name] = actions.into();
    }
    let mut rule = without_empty(rule);
    if members(&rule).next().is_none() {
        return invalid("the rule has no action, such as `Expiration`");
    }
    let selection = selection(given)?;
    match given["Prefix"].text() {
        prefix if !prefix.is_empty() && selection.len() == 1 => rule["Prefix"] = prefix.into(),
        _ => rule["Filter"] = filter_of(selection),
    }
    (rule["ID"], rule["Status"]) = (given["ID"].clone(), given["Status"].clone());
    Ok(rule)
}

/// `None` for the empty actions that earlier releases of `mc` export.
fn action(name: &str, given: &Value) -> Result<Option<Value>> {
    let mut action = given.as_object().cloned().unwrap_or_default();
    action.retain(|_, value| !value.is_null() && *value != NO_DATE);
    if action.is_empty() {
        return Ok(None);
    }
    if action.get("Date").is_some_and(|it| date::parse_iso(it.text()).is_none()) {
        return invalid(format!("`{name}.Date` must be a date such as 2030-01-31T00:00:00Z"));
    }
    let is_transition = name.ends_with("Transition");
    if is_transition && given["StorageClass"].text().is_empty() {
        return invalid(format!("`{name}` has no `StorageClass`"));
    }
    // Beside another value, zero and false stand for none. A transition may be due at once.
    let is_due_at_once = is_transition && !action.contains_key("Date");
    let is_set = |member: &str, value: &Value| {
        *value != 0 && *value != false
            || is_due_at_once && matches!(member, "Days" | "NoncurrentDays")
    };
    if action.iter().any(|(member, value)| is_set(member, value)) {
        action.retain(|member, value| is_set(member, value));
    } else if let Some((member, _)) = action.iter().find(|(_, value)| **value == 0) {
        return invalid(format!("`{name}.{member}` must be above zero"));
    }
    Ok(Some(action.into()))
}

/// The conditions in the rule, its `Filter` and its `And`, all of which have to hold.
fn selection(rule: &Value) -> Result<Map<String, Value>> {
    let (filter, mut selection) = (&rule["Filter"], Map::new());
    for name in ["Prefix", LARGER, SMALLER] {
        let given = [rule, filter, &filter["And"]].map(|place| &place[name]);
        for value in given.into_iter().filter(|it| !it.is_null() && **it != "") {
            if selection.insert(name.to_owned(), value.clone()).is_some_and(|it| it != *value) {
                return invalid(format!("the rule has two different values for `{name}`"));
            }
        }
    }
    if selection.get(SMALLER).is_some_and(|bound| *bound == 0) {
        return invalid(format!("`{SMALLER}` must be above zero"));
    }
    let single = Some(&filter["Tag"]).filter(|tag| members(tag).next().is_some());
    let tags = single.into_iter().chain(filter["And"]["Tags"].items());
    let tags = tags.map(|tag| match tag["Key"].text() {
        "" => invalid("a tag has no `Key`"),
        key => Ok(json!({ "Key": key, "Value": tag["Value"].text() })),
    });
    let tags = tags.collect::<Result<Vec<_>>>()?;
    selection.extend((!tags.is_empty()).then(|| ("Tag".to_owned(), tags.into())));
    Ok(selection)
}

fn says_something(value: &Value) -> bool {
    *value != 0 && *value != false
}

/// The conditions of `sent` that are missing or different in `stored`.
pub(super) fn dropped_conditions(sent: &Value, stored: &Value) -> Vec<String> {
    const KEPT_VERSIONS: &str = "NewerNoncurrentVersions";
    // XML has only text.
    let text = |it: &Value| match it {
        Value::Object(_) => format!("{:?}", [it["Key"].text(), it["Value"].text()]),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let narrowing = |rule: &Value| {
        let versions = &rule["NoncurrentVersionExpiration"][KEPT_VERSIONS];
        let mut all = conditions(rule);
        all.insert(KEPT_VERSIONS.to_owned(), versions.clone());
        Value::from(all)
    };
    let (sent, kept) = (narrowing(sent), narrowing(stored));
    let is_kept = |name: &str, item| kept[name].items().iter().any(|it| text(it) == text(item));
    let lost = members(&sent).filter(|(name, value)| {
        value.items().iter().any(|item| says_something(item) && !is_kept(name, item))
    });
    lost.map(|(name, _)| format!("`{name}`")).collect()
}

/// The members of actions that `sent` has and `stored` lacks.
pub(super) fn dropped_actions(sent: &Value, stored: &Value) -> Vec<String> {
    let mut lost = Vec::new();
    for (name, actions) in members(sent).filter(|(name, _)| super::rule::is_action(name)) {
        for (member, value) in actions.items().iter().flat_map(members) {
            let is_kept = stored[name].items().iter().any(|it| it.get(member).is_some());
            lost.extend((says_something(value) && !is_kept).then(|| format!("{name}.{member}")));
        }
    }
    lost
}
