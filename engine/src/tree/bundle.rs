//! A few dozen adjacent memtable rows in one allocation. Setting a row rarely allocates, and
//! searches and scans touch little memory.
//!
//! Invariant: all subjects start with the first `shared` bytes, and `initials` holds the bytes
//! after that prefix.

use std::cmp::Ordering;

use super::Row;
use super::order::{compare, shared};

/// Beyond either it is halved.
const ROWS_MAX: usize = 48;
const BYTES_MAX: usize = 16 << 10;
/// Room to grow for each row, and for so many at least. Where twice as much is unused, it is given back.
const SPARE: (usize, usize) = (64, 8);
const CACHE_LINE_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct Bundle {
    /// In the order of their subjects.
    spots: Vec<RowPosition>,
    /// Each subject with its value behind it, as they came, and what has been replaced since.
    bytes: Vec<u8>,
    live_bytes: usize,
    shared: usize,
}

/// Where a row is stored.
#[derive(Clone, Copy)]
struct RowPosition {
    /// They decide most comparisons.
    initials: u32,
    at: u32,
    value_bytes: u32,
    subject_bytes: u16,
    is_gone: bool,
    shadows: bool,
}

fn initials(rest: &[u8]) -> u32 {
    let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
    u32::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
}

fn spare(rows: usize) -> usize {
    SPARE.0 * rows.max(SPARE.1)
}

impl RowPosition {
    fn bytes(&self) -> usize {
        usize::from(self.subject_bytes) + self.value_bytes as usize
    }

    #[inline]
    fn row<'a>(&self, bytes: &'a [u8]) -> Row<'a> {
        let both = &bytes[self.at as usize..][..self.bytes()];
        let (subject, value) = both.split_at(self.subject_bytes.into());
        Row { subject, value: (!self.is_gone).then_some(value), shadows: self.shadows }
    }
}

impl Bundle {
    pub(super) fn rows(&self) -> usize {
        self.spots.len()
    }

    #[inline]
    pub(super) fn row(&self, number: usize) -> Option<Row<'_>> {
        self.spots.get(number).map(|spot| spot.row(&self.bytes))
    }

    /// The number of the row of `subject`, or that which it would get.
    pub(super) fn find(&self, subject: &[u8]) -> Result<usize, usize> {
        let (beginning, rest) = subject.split_at(self.shared.min(subject.len()));
        match compare(beginning, &self.bytes[..self.shared]) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.rows()),
            Ordering::Equal => {}
        }
        let own = initials(rest);
        let order = |spot: &RowPosition| {
            let subject =
                || &self.bytes[spot.at as usize..][self.shared..spot.subject_bytes.into()];
            spot.initials.cmp(&own).then_with(|| compare(subject(), rest))
        };
        self.spots.binary_search_by(order)
    }

    /// Has the processor fetch all of it side by side, rather than row by row.
    pub(super) fn touch(&self) {
        let lines = self.bytes.iter().step_by(CACHE_LINE_BYTES);
        std::hint::black_box(lines.fold(0, |all, byte| all | byte));
    }

    pub(super) fn insert(&mut self, number: usize, row: Row<'_>) {
        let value = row.value.unwrap_or_default();
        let length = row.subject.len() + value.len();
        if self.bytes.len() + length > self.bytes.capacity() {
            *self = self.packed(&self.spots, length);
        }
        let common = shared(row.subject, &self.bytes[..self.shared]);
        if common < self.shared {
            self.share(common);
        }
        let spot = RowPosition {
            initials: initials(&row.subject[self.shared..]),
            at: u32::try_from(self.bytes.len()).expect("a bundle is short"),
            value_bytes: u32::try_from(value.len()).expect("a value is short"),
            subject_bytes: u16::try_from(row.subject.len()).expect("a subject is short"),
            is_gone: row.value.is_none(),
            shadows: row.shadows,
        };
        self.spots.insert(number, spot);
        self.bytes.extend_from_slice(row.subject);
        self.bytes.extend_from_slice(value);
        self.live_bytes += length;
    }

    /// `row` has the subject of row `number`.
    pub(super) fn replace(&mut self, number: usize, row: Row<'_>) {
        let (spot, value) = (&mut self.spots[number], row.value.unwrap_or_default());
        if spot.value_bytes as usize == value.len() {
            (spot.is_gone, spot.shadows) = (row.value.is_none(), row.shadows);
            self.bytes[spot.at as usize + row.subject.len()..][..value.len()]
                .copy_from_slice(value);
        } else {
            self.remove(number);
            self.insert(number, row);
        }
    }

    pub(super) fn remove(&mut self, number: usize) {
        self.live_bytes -= self.spots.remove(number).bytes();
        if self.bytes.capacity() > self.live_bytes + 2 * spare(self.rows()) {
            *self = self.packed(&self.spots, 0);
        } else if self.spots.is_empty() {
            self.bytes.clear();
            self.shared = 0;
        }
    }

    /// Gives out the first half of its rows, if it has too many.
    pub(super) fn halve_if_full(&mut self) -> Option<Self> {
        let is_full = self.rows() > ROWS_MAX || (self.live_bytes > BYTES_MAX && self.rows() > 1);
        let (first, second) = is_full.then(|| self.spots.split_at(self.rows() / 2))?;
        let first = self.packed(first, 0);
        *self = self.packed(second, 0);
        Some(first)
    }

    /// Some of its rows without anything between them, and with room for `more` bytes.
    fn packed(&self, spots: &[RowPosition], more: usize) -> Self {
        let live_bytes = spots.iter().map(RowPosition::bytes).sum();
        let mut packed = Self {
            spots: Vec::with_capacity((2 * spots.len()).clamp(SPARE.1, ROWS_MAX + 1)),
            bytes: Vec::with_capacity(live_bytes + more + spare(spots.len())),
            live_bytes,
            shared: 0,
        };
        for spot in spots {
            packed.spots.push(RowPosition { at: packed.bytes.len() as u32, ..*spot });
            packed.bytes.extend_from_slice(&self.bytes[spot.at as usize..][..spot.bytes()]);
        }
        if let [first, .., last] | [first @ last] = spots {
            packed.share(shared(first.row(&self.bytes).subject, last.row(&self.bytes).subject));
        }
        packed
    }

    fn share(&mut self, shared: usize) {
        self.shared = shared;
        for spot in &mut self.spots {
            spot.initials = initials(&spot.row(&self.bytes).subject[shared..]);
        }
    }
}
