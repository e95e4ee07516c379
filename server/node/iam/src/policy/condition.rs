//! Policy conditions: an operator, a key, and the values that the key is compared with.
//!
//! Invalid comparisons are rejected at parse time, so evaluation cannot fail. Absent and
//! multi-valued keys follow S3's rules: an absent key fails an operator and satisfies a negated
//! one, unless `IfExists`, `ForAllValues` or `ForAnyValue` specifies otherwise.

use std::borrow::Cow;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use super::error::PolicyError;
use super::json::Json;
use super::key::{ConditionValue, ConditionValues, Key, Kind, Name};
use super::pattern::{Pattern, Syntax};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Condition {
    key: Key,
    set: Set,
    negated: bool,
    if_exists: bool,
    test: Test,
}

/// The quantifier over the values of a multi-valued key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Set {
    Single,
    ForAll,
    ForAny,
    /// An identity policy may leave it out: one value must match or, if negated, none may.
    Unstated,
}

/// The values that a request's value is compared with. One of them must match.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Test {
    Text(Vec<Pattern>),
    FoldedText(Vec<Pattern>),
    Arn(Vec<[Pattern; 6]>),
    Number(Comparison, Vec<i64>),
    /// Seconds since 1970.
    Date(Comparison, Vec<i64>),
    Flag(Vec<bool>),
    Bytes(Vec<Vec<u8>>),
    Address(Vec<Network>),
    /// Whether the key is to be absent.
    Absent(Vec<bool>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    fn holds(self, value: i64, bound: i64) -> bool {
        match self {
            Self::Equal => value == bound,
            Self::Less => value < bound,
            Self::LessOrEqual => value <= bound,
            Self::Greater => value > bound,
            Self::GreaterOrEqual => value >= bound,
        }
    }
}

/// An IP network in CIDR form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Network {
    address: IpAddr,
    bits: u8,
}

/// An operator's base name, without its prefix and suffix.
#[derive(Clone, Copy)]
enum Family {
    Text { wildcards: bool, folded: bool },
    Arn,
    Number(Comparison),
    Date(Comparison),
    Flag,
    Bytes,
    Address,
    Absent,
}

fn family(name: &str) -> Option<(Family, bool)> {
    use Comparison as C;
    let text = |wildcards, folded| Family::Text { wildcards, folded };
    Some(match name {
        "StringEquals" => (text(false, false), false),
        "StringNotEquals" => (text(false, false), true),
        "StringEqualsIgnoreCase" => (text(false, true), false),
        "StringNotEqualsIgnoreCase" => (text(false, true), true),
        "StringLike" => (text(true, false), false),
        "StringNotLike" => (text(true, false), true),
        "NumericEquals" => (Family::Number(C::Equal), false),
        "NumericNotEquals" => (Family::Number(C::Equal), true),
        "NumericLessThan" => (Family::Number(C::Less), false),
        "NumericLessThanEquals" => (Family::Number(C::LessOrEqual), false),
        "NumericGreaterThan" => (Family::Number(C::Greater), false),
        "NumericGreaterThanEquals" => (Family::Number(C::GreaterOrEqual), false),
        "DateEquals" => (Family::Date(C::Equal), false),
        "DateNotEquals" => (Family::Date(C::Equal), true),
        "DateLessThan" => (Family::Date(C::Less), false),
        "DateLessThanEquals" => (Family::Date(C::LessOrEqual), false),
        "DateGreaterThan" => (Family::Date(C::Greater), false),
        "DateGreaterThanEquals" => (Family::Date(C::GreaterOrEqual), false),
        "Bool" => (Family::Flag, false),
        "BinaryEquals" => (Family::Bytes, false),
        "IpAddress" => (Family::Address, false),
        "NotIpAddress" => (Family::Address, true),
        "ArnEquals" | "ArnLike" => (Family::Arn, false),
        "ArnNotEquals" | "ArnNotLike" => (Family::Arn, true),
        "Null" => (Family::Absent, false),
        _ => return None,
    })
}

impl Condition {
    pub(super) fn memory_bytes(&self) -> usize {
        let values = match &self.test {
            Test::Text(patterns) | Test::FoldedText(patterns) => {
                patterns.iter().map(Pattern::memory_bytes).sum()
            }
            Test::Arn(arns) => arns.iter().flatten().map(Pattern::memory_bytes).sum(),
            Test::Number(_, numbers) | Test::Date(_, numbers) => size_of_val(&numbers[..]),
            Test::Flag(flags) | Test::Absent(flags) => flags.len(),
            Test::Bytes(values) => values.iter().map(|one| size_of_val(one) + one.len()).sum(),
            Test::Address(networks) => size_of_val(&networks[..]),
        };
        size_of::<Self>() + self.key.tag_bytes() + values
    }

    pub(super) fn parse(
        operator: &str,
        key: &str,
        values: &Json,
        variables: bool,
    ) -> Result<Self, PolicyError> {
        let unknown = || {
            let reason = format!("the operator {operator:?} is unknown");
            PolicyError::new(format!("Invalid Condition type : {operator}"), reason)
        };
        let (set, rest) = match operator.split_once(':') {
            None => (Set::Single, operator),
            Some(("ForAllValues", rest)) => (Set::ForAll, rest),
            Some(("ForAnyValue", rest)) => (Set::ForAny, rest),
            Some(_) => return Err(unknown()),
        };
        let (rest, if_exists) = match rest.strip_suffix("IfExists") {
            None => (rest, false),
            Some(rest) => (rest, true),
        };
        let (family, negated) = family(rest).ok_or_else(unknown)?;
        let is_null = matches!(family, Family::Absent);
        if is_null && (if_exists || set != Set::Single) {
            return Err(unknown());
        }
        let name = key;
        let key = Key::parse(name).ok_or_else(|| {
            PolicyError::new(
                "Policy has an invalid condition key",
                format!("the condition key {name:?} is unknown"),
            )
        })?;
        if !is_null && (set == Set::Single) && key.kind() == Kind::Texts {
            return Err(
                format!("{name} has several values: use ForAllValues or ForAnyValue").into()
            );
        }
        if !family.suits(&key) {
            return Err(format!("the operator {operator} is not valid for the key {name}").into());
        }
        let values = match values {
            Json::List(values) => &values[..],
            value => std::slice::from_ref(value),
        };
        if values.is_empty() {
            return Err(format!("{operator} of {name} has no values").into());
        }
        let values = values.iter().map(text_of).collect::<Option<Vec<String>>>();
        let mut values = values.ok_or_else(|| format!("a value of {name} is not a string"))?;
        // Clients send a source with a slash before it or without, and policies name it either way.
        if key == Key::Named(Name::CopySource) {
            for value in values.iter_mut().filter(|value| value.starts_with('/')) {
                value.remove(0);
            }
        }
        let test = Test::parse(family, &values, variables).map_err(|error| PolicyError {
            summary: matches!(family, Family::Address)
                .then(|| "Invalid IP address in Conditions".to_owned()),
            reason: format!("{operator} of {name}: {error}"),
            spot: None,
        })?;
        Ok(Self { key, set, negated, if_exists, test })
    }

    /// Applies MinIO's semantics, which identity policies use.
    pub(super) fn with_minio_semantics(self, is_set_unstated: bool) -> Self {
        let set = if is_set_unstated { Set::Unstated } else { self.set };
        let is_type = self.key == Key::Named(Name::PrincipalType);
        Self { key: if is_type { Key::TypeOfCredentials } else { self.key }, set, ..self }
    }

    pub(super) fn holds(&self, facts: &ConditionValues) -> bool {
        let fact = facts.get(&self.key);
        if let Test::Absent(wanted) = &self.test {
            return wanted.contains(&fact.is_none());
        }
        let Some(fact) = fact else {
            return match self.set {
                Set::ForAll => true,
                Set::ForAny => self.if_exists,
                Set::Single | Set::Unstated => self.negated || self.if_exists,
            };
        };
        let fits = |value: &Value<'_>| self.test.fits(value, facts) != self.negated;
        let mut values = values_of(fact).into_iter();
        match self.set {
            Set::ForAny => values.any(|value| fits(&value)),
            Set::Unstated if !self.negated => values.any(|value| fits(&value)),
            Set::Single | Set::ForAll | Set::Unstated => values.all(|value| fits(&value)),
        }
    }

    /// As [`Self::holds`], by MinIO's rules. Some keys are empty instead of absent, an absent number
    /// or date fails a negated operator too, and a negation applies after the quantifier.
    pub(super) fn holds_in_minio(&self, facts: &ConditionValues) -> bool {
        use Name::{AuthType, Referer, SignatureVersion, UserAgent, UserId, UserName, VersionId};
        const EMPTY: &ConditionValue = &ConditionValue::Text(Cow::Borrowed(""));
        let is_never_absent = matches!(
            self.key,
            Key::Named(
                AuthType
                    | Referer
                    | SignatureVersion
                    | UserAgent
                    | UserId
                    | UserName
                    | VersionId
                    | Name::LdapUserName
            )
        );
        let fact = facts.get(&self.key).or(is_never_absent.then_some(EMPTY));
        match (&self.test, fact) {
            (Test::Absent(wanted), _) => wanted.contains(&fact.is_none()),
            (_, None) if self.if_exists => true,
            (Test::Number(..) | Test::Date(..) | Test::Flag(_), None) => false,
            _ => {
                let values = fact.map(values_of).unwrap_or_default();
                let fits = |value: &Value<'_>| self.test.fits(value, facts);
                let is_match = match self.set {
                    Set::ForAll => values.iter().all(fits),
                    Set::Single | Set::ForAny | Set::Unstated => values.iter().any(fits),
                };
                is_match != self.negated
            }
        }
    }

    /// Whether it can only hold if the object has a certain tag.
    pub(super) fn requires_existing_tag(&self) -> bool {
        let is_positive = !self.negated && !self.if_exists && self.set != Set::ForAll;
        is_positive && self.key.is_existing_tag() && !matches!(self.test, Test::Absent(_))
    }

    /// Whether it can hold for a listing that shows keys with `prefix`. In doubt, it can.
    pub(super) fn may_list(&self, prefix: &str) -> bool {
        let is_positive = !self.negated && !self.if_exists && self.set != Set::ForAll;
        match &self.test {
            Test::Text(patterns) if is_positive && self.key == Key::Named(Name::Prefix) => {
                let mut heads = patterns.iter().map(Pattern::fixed_head);
                heads.any(|head| head.starts_with(prefix) || prefix.starts_with(&head))
            }
            _ => true,
        }
    }

    /// Whether the result depends on a part of the request that `facts` lacks.
    pub(super) fn depends_on_request(&self, facts: &ConditionValues) -> bool {
        self.uses_existing_tags() || (self.key.is_from_request() && facts.get(&self.key).is_none())
    }

    pub(super) fn uses_existing_tags(&self) -> bool {
        self.uses(Key::is_existing_tag)
    }

    /// Whether it or one of its variables names such a key.
    pub(super) fn uses(&self, is_wanted: fn(&Key) -> bool) -> bool {
        let variable = match &self.test {
            Test::Text(patterns) | Test::FoldedText(patterns) => {
                patterns.iter().any(|pattern| pattern.uses(is_wanted))
            }
            Test::Arn(arns) => arns.iter().flatten().any(|pattern| pattern.uses(is_wanted)),
            _ => false,
        };
        variable || is_wanted(&self.key)
    }

    /// Whether the condition restricts a statement to fixed callers or addresses.
    pub(super) fn narrows(&self) -> bool {
        if self.negated || self.if_exists || self.set == Set::ForAll {
            return false;
        }
        let Key::Named(name) = self.key else { return false };
        match (&self.test, name) {
            (Test::Address(networks), Name::SourceIp) => {
                networks.iter().all(|network| !network.is_wide())
            }
            (Test::Text(texts) | Test::FoldedText(texts), Name::UserId | Name::UserName) => {
                texts.iter().all(Pattern::is_fixed)
            }
            (Test::Arn(arns), Name::PrincipalArn) => arns.iter().flatten().all(Pattern::is_fixed),
            _ => false,
        }
    }
}

impl Family {
    /// Whether this operator can compare values of the key.
    fn suits(self, key: &Key) -> bool {
        let kind = key.kind();
        match self {
            Self::Absent => true,
            Self::Text { .. } => {
                matches!(kind, Kind::Text | Kind::Texts | Kind::Arn | Kind::Flag | Kind::Number)
            }
            Self::Arn => kind == Kind::Arn,
            Self::Number(_) => kind == Kind::Number || *key == Key::Named(Name::EpochTime),
            Self::Date(_) => kind == Kind::Date,
            Self::Flag => kind == Kind::Flag,
            Self::Bytes => matches!(kind, Kind::Text | Kind::Texts),
            Self::Address => kind == Kind::Address,
        }
    }
}

/// One value of a condition key in the request.
enum Value<'a> {
    Text(&'a str),
    Number(i64),
    Moment(i64),
    Flag(bool),
    Address(IpAddr),
}

fn values_of(fact: &ConditionValue) -> Vec<Value<'_>> {
    match fact {
        ConditionValue::Text(text) => vec![Value::Text(text)],
        ConditionValue::Texts(texts) => texts.iter().map(|text| Value::Text(text)).collect(),
        ConditionValue::Number(number) => vec![Value::Number(*number)],
        ConditionValue::Moment(seconds) => vec![Value::Moment(*seconds)],
        ConditionValue::Flag(flag) => vec![Value::Flag(*flag)],
        ConditionValue::Address(address) => vec![Value::Address(*address)],
    }
}

impl Test {
    fn parse(family: Family, values: &[String], variables: bool) -> Result<Self, String> {
        let patterns = |wildcards| {
            let syntax = Syntax { wildcards, variables };
            values.iter().map(|value| Pattern::parse(value, syntax)).collect::<Result<Vec<_>, _>>()
        };
        Ok(match family {
            Family::Text { wildcards, folded: false } => Self::Text(patterns(wildcards)?),
            Family::Text { wildcards, folded: true } => Self::FoldedText(patterns(wildcards)?),
            Family::Arn => {
                let arns = patterns(true)?.iter().map(Pattern::arn_fields).collect::<Option<_>>();
                Self::Arn(arns.ok_or("a value is not an ARN")?)
            }
            Family::Number(comparison) => {
                Self::Number(comparison, all(values, number).ok_or("a value is not an integer")?)
            }
            Family::Date(comparison) => {
                Self::Date(comparison, all(values, seconds).ok_or("a value is not a date")?)
            }
            Family::Flag => Self::Flag(all(values, flag).ok_or("a value is not true or false")?),
            Family::Bytes => Self::Bytes(
                all(values, |value| BASE64.decode(value).ok()).ok_or("a value is not base64")?,
            ),
            Family::Address => Self::Address(
                all(values, Network::parse).ok_or("a value is not an IP address or network")?,
            ),
            Family::Absent => {
                Self::Absent(all(values, flag).ok_or("a value is not true or false")?)
            }
        })
    }

    fn fits(&self, value: &Value<'_>, facts: &ConditionValues) -> bool {
        match (self, value) {
            (Self::Text(patterns), value) => {
                let text = value.text();
                patterns.iter().any(|pattern| pattern.matches(&text, facts))
            }
            (Self::FoldedText(patterns), value) => {
                let text = value.text();
                patterns.iter().any(|pattern| pattern.matches_folded(&text, facts))
            }
            (Self::Arn(arns), Value::Text(text)) => {
                let fields: Vec<&str> = text.splitn(6, ':').collect();
                let fits = |arn: &[Pattern; 6]| {
                    fields.len() == 6
                        && arn.iter().zip(&fields).all(|(one, field)| one.matches(field, facts))
                };
                arns.iter().any(fits)
            }
            (Self::Number(comparison, bounds), Value::Number(value) | Value::Moment(value))
            | (Self::Date(comparison, bounds), Value::Moment(value)) => {
                bounds.iter().any(|bound| comparison.holds(*value, *bound))
            }
            (Self::Flag(wanted), Value::Flag(flag)) => wanted.contains(flag),
            (Self::Bytes(wanted), Value::Text(text)) => {
                wanted.iter().any(|bytes| bytes == text.as_bytes())
            }
            (Self::Address(networks), Value::Address(address)) => {
                networks.iter().any(|network| network.holds(*address))
            }
            _ => unreachable!("operators are compared with the kinds of their keys when read"),
        }
    }
}

impl Value<'_> {
    fn text(&self) -> String {
        match self {
            Self::Text(text) => (*text).to_owned(),
            Self::Number(number) => number.to_string(),
            Self::Flag(flag) => flag.to_string(),
            Self::Moment(_) | Self::Address(_) => {
                unreachable!("texts are not compared with dates and addresses")
            }
        }
    }
}

impl Network {
    fn parse(text: &str) -> Option<Self> {
        let (address, bits) = match text.split_once('/') {
            None => (text, None),
            Some((address, bits)) => (address, Some(u8::try_from(number(bits)?).ok()?)),
        };
        let address: IpAddr = address.parse().ok()?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.unwrap_or(bits_max);
        if bits > bits_max {
            return None;
        }
        // IPv4 connections are reported with IPv4 addresses, whatever the socket's family.
        match (address, address.to_canonical()) {
            (IpAddr::V6(_), IpAddr::V4(mapped)) if bits >= 96 => {
                Some(Self { address: IpAddr::V4(mapped), bits: bits - 96 })
            }
            _ => Some(Self { address, bits }),
        }
    }

    fn holds(self, address: IpAddr) -> bool {
        let outside = 32 - u32::from(self.bits.min(32));
        match (self.address, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                let differs = network.to_bits() ^ address.to_bits();
                differs.checked_shr(outside).unwrap_or(0) == 0
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                let differs = network.to_bits() ^ address.to_bits();
                differs.checked_shr(128 - u32::from(self.bits)).unwrap_or(0) == 0
            }
            _ => false,
        }
    }

    /// Whether the range is too wide to count as a restriction.
    fn is_wide(self) -> bool {
        self.bits < if self.address.is_ipv4() { 8 } else { 32 }
    }
}

/// Numbers and booleans may be written bare.
fn text_of(value: &Json) -> Option<String> {
    match value {
        Json::Text(text) => Some(text.clone()),
        Json::Integer(number) => Some(number.to_string()),
        Json::Flag(flag) => Some(flag.to_string()),
        Json::Null | Json::List(_) | Json::Object(_) => None,
    }
}

fn all<T>(values: &[String], parse: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    values.iter().map(|value| parse(value)).collect()
}

fn number(text: &str) -> Option<i64> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_plain { text.parse().ok() } else { None }
}

fn flag(text: &str) -> Option<bool> {
    if text.eq_ignore_ascii_case("true") {
        Some(true)
    } else if text.eq_ignore_ascii_case("false") {
        Some(false)
    } else {
        None
    }
}

/// A date of ISO 8601, with or without its time, or seconds since 1970.
fn seconds(text: &str) -> Option<i64> {
    if let Some(seconds) = number(text) {
        return Some(seconds);
    }
    if let Some(ns) = basalt_encoding::date::parse_iso_ns(text) {
        return ns.div_euclid(1_000_000_000).try_into().ok();
    }
    let text = if text.contains('T') { text.to_owned() } else { format!("{text}T00:00:00Z") };
    Some(OffsetDateTime::parse(&text, &Iso8601::PARSING).ok()?.unix_timestamp())
}

#[cfg(test)]
mod tests;
