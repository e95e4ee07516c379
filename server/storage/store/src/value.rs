//! Deployment-wide system values, such as users. Each is a cluster record, with a name
//! of the form `folder/name`. Buckets use `bucket/`.
//!
//! Short values are stored in the record, so a listing returns them. Longer values are payloads.

use std::collections::VecDeque;
use std::rc::Rc;

use basalt_engine::units::{Incarnation, KEY_BYTES_MAX, KEY_PREFIX_BYTES, Key, Keyspace};
use basalt_net::cross_set::Expected;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::set_keys::belongs_to_set;
use basalt_sets::placement::LEGACY_RECORD_SET;
use basalt_sets::register::bucket_record::NAME_PREFIX;
use basalt_sets::register::cluster::{ClusterRecords, Consistency, RecordScan};
use basalt_sets::register::skipped::SkippedItems;
use basalt_sets::register::{RegisterState, Registers};
use basalt_sets::sets::{ErasureSets, Feature};
use basalt_sets::staging::{Stager, StagerState};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use crate::layer::Layer;

/// How many values a scan loads at once, if they are payloads.
const LOADS_IN_FLIGHT: usize = 32;

/// A value as read, for a later compare-and-swap.
pub struct Value {
    pub bytes: Option<Bytes>,
    key: Key,
    unchanged: Expected,
    consistency: Consistency,
}

/// Iterates over a folder's values in name order, yielding to other tasks between pages.
pub struct Values {
    scan: RecordScan,
    folder_bytes: usize,
    /// The next results.
    loaded: VecDeque<Result<(String, Bytes)>>,
}

impl Values {
    /// For a background job, which skips values that cannot be listed.
    pub fn skipping_failures(self, skip_log: &SkippedItems) -> Self {
        Self { scan: self.scan.skipping_failures(skip_log), ..self }
    }

    /// A name without its folder, and the value; `None` at the end.
    pub fn next<'a>(
        &'a mut self,
        values: &'a SystemValues,
    ) -> LocalBoxFuture<'a, Result<Option<(String, Bytes)>>> {
        Box::pin(async move {
            let records = values.records();
            while self.loaded.is_empty() && self.load_more(&records).await {}
            self.loaded.pop_front().transpose()
        })
    }

    /// Loads the next value. If that needs the drives, it loads those after it at the same time.
    /// Returns `false` at the end.
    async fn load_more(&mut self, records: &ClusterRecords) -> bool {
        let mut listed = Vec::new();
        while listed.len() < LOADS_IN_FLIGHT
            && let Some(next) = self.scan.next(records).await.transpose()
        {
            let goes_on = next.as_ref().is_ok_and(|(_, read)| {
                !listed.is_empty() || read.live().is_some_and(|record| record.size() > 0)
            });
            listed.push(next);
            if !goes_on {
                break;
            }
        }
        let (has_more, folder_bytes) = (!listed.is_empty(), self.folder_bytes);
        let loads = listed.into_iter().map(async |listed| {
            let (key, read) = listed?;
            let (_, value) = records.load_value(&key, read).await?;
            let name = String::from_utf8_lossy(&key.name()[folder_bytes..]).into_owned();
            Ok(value.map(|value| (name, value)))
        });
        self.loaded.extend(join_all(loads).await.into_iter().filter_map(Result::transpose));
        has_more
    }
}

/// Reads and writes deployment-wide values by name.
pub type SystemValues = Layer<ValuesState>;

/// The layers that [`SystemValues`] uses.
pub struct ValuesState {
    pub(crate) sets: ErasureSets,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
}

impl SystemValues {
    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn registers(&self) -> Registers {
        self.lower_layer(&self.state.registers)
    }

    fn stager(&self) -> Stager {
        self.lower_layer(&self.state.stager)
    }

    /// The cluster records, including those whose values are payloads.
    pub fn records(&self) -> ClusterRecords {
        ClusterRecords::new(&self.registers(), Some(Rc::new(self.stager())))
    }

    pub fn get<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move { Ok(self.get_for_update(name).await?.bytes) })
    }

    /// All values whose names begin with `prefix`, by what follows it.
    pub fn list<'a>(&'a self, prefix: &'a str) -> LocalBoxFuture<'a, Result<Vec<(String, Bytes)>>> {
        Box::pin(async move {
            let (mut found, mut values) = (Vec::new(), self.scan(prefix));
            while let Some(value) = values.next(self).await? {
                found.push(value);
            }
            Ok(found)
        })
    }

    /// As [`Self::list`], but as an iterator for large folders.
    pub fn scan(&self, prefix: &str) -> Values {
        let scan = RecordScan::new(value_key(prefix), Consistency::Acknowledged);
        Values { scan, folder_bytes: prefix.len(), loaded: VecDeque::new() }
    }

    /// As [`Self::scan`], for the names in the folder that sort after `name`.
    pub fn scan_after(&self, prefix: &str, name: &str) -> Values {
        let (all, start) = (self.scan(prefix), value_key(&format!("{prefix}{name}")));
        Values { scan: all.scan.starting_after(start), ..all }
    }

    pub fn get_for_update<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<Value>> {
        Box::pin(async move {
            if name.len() > KEY_BYTES_MAX - KEY_PREFIX_BYTES {
                return Err(Error::InvalidAnnex("the name is too long"));
            }
            let key = value_key(name);
            let (read, bytes) = self.records().read_value(&key).await?;
            Ok(Value { bytes, key, unchanged: read.unchanged(), consistency: read.consistency })
        })
    }

    /// Replaces or deletes the value that was read. Fails with a conflict if it has changed since.
    pub fn update(&self, before: Value, bytes: Option<Bytes>) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let records = self.records();
            // After any other read, finishing an interrupted change could create the value.
            let is_absent =
                before.bytes.is_none() && before.consistency == Consistency::Linearizable;
            if is_absent && bytes.is_none() {
                return records.complete(&before.key).await.map(drop);
            }
            let content = bytes.map(|bytes| records.content_by_size(bytes));
            records.write(&before.key, before.unchanged, content).await.map(drop)
        })
    }

    /// Whether format 1 drives, which have no drive key, can no longer receive values. Each read
    /// refreshes the answer.
    pub fn uses_drive_keys(&self) -> bool {
        self.sets().supports(Feature::DRIVE_KEYS)
    }

    /// Waits briefly for the end of an upgrade, until drives store values under their drive keys.
    pub async fn await_drive_keys(&self) {
        if !self.sets().removed().contains(LEGACY_RECORD_SET) {
            self.sets().await_generation(LEGACY_RECORD_SET).await;
        }
    }
}

fn value_key(name: &str) -> Key {
    assert!(!name.as_bytes().starts_with(NAME_PREFIX), "{name} is the key of a bucket");
    let key = Key::new(Keyspace::System, Incarnation::default(), name.as_bytes());
    assert!(!belongs_to_set(&key), "{name} is not a cluster record");
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestStore;
    use basalt_sets::register::cluster::IN_RECORD_BYTES_MAX;

    #[test]
    fn an_update_conflicts_if_the_value_has_changed_since_it_was_read() {
        let world = TestStore::new(1, 1_700_000_000_000);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let long = Bytes::from(vec![b'l'; IN_RECORD_BYTES_MAX + 1]);
            for (name, value) in [("word/a", &b"short"[..]), ("word/b", &long), ("word/c", b"")] {
                let before = store.values().get_for_update(name).await.expect("read");
                assert_eq!(before.bytes, None);
                let value = Bytes::copy_from_slice(value);
                store.values().update(before, Some(value.clone())).await.expect("nobody else");
                assert_eq!(store.values().get(name).await, Ok(Some(value)));
            }
            let values = store.values();
            let [one, other] = [values.get_for_update("word/a"), values.get_for_update("word/a")];
            let (one, other) = (one.await.expect("read"), other.await.expect("read"));
            store.values().update(one, Some(long.clone())).await.expect("the first");
            assert_eq!(store.values().update(other, None).await, Err(Error::Conflict));
            let before = store.values().get_for_update("word/c").await.expect("read");
            store.values().update(before, None).await.expect("removed");
            let all = [("a".to_owned(), long.clone()), ("b".to_owned(), long)];
            assert_eq!(store.values().list("word/").await, Ok(all.to_vec()));
        });
    }
}
