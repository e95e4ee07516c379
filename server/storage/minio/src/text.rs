//! Hexadecimal, base64, UUIDs and times, as MinIO's files spell them.

use basalt_encoding::percent::hex_digit;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len() + 4);
    basalt_encoding::hex::hex_into(bytes, &mut text);
    text
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |pair: &[u8]| Some(hex_digit(pair[0])? << 4 | hex_digit(*pair.get(1)?)?);
    text.as_bytes().chunks(2).map(byte).collect()
}

pub(crate) fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

pub fn uuid_text(id: &[u8; 16]) -> String {
    let mut text = hex(id);
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}

pub fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let has_form = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    from_hex(&text.replace('-', "")).filter(|_| has_form)?.try_into().ok()
}

/// Times before 1970 become 0.
pub(crate) fn parse_time_ns(text: &str) -> Option<u64> {
    basalt_encoding::date::parse_iso_ns(text)?.max(0).try_into().ok()
}
