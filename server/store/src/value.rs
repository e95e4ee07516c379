//! Deployment-wide system values, such as users. Each is a register in the system keyspace, with a
//! name of the form `folder/name`. Buckets use `bucket/`.
//!
//! Short values are stored in the record, so a listing returns them. Longer values are payloads.

use basalt_engine::drive_key::is_encrypted;
use basalt_engine::record::Record;
use basalt_engine::seam::Random;
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace};
use bytes::Bytes;

use crate::bucket::{NAME_PREFIX, SYSTEM_SET, conflict};
use crate::error::Result;
use crate::key::head::KeyRead;
use crate::key::register::Write;
use crate::list::Range;
use crate::set_aside::SkippedItems;
use crate::store::Store;

/// Longest value that stands in its record, in bytes.
const IN_RECORD_BYTES_MAX: usize = 4 << 10;

/// A value as read, for a later compare-and-swap.
pub struct Value {
    pub bytes: Option<Bytes>,
    key: Key,
    read: KeyRead,
}

/// Iterates over a folder's values in name order, yielding to other tasks between pages.
pub struct Values {
    range: Range,
    folder_bytes: usize,
}

impl Values {
    /// For a background job, which skips values that cannot be listed.
    pub(crate) fn setting_aside(self, aside: &SkippedItems) -> Self {
        Self { range: self.range.setting_aside(Some(aside)), ..self }
    }

    /// A name without its folder, and the value; `None` at the end.
    pub async fn next(&mut self, store: &Store) -> Result<Option<(String, Bytes)>> {
        while let Some((key, record)) = self.range.next(store).await? {
            let name = String::from_utf8_lossy(&key.name()[self.folder_bytes..]).into_owned();
            if let Some(value) = store.of_value(&key, Some(&record), None).await? {
                return Ok(Some((name, value)));
            }
        }
        Ok(None)
    }
}

impl Store {
    pub async fn value(&self, name: &str) -> Result<Option<Bytes>> {
        let key = value_key(name);
        let drives = self.quorums(SYSTEM_SET).drives as u64;
        let start = DriveIndex((self.runtime().random_u64() % drives) as u8);
        let read = self.read_head(SYSTEM_SET, &key, start, true).await?;
        self.of_value(&key, read.live(), read.copy.clone()).await
    }

    /// All values whose names begin with `prefix`, by what follows it.
    pub async fn values(&self, prefix: &str) -> Result<Vec<(String, Bytes)>> {
        let (mut found, mut values) = (Vec::new(), self.each_value(prefix));
        while let Some(value) = values.next(self).await? {
            found.push(value);
        }
        Ok(found)
    }

    /// As [`Self::values`], but as an iterator for large folders.
    pub fn each_value(&self, prefix: &str) -> Values {
        let range = Range::all(SYSTEM_SET, value_key(prefix));
        Values { range, folder_bytes: prefix.len() }
    }

    pub async fn value_to_change(&self, name: &str) -> Result<Value> {
        let key = value_key(name);
        let read = self.read_key(SYSTEM_SET, &key).await?;
        let bytes = self.of_value(&key, read.live(), read.copy.clone()).await?;
        Ok(Value { bytes, key, read })
    }

    /// Replaces or deletes the value that was read. Fails with a conflict if it has changed since.
    pub async fn change_value(&self, before: Value, bytes: Option<Bytes>) -> Result<()> {
        let Value { bytes: held, key, read } = before;
        let condition = read.condition();
        let write = match bytes {
            None if held.is_none() => return Ok(()),
            None => Write::tombstone(key, self.tombstone(), condition, &read),
            Some(bytes) if bytes.len() <= IN_RECORD_BYTES_MAX => {
                Write::staged(key, self.system_record(bytes), condition, &read, None)
            }
            Some(bytes) => {
                assert!(!is_encrypted(&key), "drives would keep the payload of {key:?}");
                return self.write_long_value(key, bytes, condition, &read).await.map_err(conflict);
            }
        };
        self.write_key(SYSTEM_SET, write).await.map_err(conflict)
    }

    /// Whether format 1 drives, which have no drive key, can no longer receive values. Each read
    /// refreshes the answer.
    pub fn uses_drive_keys(&self) -> bool {
        self.generation(SYSTEM_SET) > 0
    }

    /// Waits briefly after a first start, until drives store values under their drive keys.
    pub async fn await_drive_keys(&self) {
        self.await_upgrade(SYSTEM_SET).await;
    }

    async fn of_value(
        &self,
        key: &Key,
        record: Option<&Record>,
        copy: Option<Bytes>,
    ) -> Result<Option<Bytes>> {
        match record {
            None => Ok(None),
            Some(record) if record.size() == 0 => Ok(Some(record.metadata())),
            Some(record) => self.long_value(key, record, copy).await.map(Some),
        }
    }
}

fn value_key(name: &str) -> Key {
    assert!(!name.as_bytes().starts_with(NAME_PREFIX), "the registers of buckets are no values");
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use crate::testing::TestStore;

    #[test]
    fn values_are_changed_by_whoever_read_them_last() {
        let world = TestStore::new(1, 1_700_000_000_000);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let long = Bytes::from(vec![b'l'; IN_RECORD_BYTES_MAX + 1]);
            for (name, value) in [("word/a", &b"short"[..]), ("word/b", &long), ("word/c", b"")] {
                let before = store.value_to_change(name).await.expect("read");
                assert_eq!(before.bytes, None);
                let value = Bytes::copy_from_slice(value);
                store.change_value(before, Some(value.clone())).await.expect("nobody else");
                assert_eq!(store.value(name).await, Ok(Some(value)));
            }
            let [one, other] = [store.value_to_change("word/a"), store.value_to_change("word/a")];
            let (one, other) = (one.await.expect("read"), other.await.expect("read"));
            store.change_value(one, Some(long.clone())).await.expect("the first");
            assert_eq!(store.change_value(other, None).await, Err(Error::Conflict));
            let before = store.value_to_change("word/c").await.expect("read");
            store.change_value(before, None).await.expect("removed");
            let all = [("a".to_owned(), long.clone()), ("b".to_owned(), long)];
            assert_eq!(store.values("word/").await, Ok(all.to_vec()));
        });
    }
}
