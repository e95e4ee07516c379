//! Decides which bodies are compressed. [`frames`] has the format of a compressed payload.

pub(crate) mod frames;

use basalt_engine::record::COPY_BYTES_MAX;

use crate::api::Metadata;

/// Formats that are compressed already. As in MinIO, no setting selects them.
const EXCLUDED_EXTENSIONS: [&str; 12] =
    [".7z", ".bz2", ".gif", ".gz", ".jpg", ".mkv", ".mov", ".mp4", ".png", ".rar", ".xz", ".zip"];
const EXCLUDED_TYPES: [&str; 6] = [
    "application/x-compress",
    "application/x-gzip",
    "application/x-zip-compressed",
    "application/zip",
    "audio/*",
    "video/*",
];

/// The sample that [`looks_compressible`] takes: this many pieces, evenly spread.
const SAMPLE_PIECES: usize = 8;
const SAMPLE_PIECE_BYTES: usize = 128;

/// The settings of the subsystem `compression`, while it is enabled.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Policy {
    pub allows_encryption: bool,
    /// Key suffixes. If this and `mime_types` are empty, all objects are selected.
    pub extensions: Vec<String>,
    /// Content types, in which `*` stands for any text.
    pub mime_types: Vec<String>,
}

/// The bodies that the policy has selected on one core.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CompressionCounts {
    /// Of the compressed bodies, as they arrived.
    pub input_bytes: u64,
    /// Of their payloads.
    pub output_bytes: u64,
    /// Of the bodies that looked incompressible, and were stored as they arrived.
    pub skipped_bytes: u64,
}

impl std::ops::AddAssign for CompressionCounts {
    fn add_assign(&mut self, other: Self) {
        self.input_bytes += other.input_bytes;
        self.output_bytes += other.output_bytes;
        self.skipped_bytes += other.skipped_bytes;
    }
}

impl Policy {
    /// Whether a body of `size` for this object is compressed. One that is sent with its record never is.
    pub(crate) fn selects(
        &self,
        key: &[u8],
        metadata: &Metadata,
        size: u64,
        is_encrypted: bool,
    ) -> bool {
        let content_type = metadata.iter().find(|(name, _)| name == "content-type");
        let content_type = content_type.and_then(|(_, value)| value.split(';').next());
        let content_type = content_type.unwrap_or_default().trim().to_ascii_lowercase();
        let has_extension = |extension: &str| {
            if extension.contains('*') {
                let key = String::from_utf8_lossy(key).to_ascii_lowercase();
                return matches(&format!("*{}", extension.to_ascii_lowercase()), &key);
            }
            let start = key.len().checked_sub(extension.len());
            start.is_some_and(|start| key[start..].eq_ignore_ascii_case(extension.as_bytes()))
        };
        let has_type = |pattern: &str| matches(&pattern.to_ascii_lowercase(), &content_type);
        let is_listed = (self.extensions.is_empty() && self.mime_types.is_empty())
            || self.extensions.iter().any(|extension| has_extension(extension))
            || self.mime_types.iter().any(|pattern| has_type(pattern));
        size > COPY_BYTES_MAX
            && (self.allows_encryption || !is_encrypted)
            && is_listed
            && !EXCLUDED_EXTENSIONS.into_iter().any(has_extension)
            && !EXCLUDED_TYPES.into_iter().any(has_type)
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(prefix).and_then(|text| text.strip_suffix(suffix));
    let find = |text: &'_ str, word: &str| text.find(word).map(|at| at + word.len());
    between.is_some_and(|text| {
        middle.split('*').try_fold(0, |at, word| Some(at + find(&text[at..], word)?)).is_some()
    })
}

/// False if the byte values of a sample are as evenly spread as in compressed or encrypted data.
/// This takes a microsecond, several times less than zstd needs to give up on the shortest body.
pub(crate) fn looks_compressible(bytes: &[u8]) -> bool {
    let mut counts = [0u32; 256];
    for piece in bytes.chunks(bytes.len().div_ceil(SAMPLE_PIECES).max(1)) {
        piece.iter().take(SAMPLE_PIECE_BYTES).for_each(|byte| counts[usize::from(*byte)] += 1);
    }
    let sample: u32 = counts.iter().sum();
    let equal_pairs: u32 = counts.iter().map(|count| count * count.saturating_sub(1)).sum();
    // Of random bytes, one pair in 256 is equal. A quarter more is eleven standard deviations.
    equal_pairs * 256 > sample * sample / 4 * 5
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Prng;

    use super::*;

    #[test]
    fn the_key_or_the_type_selects_an_object() {
        let list = |text: &str| text.split(',').map(str::to_owned).collect();
        let usual = Policy {
            allows_encryption: false,
            extensions: list("*.log,.csv,.out.*"),
            mime_types: list("text/*,application/json,*/*+xml"),
        };
        let all = Policy { allows_encryption: true, ..Policy::default() };
        for (key, content_type, expected) in [
            ("a.LOG", "", [true, true]),
            ("log", "", [false, true]),
            ("a.out.1", "", [true, true]),
            ("a.CSV", "", [true, true]),
            ("a", "text/csv", [true, true]),
            ("a", "Application/JSON; charset=utf-8", [true, true]),
            ("a", "application/json5", [false, true]),
            ("a", "image/svg+xml", [true, true]),
            ("a.log.gz", "text/plain", [false, false]),
            ("a.log", "video/mp4", [false, false]),
        ] {
            let metadata = vec![("content-type".to_owned(), content_type.to_owned())];
            let selects = |policy: &Policy| policy.selects(key.as_bytes(), &metadata, 9000, false);
            assert_eq!([&usual, &all].map(selects), expected, "{key} {content_type}");
        }
        let encrypted = [&usual, &all].map(|it| it.selects(b"a.log", &Vec::new(), 9000, true));
        assert_eq!(encrypted, [false, true]);
        assert!(!all.selects(b"a.log", &Vec::new(), COPY_BYTES_MAX, false));
    }

    #[test]
    fn only_random_bytes_look_incompressible() {
        let mut prng = Prng::new(1);
        for _ in 0..200 {
            let random = Vec::from_iter((0..4096).map(|_| prng.next_u64() as u8));
            assert!(!looks_compressible(&random));
            assert!(looks_compressible(&Vec::from_iter(random.iter().map(|byte| byte & 0x7f))));
            assert!(looks_compressible(&[&random[..], &[0; 1024]].concat()));
        }
    }
}
