//! Keys excluded from versioning, for short-lived objects such as Spark's temporary files. They
//! behave as if versioning were suspended.

use bytes::{Buf, BufMut, BytesMut};

/// Which keys of a bucket are exempt from versioning.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VersioningExclusions {
    /// Those that end in a slash.
    pub folders: bool,
    /// Those that begin so; a star stands for anything.
    pub prefixes: Vec<String>,
}

impl VersioningExclusions {
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        (self.folders && key.ends_with(b"/"))
            || self.prefixes.iter().any(|prefix| begins(key, prefix.as_bytes()))
    }

    /// At the end of a bucket's record: each prefix behind its length (u16).
    pub(crate) fn encode_prefixes_into(&self, out: &mut BytesMut) {
        for prefix in &self.prefixes {
            out.put_u16_le(u16::try_from(prefix.len()).expect("no longer than a key"));
            out.put_slice(prefix.as_bytes());
        }
    }

    pub(crate) fn decode(folders: bool, mut bytes: &[u8]) -> Option<Self> {
        let mut exempt = Self { folders, prefixes: Vec::new() };
        while !bytes.is_empty() {
            let length = bytes.try_get_u16_le().ok()?;
            let (prefix, rest) = bytes.split_at_checked(length.into())?;
            exempt.prefixes.push(std::str::from_utf8(prefix).ok()?.to_owned());
            bytes = rest;
        }
        Some(exempt)
    }
}

fn begins(key: &[u8], pattern: &[u8]) -> bool {
    let mut pieces = pattern.split(|&byte| byte == b'*');
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = key.strip_prefix(first) else { return false };
    // What follows the last piece may be anything, so the earliest place of each is as good as any.
    pieces.filter(|piece| !piece.is_empty()).all(|piece| {
        let place = rest.windows(piece.len()).position(|window| window == piece);
        place.map(|at| rest = &rest[at + piece.len()..]).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exempt(folders: bool, prefixes: &[&str]) -> VersioningExclusions {
        VersioningExclusions {
            folders,
            prefixes: prefixes.iter().map(|&one| one.to_owned()).collect(),
        }
    }

    #[test]
    fn a_prefix_is_a_pattern() {
        let holds = |pattern: &str, key: &str| exempt(false, &[pattern]).holds(key.as_bytes());
        for key in ["job/_temporary/0", "a/b/_temporary/", "x/_temporary"] {
            assert!(holds("*/_temporary", key), "{key}");
        }
        assert!(!holds("*/_temporary", "_temporary/0"));
        assert!(holds("tmp/", "tmp/a") && !holds("tmp/", "tmp") && !holds("tmp/", "a/tmp/"));
        assert!(holds("a*b*c", "a-b-b-c-d") && !holds("a*b*c", "a-c-b"));
        assert!(holds("a*a", "aa") && !holds("a*a", "a"));
        let folders = exempt(true, &[]);
        assert!(
            folders.holds(b"a/")
                && !folders.holds(b"a/b")
                && !VersioningExclusions::default().holds(b"a/")
        );
    }

    #[test]
    fn exclusions_survive_encoding_and_decoding() {
        for exempt in [exempt(false, &[]), exempt(true, &[]), exempt(false, &["a", "*/é"])] {
            let mut bytes = BytesMut::new();
            exempt.encode_prefixes_into(&mut bytes);
            assert_eq!(VersioningExclusions::decode(exempt.folders, &bytes), Some(exempt));
            bytes.put_u8(7);
            assert_eq!(VersioningExclusions::decode(false, &bytes), None);
        }
    }
}
