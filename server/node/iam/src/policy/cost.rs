//! Bounds the time that a policy can take to evaluate. The bound is checked when a policy is submitted, not when a stored one
//! is read: a stored policy keeps working.
//!
//! Matching is linear, except for the parts of a pattern that stand between two `*` and contain a `?`. Each of these is
//! tried at every position of the text.

use super::json::Json;
use super::pattern::{Pattern, Syntax};

/// Characters in such parts, in all patterns of a policy together.
const SEARCHED_CHARACTERS_MAX: usize = 1024;

/// Fails with a phrase that says what is too costly.
pub fn check_cost(document: &Json) -> Result<(), String> {
    match searched_characters(document) {
        Some(0..=SEARCHED_CHARACTERS_MAX) => Ok(()),
        Some(count) => Err(format!(
            "its patterns have {count} characters in parts that lie between two * and contain a \
             ?; {SEARCHED_CHARACTERS_MAX} are allowed"
        )),
        None => Err("a pattern has both a ? and a variable between two *".to_owned()),
    }
}

/// `None` if a variable makes the count unbounded.
fn searched_characters(value: &Json) -> Option<usize> {
    match value {
        Json::Text(text) => {
            let parse = |variables| Pattern::parse(text, Syntax { wildcards: true, variables });
            parse(true).or_else(|_| parse(false)).ok()?.searched_characters()
        }
        Json::List(values) => values.iter().map(searched_characters).sum(),
        Json::Object(members) => members.iter().map(|(_, value)| searched_characters(value)).sum(),
        _ => Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(patterns: &[&str]) -> Result<(), String> {
        let document = serde_json::json!({ "Statement": [{ "Resource": patterns }] }).to_string();
        check_cost(&Json::parse(document.as_bytes()).expect("JSON"))
    }

    #[test]
    fn searched_parts_are_limited_in_the_whole_policy() {
        let half = format!("b/*{}?*", "a".repeat(511));
        assert_eq!(check(&[&half, &half]), Ok(()));
        let refusal = check(&[&half, &half, "*?*"]).expect_err("one character more");
        assert!(refusal.contains("1025 characters") && refusal.contains("1024 are allowed"));
        assert!(check(&["b/*?${aws:Referer}*"]).is_err());
    }

    #[test]
    fn linear_patterns_are_not_limited() {
        let long = format!("{0}*{1}*{0}", "a?".repeat(2000), "a".repeat(4000));
        assert_eq!(check(&[&long, "b/?${aws:username}/*${aws:userid}*?"]), Ok(()));
    }
}
