//! Decodes text files: UTF-8 or UTF-16, with or without a byte-order mark.
//!
//! Legacy encodings are never guessed, because their bytes are ambiguous and may be part of a
//! secret.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

pub const BYTE_ORDER_MARK: char = '\u{feff}';

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Undecodable {
    #[error("line {line} is not UTF-8, but perhaps Latin-1 or Windows-1252: save it as UTF-8")]
    Legacy { line: usize },
    #[error("line {line} is not UTF-16, although the file begins as UTF-16: save it as UTF-8")]
    Utf16 { line: usize },
}

pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    String::from_utf8(narrow(bytes)?.into_owned()).map_err(|error| {
        let line = last_line(&error.as_bytes()[..error.utf8_error().valid_up_to()]);
        Undecodable::Legacy { line }
    })
}

/// Without a byte-order mark, and UTF-16 as UTF-8. Other bytes stay, for readers that pass over comments.
pub fn narrow(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Undecodable> {
    let Some(unit) = utf16_order(bytes) else {
        return Ok(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes).into());
    };
    let (pairs, rest) = bytes.as_chunks();
    let characters = char::decode_utf16(pairs.iter().copied().map(unit));
    let text: String = characters.map_while(Result::ok).take_while(|one| *one != '\0').collect();
    if !rest.is_empty() || text.encode_utf16().count() < pairs.len() {
        return Err(Undecodable::Utf16 { line: last_line(text.as_bytes()) });
    }
    Ok(text.trim_start_matches(BYTE_ORDER_MARK).as_bytes().to_vec().into())
}

/// The text of a file with a secret, without the white space around it. It must not be empty. Blocks.
pub fn read_secret(file: &Path) -> io::Result<String> {
    match decode(&fs::read(file)?).map_err(io::Error::other)?.trim() {
        "" => Err(io::Error::other("it is empty")),
        text => Ok(text.to_owned()),
    }
}

pub fn is_utf16(bytes: &[u8]) -> bool {
    utf16_order(bytes).is_some()
}

/// Without a byte order mark the first character decides: it is ASCII in all input read here.
fn utf16_order(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn last_line(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_is_read_in_every_form() {
        let text = "a=ä\r\nb=🪨";
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            assert_eq!(decode(saved.as_bytes()).unwrap(), text);
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = saved.encode_utf16().flat_map(order).collect();
                assert_eq!(decode(&bytes).unwrap(), text);
                for cut in [1, 2] {
                    let cut = &bytes[..bytes.len() - cut];
                    assert_eq!(decode(cut), Err(Undecodable::Utf16 { line: 2 }));
                }
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        assert_eq!(decode(b"a\nb\nK\xf6ln\n"), Err(Undecodable::Legacy { line: 3 }));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(Undecodable::Utf16 { line: 1 }));
    }
}
