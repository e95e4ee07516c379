//! How the objects of a bucket are encrypted whose writers ask for nothing. It stands in the bucket's record, which every
//! write reads anyway.

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use bytes::{Buf, BufMut, BytesMut};

use super::Value;
use crate::object::encryption::Asked;
use crate::object::error::Result;
use crate::object::store::Store;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DefaultEncryption {
    /// The master key as it was named, which may be not at all; `None` for S3's `AES256`.
    pub master_key: Option<String>,
    /// S3's `BucketKeyEnabled`. It is told back and changes nothing: no object takes a request to a key service.
    pub has_bucket_key: bool,
}

impl DefaultEncryption {
    /// It goes on when the master key gets another name.
    pub(in crate::object) fn asked(&self) -> Asked {
        match self.master_key {
            None => Asked::Server,
            Some(_) => Asked::Master { name: None, context: String::new() },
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

impl<M: Mailbox, R: Runtime> Store<M, R> {
    /// Whether an object that is written to the bucket now is encrypted.
    pub async fn encrypts(&self, bucket: &str) -> Result<bool> {
        let default = self.bucket(bucket).await?.encryption;
        Ok(self.wanted(default.as_ref().map(DefaultEncryption::asked)).is_some())
    }

    /// Every write that begins when this has returned goes by it; objects that are there stay as they are. `named` is the
    /// master key that it is meant to be.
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
