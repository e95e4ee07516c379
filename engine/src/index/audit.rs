//! Checks the derived index data against the keys and payloads, in one pass over an idle index.
//! Expected and actual rows are compared as sums of hashes, so no lookups are needed.

use super::counts::Counts;
use super::rows::{marks_of_key, payload_name, table_of};
use super::{Index, Payload};
use crate::acceptor::KeyState;
use crate::encoding::MalformedEntry;
use crate::format::{Extent, Span, StoredLocation};
use crate::tree::filter::hash;
use crate::tree::{Row, Table};
use crate::units::{Key, PayloadId};

#[derive(Default)]
pub struct Audit {
    /// For each table what should be in it, less what is; for that of payloads, of their names.
    missing: [u64; Table::ALL.len()],
    counts: Counts,
    taken: Vec<Span>,
}

fn naming(payload: PayloadId, key: &Key) -> Vec<u8> {
    [&[Table::Payloads as u8][..], &payload_name(payload), key.as_bytes()].concat()
}

impl Audit {
    pub fn visit(&mut self, index: &Index, row: Row<'_>) -> Result<(), MalformedEntry> {
        match Table::ALL[usize::from(row.subject[0])] {
            Table::Keys | Table::Spent => {
                let Some((key, state)) = index.state_in(row)? else { return Ok(()) };
                self.find(row.subject);
                let marks = marks_of_key(&state).into_iter().filter(|(_, is)| *is);
                for table in marks.map(|(table, _)| table).chain(table_of(&state)) {
                    self.expect(&table.subject(key.as_bytes()));
                }
                for record in state.records() {
                    let named = record.payloads_on(index.set, index.position);
                    named.for_each(|payload| self.expect(&naming(payload, &key)));
                }
                self.counts.change_key(&key, &KeyState::default(), &state);
            }
            Table::Payloads => {
                let Some((payload, entry)) = index.payload_in(row)? else { return Ok(()) };
                entry.names.iter().for_each(|key| self.find(&naming(payload, key)));
                entry.marks(payload, &index.regions).iter().for_each(|mark| self.expect(mark));
                self.counts.change_payload(&index.regions, &Payload::default(), &entry);
                self.taken.extend(entry.stored().into_iter().flat_map(StoredLocation::spans));
            }
            Table::Counts => {}
            _ => row.value.iter().for_each(|_| self.find(row.subject)),
        }
        Ok(())
    }

    fn expect(&mut self, subject: &[u8]) {
        let missing = &mut self.missing[usize::from(subject[0])];
        *missing = missing.wrapping_add(hash(0, subject));
    }
    fn find(&mut self, subject: &[u8]) {
        let missing = &mut self.missing[usize::from(subject[0])];
        *missing = missing.wrapping_sub(hash(0, subject));
    }

    /// The inconsistency found, if any, after all rows were visited. `own` is the space of the
    /// index itself.
    pub fn end(mut self, index: &Index, own: impl Iterator<Item = Extent>) -> Option<String> {
        if let Some(table) = Table::ALL.iter().find(|table| self.missing[**table as usize] != 0) {
            return Some(format!("index table {table:?} does not match the key and payload rows"));
        }
        if let Some(counted) = index.counts.differs_from(&self.counts) {
            return Some(format!(
                "the count of {counted:?} does not match the key and payload rows"
            ));
        }
        self.taken.extend(own.map(|extent| extent.span()));
        self.taken.sort_unstable();
        let overlap = self.taken.windows(2).find(|two| two[0].0 + two[0].1 > two[1].0);
        overlap.map(|two| format!("two allocations overlap at byte {}", two[1].0))
    }
}
