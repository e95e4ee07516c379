//! Parses and writes lifecycle rules as XML.
//!
//! Invariant: no part of a rule is ignored. An unknown, repeated or misplaced element may have been
//! meant to prevent deletions, so it fails the whole document.

use std::collections::BTreeSet;
use std::str::FromStr;

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_sets::rules::lifecycle::{
    Expiration, Filter, FilterSyntax, NoncurrentExpiry, NoncurrentTransition, Rule, Rules,
    Transition, TransitionTime,
};
use basalt_store::DAY_MS;

use crate::error::{Code, S3Error};
use crate::protocol::request::check_key;
use crate::xml::{self, Element, malformed};

const RULES_MAX: usize = 1000;
const ID_CHARACTERS_MAX: usize = 255;

const ROOT: &str = "LifecycleConfiguration";
const LARGER: &str = "ObjectSizeGreaterThan";
const SMALLER: &str = "ObjectSizeLessThan";
const LONE_MARKER: &str = "ExpiredObjectDeleteMarker";
const ALL_VERSIONS: &str = "ExpiredObjectAllVersions";
const NONCURRENT: &str = "NoncurrentVersionExpiration";
const NEWER: &str = "NewerNoncurrentVersions";
const DELETED: &str = "DelMarkerExpiration";
const UPLOADS: &str = "AbortIncompleteMultipartUpload";
const NONCURRENT_TRANSITION: &str = "NoncurrentVersionTransition";
const ACTIONS: [&str; 6] =
    ["Expiration", NONCURRENT, DELETED, UPLOADS, "Transition", NONCURRENT_TRANSITION];

fn invalid<T>(text: impl Into<String>) -> Result<T, S3Error> {
    Err(S3Error::new(Code::InvalidArgument, text.into()))
}

pub fn parse(document: &[u8]) -> Result<(Rules, Vec<FilterSyntax>), S3Error> {
    let (rules, spellings) = parse_from_minio(document)?;
    if rules.0.iter().any(|rule| rule.deleted_days.is_some() && !rule.filter.matches_by_key_only())
    {
        return filter_is_not_allowed();
    }
    Ok((rules, spellings))
}

fn filter_is_not_allowed<T>() -> Result<T, S3Error> {
    invalid(format!("{DELETED} and {UPLOADS} cannot be filtered by tags or sizes."))
}

/// As [`parse`], but allows a size filter beside `DelMarkerExpiration`, which ignores it.
pub fn parse_from_minio(document: &[u8]) -> Result<(Rules, Vec<FilterSyntax>), S3Error> {
    // Some SDKs call it by the name of its type.
    let root = xml::parse_as(document, &[ROOT, "BucketLifecycleConfiguration"])?;
    // MinIO exports when its rules were changed.
    root.allow_only(&["ExpiryUpdatedAt"], &["Rule"])?;
    if !(1..=RULES_MAX).contains(&root.all("Rule").count()) {
        return invalid(format!("A lifecycle configuration must have 1 to {RULES_MAX} rules."));
    }
    let rules = root.all("Rule").map(rule).collect::<Result<Vec<_>, _>>()?;
    let mut ids = BTreeSet::new();
    if !rules.iter().all(|rule| rule.id.is_empty() || ids.insert(&rule.id)) {
        return invalid("Rule ID must be unique. Found same ID for more than one rule");
    }
    Ok((Rules(rules), root.all("Rule").map(spelling).collect()))
}

fn spelling(rule: &Element) -> FilterSyntax {
    let filter = rule.child("Filter");
    let and = filter.and_then(|filter| filter.child("And"));
    let has_prefix = and.or(filter).is_some_and(|inner| inner.child("Prefix").is_some());
    FilterSyntax { has_filter: filter.is_some(), has_and: and.is_some(), has_prefix }
}

fn rule(element: &Element) -> Result<Rule, S3Error> {
    element.allow_only(&[&["ID", "Status", "Prefix", "Filter"][..], &ACTIONS].concat(), &[])?;
    let days_in = |action, name| element.child(action).map(|one| days(one, name)).transpose();
    let rule = Rule {
        id: element.leaf("ID")?.unwrap_or_default().to_owned(),
        is_enabled: match element.word("Status")? {
            Some("Enabled") => true,
            Some("Disabled") => false,
            _ => return Err(malformed("Status must be Enabled or Disabled")),
        },
        filter: filter(element)?,
        expiration: element.child("Expiration").map(expiration).transpose()?,
        noncurrent: element.child(NONCURRENT).map(noncurrent).transpose()?,
        deleted_days: days_in(DELETED, "Days")?,
        upload_days: days_in(UPLOADS, "DaysAfterInitiation")?,
        transition: element.child("Transition").map(transition).transpose()?,
        noncurrent_transition: element
            .child(NONCURRENT_TRANSITION)
            .map(noncurrent_transition)
            .transpose()?,
    };
    if rule.id.chars().count() > ID_CHARACTERS_MAX {
        return invalid(format!("A rule ID may have at most {ID_CHARACTERS_MAX} characters."));
    }
    if ACTIONS.iter().all(|name| element.child(name).is_none()) {
        return invalid("At least one action needs to be specified in a rule");
    }
    if (rule.upload_days.is_some() && !rule.filter.matches_by_key_only())
        || (rule.deleted_days.is_some() && !rule.filter.tags.is_empty())
    {
        return filter_is_not_allowed();
    }
    Ok(rule)
}

fn filter(rule: &Element) -> Result<Filter, S3Error> {
    let bare = rule.leaf("Prefix")?;
    let mut filter = match rule.child("Filter") {
        None => Filter { is_bare: bare.is_some(), ..Filter::default() },
        Some(outer) => match outer.child("And") {
            None => conditions(outer)?,
            Some(inner) => outer.allow_only(&["And"], &[]).and_then(|()| conditions(inner))?,
        },
    };
    // minio-go writes an empty filter beside the prefix of a rule.
    if let Some(prefix) = bare.filter(|prefix| !prefix.is_empty()) {
        if !filter.prefix.is_empty() || !filter.matches_by_key_only() {
            return Err(malformed("a Rule must have either a Prefix or a Filter"));
        }
        filter = Filter { prefix: prefix.to_owned(), is_bare: true, ..filter };
    }
    check_key(filter.prefix.as_bytes())?;
    Ok(filter)
}

/// Several all have to hold even without an `And`, as MinIO writes a size beside a prefix.
fn conditions(element: &Element) -> Result<Filter, S3Error> {
    element.allow_only(&["Prefix", LARGER, SMALLER], &["Tag"])?;
    let filter = Filter {
        prefix: element.leaf("Prefix")?.unwrap_or_default().to_owned(),
        tags: element.all("Tag").map(tag).collect::<Result<_, _>>()?,
        larger_than: value(element, LARGER)?,
        smaller_than: value(element, SMALLER)?,
        is_bare: false,
    };
    let mut keys = BTreeSet::new();
    if !filter.tags.iter().all(|(key, _)| keys.insert(key)) {
        return invalid("Duplicate Tag Keys are not allowed.");
    }
    if filter.smaller_than.is_some_and(|bound| bound <= filter.larger_than.unwrap_or(0)) {
        return invalid(format!("{SMALLER} must be above zero, and above {LARGER}."));
    }
    Ok(filter)
}

fn tag(element: &Element) -> Result<(String, String), S3Error> {
    element.allow_only(&["Key", "Value"], &[])?;
    let key = element.leaf("Key")?.filter(|key| !key.is_empty());
    let key = key.ok_or_else(|| malformed("a Tag without a Key"))?;
    Ok((key.to_owned(), element.leaf("Value")?.unwrap_or_default().to_owned()))
}

fn expiration(element: &Element) -> Result<Expiration, S3Error> {
    element.allow_only(&["Days", "Date", LONE_MARKER, ALL_VERSIONS], &[])?;
    let takes_all = element.flag(ALL_VERSIONS)?.unwrap_or(false);
    match (value(element, "Days")?, element.word("Date")?, element.flag(LONE_MARKER)?, takes_all) {
        (Some(0), ..) => invalid("'Days' for Expiration action must be a positive integer"),
        (Some(days), None, None | Some(false), false) => Ok(Expiration::Days(days)),
        (Some(days), None, None | Some(false), true) => Ok(Expiration::AllVersionsDays(days)),
        (None, Some(text), None | Some(false), false) => midnight(text).map(Expiration::DateMs),
        (None, None, Some(goes), false) => Ok(Expiration::LoneMarker(goes)),
        _ => invalid(format!(
            "Expiration must have one of Days, Date and {LONE_MARKER}; {ALL_VERSIONS} needs \
             Days."
        )),
    }
}

/// Not the first of 1970, which is what programs write for a date that was never set.
fn midnight(text: &str) -> Result<u64, S3Error> {
    match date::parse_iso(text) {
        Some(ms) if ms > 0 && ms % DAY_MS == 0 => Ok(ms),
        _ => invalid("'Date' must be at midnight GMT, in ISO 8601 format, and after 1970-01-01."),
    }
}

fn transition(element: &Element) -> Result<Transition, S3Error> {
    element.allow_only(&["Days", "Date", "StorageClass"], &[])?;
    let when = match (value(element, "Days")?, element.word("Date")?) {
        // minio-go leaves out days that are zero.
        (days, None) => TransitionTime::Days(days.unwrap_or(0)),
        (None | Some(0), Some(text)) => TransitionTime::DateMs(midnight(text)?),
        _ => return invalid("Transition must have either Days or a Date."),
    };
    Ok(Transition { when, tier: tier(element)? })
}

fn noncurrent_transition(element: &Element) -> Result<NoncurrentTransition, S3Error> {
    element.allow_only(&["NoncurrentDays", NEWER, "StorageClass"], &[])?;
    let (days, newer) = (value(element, "NoncurrentDays")?, value(element, NEWER)?);
    Ok(NoncurrentTransition {
        days: days.unwrap_or(0),
        newer: newer.unwrap_or(0),
        tier: tier(element)?,
    })
}

fn tier(transition: &Element) -> Result<String, S3Error> {
    let named = transition.leaf("StorageClass")?.map(|name| name.trim().to_owned());
    named.ok_or_else(|| malformed("a transition without a StorageClass"))
}

fn noncurrent(element: &Element) -> Result<NoncurrentExpiry, S3Error> {
    element.allow_only(&["NoncurrentDays", NEWER], &[])?;
    match (value(element, "NoncurrentDays")?.unwrap_or(0), value(element, NEWER)?.unwrap_or(0)) {
        (0, 0) => invalid(format!("NoncurrentDays or {NEWER} must be a positive integer.")),
        (days, newer) => Ok(NoncurrentExpiry { days, newer }),
    }
}

/// Of an action that says nothing else.
fn days(action: &Element, name: &str) -> Result<u32, S3Error> {
    action.allow_only(&[name], &[])?;
    match value(action, name)? {
        None | Some(0) => invalid(format!("{name} of {} must be a positive integer.", action.name)),
        Some(days) => Ok(days),
    }
}

fn value<T: FromStr>(element: &Element, name: &str) -> Result<Option<T>, S3Error> {
    let value = element.leaf(name)?.map(|text| text.trim().parse()).transpose();
    value.or_else(|_| invalid(format!("{name} of {} has no valid value.", element.name)))
}

/// A rule without a spelling is written in the shortest form that has a `Filter`.
pub fn write(rules: &Rules, spellings: &[FilterSyntax]) -> String {
    let mut xml = Writer::s3(ROOT);
    for (index, rule) in rules.0.iter().enumerate() {
        let has_prefix = rule.filter.matches_by_key_only();
        let usual = FilterSyntax { has_filter: true, has_and: false, has_prefix };
        let spelling = spellings.get(index).copied().unwrap_or(usual);
        xml.element("Rule", |xml| write_rule(xml, rule, spelling));
    }
    xml.finish()
}

fn write_rule(xml: &mut Writer, rule: &Rule, spelling: FilterSyntax) {
    xml.text("ID", &rule.id);
    xml.text("Status", if rule.is_enabled { "Enabled" } else { "Disabled" });
    write_filter(xml, &rule.filter, spelling);
    if let Some(expiration) = rule.expiration {
        xml.element("Expiration", |xml| match expiration {
            Expiration::Days(days) => xml.number("Days", days.into()),
            Expiration::AllVersionsDays(days) => {
                xml.number("Days", days.into());
                xml.flag(ALL_VERSIONS, true);
            }
            Expiration::DateMs(ms) => xml.text("Date", &date::iso(ms)),
            Expiration::LoneMarker(goes) => xml.flag(LONE_MARKER, goes),
        });
    }
    if let Some(NoncurrentExpiry { days, newer }) = rule.noncurrent {
        xml.element(NONCURRENT, |xml| {
            for (name, count) in [("NoncurrentDays", days), (NEWER, newer)] {
                if count > 0 {
                    xml.number(name, count.into());
                }
            }
        });
    }
    if let Some(Transition { when, tier }) = &rule.transition {
        xml.element("Transition", |xml| {
            match *when {
                TransitionTime::Days(days) => xml.number("Days", days.into()),
                TransitionTime::DateMs(ms) => xml.text("Date", &date::iso(ms)),
            }
            xml.text("StorageClass", tier);
        });
    }
    if let Some(NoncurrentTransition { days, newer, tier }) = &rule.noncurrent_transition {
        xml.element(NONCURRENT_TRANSITION, |xml| {
            xml.number("NoncurrentDays", (*days).into());
            if *newer > 0 {
                xml.number(NEWER, (*newer).into());
            }
            xml.text("StorageClass", tier);
        });
    }
    if let Some(days) = rule.deleted_days {
        xml.element(DELETED, |xml| xml.number("Days", days.into()));
    }
    if let Some(days) = rule.upload_days {
        xml.element(UPLOADS, |xml| xml.number("DaysAfterInitiation", days.into()));
    }
}

/// Several conditions are always wrapped in `And`. Otherwise clients that edit rules would send
/// back only one of them.
fn write_filter(xml: &mut Writer, filter: &Filter, spelling: FilterSyntax) {
    let sizes = [(LARGER, filter.larger_than), (SMALLER, filter.smaller_than)];
    let sizes = sizes.into_iter().filter_map(|(name, bound)| Some((name, bound?)));
    let count = usize::from(!filter.prefix.is_empty()) + filter.tags.len() + sizes.clone().count();
    // minio-go writes an empty Prefix beside a size, without an And.
    let has_empty_prefix = spelling.has_prefix && (spelling.has_and || count == 0);
    let has_prefix = !filter.prefix.is_empty() || filter.is_bare || has_empty_prefix;
    let conditions = |xml: &mut Writer| {
        if has_prefix {
            xml.text("Prefix", &filter.prefix);
        }
        for (key, value) in &filter.tags {
            xml.element("Tag", |xml| {
                xml.text("Key", key);
                xml.text("Value", value);
            });
        }
        sizes.for_each(|(name, bound)| xml.number(name, bound));
    };
    if filter.is_bare {
        conditions(xml);
    } else if count > 1 || spelling.has_and {
        xml.element("Filter", |xml| xml.element("And", conditions));
    } else if count == 1 || spelling.has_filter {
        xml.element("Filter", conditions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: &str = "<Expiration><Days>1</Days></Expiration>";
    const TAG: &str = "<Tag><Key>a</Key><Value>b</Value></Tag>";
    const SIZE: &str = "<ObjectSizeGreaterThan>3</ObjectSizeGreaterThan>";
    const DELETED: &str = "<DelMarkerExpiration><Days>2</Days></DelMarkerExpiration>";

    fn document(rule: &str) -> Vec<u8> {
        let rule = format!("<Rule><ID>one</ID><Status>Enabled</Status>{rule}</Rule>");
        format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>").into_bytes()
    }

    #[test]
    fn rules_are_returned_as_they_were_put() {
        let answered = |rule: &str| {
            let (rules, spellings) = parse(&document(rule)).unwrap();
            write(&rules, &spellings)
        };
        let both = format!("<Filter><And><Prefix> a</Prefix>{SIZE}</And></Filter>{DAY}");
        assert!(answered(&both.replace("<And>", "").replace("</And>", "")).contains(&both));
        let bare = format!("</Status><Prefix>a</Prefix>{DAY}");
        assert!(
            answered(&format!("<Filter><Prefix/></Filter><Prefix>a</Prefix>{DAY}")).contains(&bare)
        );
        for rule in [
            &both,
            &format!("<Filter>{TAG}</Filter>{DAY}"),
            DELETED,
            "<Expiration><Date>2030-01-01T00:00:00.000Z</Date></Expiration>",
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
            "<Expiration><Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
            "<NoncurrentVersionExpiration><NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
            "<AbortIncompleteMultipartUpload><DaysAfterInitiation>3</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
        ] {
            assert!(answered(rule).contains(rule), "{rule}");
        }
    }

    #[test]
    fn ambiguous_or_invalid_filters_and_rules_are_refused() {
        for filter in [
            "logs/",
            "<prefix>a</prefix>",
            "<Prefix/><Prefix>a</Prefix>",
            "<Prefix><Value>a</Value></Prefix>",
            "<And><Suffix>a</Suffix></And>",
            "<And><And><Prefix>a</Prefix></And></And>",
            "<And/><Prefix>a</Prefix>",
            "<Tag/>",
            "<Tag><Key>a</Key><Values>b</Values></Tag>",
            "<ObjectSizeLessThan>0</ObjectSizeLessThan>",
            "<ObjectSizeGreaterThan>1MiB</ObjectSizeGreaterThan>",
            "<ObjectSizeGreaterThan/>",
            "</Filter><Filter><Prefix>a</Prefix>",
        ] {
            assert!(
                parse(&document(&format!("<Filter>{filter}</Filter>{DAY}"))).is_err(),
                "{filter}"
            );
        }
        for rule in [
            "",
            &format!("{TAG}{DAY}"),
            &format!("<Status>Disabled</Status>{DAY}"),
            &format!("<Prefix>a</Prefix><Filter><Prefix>b</Prefix></Filter>{DAY}"),
            &format!("<Filter>{SIZE}</Filter>{DELETED}"),
            "<Expiration/>",
            "<Expiration><Days>0</Days></Expiration>",
            "<Expiration><Days>-1</Days></Expiration>",
            "<Expiration><Days>4294967297</Days></Expiration>",
            "<Expiration><Date>0001-01-01T00:00:00Z</Date></Expiration>",
            "<Expiration><Date>1970-01-01T00:00:00Z</Date></Expiration>",
            "<Expiration><Days>1</Days><Date>2030-01-01T00:00:00Z</Date></Expiration>",
            "<NoncurrentVersionExpiration/>",
            "<DelMarkerExpiration/>",
        ] {
            assert!(parse(&document(rule)).is_err(), "{rule}");
        }
    }
}
