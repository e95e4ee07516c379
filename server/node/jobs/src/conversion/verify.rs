//! Checks that a GET of a copy returns the bytes in MinIO's files, and that those are the client's. A
//! shard's hash covers neither its position nor its version, so intact shards do not prove the latter.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use basalt_engine::record::{Etag, Record};
use basalt_minio::Sse;
use basalt_sets::api::{Body, ObjectInfo, ObjectPart, Source};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::payload::minio::next_decoded;
use basalt_store::minio::records;
use basalt_store::object::get::Object;
use basalt_store::{Hasher, Objects, Span};
use md5::{Digest, Md5};
use xxhash_rust::xxh3::Xxh3Default;

use super::copy::VersionCopy;
use super::pieces::{Piece, PieceDigests};

/// What the read-back of a faithful copy shows about the bytes in MinIO's files.
pub(super) enum Evidence {
    None,
    /// They match a checksum of the whole body, or they decrypt or decompress.
    Intact,
    Damaged(Error),
}

pub(super) fn doubt(reason: &str) -> Error {
    basalt_minio::Error::Damaged(reason.to_owned()).into()
}

impl VersionCopy<'_> {
    /// Reads MinIO's files again, for a copy that an earlier attempt made.
    pub(super) async fn digest_files(&self) -> Result<Vec<PieceDigests>> {
        let mut digests = Vec::new();
        for piece in &self.pieces {
            let _memory = self.of.throttle.admit(self.of.converter, piece.bytes()).await?;
            let (mut body, mut md5) = (piece.open(self.of.deployment, self.version), Md5::new());
            while let Ok(Some(bytes)) = body.next().await {
                md5.update(&bytes);
            }
            digests.push(PieceDigests { md5: md5.finalize().into(), xxh3: body.into_hash()? });
        }
        Ok(digests)
    }

    /// Reads `object` once, through the code that serves a GET as far as Basalt has the key and the
    /// data. Returns `None` if the copy is faulty or its payloads do not have these digests.
    pub(super) async fn read_back(
        &self,
        object: &Object,
        digests: &[PieceDigests],
    ) -> Result<Option<Evidence>> {
        let bytes = self.pieces.iter().map(Piece::bytes).sum();
        let has_other_size = object.copy.as_ref().is_some_and(|copy| copy.len() as u64 != bytes);
        if has_other_size || !self.is_described_by(&object.record)? {
            return Ok(None);
        }
        let _memory = self.of.throttle.reserve(bytes).await;
        let hashes = Rc::new(RefCell::new(PieceHashes::new(&self.pieces)));
        self.hash_payloads(object, &hashes, self.descriptor_bytes()).await?;
        let served = match self.get(object, &hashes).await {
            Err(error) if !error.is_of_minio_data() => return Err(error),
            served => served,
        };
        self.hash_payloads(object, &hashes, bytes).await?;
        if !hashes.borrow().done.iter().eq(digests.iter().map(|piece| &piece.xxh3)) {
            return Ok(None);
        }
        match served {
            Ok(evidence) => Ok(evidence),
            // If the files decode, the fault is in the record.
            Err(_) => match self.decode_files().await {
                Err(error) if error.is_of_minio_data() => Ok(Some(Evidence::Damaged(error))),
                decoded => decoded.map(|()| None),
            },
        }
    }

    fn descriptor_bytes(&self) -> u64 {
        self.pieces.first().map_or(0, |piece| piece.descriptor.len() as u64)
    }

    fn has_customer_key(&self) -> bool {
        matches!(self.version.encoding.encryption, Some(Sse::Customer(_)))
    }

    /// Whether the record has the version's stub, checksums, headers and restored copy.
    fn is_described_by(&self, record: &Record) -> Result<bool> {
        let version = self.version;
        let stub = MinioStub::of(&record.extension()).map(|stub| {
            let bytes = stub.converted.as_ref().map(|converted| converted.descriptor_bytes);
            (MinioStub { converted: None, ..stub }, bytes)
        });
        let expected = (!records::is_plain(version)).then(|| {
            (records::stub_of(&self.of.bucket.name, version), Some(self.descriptor_bytes()))
        });
        let is_restored =
            version.tier.is_some() && version.has_local_data && version.encoding.stored_size() > 0;
        Ok(stub == expected
            && MinioStub::has_restored_copy(record) == is_restored
            && record.checksums().starts_with(&self.checksums(record.etag())?)
            && records::completed_metadata(record.metadata(), version) == record.metadata())
    }

    /// `None` if the response is not the version's. The stored bytes that it reads go to `hashes`.
    async fn get(&self, object: &Object, hashes: &SharedHashes) -> Result<Option<Evidence>> {
        let (objects, version, keys) = (self.objects(), self.version, self.of.deployment.keys());
        let info = objects.info_of(object);
        if (info.size, (info.etag.md5, info.etag.parts)) != (version.size, version.etag(keys)?) {
            return Ok(None);
        }
        if self.has_customer_key() {
            return Ok(Some(Evidence::None));
        }
        if info.etag.parts > 0 && !self.has_parts(&objects.parts_of(object).await?) {
            return Ok(None);
        }
        if version.has_local_data && info.size > 0 {
            return self.read_body(object, &info, hashes).await;
        }
        let has_key = objects.converted_key(object).await? == version.object_key(keys)?;
        Ok(has_key.then_some(Evidence::None))
    }

    fn objects(&self) -> Objects {
        self.of.home.objects().clone().for_verification()
    }

    fn has_parts(&self, served: &[ObjectPart]) -> bool {
        let served = served.iter().map(|part| (part.number, part.span.end - part.span.start));
        served.eq(self.version.encoding.parts.iter().map(|part| (part.number, part.size)))
    }

    async fn read_body(
        &self,
        object: &Object,
        info: &ObjectInfo,
        hashes: &SharedHashes,
    ) -> Result<Option<Evidence>> {
        let whole = Span { start: 0, end: info.size };
        let mut body = self.objects().body(object.clone(), whole).await?;
        let (of_stored, offset) = (hashes.clone(), self.descriptor_bytes());
        body.observe_stored_bytes(Box::new(move |at, bytes| {
            of_stored.borrow_mut().update(offset + at, bytes);
        }));
        let of_body = info.checksums.iter().filter(|sum| !sum.composite);
        let mut sums: Vec<_> =
            of_body.map(|sum| (Hasher::new(sum.algorithm), &sum.value)).collect();
        let (is_plain, mut length) = (records::is_plain(self.version), 0);
        while let Some(bytes) = body.next().await? {
            if is_plain {
                hashes.borrow_mut().update(length, &bytes);
            }
            sums.iter_mut().for_each(|(hasher, _)| hasher.update(&bytes));
            length += bytes.len() as u64;
        }
        let encoding = &self.version.encoding;
        let is_checked =
            !sums.is_empty() || encoding.is_compressed || encoding.encryption.is_some();
        let evidence = match sums.into_iter().all(|(hasher, value)| hasher.finish() == *value) {
            false => Evidence::Damaged(doubt("the data does not match its checksum")),
            true if is_checked => Evidence::Intact,
            true => Evidence::None,
        };
        Ok((length == info.size).then_some(evidence))
    }

    /// Hashes the payloads' bytes before `end` that have not been hashed yet.
    async fn hash_payloads(&self, object: &Object, hashes: &SharedHashes, end: u64) -> Result<()> {
        let mut start = hashes.borrow().hashed;
        if start < end {
            let mut body = self.objects().raw_body(object, Span { start, end }).await?;
            while let Some(bytes) = body.next().await? {
                hashes.borrow_mut().update(start, &bytes);
                start += bytes.len() as u64;
            }
        }
        Ok(())
    }

    async fn decode_files(&self) -> Result<()> {
        let (version, deployment) = (self.version, self.of.deployment);
        if version.has_local_data {
            let key = version.object_key(deployment.keys())?;
            let (stored, mut decoder) = version.encoding.decoder(key.as_ref(), 0..version.size)?;
            let mut reader = deployment.read(version, stored);
            while next_decoded(&mut reader, &mut decoder).await?.is_some() {}
        }
        Ok(())
    }

    /// Fails unless the bytes in MinIO's files are confirmed, and the record has all else that they hold.
    pub(super) async fn confirm_files(
        &self,
        digests: &[PieceDigests],
        evidence: Evidence,
    ) -> Result<()> {
        match evidence {
            Evidence::Damaged(error) => return Err(error),
            Evidence::Intact => self.confirm_data(digests, true).await?,
            Evidence::None => self.confirm_data(digests, false).await?,
        }
        let losses = records::losses_of(self.version, self.of.deployment.keys())?;
        match losses.is_empty() {
            true => Ok(()),
            false => Err(basalt_minio::Error::Unsupported(losses.join("; ")).into()),
        }
    }

    /// Fails unless the ETag, the read-back or the parity confirms the bytes.
    async fn confirm_data(&self, digests: &[PieceDigests], is_intact: bool) -> Result<()> {
        let (version, deployment) = (self.version, self.of.deployment);
        let has_shards = version.has_local_data
            && version.size > 0
            && deployment.layout().kind != basalt_minio::Kind::Plain;
        if !has_shards {
            return Ok(());
        }
        let is_plain = records::is_plain(version);
        let of_parts = || digests.iter().fold(Md5::new(), |all, one| all.chain_update(one.md5));
        // One MD5 in 64 looks like a random ETag too, and parity does not reveal every misplaced shard.
        let allows_random =
            self.of.converter.store.minio().allows_random_etags() && !version.is_mirrored();
        let may_be_excused = |md5| allows_random && Etag { md5, parts: 0 }.may_be_random();
        match (version.etag(deployment.keys())?, digests) {
            ((md5, 0), [only]) if is_plain && md5 == only.md5 => return Ok(()),
            ((md5, 0), [_]) if is_plain && !may_be_excused(md5) => {
                return Err(doubt("the data does not match its ETag"));
            }
            // Old releases gave parts random ETags, so a difference proves nothing here.
            ((md5, 1..), _) if is_plain && md5[..] == of_parts().finalize()[..] => return Ok(()),
            _ if is_intact => return Ok(()),
            _ => {}
        }
        let _memory = self.of.throttle.reserve(version.size).await;
        if !deployment.check_parity(version).await? {
            return Err(doubt("neither the ETag nor a spare shard can confirm the data"));
        }
        Ok(())
    }
}

type SharedHashes = Rc<RefCell<PieceHashes>>;

/// The XXH3-128 of each piece of a copy's payloads.
struct PieceHashes {
    /// The bytes that each unfinished piece lacks.
    left: VecDeque<u64>,
    hashed: u64,
    hash: Xxh3Default,
    done: Vec<u128>,
}

impl PieceHashes {
    fn new(pieces: &[Piece]) -> Self {
        let left = pieces.iter().map(Piece::bytes).collect();
        Self { left, hashed: 0, hash: Xxh3Default::new(), done: Vec::new() }
    }

    /// Ignores bytes that do not continue those hashed so far.
    fn update(&mut self, offset: u64, mut bytes: &[u8]) {
        if offset != self.hashed {
            return;
        }
        while let Some(left) = self.left.front_mut().filter(|_| !bytes.is_empty()) {
            let (own, rest) = bytes.split_at((*left).min(bytes.len() as u64) as usize);
            self.hash.update(own);
            self.hashed += own.len() as u64;
            *left -= own.len() as u64;
            if *left == 0 {
                self.done.push(std::mem::take(&mut self.hash).digest128());
                self.left.pop_front();
            }
            bytes = rest;
        }
    }
}
