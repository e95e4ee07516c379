//! Named per-bucket settings. Each is a system key that includes the bucket's incarnation, so it
//! does not outlive the bucket. Values are stored as payloads because they may not fit in a record.

use basalt_engine::units::{Incarnation, Key, Keyspace};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Buckets;
use crate::api::Condition;
use crate::error::Result;
use crate::placement::SYSTEM_SET;
use crate::register::range::Range;
use crate::register::write::Write;
use crate::value::setting_place;

impl Buckets {
    pub fn setting<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            let key = self.setting_key(bucket, name).await?;
            let place = setting_place();
            let read = self.registers().read_head(place.set, &key, place.first_drive, true).await?;
            match read.live() {
                Some(record) => {
                    self.values().long_value(&key, record, read.copy.clone()).await.map(Some)
                }
                None => Ok(None),
            }
        })
    }

    /// Stores a bucket setting; `None` removes it.
    pub fn set_setting<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a str,
        value: Option<Bytes>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let key = self.setting_key(bucket, name).await?;
            match value {
                Some(value) => {
                    let before = self.registers().read_key(SYSTEM_SET, &key).await?;
                    self.values().write_long_value(key, value, Condition::None, &before).await
                }
                None => self.remove_setting(&key).await,
            }
        })
    }

    async fn remove_setting(&self, key: &Key) -> Result<()> {
        let before = self.registers().read_key(SYSTEM_SET, key).await?;
        if before.live().is_none() {
            return Ok(());
        }
        let write =
            Write::tombstone(key.clone(), self.registers().tombstone(), Condition::None, &before);
        self.registers().write_key(SYSTEM_SET, write).await
    }

    /// For a bucket that nothing can be added to any more.
    pub(crate) async fn remove_settings(&self, incarnation: Incarnation) -> Result<()> {
        let mut range = Range::all(SYSTEM_SET, Key::new(Keyspace::System, incarnation, b""));
        while let Some((key, _)) = range.next(&self.registers()).await? {
            self.remove_setting(&key).await?;
        }
        Ok(())
    }

    async fn setting_key(&self, bucket: &str, name: &str) -> Result<Key> {
        let incarnation = self.get(bucket).await?.incarnation;
        Ok(Key::new(Keyspace::System, incarnation, name.as_bytes()))
    }
}
