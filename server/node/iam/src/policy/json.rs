//! A strict JSON parser for policies. A duplicate name in an object is an error, because two
//! parsers could interpret such a document differently.

use std::collections::BTreeSet;
use std::fmt;

use basalt_encoding::text_encoding;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Json {
    Null,
    Flag(bool),
    Integer(i64),
    Text(String),
    List(Vec<Json>),
    /// Names in their order; none occurs twice.
    Object(Vec<(String, Json)>),
}

/// Identifies a value in a document, as long as the document is not moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JsonPosition(usize);

impl Json {
    /// The document, or what is wrong with it.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(text).map_err(|error| match slip(text, &error) {
            Some(slip) => format!("it is not valid JSON: line {} has {slip}", error.line()),
            None => format!("it is not valid JSON: {error}"),
        })
    }

    /// As [`Self::parse`], of a file as an editor has saved it.
    pub fn parse_saved(bytes: &[u8]) -> Result<Self, String> {
        Self::parse(text_encoding::decode(bytes).map_err(|error| error.to_string())?.as_bytes())
    }

    /// The items of a list. Any other value counts as a list of one.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(list) => list,
            one => std::slice::from_ref(one),
        }
    }

    pub(super) fn spot(&self) -> JsonPosition {
        JsonPosition(std::ptr::from_ref(self).addr())
    }

    /// Where a value of this document begins in the `text` that it was parsed from.
    pub(super) fn line_of(&self, spot: JsonPosition, text: &[u8]) -> Option<usize> {
        self.find(spot, &mut beginnings(text))
    }

    fn find(&self, spot: JsonPosition, lines: &mut impl Iterator<Item = usize>) -> Option<usize> {
        let line = lines.next()?;
        match self {
            _ if self.spot() == spot => Some(line),
            Self::List(list) => list.iter().find_map(|item| item.find(spot, lines)),
            Self::Object(members) => members.iter().find_map(|(_, value)| {
                let _of_name = lines.next()?;
                value.find(spot, lines)
            }),
            _ => None,
        }
    }
}

/// `text` without the white space outside of strings.
pub fn compact(text: &[u8]) -> impl Iterator<Item = u8> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    text.iter().copied().filter(move |byte| {
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = is_quoted && *byte == b'\\' && !is_escaped;
        is_quoted || !byte.is_ascii_whitespace()
    })
}

/// The line of each name and each value in valid JSON, in their order.
fn beginnings(text: &[u8]) -> impl Iterator<Item = usize> {
    let (mut bytes, mut line) = (text.iter().peekable(), 1);
    std::iter::from_fn(move || {
        while let Some(byte) = bytes.next_if(|byte| b" \t\r\n,:]}".contains(byte)) {
            line += usize::from(*byte == b'\n');
        }
        match bytes.next()? {
            b'[' | b'{' => {}
            b'"' => {
                while *bytes.find(|byte| matches!(byte, b'"' | b'\\'))? == b'\\' {
                    bytes.next();
                }
            }
            _ => while bytes.next_if(|byte| byte.is_ascii_alphanumeric()).is_some() {},
        }
        Some(line)
    })
}

/// What stands where reading failed, if it is something that people take for JSON.
fn slip(text: &[u8], error: &serde_json::Error) -> Option<&'static str> {
    let line = text.split(|byte| *byte == b'\n').nth(error.line().checked_sub(1)?)?;
    let rest = line.get(error.column().checked_sub(1)?..).filter(|_| error.is_syntax())?;
    match rest.utf8_chunks().next()?.valid().chars().next()? {
        '/' | '#' => Some("a comment, which JSON does not allow"),
        '\'' | '“' | '”' | '„' | '‘' | '’' => {
            Some("quotes other than straight double quotes")
        }
        '\u{a0}' | '\u{200b}' | '\u{feff}' => {
            Some("an invisible character that is not a plain space")
        }
        _ => None,
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).expect("names are texts"))
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Flag(flag) => serializer.serialize_bool(*flag),
            Self::Integer(number) => serializer.serialize_i64(*number),
            Self::Text(text) => serializer.serialize_str(text),
            Self::List(list) => list.serialize(serializer),
            Self::Object(members) => {
                let mut object = serializer.serialize_map(Some(members.len()))?;
                for (name, value) in members {
                    object.serialize_entry(name, value)?;
                }
                object.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value with whole numbers only")
    }

    fn visit_unit<E: Error>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Flag(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Integer(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Json, E> {
        i64::try_from(value).map(Json::Integer).map_err(|_| E::custom("a number is too large"))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(value.to_owned()))
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Json, E> {
        Ok(Json::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Json::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Json, A::Error> {
        let (mut object, mut names) = (Vec::new(), BTreeSet::new());
        while let Some((name, value)) = members.next_entry::<String, Json>()? {
            if !names.insert(name.clone()) {
                return Err(A::Error::custom(format!("{name:?} occurs twice in one object")));
            }
            object.push((name, value));
        }
        Ok(Json::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_reported_with_their_line() {
        for (text, expected) in [
            ("[1,\r\n 2 // two\n]", "line 2 has a comment"),
            ("\u{feff}{\n“a”: 1}", "line 2 has quotes other than"),
            ("{\"a\":\u{a0}1}", "line 1 has an invisible character"),
            ("[1,\n]", "trailing comma at line 2"),
        ] {
            let said = Json::parse_saved(text.as_bytes()).unwrap_err();
            assert!(said.contains(expected), "{said}");
        }
    }

    #[test]
    fn parsing_preserves_the_order_and_case_of_members() {
        let text = |text: &str| Json::Text(text.to_owned());
        let parsed = Json::parse(br#"{"a": ["x", 1, true, null], "A": {}}"#);
        let list = vec![text("x"), Json::Integer(1), Json::Flag(true), Json::Null];
        let object =
            vec![("a".to_owned(), Json::List(list)), ("A".to_owned(), Json::Object(Vec::new()))];
        assert_eq!(parsed, Ok(Json::Object(object)));
        assert_eq!(parsed.expect("JSON").to_string(), r#"{"a":["x",1,true,null],"A":{}}"#);
    }

    #[test]
    fn ambiguous_or_malformed_json_is_refused() {
        for text in [
            r#"{"a": 1, "a": 1}"#,
            r#"{"a": 1, "\u0061": 2}"#,
            r#"[{"x": {"y": 1, "y": 2}}]"#,
            "1.5",
            "1e2",
            "18446744073709551615",
            "{} {}",
            "{\"a\": 1,}",
            "",
            "\"\u{1}\"",
            "[",
        ] {
            assert!(Json::parse(text.as_bytes()).is_err(), "{text}");
        }
        let deep = [vec![b'['; 100_000], vec![b']'; 100_000]].concat();
        assert!(Json::parse(&deep).is_err(), "depth is limited");
        assert!(Json::parse(b"\"\xff\"").is_err(), "not UTF-8");
    }
}
