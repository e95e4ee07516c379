//! PUT of a body of unknown length, such as one read from a pipe.
//!
//! A payload's layout depends on its size, so the body is buffered one piece at a time. A body that
//! fits in one piece is written normally. Otherwise each piece becomes a part of a multipart upload
//! next to the key. It then stays referenced however slowly the rest arrives, and is cleaned up
//! like any abandoned upload. The resulting object looks like a single PUT, with the ETag and
//! checksums of the whole body.
//!
//! A body holds one piece in memory, unless it is slow ([`Intake`]). It may wait for write admission
//! while it holds that reservation, but never the reverse.

use std::cell::RefCell;

use basalt_engine::abort_guard::AbortGuard;
use basalt_engine::record::{ObjectLockState, RecordExtension};
use basalt_engine::seam::Spawn;
use basalt_sets::api::{BodyDigests, Checksum, NewUpload, PartName, Put, Source, Written};
use basalt_sets::encryption::envelope::Envelope;
use basalt_sets::error::{Result, SourceError};
use basalt_sets::format::metadata::stored_checksums;
use basalt_sets::payload::admission::{Admission, Permit};
use basalt_sets::staging::intake::{Intake, stream_of};
use basalt_sets::staging::stage::BytesSource;
use bytes::Bytes;
use futures_util::future::join;

use super::Uploads;
use super::assembly::Outcome;
use super::multipart::PartOf;

/// What a body of unknown length holds in memory.
pub const PIECE_BYTES: usize = 8 << 20;

impl Uploads {
    /// As [`Self::put`], of a body that may have up to `put.size` bytes.
    pub async fn put_streaming(
        &self,
        put: Put,
        protection: ObjectLockState,
        body: &mut impl Source,
    ) -> Result<Written> {
        self.put_in_parts_of(PIECE_BYTES, put, protection, body).await
    }

    /// As [`Self::put_streaming`], for a caller that has reserved [`PIECE_BYTES`] elsewhere. It
    /// does not use the memory budget of other such bodies.
    pub async fn put_streaming_reserved(
        &self,
        put: Put,
        protection: ObjectLockState,
        body: &mut impl Source,
    ) -> Result<Written> {
        let own = Admission::new(PIECE_BYTES as u64);
        self.write_pieces(PIECE_BYTES, &own, put, protection, body).await
    }

    async fn put_in_parts_of(
        &self,
        piece_bytes: usize,
        put: Put,
        protection: ObjectLockState,
        body: &mut impl Source,
    ) -> Result<Written> {
        let stager = self.stager();
        self.write_pieces(piece_bytes, stager.buffer_budget(), put, protection, body).await
    }

    async fn write_pieces(
        &self,
        piece_bytes: usize,
        budget: &Admission,
        put: Put,
        protection: ObjectLockState,
        body: &mut impl Source,
    ) -> Result<Written> {
        let etag = body.etag();
        let (stager, mut source) = (self.stager(), Box::pin(stream_of(body)));
        let intake = Intake::within(&stager, budget, source.as_mut());
        let mut pieces = Pieces { intake, piece_bytes, bytes_max: put.size };
        let (mut piece, mut room) = pieces.next().await?;
        if pieces.intake.is_drained() {
            drop(source);
            let put = Put { size: piece.len() as u64, ..put };
            let extension = RecordExtension { protection, ..RecordExtension::default() };
            return self
                .objects()
                .put_extended(
                    put,
                    extension,
                    &mut BufferedSource { bytes: BytesSource::new(piece), body },
                )
                .await;
        }

        let Put { bucket, key, class, metadata, tags, condition, .. } = put;
        let new = NewUpload { class, metadata, tags, checksum: None, protection, original: None };
        let (id, envelope) = self.begin(&bucket, &key, new).await?;
        let unfinished = AbortGuard::new(|| self.abort_in_background(&bucket, &key, &id));
        let mut hash = self.stager().hashing().begin_with(etag, false);
        let (mut parts, reserved) = (Vec::new(), RefCell::default());
        loop {
            hash.push(piece.clone());
            let (number, size) = (parts.len() as u32 + 1, piece.len() as u64);
            let mut bytes = Piece { bytes: BytesSource::new(piece), etag };
            let whole = PartOf::Put { start: pieces.intake.taken() - size, reserved: &reserved };
            let putting = self.put_part_of(whole, (&bucket, &key, &id), number, size, &mut bytes);
            // The part and the whole body are hashed together.
            let (part, ()) = join(putting, hash.reach(pieces.intake.taken())).await;
            parts.push(PartName { number, etag: part?.etag.to_string(), checksums: Vec::new() });
            drop(room);
            if pieces.intake.is_drained() {
                break;
            }
            (piece, room) = pieces.next().await?;
        }
        let sums = hash.finish().await;
        drop(source);
        let checksums = body.finish(&sums)?;
        let outcome = Outcome::Whole {
            md5: sums.md5,
            checksums: &self.stored_whole_checksums(&checksums, envelope).await?,
            original_time: None,
            external_id: None,
        };
        // The completion reserves the whole object.
        drop(reserved);
        let written = self.end_in(&bucket, &key, &id, &parts, condition, outcome).await?;
        unfinished.done();
        Ok(Written { checksums, ..written })
    }

    /// The checksums of a whole body, as the record of an object with this envelope holds them.
    pub(super) async fn stored_whole_checksums(
        &self,
        checksums: &[Checksum],
        envelope: Option<Envelope>,
    ) -> Result<Bytes> {
        let object_key = match envelope.filter(|envelope| envelope.is_of_customer()) {
            Some(envelope) => Some(self.keyring().unwrap_key(&envelope).await?),
            None => None,
        };
        Ok(stored_checksums(checksums, object_key.as_ref()))
    }

    pub(super) fn abort_in_background(&self, bucket: &str, key: &Bytes, id: &str) {
        let (this, bucket, key, id) = (self.clone(), bucket.to_owned(), key.clone(), id.to_owned());
        self.runtime().spawn(async move {
            if let Err(error) = this.abort(&bucket, &key, &id).await {
                tracing::debug!(bucket, id, %error, "could not remove the parts of an incomplete PUT yet");
            }
        });
    }
}

/// A body, cut into pieces.
struct Pieces<'a> {
    intake: Intake<'a>,
    piece_bytes: usize,
    bytes_max: u64,
}

impl Pieces<'_> {
    /// The next piece and its memory. Only the last is short, and after it the intake is drained.
    async fn next(&mut self) -> Result<(Bytes, Permit)> {
        self.intake.receive().await?;
        loop {
            let room =
                self.intake.reserve(self.piece_bytes as u64, self.piece_bytes as u64).await?;
            let piece = self.intake.take(self.piece_bytes).await?;
            if self.intake.taken() > self.bytes_max {
                return Err(SourceError::TooLarge { bytes_max: self.bytes_max }.into());
            }
            if let Some(piece) = piece {
                return Ok((piece, room));
            }
        }
    }
}

/// A buffered body that is not verified yet.
struct BufferedSource<'a, S: Source> {
    bytes: BytesSource,
    body: &'a mut S,
}

impl<S: Source> Source for BufferedSource<'_, S> {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        self.bytes.next().await
    }

    fn etag(&self) -> Option<[u8; 16]> {
        self.body.etag()
    }

    fn finish(&mut self, sums: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        self.body.finish(sums)
    }
}

/// One piece of a longer body. If the whole body needs no MD5, neither does the piece.
struct Piece {
    bytes: BytesSource,
    etag: Option<[u8; 16]>,
}

impl Source for Piece {
    async fn next(&mut self) -> std::result::Result<Option<Bytes>, SourceError> {
        self.bytes.next().await
    }

    fn etag(&self) -> Option<[u8; 16]> {
        self.etag
    }

    fn finish(&mut self, sums: &BodyDigests) -> std::result::Result<Vec<Checksum>, SourceError> {
        self.bytes.finish(sums)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use basalt_engine::drive::READ_GRACE_PERIOD;
    use basalt_engine::seam::Clock;
    use basalt_engine::subset::DriveSet;
    use basalt_engine::units::SetIndex;

    use super::*;
    use crate::Span;
    use crate::Store;
    use crate::testing::{TestStore, free_orphans, settle_all};
    use basalt_sets::api::{Body, Condition, Deletion, ObjectInfo, StorageClass};

    /// Too long to be co-staged.
    const PIECE: usize = 20_000;

    fn bytes(length: usize) -> Bytes {
        (0..length).map(|at| (at * 7 / 5) as u8).collect()
    }

    fn put(bytes_max: usize) -> Put {
        Put {
            bucket: "bucket".to_owned(),
            key: Bytes::from("key"),
            size: bytes_max as u64,
            class: StorageClass::Standard,
            metadata: Vec::new(),
            tags: Vec::new(),
            condition: Condition::None,
        }
    }

    async fn read(store: &Store) -> Vec<u8> {
        let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
        let found = store.objects().get("bucket", &Bytes::from("key"), None, whole).await;
        let mut body = found.expect("it is there").1.expect("all of it");
        let mut read = Vec::new();
        while let Some(bytes) = body.next().await.expect("it is read") {
            read.extend_from_slice(&bytes);
        }
        read
    }

    #[test]
    fn pieces_make_one_object_of_any_length() {
        // The longest has more parts than a record can list.
        for length in [0, 1, PIECE - 1, PIECE, PIECE + 1, 3 * PIECE + 9000, 17 * PIECE + 1] {
            let world = TestStore::with_parts(1, 1_700_000_000_000, 1);
            let (store, drives) = (world.store.clone(), world.mailbox.drives.clone());
            let upkeep = store.for_records();
            let data = bytes(length);
            world.simulation.block_on(&world.runtime, async move {
                store.buckets().create("bucket").await.expect("all is well");
                let mut body = BytesSource::new(data.clone());
                let written = store
                    .uploads()
                    .put_in_parts_of(PIECE, put(length), ObjectLockState::default(), &mut body)
                    .await;
                let written = written.expect("all is well");
                assert_eq!((written.etag.md5, written.etag.parts), (BodyDigests::of(&data).md5, 0));
                assert_eq!(written.size, length as u64);
                assert!(read(&store).await == data, "{length}");
                let tags = vec![("a".to_owned(), "b".to_owned())];
                let key = Bytes::from("key");
                store.objects().set_tags("bucket", &key, None, &tags).await.expect("all is well");
                settle_all(&upkeep).await;
                free_orphans(&upkeep).await;
                assert!(read(&store).await == data, "{length}, described anew");

                store.objects().delete("bucket", &Deletion::of(key)).await.expect("all is well");
                store.runtime().sleep(2 * READ_GRACE_PERIOD).await;
                settle_all(&upkeep).await;
                let all = DriveSet::all(drives.len());
                upkeep
                    .registers()
                    .release_relocated(SetIndex(0), all, None)
                    .await
                    .expect("all answer");
                free_orphans(&upkeep).await;
                let left: usize = drives.iter().map(|drive| drive.payload_count()).sum();
                assert_eq!(left, 0, "{length}");
            });
        }
    }

    #[test]
    fn an_oversized_body_leaves_no_object_and_no_upload() {
        let world = TestStore::with_parts(1, 1_700_000_000_000, 1);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            store.buckets().create("bucket").await.expect("all is well");
            for (length, bytes_max) in [(PIECE, PIECE - 1), (3 * PIECE, 3 * PIECE - 1)] {
                let mut body = BytesSource::new(bytes(length));
                let refused = store
                    .uploads()
                    .put_in_parts_of(PIECE, put(bytes_max), ObjectLockState::default(), &mut body)
                    .await;
                let bytes_max = bytes_max as u64;
                assert_eq!(refused, Err(SourceError::TooLarge { bytes_max }.into()));
                store.runtime().sleep(Duration::from_secs(1)).await;
                let none = Bytes::from("key");
                assert!(store.objects().head("bucket", &none, None).await.is_err());
                let swept = store.uploads().sweep(SetIndex(0), Duration::ZERO).await;
                assert!(swept.expect("all answer").is_nothing(), "it was aborted");
            }
        });
    }
}
