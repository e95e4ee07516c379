//! Deployment-wide system values, such as users. Each is a register in the system keyspace, with a
//! name of the form `folder/name`. Buckets use `bucket/`.
//!
//! Short values are stored in the record, so a listing returns them. Longer values are payloads.

use std::rc::Rc;

use basalt_engine::drive_key::is_encrypted;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, OperationId, VersionId};
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;

use crate::api::{Body, Condition, StorageClass};
use crate::error::Result;
use crate::handle::Handle;
use crate::payload::body::refuse_lost;
use crate::payload::{PayloadIo, PayloadState};
use crate::placement::{KeyLocation, SYSTEM_SET};
use crate::register::bucket_record::{NAME_PREFIX, conflict};
use crate::register::head::KeyRead;
use crate::register::range::Range;
use crate::register::skipped::SkippedItems;
use crate::register::write::Write;
use crate::register::{RegisterState, Registers};
use crate::sets::ErasureSets;
use crate::span::Span;
use crate::staging::{Stager, StagerState, stage};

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
    pub(crate) fn skipping_failures(self, skip_log: &SkippedItems) -> Self {
        Self { range: self.range.skipping_failures(Some(skip_log)), ..self }
    }

    /// A name without its folder, and the value; `None` at the end.
    pub fn next<'a>(
        &'a mut self,
        values: &'a SystemValues,
    ) -> LocalBoxFuture<'a, Result<Option<(String, Bytes)>>> {
        Box::pin(async move {
            while let Some((key, record)) = self.range.next(&values.registers()).await? {
                let name = String::from_utf8_lossy(&key.name()[self.folder_bytes..]).into_owned();
                if let Some(value) = values.bytes_of(&key, Some(&record), None).await? {
                    return Ok(Some((name, value)));
                }
            }
            Ok(None)
        })
    }
}

/// Reads and writes deployment-wide values by name.
pub type SystemValues = Handle<ValuesState>;

/// The layers that [`SystemValues`] uses.
pub struct ValuesState {
    pub(crate) sets: ErasureSets,
    pub(crate) payload_io: Rc<PayloadState>,
    pub(crate) registers: Rc<RegisterState>,
    pub(crate) stager: Rc<StagerState>,
}

impl SystemValues {
    fn runtime(&self) -> &RuntimeHandle {
        self.state.sets.runtime()
    }

    fn sets(&self) -> &ErasureSets {
        &self.state.sets
    }

    fn payload_io(&self) -> PayloadIo {
        self.layer(&self.state.payload_io)
    }

    fn registers(&self) -> Registers {
        self.layer(&self.state.registers)
    }

    fn stager(&self) -> Stager {
        self.layer(&self.state.stager)
    }

    pub fn get<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            let key = value_key(name);
            let drives = self.sets().quorums(SYSTEM_SET).drives as u64;
            let start = DriveIndex((self.runtime().random_u64() % drives) as u8);
            let read = self.registers().read_head(SYSTEM_SET, &key, start, true).await?;
            self.bytes_of(&key, read.live(), read.copy.clone()).await
        })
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
        let range = Range::all(SYSTEM_SET, value_key(prefix));
        Values { range, folder_bytes: prefix.len() }
    }

    pub fn get_for_update<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<Value>> {
        Box::pin(async move {
            let key = value_key(name);
            let read = self.registers().read_key(SYSTEM_SET, &key).await?;
            let bytes = self.bytes_of(&key, read.live(), read.copy.clone()).await?;
            Ok(Value { bytes, key, read })
        })
    }

    /// Replaces or deletes the value that was read. Fails with a conflict if it has changed since.
    pub fn update(&self, before: Value, bytes: Option<Bytes>) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Value { bytes: held, key, read } = before;
            let condition = read.condition();
            let write = match bytes {
                None if held.is_none() => return Ok(()),
                None => Write::tombstone(key, self.registers().tombstone(), condition, &read),
                Some(bytes) if bytes.len() <= IN_RECORD_BYTES_MAX => Write::staged(
                    key,
                    self.registers().system_record(bytes),
                    condition,
                    &read,
                    None,
                ),
                Some(bytes) => {
                    assert!(!is_encrypted(&key), "drives would keep the payload of {key:?}");
                    return self
                        .write_long_value(key, bytes, condition, &read)
                        .await
                        .map_err(conflict);
                }
            };
            self.registers().write_key(SYSTEM_SET, write).await.map_err(conflict)
        })
    }

    /// Whether format 1 drives, which have no drive key, can no longer receive values. Each read
    /// refreshes the answer.
    pub fn uses_drive_keys(&self) -> bool {
        self.sets().generation(SYSTEM_SET) > 0
    }

    /// Waits briefly after a first start, until drives store values under their drive keys.
    pub async fn await_drive_keys(&self) {
        self.sets().await_upgrade(SYSTEM_SET).await;
    }

    async fn bytes_of(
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

    /// What a record of [`Self::write_long_value`] stands for.
    pub(crate) async fn long_value(
        &self,
        key: &Key,
        record: &Record,
        copy: Option<Bytes>,
    ) -> Result<Bytes> {
        refuse_lost(SYSTEM_SET, record)?;
        let span = Span { start: 0, end: record.size() };
        let mut body = self.payload_io().plain_body(key, record, copy, span).await?;
        let mut value = BytesMut::new();
        while let Some(bytes) = body.next().await? {
            value.extend_from_slice(&bytes);
        }
        Ok(value.freeze())
    }

    /// Writes a value that may be longer than a record, as a payload of its own.
    pub(crate) async fn write_long_value(
        &self,
        key: Key,
        value: Bytes,
        condition: Condition,
        before: &KeyRead,
    ) -> Result<()> {
        let place = setting_place();
        let operation = OperationId(self.runtime().random_u128());
        let size = value.len() as u64;
        let layout =
            self.stager().layout(operation, place, StorageClass::Standard, size, 0, before)?;
        let mut body = stage::BytesSource::new(value);
        let staged = match layout {
            Some(layout) => {
                stage::stage(&self.stager(), &key, operation, layout, &mut body).await?
            }
            None => stage::stage_nothing(&self.stager(), operation, &mut body).await?,
        };
        let record = Record::encode(&Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: StorageClass::Standard as u8,
            incarnation: Incarnation::default(),
            lineage: None,
            modified_ms: self.runtime().wall().0,
            size,
            etag: Etag { md5: staged.sums.md5, parts: 0 },
            form: if staged.layout.is_some() { PayloadForm::Inline } else { PayloadForm::None },
            payloads: staged.layout.into_iter().collect(),
            checksums: Bytes::new(),
            metadata: Bytes::new(),
            extension: Default::default(),
        });
        let write = Write::staged(key, record, condition, before, staged.copy);
        self.registers().write_key(place.set, write).await
    }
}

fn value_key(name: &str) -> Key {
    assert!(!name.as_bytes().starts_with(NAME_PREFIX), "the registers of buckets are no values");
    Key::new(Keyspace::System, Incarnation::default(), name.as_bytes())
}

pub(crate) fn setting_place() -> KeyLocation {
    KeyLocation { set: SYSTEM_SET, first_drive: DriveIndex(0) }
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
