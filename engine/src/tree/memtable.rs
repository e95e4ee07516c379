//! The memtable: the rows changed since the last checkpoint.
//!
//! Invariant: a row is in the first bundle of its table whose bound is not less than its subject.
//! The last bundle's bound exceeds all subjects of the table, and only that bundle may be empty.

use std::cmp::Ordering;
use std::collections::{BTreeMap, btree_map};

use super::bundle::Bundle;
use super::{Row, Subject, Table};

/// The memory overhead of a row: its position entry, spare capacity, its share of the bundle, and allocator rounding.
pub const ROW_BYTES: u64 = 112;

#[derive(Default)]
pub struct Memtable {
    /// One map per table, so that the small tables, whose rows change often, are fast to search.
    tables: [BTreeMap<Bound, Bundle>; Table::ALL.len()],
    /// The total bytes of subjects and values.
    bytes: u64,
    rows: u64,
    shadowing: u64,
}

/// Rows of one table, in order.
pub struct Rows<'a> {
    bundle: Option<&'a Bundle>,
    next: usize,
    following: btree_map::Range<'a, Bound, Bundle>,
}

impl<'a> Iterator for Rows<'a> {
    type Item = Row<'a>;

    #[inline]
    fn next(&mut self) -> Option<Row<'a>> {
        while self.next == self.bundle?.rows() {
            (self.bundle, self.next) = (self.following.next().map(|(_, bundle)| bundle), 0);
            self.bundle?.touch();
        }
        self.next += 1;
        self.bundle?.row(self.next - 1)
    }
}

fn length(value: Option<&[u8]>) -> u64 {
    value.map_or(0, <[u8]>::len) as u64
}

/// Ordered as its subject. A search compares dozens, most of which differ too soon for a call of `memcmp` to pay.
#[derive(Clone, PartialEq, Eq)]
struct Bound(Subject);

impl Bound {
    fn of(subject: &[u8]) -> Self {
        Self(Subject::from(subject))
    }
}

impl Ord for Bound {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (one, other) = (&self.0[..], &other.0[..]);
        let words = one.as_chunks().0.iter().zip(other.as_chunks().0);
        let mut orders =
            words.map(|(one, other)| u64::from_be_bytes(*one).cmp(&u64::from_be_bytes(*other)));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| one.cmp(other))
    }
}

impl PartialOrd for Bound {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Memtable {
    fn bundles_from(&self, subject: &[u8]) -> btree_map::Range<'_, Bound, Bundle> {
        self.tables[usize::from(subject[0])].range(Bound::of(subject)..)
    }

    pub fn get(&self, subject: &[u8]) -> Option<Row<'_>> {
        let (_, bundle) = self.bundles_from(subject).next()?;
        bundle.row(bundle.find(subject).ok()?)
    }

    /// The rows from `subject` to the end of its table.
    pub fn from(&self, subject: &[u8]) -> Rows<'_> {
        let mut following = self.bundles_from(subject);
        let bundle = following.next().map(|(_, bundle)| bundle);
        let (Ok(next) | Err(next)) = bundle.map_or(Ok(0), |bundle| bundle.find(subject));
        Rows { bundle, next, following }
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        Table::ALL.iter().flat_map(|table| self.from(&[*table as u8]))
    }

    pub(super) fn set(&mut self, subject: &[u8], had: bool, value: Option<&[u8]>) {
        let (bundles, end) = (&mut self.tables[usize::from(subject[0])], [subject[0] + 1]);
        if bundles.is_empty() {
            bundles.insert(Bound::of(&end), Bundle::default());
        }
        let found = bundles.range_mut(Bound::of(subject)..).next();
        let (bound, bundle) = found.expect("the last one takes what no other does");
        self.bytes += length(value);
        match bundle.find(subject) {
            Err(number) => {
                bundle.insert(number, Row { subject, value, shadows: had });
                self.bytes += subject.len() as u64;
                self.rows += 1;
                self.shadowing += u64::from(had);
            }
            Ok(number) => {
                let Row { value: before, shadows, .. } = bundle.row(number).expect("it was found");
                assert_eq!(before.is_some(), had, "row {subject:?} is not as believed");
                self.bytes -= length(before);
                if value.is_some() || shadows {
                    bundle.replace(number, Row { subject, value, shadows });
                } else {
                    bundle.remove(number);
                    self.bytes -= subject.len() as u64;
                    self.rows -= 1;
                }
            }
        }
        if let Some(half) = bundle.halve_if_full() {
            let last = half.row(half.rows() - 1).expect("it has rows");
            bundles.insert(Bound::of(last.subject), half);
        } else if bundle.rows() == 0 && bound.0[..] != end {
            let bound = bound.clone();
            bundles.remove(&bound);
        }
    }

    /// The memtable's memory use. Its rows take less space in a run.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes + self.rows * ROW_BYTES
    }

    /// The number of rows that shadow a row in a run, and so make it garbage.
    pub fn shadowing(&self) -> u64 {
        self.shadowing
    }

    /// Drops about `count` rows. Returns whether more may remain.
    pub fn forget(&mut self, mut count: usize) -> bool {
        let tables = self.tables.iter_mut();
        tables.flat_map(|bundles| std::iter::from_fn(|| bundles.pop_first())).any(|(_, bundle)| {
            count = count.saturating_sub(bundle.rows());
            count == 0
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Prng;

    /// Names from a small alphabet share prefixes, and some end where others continue with zeros.
    #[test]
    fn a_memtable_behaves_like_an_ordered_map() {
        let (mut memtable, mut model) = (Memtable::default(), BTreeMap::new());
        let mut prng = Prng::new(1);
        let mut below = |end| prng.index(end);
        for step in 0..60_000 {
            let name: Vec<u8> = (0..below(14)).map(|_| [0, 0, 0, 1, 255][below(5)]).collect();
            let mut subject = Table::Spent.subject(&name);
            let next = model.range(subject.clone()..).next().or(model.first_key_value());
            let is_ebbing = step / 5000 % 2 == 1;
            if let Some((next, _)) = next.filter(|_| is_ebbing) {
                subject.clone_from(next);
            }
            let length = if below(200) == 0 { 20_000 } else { [0, 1, 90, 700][below(4)] };
            let value = (is_ebbing == (below(8) == 0)).then(|| vec![step as u8; length]);
            let before: Option<Vec<u8>> = model.remove(&subject);
            assert_eq!(memtable.get(&subject).and_then(|row| row.value), before.as_deref());
            if before.is_some() || value.is_some() {
                memtable.set(&subject, before.is_some(), value.as_deref());
            }
            model.extend(Some(subject.clone()).zip(value));
            let rows = memtable.from(&subject).map(|row| (row.subject, row.value));
            let wanted = model.range(subject..).map(|(it, value)| (&it[..], Some(&value[..])));
            assert!(rows.take(60).eq(wanted.take(60)), "step {step}");
            assert!(memtable.tables[Table::Spent as usize].len() <= model.len() + 1);
        }
    }
}
