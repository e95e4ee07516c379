//! Percent-encoding of paths and queries, as S3 does it.

/// Percent-decodes; `None` where that is not UTF-8 without NUL.
pub fn decode(raw: &str, plus_is_blank: bool) -> Option<String> {
    let mut decoded = Vec::with_capacity(raw.len());
    let mut bytes = raw.bytes();
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => hex_digit(bytes.next()?)? << 4 | hex_digit(bytes.next()?)?,
            b'+' if plus_is_blank => b' ',
            other => other,
        });
    }
    if decoded.contains(&0) { None } else { String::from_utf8(decoded).ok() }
}

pub fn hex_digit(byte: u8) -> Option<u8> {
    match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        b'A'..=b'F' => Some(byte - b'A' + 10),
        _ => None,
    }
}

/// Appends `bytes` as S3 percent-encodes them: everything but letters, digits and `-._~`, and `/`
/// where `keep_slash` says so.
pub fn encode_into(bytes: &[u8], keep_slash: bool, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for &byte in bytes {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => out.push(byte),
            b'/' if keep_slash => out.push(byte),
            _ => out.extend([b'%', DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]),
        }
    }
}

/// A text as the value of a parameter.
pub fn encoded(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len());
    encode_into(text.as_bytes(), false, &mut out);
    String::from_utf8(out).expect("ASCII")
}
