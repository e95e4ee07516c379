//! Named per-bucket settings. Each is a system key that includes the bucket's incarnation, so it
//! does not outlive the bucket. Values are stored as payloads because they may not fit in a record.

use basalt_engine::record::{Etag, Fields, Kind, PayloadForm, Record};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, OperationId, VersionId};
use bytes::{Bytes, BytesMut};

use super::SYSTEM_SET;
use crate::api::{Body, Condition, Span, StorageClass};
use crate::error::Result;
use crate::key::head::KeyRead;
use crate::key::register::Write;
use crate::list::Range;
use crate::payload::stage;
use crate::repair::lost::refuse_lost;
use crate::store::{KeyLocation, Store};

impl Store {
    pub async fn bucket_setting(&self, bucket: &str, name: &str) -> Result<Option<Bytes>> {
        let key = self.setting_key(bucket, name).await?;
        let place = setting_place();
        let read = self.read_head(place.set, &key, place.first_drive, true).await?;
        match read.live() {
            Some(record) => self.long_value(&key, record, read.copy.clone()).await.map(Some),
            None => Ok(None),
        }
    }

    /// Stores a bucket setting; `None` removes it.
    pub async fn set_bucket_setting(
        &self,
        bucket: &str,
        name: &str,
        value: Option<Bytes>,
    ) -> Result<()> {
        let key = self.setting_key(bucket, name).await?;
        match value {
            Some(value) => {
                let before = self.read_key(SYSTEM_SET, &key).await?;
                self.write_long_value(key, value, Condition::None, &before).await
            }
            None => self.remove_setting(&key).await,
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
        let mut body = self.body(key, record, copy, span).await?;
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
        let layout = self.layout(operation, place, StorageClass::Standard, size, 0, before)?;
        let mut body = stage::BytesSource::new(value);
        let staged = match layout {
            Some(layout) => stage::stage(self, &key, operation, layout, &mut body).await?,
            None => stage::stage_nothing(self, operation, &mut body).await?,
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
        self.write_key(place.set, write).await
    }

    async fn remove_setting(&self, key: &Key) -> Result<()> {
        let before = self.read_key(SYSTEM_SET, key).await?;
        if before.live().is_none() {
            return Ok(());
        }
        let write = Write::tombstone(key.clone(), self.tombstone(), Condition::None, &before);
        self.write_key(SYSTEM_SET, write).await
    }

    /// For a bucket that nothing can be added to any more.
    pub(crate) async fn remove_settings(&self, incarnation: Incarnation) -> Result<()> {
        let mut range = Range::all(SYSTEM_SET, Key::new(Keyspace::System, incarnation, b""));
        while let Some((key, _)) = range.next(self).await? {
            self.remove_setting(&key).await?;
        }
        Ok(())
    }

    async fn setting_key(&self, bucket: &str, name: &str) -> Result<Key> {
        let incarnation = self.bucket(bucket).await?.incarnation;
        Ok(Key::new(Keyspace::System, incarnation, name.as_bytes()))
    }
}

fn setting_place() -> KeyLocation {
    KeyLocation { set: SYSTEM_SET, first_drive: DriveIndex(0) }
}
