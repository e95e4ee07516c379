//! Tags of objects and buckets: how they are written in headers and documents, and their limits.
//! Tags are kept and shown in the order of their keys.

use basalt_encoding::percent::decode;
use basalt_encoding::xml::Writer;
use basalt_store::Tags;
use http::HeaderMap;

use crate::error::{Code, S3Error};
use crate::protocol::headers::HeaderLookup;
use crate::xml::{self, Element};

pub(crate) const OBJECT_TAGS_MAX: usize = 10;
const BUCKET_TAGS_MAX: usize = 50;
/// In characters.
const KEY_CHARACTERS_MAX: usize = 128;
const VALUE_CHARACTERS_MAX: usize = 256;

/// Parses x-amz-tagging, which uses query string syntax. A missing value is empty.
pub fn of_headers(headers: &HeaderMap) -> Result<Tags, S3Error> {
    let Some(value) = headers.value_of("x-amz-tagging") else { return Ok(Tags::new()) };
    let invalid = || {
        let text = "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query \
                    parameters without tag name duplicates.";
        S3Error::argument("x-amz-tagging", String::from_utf8_lossy(value.as_bytes()), text)
    };
    let text = value.to_str().map_err(|_| invalid())?;
    let mut tags = Tags::new();
    for pair in text.split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let key = decode(key, true).filter(|key| !key.is_empty()).ok_or_else(invalid)?;
        tags.push((key, decode(value, true).ok_or_else(invalid)?));
    }
    sort(&mut tags);
    if has_repeated_key(&tags) {
        return Err(invalid());
    }
    check_of_object(&tags)?;
    Ok(tags)
}

/// Whether a copy takes the tags of its request instead of those of its source.
pub(crate) fn are_replaced(headers: &HeaderMap) -> Result<bool, S3Error> {
    match headers.value_of("x-amz-tagging-directive").map(http::HeaderValue::as_bytes) {
        None | Some(b"COPY") => Ok(false),
        Some(b"REPLACE") => Ok(true),
        Some(other) => {
            let text = "Unknown tagging directive.";
            let value = String::from_utf8_lossy(other);
            Err(S3Error::argument("x-amz-tagging-directive", value, text))
        }
    }
}

/// The tags of a document, by key, not yet checked for their limits.
pub(crate) fn parse(document: &[u8]) -> Result<Tags, S3Error> {
    parse_set(xml::parse(document, "Tagging")?.one("TagSet")?)
}

/// The tags that a bucket is created with.
pub(crate) fn of_new_bucket(set: &Element) -> Result<Tags, S3Error> {
    let tags = parse_set(set)?;
    check_of_bucket(&tags).map(|()| tags)
}

/// Unknown elements are ignored, unless they may be a misspelt `Tag` or `Value`: policies and rules
/// depend on tags.
fn parse_set(set: &Element) -> Result<Tags, S3Error> {
    if set.child("Tag").is_none() {
        set.allow(&[])?;
    }
    let mut tags = set.all("Tag").map(parse_tag).collect::<Result<Tags, _>>()?;
    sort(&mut tags);
    Ok(tags)
}

fn parse_tag(tag: &Element) -> Result<(String, String), S3Error> {
    let value = match tag.child("Value") {
        Some(_) => tag.one("Value")?.text.clone(),
        None => tag.allow(&["Key"]).map(|()| String::new())?,
    };
    Ok((tag.one("Key")?.text.clone(), value))
}

pub fn document(tags: &Tags) -> String {
    let mut xml = Writer::s3("Tagging");
    xml.element("TagSet", |xml| {
        for (key, value) in tags {
            xml.element("Tag", |xml| {
                xml.text("Key", key);
                xml.text("Value", value);
            });
        }
    });
    xml.finish()
}

fn sort(tags: &mut Tags) {
    tags.sort_by(|one, other| one.0.cmp(&other.0));
}

fn has_repeated_key(tags: &Tags) -> bool {
    tags.windows(2).any(|two| two[0].0 == two[1].0)
}

pub(crate) fn check_of_bucket(tags: &Tags) -> Result<(), S3Error> {
    if tags.len() > BUCKET_TAGS_MAX {
        let text = format!("Bucket tag count cannot be greater than {BUCKET_TAGS_MAX}");
        return Err(S3Error::new(Code::BadRequest, text));
    }
    check(tags)
}

pub(crate) fn check_of_object(tags: &Tags) -> Result<(), S3Error> {
    if tags.len() > OBJECT_TAGS_MAX {
        return Err(invalid(format!("Object tags cannot be greater than {OBJECT_TAGS_MAX}")));
    }
    check(tags)
}

fn check(tags: &Tags) -> Result<(), S3Error> {
    if has_repeated_key(tags) {
        return Err(invalid("Cannot provide multiple Tags with the same key".into()));
    }
    for (key, value) in tags {
        let key_length = key.chars().count();
        if key_length == 0 || key_length > KEY_CHARACTERS_MAX {
            return Err(wrong(KEY, (key, value), "A tag's key must have 1 to 128 characters.")
                .about_limit());
        }
        if value.chars().count() > VALUE_CHARACTERS_MAX {
            let why = "A tag's value may have at most 256 characters.";
            return Err(wrong(VALUE, (key, value), why).about_limit());
        }
        for (what, text) in [(KEY, key), (VALUE, value)] {
            if !text.chars().all(is_allowed) {
                let why = "A tag may contain only letters, digits, spaces and + - = . _ : / @.";
                return Err(wrong(what, (key, value), why));
            }
        }
        if key.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("aws:")) {
            return Err(wrong(KEY, (key, value), "A tag's key must not begin with aws:."));
        }
    }
    Ok(())
}

fn is_allowed(character: char) -> bool {
    character.is_alphanumeric()
        || (character.is_whitespace() && !character.is_control())
        || "+-=._:/@".contains(character)
}

fn invalid(text: String) -> S3Error {
    S3Error::new(Code::InvalidTag, text)
}

/// What of a tag is wrong, as S3 says it.
const KEY: &str = "The TagKey you have provided is invalid";
const VALUE: &str = "The TagValue you have provided is invalid";

/// Of one tag.
fn wrong(what: &'static str, (key, value): (&str, &str), why: &str) -> S3Error {
    let failure = S3Error::new(Code::InvalidTag, what).with("Reason", why);
    failure.with("TagKey", key).with("TagValue", value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(value: &str) -> Result<Tags, Code> {
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-tagging", value.parse().expect("a value"));
        of_headers(&headers).map_err(|failure| failure.code)
    }

    fn pairs(pairs: &[(&str, &str)]) -> Tags {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_tagging_header_is_parsed_into_key_value_pairs() {
        assert_eq!(of("foo=bar&bar"), Ok(pairs(&[("bar", ""), ("foo", "bar")])));
        assert_eq!(of("a%3Db=c+d%20%C3%A9"), Ok(pairs(&[("a=b", "c d é")])));
        assert_eq!(of(""), Ok(Tags::new()));
        assert_eq!(of("a=1&a=2"), Err(Code::InvalidArgument));
        assert_eq!(of("a=%zz"), Err(Code::InvalidArgument));
        assert_eq!(of("=a"), Err(Code::InvalidArgument));
        assert_eq!(of("&a=&"), Ok(pairs(&[("a", "")])));
        assert_eq!(of("AWS:a=b"), Err(Code::InvalidTag));
        assert_eq!(of("a=%7B"), Err(Code::InvalidTag));
    }

    #[test]
    fn a_document_is_read_as_it_is_written() {
        let tags = pairs(&[("a", ""), ("b", "<&>")]);
        assert_eq!(parse(document(&tags).as_bytes()), Ok(tags));
        for wrong in [
            "<Tagging/>",
            "<Tagging><TagSet/><TagSet/></Tagging>",
            "<Tagging><TagSet><Tag><Value>a</Value></Tag></TagSet></Tagging>",
            "<Tagging><TagSet><Tag><Key>a</Key><Key>b</Key><Value/></Tag></TagSet></Tagging>",
            "<Tagging><TagSet><Other/></TagSet></Tagging>",
            "<Tags><TagSet/></Tags>",
        ] {
            let failure = parse(wrong.as_bytes()).expect_err("refused");
            assert_eq!(failure.code, Code::MalformedXml, "{wrong}");
        }
    }

    #[test]
    fn tag_count_and_length_limits_are_enforced() {
        let many = |count: usize| -> Tags {
            (0..count).map(|number| (format!("{number:02}"), String::new())).collect()
        };
        assert!(check_of_object(&many(10)).is_ok());
        assert_eq!(check_of_object(&many(11)).expect_err("refused").code, Code::InvalidTag);
        assert!(check_of_bucket(&many(50)).is_ok());
        assert_eq!(check_of_bucket(&many(51)).expect_err("refused").code, Code::BadRequest);
        let one = |key: usize, value: usize| pairs(&[(&"é".repeat(key), &"é".repeat(value))]);
        assert!(check_of_object(&one(128, 256)).is_ok());
        for wrong in [one(129, 0), one(0, 1), one(1, 257)] {
            assert!(check_of_object(&wrong).is_err());
        }
        let largest: Tags =
            (0..10).map(|number| (format!("{number:0128}"), "v".repeat(256))).collect();
        assert!(check_of_object(&largest).is_ok());
        let wide: Tags = (0..10)
            .map(|number| (format!("{number}{}", "é".repeat(127)), "é".repeat(256)))
            .collect();
        assert!(check_of_object(&wide).is_ok());
        assert!(check_of_object(&pairs(&[("a", "1"), ("a", "2")])).is_err());
    }
}
