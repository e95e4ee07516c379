//! Checks that a copy equals the bytes in MinIO's files, and that those are the client's. A shard's
//! hash covers neither its position nor its version, so intact shards alone do not prove the latter.

use basalt_store::Span;
use basalt_store::api::{Body, Source};
use basalt_store::error::{Error, Result};
use basalt_store::minio::records;
use basalt_store::object::get::Object;
use basalt_store::payload::minio::next_decoded;
use bytes::Bytes;
use md5::{Digest, Md5};
use xxhash_rust::xxh3::Xxh3Default;

use super::copy::VersionCopy;
use super::pieces::{Piece, PieceDigests};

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

    /// Whether the payloads of `object` have these digests.
    pub(super) async fn reads_back(
        &self,
        object: &Object,
        digests: &[PieceDigests],
    ) -> Result<bool> {
        let span = Span { start: 0, end: self.pieces.iter().map(Piece::bytes).sum() };
        if object.copy.as_ref().is_some_and(|copy| copy.len() as u64 != span.end) {
            return Ok(false);
        }
        let _memory = self.of.throttle.reserve(span.end).await;
        let mut body = self.of.home.objects().raw_body(object, span).await?;
        let mut pending = Bytes::new();
        for (piece, expected) in self.pieces.iter().zip(digests) {
            let (mut hash, mut left) = (Xxh3Default::new(), piece.bytes() as usize);
            while left > 0 {
                if pending.is_empty() {
                    let Some(bytes) = body.next().await? else { return Ok(false) };
                    pending = bytes;
                }
                let bytes = pending.split_to(left.min(pending.len()));
                hash.update(&bytes);
                left -= bytes.len();
            }
            if hash.digest128() != expected.xxh3 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails unless the ETag, the parity or the encoding confirms the bytes in MinIO's files.
    pub(super) async fn confirm_files(&self, digests: &[PieceDigests]) -> Result<()> {
        let (version, deployment) = (self.version, self.of.deployment);
        let has_shards = version.tier.is_none()
            && version.size > 0
            && deployment.layout().kind != basalt_minio::Kind::Plain;
        if !has_shards {
            return Ok(());
        }
        let is_plain = records::is_plain(version);
        let of_parts = || digests.iter().fold(Md5::new(), |all, one| all.chain_update(one.md5));
        match (version.etag(deployment.keys())?, digests) {
            ((md5, 0), [only]) if is_plain && md5 == only.md5 => return Ok(()),
            ((_, 0), [_]) if is_plain => return Err(doubt("the data does not match its ETag")),
            // Old releases gave parts random ETags, so a difference proves nothing here.
            ((md5, 1..), _) if is_plain && md5[..] == of_parts().finalize()[..] => return Ok(()),
            _ => {}
        }
        let _memory = self.of.throttle.reserve(version.size).await;
        let key = version.object_key(deployment.keys())?;
        if !is_plain && key.is_some() == version.encoding.encryption.is_some() {
            let (stored, mut decoder) = version.encoding.decoder(key.as_ref(), 0..version.size)?;
            let mut reader = deployment.read(version, stored);
            while next_decoded(&mut reader, &mut decoder).await?.is_some() {}
        } else if !deployment.check_parity(version).await? {
            return Err(doubt("neither the ETag nor a spare shard can confirm the data"));
        }
        Ok(())
    }
}
