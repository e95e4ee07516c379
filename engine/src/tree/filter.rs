//! Blocked Bloom filters over the subjects of a piece. A subject's eight bits lie within 64 bytes,
//! so a probe reads one page at any filter size.

use super::page::{BODY_BYTES, Page};

const LINE_BYTES: usize = 64;
const LINES: usize = BODY_BYTES / LINE_BYTES;
/// One in 3,000 subjects passes that is not there: one in 100 would pass thirty runs.
const BITS_PER_ROW: usize = 20;

pub fn hash(salt: u64, subject: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(subject, salt)
}

/// Pages of the filter of so many rows.
pub fn pages_for(rows: usize) -> u32 {
    (rows * BITS_PER_ROW).div_ceil(LINES * LINE_BYTES * 8) as u32
}

/// The filter of these.
pub fn build(hashes: &[u64]) -> impl Iterator<Item = Page> + use<> {
    let pages = pages_for(hashes.len());
    let mut bodies = vec![[0; LINES * LINE_BYTES]; pages as usize];
    for probe in hashes.iter().map(|hash| Probe::new(*hash, pages)) {
        let body = &mut bodies[probe.page as usize];
        probe.bits().for_each(|(at, bit)| body[at] |= bit);
    }
    bodies.into_iter().map(|body| Page::of(&body))
}

/// A page that every subject passes. It is correct in place of any page of a filter.
pub fn open_page() -> Page {
    Page::of(&[u8::MAX; LINES * LINE_BYTES])
}

/// Where the bits of a subject are stored.
pub struct Probe {
    pub page: u32,
    line: usize,
    hash: u64,
}

impl Probe {
    pub fn new(hash: u64, pages: u32) -> Self {
        let line = ((u128::from(hash) * u128::from(pages) * LINES as u128) >> 64) as usize;
        Self { page: (line / LINES) as u32, line: line % LINES, hash }
    }

    pub fn passes(&self, page: &Page) -> bool {
        self.bits().all(|(at, bit)| page.body().get(at).is_none_or(|byte| byte & bit != 0))
    }

    /// One in each eighth of the line, by the lower bits of the hash: the upper ones have chosen the line.
    fn bits(&self) -> impl Iterator<Item = (usize, u8)> {
        (0..8).map(|word| {
            let bit = (self.hash >> (6 * word)) as usize % 64;
            (self.line * LINE_BYTES + 8 * word + bit / 8, 1 << (bit % 8))
        })
    }
}
