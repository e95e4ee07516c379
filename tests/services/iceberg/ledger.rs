//! Checks that the snapshots which clients see form one linearizable history for each table, and
//! that a transaction takes effect in all of its tables at one moment.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

#[derive(Default)]
pub(super) struct Ledger {
    /// The tables to which each snapshot was proposed.
    proposed: BTreeMap<i64, Vec<&'static str>>,
    /// The snapshots that were acknowledged, or seen in any of their tables.
    committed: BTreeSet<i64>,
    /// A client that gets a 4xx deletes the snapshot's files.
    refused: BTreeSet<i64>,
    /// The longest history that each table has shown.
    histories: BTreeMap<&'static str, Vec<i64>>,
}

impl Ledger {
    pub(super) fn propose(&mut self, snapshot: i64, tables: Vec<&'static str>) {
        self.proposed.insert(snapshot, tables);
    }

    pub(super) fn conclude(&mut self, snapshot: i64, status: u16) {
        match status {
            200..300 => drop(self.committed.insert(snapshot)),
            400..500 => drop(self.refused.insert(snapshot)),
            _ => {}
        }
        self.check_refusals();
    }

    /// The snapshots that a load of `table` must show if it starts now.
    pub(super) fn committed(&self, table: &str) -> BTreeSet<i64> {
        self.committed
            .iter()
            .copied()
            .filter(|snapshot| self.proposed[snapshot].contains(&table))
            .collect()
    }

    /// Checks a load that started when the snapshots in `known` were committed.
    pub(super) fn observe(&mut self, table: &'static str, known: &BTreeSet<i64>, metadata: &Value) {
        let snapshots = metadata["snapshots"].as_array().expect("a list of snapshots");
        let history = Vec::from_iter(
            snapshots.iter().filter_map(|snapshot| snapshot["snapshot-id"].as_i64()),
        );
        let parents = snapshots.iter().map(|snapshot| snapshot["parent-snapshot-id"].as_i64());
        let predecessors = [None].into_iter().chain(history.iter().copied().map(Some));
        assert!(
            parents.zip(predecessors).all(|(parent, before)| parent == before),
            "{table} ignored a requirement"
        );
        if let Some(lost) = known.iter().find(|snapshot| !history.contains(snapshot)) {
            panic!("{table} lacks the committed snapshot {lost} of {:?}", self.proposed[lost]);
        }
        self.committed.extend(&history);
        self.check_refusals();
        let longest = self.histories.entry(table).or_default();
        assert!(
            longest.iter().zip(&history).all(|(one, other)| one == other),
            "{table} lacks a single history"
        );
        if history.len() > longest.len() {
            *longest = history;
        }
    }

    fn check_refusals(&self) {
        let both = Vec::from_iter(self.committed.intersection(&self.refused));
        assert!(both.is_empty(), "refused snapshots were committed: {both:?}");
    }
}
