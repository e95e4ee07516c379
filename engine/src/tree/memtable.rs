//! The memtable: the rows changed since the last checkpoint.
//!
//! Invariant: a row is in the first bundle of its table whose bound is not less than its subject.
//! The last bundle's bound exceeds all subjects of the table, and only that bundle may be empty.

use std::cell::Cell;

use super::bundle::Bundle;
use super::filter::GrowingFilter;
use super::order::compare;
use super::{Row, Subject, Table};

/// The memory overhead of a row: its position entry, spare capacity, its share of the bundle, and allocator rounding.
pub const ROW_BYTES: u64 = 112;

#[derive(Default)]
pub struct Memtable {
    /// One list per table, so that the small tables, whose rows change often, are fast to search.
    tables: [Bundles; Table::ALL.len()],
    /// Most lookups are for subjects that a memtable lacks.
    filter: GrowingFilter,
    /// The total bytes of subjects and values.
    bytes: u64,
    rows: u64,
    shadowing: u64,
}

/// Rows of one table, in order.
pub struct Rows<'a> {
    bundle: Option<&'a Bundle>,
    next: usize,
    following: &'a [Box<Bounded>],
}

impl<'a> Iterator for Rows<'a> {
    type Item = Row<'a>;

    #[inline]
    fn next(&mut self) -> Option<Row<'a>> {
        while self.next == self.bundle?.rows() {
            (self.bundle, self.next) = (self.following.split_off_first().map(|it| &it.bundle), 0);
            self.bundle?.touch();
        }
        self.next += 1;
        self.bundle?.row(self.next - 1)
    }
}

fn length(value: Option<&[u8]>) -> u64 {
    value.map_or(0, <[u8]>::len) as u64
}

/// The bundles of one table, in order.
#[derive(Default)]
struct Bundles {
    #[expect(clippy::vec_box, reason = "an insertion moves all later entries")]
    all: Vec<Box<Bounded>>,
    /// The number that was found last. Clients often write neighbouring keys.
    recent: Cell<usize>,
}

struct Bounded {
    bound: Subject,
    bundle: Bundle,
}

impl Bundles {
    /// The number of the bundle to which `subject` belongs; 0 if there are none.
    fn number_of(&self, subject: &[u8]) -> usize {
        let is_before = |it: &Bounded| compare(&it.bound, subject).is_lt();
        let (earlier, later) = self.all.split_at(self.recent.get().min(self.all.len()));
        let number = if later.first().is_some_and(|it| is_before(it)) {
            earlier.len() + later.partition_point(|it| is_before(it))
        } else if earlier.last().is_none_or(|it| is_before(it)) {
            earlier.len()
        } else {
            earlier.partition_point(|it| is_before(it))
        };
        self.recent.set(number);
        number
    }
}

impl Memtable {
    fn bundles_from(&self, subject: &[u8]) -> &[Box<Bounded>] {
        let bundles = &self.tables[usize::from(subject[0])];
        &bundles.all[bundles.number_of(subject)..]
    }

    /// Whether a subject with this hash may have been [added](Self::add_to_filter).
    #[inline]
    pub(super) fn may_have(&self, hash: u64) -> bool {
        self.filter.may_have(hash)
    }

    pub(super) fn add_to_filter(&mut self, hash: u64) {
        self.filter.add(hash);
    }

    pub fn get(&self, subject: &[u8]) -> Option<Row<'_>> {
        let bundle = &self.bundles_from(subject).first()?.bundle;
        bundle.row(bundle.find(subject).ok()?)
    }

    /// The rows from `subject` to the end of its table.
    pub fn from(&self, subject: &[u8]) -> Rows<'_> {
        let mut following = self.bundles_from(subject);
        let bundle = following.split_off_first().map(|it| &it.bundle);
        let (Ok(next) | Err(next)) = bundle.map_or(Ok(0), |bundle| bundle.find(subject));
        Rows { bundle, next, following }
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        Table::ALL.iter().flat_map(|table| self.from(&[*table as u8]))
    }

    /// Returns whether that has added a row.
    pub(super) fn set(&mut self, subject: &[u8], had: bool, value: Option<&[u8]>) -> bool {
        let bundles = &mut self.tables[usize::from(subject[0])];
        if bundles.all.is_empty() {
            let bound = Subject::from(&[subject[0] + 1][..]);
            bundles.all.push(Box::new(Bounded { bound, bundle: Bundle::default() }));
        }
        let (place, count) = (bundles.number_of(subject), bundles.all.len());
        let bundle = &mut bundles.all[place].bundle;
        self.bytes += length(value);
        let found = bundle.find(subject);
        match found {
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
            let bound = half.row(half.rows() - 1).expect("it has rows").subject.into();
            bundles.all.insert(place, Box::new(Bounded { bound, bundle: half }));
        } else if bundle.rows() == 0 && place + 1 < count {
            bundles.all.remove(place);
        }
        found.is_err()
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
        tables.flat_map(|bundles| std::iter::from_fn(|| bundles.all.pop())).any(|it| {
            count = count.saturating_sub(it.bundle.rows());
            count == 0
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
            assert!(memtable.tables[Table::Spent as usize].all.len() <= model.len() + 1);
        }
    }
}
