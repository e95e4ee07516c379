//! Writes the rows of keys to the tree, and defers those of an object that is not settled yet.
//!
//! A PUT changes its key twice within milliseconds: the record is accepted, then settled. Deferring
//! the first change saves one of two encodings and three of four changes of the tree. It does not
//! affect durability, which comes from the journal.
//!
//! Invariants:
//! - A key with deferred rows stays in the row cache, through which all its lookups go.
//! - Scans and checkpoints read the tree, and call [`Index::write_deferred_rows`] first.

use std::collections::VecDeque;

use super::rows::{marks_of_key, table_of};
use super::{Index, KeyEntry};
use crate::acceptor::KeyState;
use crate::tree::Table;
use crate::tree::memtable::ROW_BYTES;
use crate::units::{Key, Keyspace};

/// Bounds the work that a scan has to do first.
const DEFERRED_MAX: usize = 256;

/// The tables in which a key has a row.
#[derive(Clone, Copy)]
pub(super) struct KeyRows {
    state: Option<Table>,
    marks: [(Table, bool); 2],
}

impl KeyRows {
    fn of(state: &KeyState) -> Self {
        Self { state: table_of(state), marks: marks_of_key(state) }
    }
}

/// The keys with deferred rows, oldest first, and the memory that the rows will take.
#[derive(Default)]
pub(super) struct DeferredKeys {
    keys: VecDeque<(Key, u64)>,
    bytes: u64,
}

impl DeferredKeys {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn push(&mut self, key: &Key, state: &KeyState) {
        let bytes = 2 * (ROW_BYTES + key.as_bytes().len() as u64) + state.encoded_bytes() as u64;
        self.keys.push_back((key.clone(), bytes));
        self.bytes += bytes;
    }

    /// Keys usually settle in the order of their arrival, so the search is short.
    fn remove(&mut self, key: &Key) {
        let at = self.keys.iter().position(|(other, _)| other == key);
        let (_, bytes) = at.and_then(|at| self.keys.remove(at)).expect("the key is deferred");
        self.bytes -= bytes;
    }
}

impl Index {
    pub(super) fn set_key(&mut self, key: &Key, state: KeyState) {
        let KeyEntry { state: ref old, mutation, outdated_rows } = *self.keys.recalled(key);
        self.counts.change_key(key, old, &state);
        if let Some(changes) = &mut self.changes {
            changes.note(key);
        }
        let rows = outdated_rows.unwrap_or_else(|| KeyRows::of(old));
        if outdated_rows.is_some() {
            self.deferred.remove(key);
        }
        // Only a step that changes a settled key is likely to be followed by another at once.
        let is_deferred =
            key.space() == Keyspace::Objects && old.is_settled() && !state.is_settled();
        match is_deferred {
            true => self.deferred.push(key, &state),
            false => self.write_rows(key, rows, &state),
        }
        self.keep_key(
            key,
            KeyEntry { state, mutation, outdated_rows: is_deferred.then_some(rows) },
        );
        self.limit_deferred_keys(DEFERRED_MAX);
    }

    /// Brings the tree up to date.
    pub fn write_deferred_rows(&mut self) {
        self.limit_deferred_keys(0);
    }

    fn limit_deferred_keys(&mut self, limit: usize) {
        while self.deferred.keys.len() > limit {
            let key = self.deferred.keys[0].0.clone();
            self.deferred.remove(&key);
            let entry = self.keys.recalled_mut(&key);
            let rows = entry.outdated_rows.take().expect("the key is deferred");
            let state = entry.state.clone();
            self.write_rows(&key, rows, &state);
        }
    }

    /// Replaces the rows `before` with those of `state`.
    fn write_rows(&mut self, key: &Key, before: KeyRows, state: &KeyState) {
        let after = KeyRows::of(state);
        let (subject, stays) =
            (|table: Table| table.subject(key.as_bytes()), before.state == after.state);
        if let Some(table) = before.state.filter(|_| !stays) {
            self.tree.set(&subject(table), true, None);
        }
        if let Some(table) = after.state {
            self.value.clear();
            self.encryption.encode(key, state, &mut self.value);
            self.tree.set(&subject(table), stays, Some(&self.value));
        }
        for ((table, was), (_, is)) in before.marks.into_iter().zip(after.marks) {
            if was != is {
                self.tree.set(&subject(table), was, is.then_some(&[]));
            }
        }
    }
}
