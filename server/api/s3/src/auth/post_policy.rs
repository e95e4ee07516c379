//! Parses and enforces the policy of a POST upload. Every form field must be covered by a
//! condition, and every condition must hold.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use crate::error::{Code, S3Error};

/// Longest policy, in bytes of JSON.
const POLICY_BYTES_MAX: usize = 20 << 10;
/// Fields that no condition has to name.
const FREE_FIELDS: [&str; 5] = ["policy", "x-amz-signature", "awsaccesskeyid", "signature", "file"];
const IGNORED_PREFIX: &str = "x-ignore-";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PostPolicy {
    expires_ms: i128,
    conditions: Vec<Condition>,
    /// Least and most bytes of the file.
    length: Option<(u64, u64)>,
}

#[derive(Debug, PartialEq, Eq)]
struct Condition {
    /// In lower case, without the dollar sign.
    field: String,
    matcher: Matcher,
    /// As refusals show it: without the quotes, which XML would not leave as they are.
    written: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Matcher {
    Equals(String),
    StartsWith(String),
}

impl PostPolicy {
    /// The policy in base64, as the form carries it and its signature covers it.
    pub(crate) fn parse(encoded: &str) -> Result<Self, S3Error> {
        let json = BASE64.decode(encoded).map_err(|_| invalid("invalid Base64 encoding."))?;
        if json.len() > POLICY_BYTES_MAX {
            return Err(invalid(&format!("it has more than {POLICY_BYTES_MAX} bytes.")));
        }
        if json.is_empty() {
            return Err(invalid("Expecting '{' but found End-of-Input"));
        }
        let root: Value = serde_json::from_slice(&json).map_err(|_| not_json())?;
        let root = root.as_object().ok_or_else(not_json)?;
        if let Some(other) = root.keys().find(|key| *key != "expiration" && *key != "conditions") {
            return Err(invalid(&format!("Unexpected: \"{other}\"")));
        }
        let expiration =
            root.get("expiration").ok_or_else(|| invalid("Policy missing expiration."))?;
        let expiration = expiration.as_str().ok_or_else(not_json)?;
        let expires_ms = OffsetDateTime::parse(expiration, &Iso8601::PARSING)
            .map(OffsetDateTime::unix_timestamp_nanos)
            .ok()
            .or_else(|| basalt_encoding::date::parse_iso_ns(expiration))
            .map(|ns| ns / 1_000_000)
            .ok_or_else(|| invalid(&format!("Invalid 'expiration' value: '{expiration}'")))?;
        let listed = root.get("conditions").ok_or_else(|| invalid("Policy missing conditions."))?;
        let listed = listed.as_array();
        let mut policy = Self { expires_ms, conditions: Vec::new(), length: None };
        for condition in
            listed.ok_or_else(|| invalid("Invalid 'conditions' value: must be a List."))?
        {
            policy.add(condition)?;
        }
        Ok(policy)
    }

    fn add(&mut self, condition: &Value) -> Result<(), S3Error> {
        match condition {
            Value::Object(pairs) => {
                for (field, value) in pairs {
                    let text = "Invalid Simple-Condition: value must be a string.";
                    let value = value.as_str().ok_or_else(|| invalid(text))?;
                    let matcher = Matcher::Equals(value.to_owned());
                    let written = format!("[eq, ${field}, {value}]");
                    let field = field.to_ascii_lowercase();
                    self.conditions.push(Condition { field, matcher, written });
                }
                Ok(())
            }
            Value::Array(items) => self.add_list(items),
            _ => Err(invalid("Invalid condition test: must be a List or Object.")),
        }
    }

    fn add_list(&mut self, items: &[Value]) -> Result<(), S3Error> {
        let written = items
            .first()
            .and_then(Value::as_str)
            .ok_or_else(|| invalid("Invalid Condition: missing operation identifier."))?;
        let operator = written.to_ascii_lowercase();
        if !["eq", "starts-with", "content-length-range"].contains(&operator.as_str()) {
            let text = format!("Invalid Condition: unknown operation '{written}'.");
            return Err(invalid(&text));
        }
        let [_, first, second] = items else {
            return Err(invalid(&format!("Invalid {written}: wrong number of arguments.")));
        };
        if operator == "content-length-range" {
            let number = |value: &Value| match value {
                Value::Number(number) => number.as_u64(),
                Value::String(text) => crate::protocol::target::parse_decimal(text),
                _ => None,
            };
            let (Some(least), Some(most)) = (number(first), number(second)) else {
                return Err(not_json());
            };
            // Of several ranges all must hold.
            let (there_least, there_most) = self.length.unwrap_or((0, u64::MAX));
            self.length = Some((least.max(there_least), most.min(there_most)));
            return Ok(());
        }
        let (Some(field), Some(value)) = (first.as_str(), second.as_str()) else {
            return Err(not_json());
        };
        let text = format!("Invalid Condition: the field '{field}' lacks its '$'.");
        let written = format!("[{written}, {field}, {value}]");
        let field = field.strip_prefix('$').ok_or_else(|| invalid(&text))?.to_ascii_lowercase();
        let matcher = match operator.as_str() {
            "eq" => Matcher::Equals(value.to_owned()),
            _ => Matcher::StartsWith(value.to_owned()),
        };
        self.conditions.push(Condition { field, matcher, written });
        Ok(())
    }

    /// Fails unless the policy allows a form of these fields at this time. The bucket and the key
    /// must be among them, as they will be used.
    pub(crate) fn check(&self, fields: &[(String, String)], now_ms: u64) -> Result<(), S3Error> {
        if i128::from(now_ms) >= self.expires_ms {
            return Err(denied("Policy expired.".to_owned()));
        }
        for condition in &self.conditions {
            let field = fields.iter().find(|(name, _)| *name == condition.field);
            // An omitted field counts as empty.
            let value = field.map_or("", |(_, value)| value);
            let holds = match condition.field.as_str() {
                // What begins in a way may be a list, of which each has to.
                "content-type" if matches!(condition.matcher, Matcher::StartsWith(_)) => {
                    value.split(',').all(|one| condition.matcher.holds(one.trim()))
                }
                _ => condition.matcher.holds(value),
            };
            if !holds {
                return Err(denied(format!("Policy Condition failed: {}", condition.written)));
            }
        }
        let is_named = |name: &str| self.conditions.iter().any(|one| one.field == name);
        let is_free = |name: &str| FREE_FIELDS.contains(&name) || name.starts_with(IGNORED_PREFIX);
        match fields.iter().find(|(name, _)| !is_free(name) && !is_named(name)) {
            Some((name, _)) => Err(denied(format!("Extra input fields: {name}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn check_length(&self, size: u64) -> Result<(), S3Error> {
        let Some((least, most)) = self.length else { return Ok(()) };
        if size < least {
            let text = format!("The file has {size} bytes; the policy requires at least {least}.");
            return Err(S3Error::new(Code::EntityTooSmall, text)
                .about_limit()
                .with("ProposedSize", size.to_string())
                .with("MinSizeAllowed", least.to_string()));
        }
        if size > most {
            let text = format!("The file has {size} bytes; the policy allows {most}.");
            return Err(S3Error::too_large(Code::EntityTooLarge, size, most, text));
        }
        Ok(())
    }
}

impl Matcher {
    fn holds(&self, value: &str) -> bool {
        match self {
            Self::Equals(wanted) => value == wanted,
            Self::StartsWith(start) => value.starts_with(start.as_str()),
        }
    }
}

fn invalid(what: &str) -> S3Error {
    S3Error::new(Code::InvalidPolicyDocument, format!("Invalid Policy: {what}"))
}

fn not_json() -> S3Error {
    invalid("Invalid JSON.")
}

fn denied(text: String) -> S3Error {
    S3Error::new(Code::AccessDenied, format!("Invalid according to Policy: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_369_353_600_000;

    fn policy(conditions: &str) -> Result<PostPolicy, Code> {
        let json = format!(
            "{{\"expiration\": \"2013-05-24T00:00:01.000Z\", \"conditions\": {conditions}}}"
        );
        PostPolicy::parse(&BASE64.encode(json)).map_err(|failure| failure.code)
    }

    fn check(conditions: &str, fields: &[(&str, &str)]) -> Result<(), Code> {
        let fields: Vec<(String, String)> =
            fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let policy = policy(conditions).expect("valid");
        policy.check(&fields, NOW_MS).map_err(|failure| failure.code)
    }

    #[test]
    fn every_condition_must_hold_and_every_field_be_allowed() {
        let conditions = r#"[{"bucket": "b"}, ["starts-with", "$Key", "user/"],
            ["eq", "$acl", "private"], ["starts-with", "$x-amz-meta-a", ""]]"#;
        let good = [("bucket", "b"), ("key", "user/1"), ("acl", "private"), ("x-amz-meta-a", "x")];
        assert_eq!(check(conditions, &good), Ok(()));
        let ignored = [("policy", "p"), ("x-amz-signature", "s"), ("x-ignore-me", "i")];
        assert_eq!(check(conditions, &[&good[..], &ignored].concat()), Ok(()));
        let denied = Err(Code::AccessDenied);
        for place in 0..good.len() {
            let is_free_value = good[place].0 == "x-amz-meta-a";
            let mut fewer = good.to_vec();
            fewer.remove(place);
            let expected = if is_free_value { Ok(()) } else { denied };
            assert_eq!(check(conditions, &fewer), expected, "without {:?}", good[place]);
            let mut wrong = good.to_vec();
            wrong[place].1 = "Other";
            assert_eq!(check(conditions, &wrong) == denied, !is_free_value, "{:?}", good[place]);
        }
        assert_eq!(check(conditions, &[&good[..], &[("content-type", "x")]].concat()), denied);
        assert_eq!(check("[]", &[("bucket", "b")]), denied, "even the bucket must be allowed");
    }

    #[test]
    fn a_content_type_condition_applies_to_each_type_of_a_list() {
        let conditions = r#"[["starts-with", "$Content-Type", "text/"]]"#;
        let typed = |value| check(conditions, &[("content-type", value)]);
        assert_eq!(typed("text/plain, text/html"), Ok(()));
        assert_eq!(typed("text/plain, image/png"), Err(Code::AccessDenied));
        let policy = policy(conditions).expect("valid");
        let failure = policy.check(&[], NOW_MS).expect_err("there is none");
        let shown = "failed: [starts-with, $Content-Type, text/]";
        assert!(failure.message.ends_with(shown), "{failure:?}");
    }

    #[test]
    fn a_post_policy_expires() {
        let policy = policy("[]").expect("valid");
        assert_eq!(policy.check(&[], NOW_MS + 999), Ok(()));
        let failure = policy.check(&[], NOW_MS + 1000).expect_err("expired");
        assert_eq!(failure.code, Code::AccessDenied);
    }

    #[test]
    fn the_length_of_the_file_is_limited() {
        let policy =
            policy(r#"[["content-length-range", 2, "4"], ["content-length-range", 0, 3]]"#);
        let policy = policy.expect("valid");
        let check = |size| policy.check_length(size).map_err(|failure| failure.code);
        assert_eq!(
            [1, 2, 3, 4].map(check),
            [Err(Code::EntityTooSmall), Ok(()), Ok(()), Err(Code::EntityTooLarge)]
        );
    }

    #[test]
    fn policies_that_are_not_valid_are_refused() {
        for conditions in [
            "{}",
            "[1]",
            "[[]]",
            "[{\"a\": 1}]",
            "[[\"eq\", \"$a\"]]",
            "[[\"eq\", \"a\", \"b\"]]",
            "[[\"like\", \"$a\", \"b\"]]",
            "[[\"content-length-range\", 0]]",
            "[[\"content-length-range\", -1, 0]]",
            "[[\"content-length-range\", \"x\", 0]]",
        ] {
            assert_eq!(policy(conditions), Err(Code::InvalidPolicyDocument), "{conditions}");
        }
        for json in [
            "",
            "[]",
            "{\"conditions\": []}",
            "{\"expiration\": \"2013-05-24T00:00:01Z\"}",
            "{\"expiration\": \"soon\", \"conditions\": []}",
            "{\"expiration\": \"2013-05-24T00:00:01Z\", \"CONDITIONS\": []}",
        ] {
            assert!(PostPolicy::parse(&BASE64.encode(json)).is_err(), "{json}");
        }
        assert!(PostPolicy::parse("???").is_err());
    }
}
