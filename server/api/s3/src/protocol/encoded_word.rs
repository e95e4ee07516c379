//! Encodes and decodes non-ASCII text in user-supplied headers as RFC 2047 encoded words, as S3
//! does. Values are stored decoded.
//!
//! Many clients reject or garble user metadata that contains non-ASCII bytes.

use std::borrow::Cow;

use basalt_encoding::percent::hex_digit;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD as UNPADDED};

/// Bytes of text in one word, which has up to 75 characters.
const WORD_TEXT_BYTES_MAX: usize = 45;

/// The value as it can be sent; all of it is encoded where any of it has to be.
pub(crate) fn encode(value: &str) -> Cow<'_, str> {
    if value.chars().all(is_plain) { Cow::Borrowed(value) } else { Cow::Owned(words(value)) }
}

/// Encodes only the span with control characters, which HTTP cannot carry, for headers that third
/// parties parse, such as Content-Disposition.
pub(crate) fn encode_controls(value: &str) -> Cow<'_, str> {
    let is_other = |character: char| character.is_ascii() && !is_plain(character);
    let (Some(start), Some(last)) = (value.find(is_other), value.rfind(is_other)) else {
        return Cow::Borrowed(value);
    };
    Cow::Owned([&value[..start], &words(&value[start..=last]), &value[last + 1..]].concat())
}

fn is_plain(character: char) -> bool {
    character == '\t' || (' '..='~').contains(&character)
}

fn words(text: &str) -> String {
    let mut words = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (word, later) = rest.split_at(rest.floor_char_boundary(WORD_TEXT_BYTES_MAX));
        words.push(format!("=?UTF-8?B?{}?=", BASE64.encode(word)));
        rest = later;
    }
    words.join(" ")
}

/// Decodes encoded words. Other text, and words in unknown character sets, stay unchanged.
pub(crate) fn decode(value: &str) -> Cow<'_, str> {
    let mut decoded = String::new();
    let mut rest = value;
    while let Some(at) = rest.find("=?") {
        let (before, words) = rest.split_at(at);
        decoded.push_str(before);
        rest = match take_words(words) {
            Some((text, later)) => {
                decoded.push_str(&text);
                later
            }
            None => {
                decoded.push_str("=?");
                &words[2..]
            }
        };
    }
    if decoded.is_empty() && rest.len() == value.len() {
        return Cow::Borrowed(value);
    }
    decoded.push_str(rest);
    Cow::Owned(decoded)
}

/// The text of the words that `text` begins with, and what follows them. Blanks between two words mean
/// nothing, and a character may be cut in two by them.
fn take_words(text: &str) -> Option<(String, &str)> {
    let (mut bytes, mut rest) = take_word(text)?;
    while let Some((more, later)) = take_word(rest.trim_start()) {
        bytes.extend(more);
        rest = later;
    }
    Some((String::from_utf8(bytes).ok()?, rest))
}

/// `=?charset?encoding?text?=`; its text in UTF-8.
fn take_word(text: &str) -> Option<(Vec<u8>, &str)> {
    let (charset, rest) = text.strip_prefix("=?")?.split_once('?')?;
    let (encoding, rest) = rest.split_once('?')?;
    let (encoded, rest) = rest.split_once("?=")?;
    let bytes = match encoding {
        "B" | "b" => UNPADDED.decode(encoded.trim_end_matches('=')).ok()?,
        "Q" | "q" => decode_quoted(encoded)?,
        _ => return None,
    };
    // A language may follow the character set.
    let charset = charset.split('*').next().unwrap_or_default();
    let is = |name: &str| charset.eq_ignore_ascii_case(name);
    if is("utf-8") || is("us-ascii") {
        Some((bytes, rest))
    } else if is("iso-8859-1") {
        Some((bytes.into_iter().map(char::from).collect::<String>().into_bytes(), rest))
    } else {
        None
    }
}

fn decode_quoted(text: &str) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'=' => hex_digit(bytes.next()?)? << 4 | hex_digit(bytes.next()?)?,
            b'_' => b' ',
            other => other,
        });
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_round_trips() {
        let long = "Grüße aus Zürich, ".repeat(20);
        for text in ["", "plain", "Zoë Müller", "ÄMÄZÕÑ S3", "日本語", "a\r\nb", &long] {
            let sent = encode(text);
            assert!(sent.chars().all(is_plain), "{sent}");
            assert!(sent.split(' ').all(|word| text.is_ascii() || word.len() <= 75), "{sent}");
            assert_eq!(decode(&sent), text);
            assert_eq!(decode(&encode_controls(text)), text);
        }
        assert_eq!(encode("ä"), "=?UTF-8?B?w6Q=?=");
    }

    #[test]
    fn text_around_an_encoded_word_is_unchanged() {
        let value = "attachment; filename=\"ä.pdf\"";
        assert_eq!(encode_controls(value), value);
        assert_eq!(decode("attachment; filename=\"=?UTF-8?B?w6Q=?=.pdf\""), value);
        assert_eq!(encode_controls("ä\r\nb"), "ä=?UTF-8?B?DQo=?=b");
    }

    #[test]
    fn encoded_words_from_other_encoders_are_decoded() {
        for (value, text) in [
            ("=?utf-8?q?Zo=C3=AB_M=C3=BCller?=", "Zoë Müller"),
            ("=?UTF-8?B?w6Q?=", "ä"),
            ("=?iso-8859-1*de?Q?=E4?= b", "ä b"),
            // Two words that cut a character.
            ("=?UTF-8?B?ww==?= =?UTF-8?B?pA==?=", "ä"),
            ("a =?UTF-8?Q?b?= c", "a b c"),
        ] {
            assert_eq!(decode(value), text);
        }
        for value in [
            "",
            "a=?b",
            "=?",
            "=?UTF-8?B?!?=",
            "=?UTF-8?Q?=4?=",
            "=?UTF-8?Q?=FF?=",
            "=?koi8-r?B?wQ==?=",
            "=?UTF-8?X?a?=",
        ] {
            assert_eq!(decode(value), value);
        }
    }
}
