//! Copies one version's stored bytes into payloads, and builds the record that lists them. Several
//! pieces become the parts of an internal upload.

use basalt_engine::record::{Etag, Fields, Kind, Layout, PAYLOADS_INLINE_MAX, PayloadForm, Record};
use basalt_engine::request::SmallShard;
use basalt_engine::seam::Random;
use basalt_engine::units::{Key, OperationId, VersionId};
use basalt_minio::Version;
use basalt_sets::api::{Condition, Source};
use basalt_sets::encryption::envelope::Encryption;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::manifest;
use basalt_sets::format::metadata::encode_checksums_and_parts;
use basalt_sets::format::minio_stub::{ConvertedData, MinioStub};
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::part_groups;
use basalt_sets::register::range::Range;
use basalt_sets::register::write::Write;
use basalt_sets::staging::stage::{self, BytesSource, Staged};
use basalt_store::Content;
use basalt_store::minio::{derived_id, records};
use basalt_store::upload::{UploadLocation, new_id};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::key::KeyConversion;
use super::pieces::{Piece, PieceDigests, pieces_of};

const PIECES_IN_FLIGHT: usize = 8;

pub(super) struct VersionCopy<'a> {
    pub of: &'a KeyConversion<'a>,
    pub version: &'a Version,
    pub id: VersionId,
    pub pieces: Vec<Piece>,
}

pub(super) struct Copied {
    pub record: Record,
    pub copy: Option<SmallShard>,
    /// `None` if an earlier attempt copied some pieces.
    pub digests: Option<Vec<PieceDigests>>,
}

impl<'a> VersionCopy<'a> {
    pub(super) fn new(of: &'a KeyConversion<'a>, version: &'a Version) -> Self {
        let id = records::version_id((&of.bucket.name, of.key.name()), version);
        Self { of, version, id, pieces: pieces_of(version) }
    }

    /// Gives `fields` new payloads. The record is for the key `at`, which was read as `before`.
    pub(super) fn copy(
        &'a self,
        at: &'a Key,
        before: &'a KeyRead,
        mut fields: Fields,
    ) -> LocalBoxFuture<'a, Result<Copied>> {
        Box::pin(async move {
            self.version.encoding.check_sizes()?;
            // Otherwise this copy replaces a faulty one.
            let may_resume = MinioStub::needs_files(&fields.extension);
            MinioStub::set(&mut fields.extension, self.stub().await?.as_ref());
            fields.kind = Kind::Data;
            fields.checksums = self.checksums(fields.etag)?;
            fields.metadata = records::completed_metadata(fields.metadata.clone(), self.version);
            fields.operation = OperationId(self.of.converter.store.runtime().random_u128());
            self.check_space().await?;
            let (payloads, copy, digests) = match &self.pieces[..] {
                [] => (Vec::new(), None, Some(Vec::new())),
                [only] => {
                    let (staged, digests) = self.stage_piece(at, before, only, 0).await?;
                    fields.operation = staged.operation;
                    (Vec::from_iter(staged.layout), staged.copy, Some(vec![digests]))
                }
                several => {
                    let class = records::class_of(self.version);
                    self.of.converter.store.uploads().begin_internal(&self.upload(), class).await?;
                    let parts =
                        several.iter().zip(1..).map(|part| self.copy_part(part, may_resume));
                    let parts = stream::iter(parts).buffered(PIECES_IN_FLIGHT);
                    let (payloads, digests): (_, Vec<_>) = parts.try_collect().await?;
                    (payloads, None, digests.into_iter().collect())
                }
            };
            self.list_payloads((at, before), payloads, &mut fields).await?;
            if !fields.fit() {
                let reason = "the metadata is too large for a record".to_owned();
                return Err(basalt_minio::Error::Unsupported(reason).into());
            }
            Ok(Copied { record: Record::encode(&fields), copy, digests })
        })
    }

    /// A copy that cannot finish would leave the set full, and stop all others.
    async fn check_space(&self) -> Result<()> {
        let (set, mut needed) =
            (self.of.home.place.set, self.pieces.iter().map(Piece::bytes).sum::<u64>());
        let mut copied = Range::all(set, self.upload().parts);
        while needed > self.of.free_bytes {
            let part = Box::pin(copied.next(&self.of.home.registers())).await?;
            needed = needed.saturating_sub(part.ok_or(Error::Full { set })?.1.size());
        }
        Ok(())
    }

    /// As the record stores them, without the part table.
    pub(super) fn checksums(&self, etag: Etag) -> Result<Bytes> {
        let key = self.version.object_key(self.of.deployment.keys())?;
        Ok(records::encoded_checksums(&self.version.encoding, key.as_ref(), etag))
    }

    /// `None` for a plain version, which becomes an ordinary object.
    async fn stub(&self) -> Result<Option<MinioStub>> {
        if records::is_plain(self.version) {
            return Ok(None);
        }
        let (stub, mut object_key) = (records::stub_of(&self.of.bucket.name, self.version), None);
        if let Some(key) = self.version.object_key(self.of.deployment.keys())? {
            let name = match &stub.encryption {
                Some(Encryption::Master { name, .. }) => Some(name.as_str()),
                _ => None,
            };
            let name = name.filter(|_| self.version.needs_kes(self.of.deployment.keys()));
            let keyring = self.of.converter.store.keyring();
            object_key = Some(Box::pin(keyring.wrap_converted(key, name)).await?);
        }
        let descriptor_bytes = self.pieces[0].descriptor.len() as u64;
        let converted = Some(ConvertedData { descriptor_bytes, object_key });
        Ok(Some(MinioStub { converted, ..stub }))
    }

    /// Puts the payloads and the part table into the record, or into a manifest.
    async fn list_payloads(
        &self,
        (at, before): (&Key, &KeyRead),
        payloads: Vec<Layout>,
        fields: &mut Fields,
    ) -> Result<()> {
        let encoding = &self.version.encoding;
        let has_table = fields.etag.parts > 0 && records::is_plain(self.version);
        let table = if has_table { records::part_table(encoding, None) } else { Bytes::new() };
        if payloads.len() > PAYLOADS_INLINE_MAX {
            let bytes = manifest::encode(&payloads, &table);
            let (size, mut body) = (bytes.len() as u64, BytesSource::new(bytes));
            let staged = Box::pin(self.stage(at, before, (size, 0), &mut body)).await?;
            (fields.operation, fields.form) = (staged.operation, PayloadForm::Manifest);
            fields.payloads = Vec::from_iter(staged.layout);
            return Ok(());
        }
        if has_table {
            fields.checksums = encode_checksums_and_parts(fields.checksums.clone(), &table);
        }
        fields.form = if payloads.is_empty() { PayloadForm::None } else { PayloadForm::Inline };
        fields.payloads = payloads;
        Ok(())
    }

    /// Its id differs from that of the upload with which rebalancing moves the version.
    fn upload(&self) -> UploadLocation {
        let key = &self.of.key;
        UploadLocation::new(self.of.home.place, key.bucket(), key.name(), new_id(0, !self.id.0))
    }

    async fn copy_part(
        &self,
        (piece, number): (&Piece, u16),
        may_resume: bool,
    ) -> Result<(Layout, Option<PieceDigests>)> {
        let (names, registers) = (self.upload(), self.of.home.registers());
        let (set, key) = (names.place.set, names.part(number.into()));
        let before = registers.read_key(set, &key).await?;
        let (start, end) = (piece.stored.start.to_le_bytes(), piece.stored.end.to_le_bytes());
        let source = VersionId(derived_id(&[&piece.descriptor, &start, &end]));
        let is_usable = |part: &&Record| part.kind() == Kind::Data && part.version() == source;
        if let Some(part) = before.live().filter(is_usable).filter(|_| may_resume) {
            return Ok((part.payload(0), None));
        }
        let (staged, digests) = self.stage_piece(&key, &before, piece, number).await?;
        let class = records::class_of(self.version);
        let record =
            self.of.converter.store.uploads().internal_part(&names, source, class, &staged);
        let layout = record.payload(0);
        // Another node may already list the part that it has written meanwhile.
        let unchanged =
            before.live().map_or(Condition::Absent, |part| Condition::Record(part.operation()));
        registers
            .write_key(set, Write::staged(key, record, unchanged, &before, staged.copy))
            .await?;
        Ok((layout, Some(digests)))
    }

    fn stage_piece<'b>(
        &'b self,
        key: &'b Key,
        before: &'b KeyRead,
        piece: &'b Piece,
        number: u16,
    ) -> LocalBoxFuture<'b, Result<(Staged, PieceDigests)>> {
        Box::pin(async move {
            let _memory = self.of.throttle.admit(self.of.converter, piece.bytes()).await?;
            let mut body = piece.open(self.of.deployment, self.version);
            let staged = self.stage(key, before, (piece.bytes(), number), &mut body).await;
            let (xxh3, staged) = (body.into_hash()?, staged?);
            let md5 = staged.sums.md5;
            Ok((staged, PieceDigests { md5, xxh3 }))
        })
    }

    async fn stage(
        &self,
        key: &Key,
        before: &KeyRead,
        (bytes, part): (u64, u16),
        body: &mut impl Source,
    ) -> Result<Staged> {
        let (home, class) = (&self.of.home, records::class_of(self.version));
        let (stager, operation) = (home.stager(), OperationId(home.runtime().random_u128()));
        let layout = stager.layout(
            operation,
            home.place,
            class,
            Content::uncompressed(bytes, part),
            before,
        )?;
        let mut layout = layout.expect("a piece is not empty");
        if self.pieces.len() > 1 {
            layout = part_groups::adopt(&self.upload().upload, layout);
        }
        stage::stage(&stager, key, operation, layout, body).await
    }

    /// Ends the internal upload once the version is verified or deleted. It frees the parts that are
    /// not `listed` by the version's record.
    pub(super) async fn end_upload(&self, listed: Option<(&Key, &Record)>) -> Result<()> {
        if self.pieces.len() <= 1 {
            return Ok(());
        }
        let (names, home) = (self.upload(), &self.of.home);
        let before = home.registers().read_key(names.place.set, &names.upload).await?;
        if before.live().is_none() {
            return Ok(());
        }
        let kept = match listed {
            Some((key, record)) => home.payload_io().parts_payloads(key, record).await?,
            None => Vec::new(),
        };
        let uploads = self.of.converter.store.uploads();
        uploads.remove_parts(&names, &kept).await?;
        match uploads.end_upload(&names, &before).await {
            Err(Error::Conflict) => Ok(()),
            ended => ended,
        }
    }
}
