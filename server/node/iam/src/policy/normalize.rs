//! Normalises identity policies for responses. Every element that may be a list becomes one,
//! because admin clients expect only lists.

use super::json::Json;
use super::principal::is_wildcard_principal;

/// Elements of a statement that are lists.
const LISTS: [&str; 4] = ["Action", "NotAction", "Resource", "NotResource"];

/// The equivalent policy with lists throughout and without a redundant Principal.
pub fn normalize_policy(document: Json) -> Json {
    with_members(document, |name, value| match name {
        "Statement" => {
            let Json::List(statements) = in_list(value) else { unreachable!("it is one now") };
            Json::List(statements.into_iter().map(statement).collect())
        }
        _ => value,
    })
}

/// Merges policies into one equivalent policy.
pub fn combined(documents: impl IntoIterator<Item = Json>) -> Json {
    let mut all = Vec::new();
    for document in documents {
        let Json::Object(members) = normalize_policy(document) else { continue };
        for (name, value) in members {
            if let ("Statement", Json::List(statements)) = (name.as_str(), value) {
                all.extend(statements);
            }
        }
    }
    let version = Json::Text("2012-10-17".to_owned());
    Json::Object(vec![("Version".to_owned(), version), ("Statement".to_owned(), Json::List(all))])
}

/// A bucket policy without the empty Resource that MinIO stores beside a NotResource. Any other
/// text stays as it is.
pub fn without_empty_lists(text: &[u8]) -> Vec<u8> {
    let Ok(document) = Json::parse(text) else { return text.to_vec() };
    let is_empty = |value: &Json| [Json::Null, Json::List(Vec::new())].contains(value);
    let trim = |mut statement: Json| {
        if let Json::Object(members) = &mut statement {
            members.retain(|(name, value)| !LISTS.contains(&name.as_str()) || !is_empty(value));
        }
        statement
    };
    let trimmed = with_members(document.clone(), |name, value| match (name, value) {
        ("Statement", Json::List(list)) => Json::List(list.into_iter().map(trim).collect()),
        (_, value) => value,
    });
    if trimmed == document { text.to_vec() } else { trimmed.to_string().into_bytes() }
}

fn statement(mut statement: Json) -> Json {
    if let Json::Object(members) = &mut statement {
        members.retain(|(name, value)| name != "Principal" || !is_wildcard_principal(value));
        members.retain(|(_, value)| *value != Json::Null);
    }
    with_members(statement, |name, value| match name {
        "Condition" => with_members(value, |_, keys| with_members(keys, |_, value| in_list(value))),
        name if LISTS.contains(&name) => in_list(value),
        _ => value,
    })
}

fn with_members(value: Json, change: impl Fn(&str, Json) -> Json) -> Json {
    let Json::Object(members) = value else { return value };
    let changed = members.into_iter().map(|(name, value)| {
        let value = change(&name, value);
        (name, value)
    });
    Json::Object(changed.collect())
}

fn in_list(value: Json) -> Json {
    match value {
        list @ Json::List(_) => list,
        one => Json::List(vec![one]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Json {
        Json::parse(text.as_bytes()).expect("JSON")
    }

    #[test]
    fn a_single_value_is_normalized_to_a_list() {
        let short = r#"{"Version":"2012-10-17","Statement":{"Sid":"a","Effect":"Allow","Action":"s3:*",
            "Resource":"*","Condition":{"StringEquals":{"aws:username":"alice"}}}}"#;
        let long = r#"{"Version":"2012-10-17","Statement":[{"Sid":"a","Effect":"Allow","Action":["s3:*"],"Resource":["*"],"Condition":{"StringEquals":{"aws:username":["alice"]}}}]}"#;
        assert_eq!(normalize_policy(parse(short)).to_string(), long);
        assert_eq!(normalize_policy(parse(long)).to_string(), long);
    }

    #[test]
    fn only_the_empty_lists_that_minio_stores_are_removed() {
        let stored = br#"{"Statement":[{"Resource":[],"NotResource":["a"]}]}"#;
        assert_eq!(without_empty_lists(stored), br#"{"Statement":[{"NotResource":["a"]}]}"#);
        let spaced = br#"{ "Statement": [{ "Resource": ["a"] }] }"#;
        assert_eq!(without_empty_lists(spaced), spaced);
    }

    #[test]
    fn policies_are_combined_into_one_document() {
        let [one, other] = [
            r#"{"Statement":{"Action":"a"}}"#,
            r#"{"Version":"x","Statement":[{"Action":["b"]}]}"#,
        ];
        let both = r#"{"Version":"2012-10-17","Statement":[{"Action":["a"]},{"Action":["b"]}]}"#;
        assert_eq!(combined([parse(one), parse(other)]).to_string(), both);
        assert_eq!(combined([]).to_string(), r#"{"Version":"2012-10-17","Statement":[]}"#);
    }
}
