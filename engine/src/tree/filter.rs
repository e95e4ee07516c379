//! Blocked Bloom filters over the subjects of a piece. A subject's eight bits lie within 64 bytes,
//! so a probe reads one page at any filter size. A memtable has a smaller kind, [`GrowingFilter`].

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

/// A filter in memory for an unknown number of subjects. A subject's four bits lie in one word. A
/// full level is followed by a larger one, so nothing is ever hashed again.
#[derive(Default)]
pub(super) struct GrowingFilter {
    levels: Vec<Box<[u64]>>,
    /// The subjects that the last level still takes.
    room: usize,
}

impl GrowingFilter {
    const FIRST_WORDS: usize = 32;
    const GROWTH: usize = 4;
    const SUBJECTS_PER_WORD: usize = 4;

    pub(super) fn add(&mut self, hash: u64) {
        if self.room == 0 {
            let words = Self::FIRST_WORDS * Self::GROWTH.pow(self.levels.len() as u32);
            self.levels.push(vec![0; words].into());
            self.room = words * Self::SUBJECTS_PER_WORD;
        }
        self.room -= 1;
        let level = self.levels.last_mut().expect("a level has room");
        level[Self::word(level, hash)] |= Self::bits(hash);
    }

    #[inline]
    pub(super) fn may_have(&self, hash: u64) -> bool {
        let bits = Self::bits(hash);
        self.levels.iter().any(|level| level[Self::word(level, hash)] & bits == bits)
    }

    fn word(level: &[u64], hash: u64) -> usize {
        (hash >> 32) as usize & (level.len() - 1)
    }

    fn bits(hash: u64) -> u64 {
        (0..4).fold(0, |bits, number| bits | 1 << (hash >> (6 * number) & 63))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_growing_filter_has_all_its_subjects_and_few_others() {
        let (mut filter, hash) = (GrowingFilter::default(), |it: u32| hash(1, &it.to_le_bytes()));
        (0..50_000).for_each(|number| filter.add(hash(number)));
        assert!((0..50_000).all(|number| filter.may_have(hash(number))));
        let passed = (50_000..100_000).filter(|number| filter.may_have(hash(*number))).count();
        assert!(passed < 2_000, "{passed} of 50,000 pass");
    }
}
