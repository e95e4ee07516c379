//! A bucket's default encryption. It is stored in the bucket's record, which every write reads
//! anyway. Whether the bucket blocks SSE-C is a separate setting, which only SSE-C writes read.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::stored::Value;
use crate::encryption::{EncryptionError, RequestedEncryption};
use crate::error::Result;
use crate::store::Store;

/// Holds `SSE-C` or `NONE`. Nodes of earlier releases could not read a bucket record with another bit.
const BLOCKED: &str = "blocked-encryption";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DefaultEncryption {
    /// The master key as it was named, which may be not at all; `None` for S3's `AES256`.
    pub master_key: Option<String>,
    /// S3's `BucketKeyEnabled`. It is told back and changes nothing: no object takes a request to a key service.
    pub has_bucket_key: bool,
}

impl DefaultEncryption {
    /// It goes on when the master key gets another name.
    pub(crate) fn asked(&self) -> RequestedEncryption {
        match self.master_key {
            None => RequestedEncryption::Server,
            Some(_) => RequestedEncryption::Master { name: None, context: String::new() },
        }
    }

    /// Bits (u8: 1 by the master key's name, 2 bucket key), then that name with its length (u16).
    pub(super) fn encode_into(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(self.master_key.is_some()) | u8::from(self.has_bucket_key) << 1);
        if let Some(name) = &self.master_key {
            out.put_u16_le(u16::try_from(name.len()).expect("it is that of the master key"));
            out.put_slice(name.as_bytes());
        }
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Self> {
        let bits = bytes.try_get_u8().ok().filter(|bits| *bits < 4)?;
        let mut master_key = None;
        if bits & 1 != 0 {
            let length = bytes.try_get_u16_le().ok()?;
            let name = bytes.split_off(..usize::from(length))?;
            master_key = Some(String::from_utf8(name.to_vec()).ok()?);
        }
        Some(Self { master_key, has_bucket_key: bits & 2 != 0 })
    }
}

impl Store {
    /// Whether an object that is written to the bucket now is encrypted.
    pub async fn encrypts(&self, bucket: &str) -> Result<bool> {
        let default = self.bucket(bucket).await?.encryption;
        Ok(self.wanted(default.as_ref().map(DefaultEncryption::asked)).is_some())
    }

    /// Whether the bucket refuses new SSE-C objects; `None` if that was not configured.
    pub async fn blocks_customer_keys(&self, bucket: &str) -> Result<Option<bool>> {
        Ok(self.bucket_setting(bucket, BLOCKED).await?.map(|stored| stored != "NONE"))
    }

    pub async fn block_customer_keys(&self, bucket: &str, blocks: Option<bool>) -> Result<()> {
        let stored = blocks.map(|blocks| Bytes::from(if blocks { "SSE-C" } else { "NONE" }));
        self.set_bucket_setting(bucket, BLOCKED, stored).await
    }

    /// Fails if the request brings a customer's key for a write to a bucket that blocks SSE-C.
    pub(crate) async fn check_not_blocked(&self, bucket: &str) -> Result<()> {
        let is_blocked = matches!(self.asked(), Some(RequestedEncryption::Customer(_)))
            && Box::pin(self.blocks_customer_keys(bucket)).await? == Some(true);
        if is_blocked { Err(EncryptionError::Blocked.into()) } else { Ok(()) }
    }

    /// Sets the default encryption for writes that start after this returns. Existing objects do
    /// not change. `named` is the expected name of the master key.
    pub async fn set_encryption(
        &self,
        bucket: &str,
        encryption: Option<DefaultEncryption>,
        named: Option<&str>,
    ) -> Result<()> {
        if encryption.is_some() {
            self.bucket(bucket).await?;
            self.master_key(named)?;
            self.require_sets_upgraded("encryption").await?;
            // Nothing is set by which no write could go.
            self.key_of_objects_to_write().await?;
        }
        let change = |value| Value { encryption: encryption.clone(), ..value };
        self.change_bucket(bucket, &change).await.map(drop)
    }
}
