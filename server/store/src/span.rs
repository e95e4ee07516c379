//! Byte ranges of objects and payloads.

/// Bytes `start..end` of an object, `end <= size`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    pub start: u64,
    pub end: u64,
}
