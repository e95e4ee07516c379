//! Encrypts an incoming body before it is staged, if its object has a key.
//!
//! Invariant: the signature and checksums are verified against the bytes that the client sent, as
//! for an unencrypted body.

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::record::Layout;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, OperationId};
use bytes::Bytes;

use super::Stager;
use super::hashing::BodyHash;
use super::stage::{self, Staged};
use crate::api::{BodyDigests, Checksum, Source};
use crate::encryption::chunks::{ChunkEncryptor, EncryptedChunks, stored_bytes};
use crate::encryption::envelope::ObjectKey;
use crate::error::{Result, SourceError};
use crate::payload::pace::Pace;

/// So much of a body is kept in the clear until it is hashed, beside other bodies.
const UNHASHED_BYTES_MAX: u64 = 256 << 10;

impl ObjectKey {
    /// How long the payload of a body of that size is.
    pub(crate) fn payload_bytes(key: Option<&Self>, size: u64) -> u64 {
        if key.is_some() { stored_bytes(size) } else { size }
    }
}

impl Stager {
    /// Stages the body of an object or part, whose layout is that of [`ObjectKey::payload_bytes`]. Its MD5 is
    /// what the ETag is to be.
    pub(crate) async fn stage_body(
        &self,
        (key, operation): (&Key, OperationId),
        layout: Option<Layout>,
        object_key: Option<&ObjectKey>,
        body: &mut impl Source,
    ) -> Result<Staged> {
        let Some(layout) = layout else { return stage::stage_nothing(self, operation, body).await };
        let Some(object_key) = object_key else {
            return stage::stage_for_client(self, key, operation, layout, body).await;
        };
        let encryptor = ChunkEncryptor::new(
            EncryptedChunks::of(layout.part, layout.bytes).expect("it was laid out for them"),
        );
        let hash = Some(self.hashing().begin_for(body));
        let (pending, sums) = (Bytes::new(), None);
        let mut encrypted = Box::new(Encrypted {
            body,
            object_key,
            encryptor,
            pending,
            hash,
            taken: 0,
            hashed: 0,
            clock: self.runtime(),
            hash_at: self.runtime().now().plus(Pace::GRACE),
            sums,
        });
        let staged =
            Box::pin(stage::stage_for_client(self, key, operation, layout, &mut *encrypted))
                .await?;
        let sums = encrypted.sums.expect("it was taken whole");
        Ok(Staged { sums: BodyDigests { md5: object_key.etag(sums.md5), ..sums }, ..staged })
    }
}

struct Encrypted<'a, S> {
    body: &'a mut S,
    object_key: &'a ObjectKey,
    encryptor: ChunkEncryptor,
    pending: Bytes,
    /// Of the body as it came, until its end; its sums from then on.
    hash: Option<BodyHash>,
    sums: Option<BodyDigests>,
    taken: u64,
    hashed: u64,
    clock: &'a RuntimeHandle,
    /// When a slow body is hashed, however little of it has arrived.
    hash_at: Moment,
}

impl<S: Source> Source for Encrypted<'_, S> {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        while let Some(hash) = &mut self.hash {
            if !self.pending.is_empty() {
                if self.encryptor.is_done() {
                    return Err(SourceError::TooLong);
                }
                if let Some(chunk) = self.encryptor.next(&self.object_key.cipher, &mut self.pending)
                {
                    return Ok(Some(chunk));
                }
            }
            if self.taken - self.hashed > UNHASHED_BYTES_MAX || self.clock.now() >= self.hash_at {
                hash.reach(self.taken).await;
                (self.hashed, self.hash_at) = (self.taken, self.clock.now().plus(Pace::GRACE));
            }
            match self.body.next().await? {
                Some(bytes) => {
                    self.taken += bytes.len() as u64;
                    hash.push(bytes.clone());
                    self.pending = bytes;
                }
                None => self.sums = Some(self.hash.take().expect("it is there").finish().await),
            }
        }
        Ok(None)
    }

    /// Nothing uses the MD5 of the encrypted bytes.
    fn etag(&self) -> Option<[u8; 16]> {
        Some([0; 16])
    }

    fn finish(&mut self, _stored: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        self.body.finish(self.sums.as_ref().ok_or(SourceError::Incomplete)?)
    }
}
