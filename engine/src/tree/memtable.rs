//! The rows that changed since a checkpoint, in memory.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use super::{Row, Subject, Table};

/// Memory of a row beside its bytes: its place in a node, of which two thirds are filled, and what allocations round up.
const ROW_BYTES: u64 = 112;

#[derive(Default)]
pub struct Memtable {
    /// Apart, so that the small ones, in which rows come and go, are soon searched.
    tables: [BTreeMap<Subject, Change>; Table::ALL.len()],
    /// Of subjects and values.
    bytes: u64,
    rows: u64,
    shadowing: u64,
}

struct Change {
    value: Option<Box<[u8]>>,
    shadows: bool,
}

/// Rows of one table, in order.
pub struct Rows<'a> {
    range: btree_map::Range<'a, Subject, Change>,
    given: usize,
}

/// Rows lie all over memory. So many are touched at once, for the processor to fetch them side by side.
const AHEAD: usize = 16;

impl<'a> Iterator for Rows<'a> {
    type Item = Row<'a>;

    #[inline]
    fn next(&mut self) -> Option<Row<'a>> {
        self.given += 1;
        if self.given.is_multiple_of(AHEAD) {
            let mut touched = 0;
            for Row { subject, value, .. } in self.range.clone().take(AHEAD).map(row) {
                let value = value.filter(|value| !value.is_empty()).unwrap_or(subject);
                touched |= subject[0] | value[0] | value[value.len() - 1];
            }
            std::hint::black_box(touched);
        }
        self.range.next().map(row)
    }
}

#[inline]
fn row<'a>((subject, change): (&'a Subject, &'a Change)) -> Row<'a> {
    Row { subject, value: change.value.as_deref(), shadows: change.shadows }
}

fn length(value: Option<&[u8]>) -> u64 {
    value.map_or(0, <[u8]>::len) as u64
}

impl Memtable {
    pub fn get(&self, subject: &[u8]) -> Option<Row<'_>> {
        self.tables[usize::from(subject[0])].get_key_value(subject).map(row)
    }

    /// The rows from `subject` to the end of its table.
    pub fn from(&self, subject: &[u8]) -> Rows<'_> {
        let range = (Bound::Included(subject), Bound::Unbounded);
        Rows { range: self.tables[usize::from(subject[0])].range::<[u8], _>(range), given: 0 }
    }

    pub fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        Table::ALL.iter().flat_map(|table| self.from(&[*table as u8]))
    }

    pub(super) fn set(&mut self, subject: Subject, had: bool, value: Option<&[u8]>) {
        let subject_bytes = subject.len() as u64;
        self.bytes += length(value);
        match self.tables[usize::from(subject[0])].entry(subject) {
            btree_map::Entry::Vacant(place) => {
                place.insert(Change { value: value.map(Box::from), shadows: had });
                self.bytes += subject_bytes;
                self.rows += 1;
                self.shadowing += u64::from(had);
            }
            btree_map::Entry::Occupied(mut place) => {
                let before = place.get().value.as_deref();
                assert_eq!(before.is_some(), had, "row {:?} is not as believed", place.key());
                self.bytes -= length(before);
                if value.is_some() || place.get().shadows {
                    place.get_mut().value = value.map(Box::from);
                } else {
                    place.remove();
                    self.bytes -= subject_bytes;
                    self.rows -= 1;
                }
            }
        }
    }

    /// Memory that it takes. It takes less in a run.
    pub fn memory_bytes(&self) -> u64 {
        self.bytes + self.rows * ROW_BYTES
    }

    /// Rows that make garbage of one in a run.
    pub fn shadowing(&self) -> u64 {
        self.shadowing
    }

    /// Forgets `count` rows. Says whether there may be more.
    pub fn forget(&mut self, count: usize) -> bool {
        let rows = self.tables.iter_mut().flat_map(|rows| std::iter::from_fn(|| rows.pop_last()));
        rows.take(count).count() == count
    }
}
