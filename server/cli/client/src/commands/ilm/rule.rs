//! One lifecycle rule, as the value of its XML: applies flags to it, and converts it to `mc`'s JSON.

use clap::Args;
use serde_json::{Map, Value, json};

use crate::error::{Error, Result};
use crate::output::{Field, without_empty};
use crate::transfer::attributes::tag_pairs;
use crate::units::parse_size;

type Tags = Vec<[String; 2]>;

const NUMBERS: [&str; 6] = [
    "Days",
    "DaysAfterInitiation",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
];
const FLAGS: [&str; 3] = ["ExpiredObjectAllVersions", "ExpiredObjectDeleteMarker", "DeleteMarker"];
/// The elements of a rule that are no actions.
const HEAD: [&str; 4] = ["ID", "Status", "Filter", "Prefix"];

#[derive(Args, Default, Debug)]
pub(crate) struct Flags {
    /// Only keys that begin with this
    #[arg(long)]
    pub(super) prefix: Option<String>,
    /// Only objects with all these tags, such as "team=data&stage=raw"
    #[arg(long, value_name = "PAIRS", value_parser = tag_pairs)]
    tags: Option<Tags>,
    /// Only smaller objects
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    size_lt: Option<u64>,
    /// Only larger objects
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    size_gt: Option<u64>,
    /// Expire objects at this age
    #[arg(long, alias = "expiry-days", value_name = "DAYS")]
    expire_days: Option<u32>,
    /// With --expire-days, expire all versions of an object together
    #[arg(long)]
    expire_all_object_versions: bool,
    /// Delete the delete markers that hide no version
    #[arg(long, alias = "expired-object-delete-marker")]
    expire_delete_marker: bool,
    /// Move objects to --transition-tier at this age
    #[arg(long, value_name = "DAYS")]
    transition_days: Option<u32>,
    #[arg(long, value_name = "TIER")]
    transition_tier: Option<String>,
    /// Delete versions that have been noncurrent for this long
    #[arg(long, alias = "noncurrentversion-expiration-days", value_name = "DAYS")]
    noncurrent_expire_days: Option<u32>,
    /// Keep this many noncurrent versions
    #[arg(long, value_name = "N")]
    noncurrent_expire_newer: Option<u32>,
    /// Move noncurrent versions to --noncurrent-transition-tier after this long
    #[arg(long, value_name = "DAYS")]
    noncurrent_transition_days: Option<u32>,
    #[arg(long, value_name = "TIER")]
    noncurrent_transition_tier: Option<String>,
    /// Stop applying the rule
    #[arg(long)]
    disable: bool,
    /// Apply the rule again
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
}

impl Flags {
    pub(super) fn apply(&self, rule: &mut Value) -> Result<()> {
        // MinIO takes zero for no limit, and would apply the rule to objects of any size.
        if self.size_lt == Some(0) {
            return Err(Error::usage("--size-lt must be above zero", "give a size such as 1MiB"));
        }
        let tier =
            |name: &Option<String>| json!(name.as_ref().map(|name| name.to_ascii_uppercase()));
        let changes = [
            ("Expiration", "Days", json!(self.expire_days)),
            ("Expiration", FLAGS[0], json!(self.expire_all_object_versions.then_some(true))),
            ("Expiration", FLAGS[1], json!(self.expire_delete_marker.then_some(true))),
            ("Transition", "Days", json!(self.transition_days)),
            ("Transition", "StorageClass", tier(&self.transition_tier)),
            ("NoncurrentVersionExpiration", "NoncurrentDays", json!(self.noncurrent_expire_days)),
            (
                "NoncurrentVersionExpiration",
                "NewerNoncurrentVersions",
                json!(self.noncurrent_expire_newer),
            ),
            (
                "NoncurrentVersionTransition",
                "NoncurrentDays",
                json!(self.noncurrent_transition_days),
            ),
            ("NoncurrentVersionTransition", "StorageClass", tier(&self.noncurrent_transition_tier)),
        ];
        for (action, name, value) in changes.into_iter().filter(|(.., value)| !value.is_null()) {
            if rule[action].is_array() {
                let remedy = "edit the output of `ilm rule export`, and import it";
                return Err(Error::new(format!("the rule has more than one {action}"), remedy));
            }
            let mut members = rule[action].as_object().cloned().unwrap_or_default();
            members.retain(|known, _| !(name == "Days" && known == "Date"));
            members.insert(name.to_owned(), value);
            rule[action] = members.into();
        }
        if self.enable || self.disable {
            rule["Status"] = if self.enable { "Enabled" } else { "Disabled" }.into();
        }
        self.apply_filter(rule);
        if !members(rule).any(|(name, _)| is_action(name)) {
            return Err(Error::usage("the rule has no action", "add a flag such as --expire-days"));
        }
        Ok(())
    }

    fn apply_filter(&self, rule: &mut Value) {
        let tags = self.tags.as_ref().map(|tags| {
            Vec::from_iter(tags.iter().map(|[key, value]| json!({ "Key": key, "Value": value })))
        });
        let changes = json!({
            "Prefix": self.prefix, "Tag": tags, "ObjectSizeLessThan": self.size_lt, "ObjectSizeGreaterThan": self.size_gt,
        });
        let mut conditions = conditions(rule);
        conditions.extend(
            members(&changes).filter(|it| !it.1.is_null()).map(|it| (it.0.clone(), it.1.clone())),
        );
        rule["Filter"] = filter_of(conditions);
        rule.as_object_mut().expect("a rule is an object").remove("Prefix");
    }
}

pub(super) fn filter_of(conditions: Map<String, Value>) -> Value {
    let conditions = without_empty(conditions.into());
    let count: usize = members(&conditions).map(|(_, value)| value.items().len()).sum();
    if count > 1 { json!({ "And": conditions }) } else { conditions }
}

pub(super) fn is_action(element: &str) -> bool {
    !HEAD.contains(&element)
}

pub(super) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The conditions of a rule, in any of the three places where they can be.
pub(super) fn conditions(rule: &Value) -> Map<String, Value> {
    let filter = rule["Filter"].get("And").unwrap_or(&rule["Filter"]);
    let all = members(rule).filter(|(name, _)| *name == "Prefix").chain(members(filter));
    all.filter(|(_, value)| **value != "")
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

pub(super) fn to_json(element: &Value) -> Value {
    if let Some(items) = element.as_array() {
        return items.iter().map(to_json).collect();
    }
    let converted = members(element).map(|(name, value)| {
        let value = match name.as_str() {
            name if NUMBERS.contains(&name) => value.number().into(),
            name if FLAGS.contains(&name) => (value == "true").into(),
            "Tag" => value.clone(),
            "And" => {
                let mut and = to_json(value);
                let tags = and.as_object_mut().and_then(|and| and.remove("Tag"));
                and["Tags"] = tags.unwrap_or_default().items().into();
                without_empty(and)
            }
            _ if value.is_string() => value.clone(),
            _ => to_json(value),
        };
        (name.clone(), value)
    });
    without_empty(converted.collect::<Map<_, _>>().into())
}

pub(super) fn row(rule: &Value) -> [String; 4] {
    let pairs = |value: &Value| {
        let pair = |(name, value): (&String, &Value)| match value.as_str() {
            Some(text) => format!("{name}={text}"),
            None => format!("{name}={value}"),
        };
        Vec::from_iter(members(value).map(pair)).join(" ")
    };
    let actions = members(rule).filter(|(name, _)| is_action(name));
    let actions = actions
        .flat_map(|(name, all)| all.items().iter().map(move |it| format!("{name} {}", pairs(it))));
    let filter = Some(pairs(&conditions(rule).into())).filter(|filter| !filter.is_empty());
    let [id, status] = ["ID", "Status"].map(|name| rule[name].text().to_owned());
    [
        id,
        status,
        filter.unwrap_or_else(|| "all objects".to_owned()),
        Vec::from_iter(actions).join("; "),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::import::from_json;
    use super::*;

    /// A lost condition would expire more objects than the rule's author meant.
    #[test]
    fn an_edit_keeps_the_conditions_and_actions_that_it_does_not_name() {
        let (tag, abort) =
            (json!({ "Key": "a", "Value": "" }), json!({ "DaysAfterInitiation": "1" }));
        let mut rule = json!({ "ID": "x", "Status": "Enabled", "Prefix": "logs/", "AbortIncompleteMultipartUpload": abort });
        Flags { tags: Some(tag_pairs("a").unwrap()), ..Flags::default() }.apply(&mut rule).unwrap();
        Flags { expire_days: Some(3), ..Flags::default() }.apply(&mut rule).unwrap();
        assert_eq!(rule["Filter"], json!({ "And": { "Prefix": "logs/", "Tag": [tag] } }));
        assert_eq!(
            (&rule["AbortIncompleteMultipartUpload"], &rule["Prefix"]),
            (&abort, &Value::Null)
        );
        assert_eq!(from_json(&to_json(&rule)).unwrap()["Filter"], rule["Filter"]);
    }
}
