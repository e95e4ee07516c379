//! The body of a GET. It streams payloads from the drives, which keep them during the read, or from
//! a tier, and decrypts and decompresses them if needed.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::drive::READ_GRACE_PERIOD;
use basalt_engine::record::{Kind, Layout, PayloadForm, Record};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::units::{Key, OperationId, SetIndex};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, join};

use super::PayloadIo;
use super::layout::Content;
use super::long_reads::LongRead;
use super::minio::{MinioBody, StoredObserver};
use super::prefetch::Prefetched;
use super::read::early::EarlyRequests;
use super::read::{PayloadReader, ReadAdmission};
use super::sharing::Download;
use super::tier::data::{TieredData, TieredDataReader};
use crate::api::Body;
use crate::compression::frames::{FrameReader, Lengths};
use crate::encryption::chunks::{ChunkDecryptor, EncryptedChunks};
use crate::encryption::envelope::ObjectKey;
use crate::error::{EncryptionError, Error, Result};
use crate::format::tier_stub::Stub;
use crate::span::Span;

/// The interval at which a reader renews its request that drives keep its payloads.
const KEEP_AGAIN: Duration = READ_GRACE_PERIOD.checked_div(3).expect("three is not zero");

/// Streams an object: first the bytes already in memory, then each payload. A started read
/// completes even if the object is deleted or overwritten: unless one window holds the whole
/// response, all drives are asked to keep its payloads before the first byte is returned.
pub struct ObjectBody {
    payload_io: PayloadIo,
    key: Key,
    bytes: Option<Bytes>,
    current: Option<PayloadReader>,
    later: VecDeque<(Layout, Span)>,
    prefetched: Prefetched,
    /// When drives were last asked to keep the remaining payloads. `None` before the first read.
    kept: Option<Moment>,
    /// When they last confirmed it.
    confirmed: Option<Moment>,
    listed: Option<LongRead>,
    turn: ReadAdmission,
    /// The operation of the record and the bytes of its object, if they are on the drives.
    wanted: Option<(OperationId, Span)>,
    /// Set if the body may share its reads.
    download: Option<Rc<Download>>,
    /// Set if the payloads are encrypted.
    decryptor: Option<Box<ChunkDecryptor>>,
    /// Follows the decryptor, if a payload is compressed.
    decompressor: Option<Box<FrameReader>>,
    /// Why the index of a compressed payload could not be read.
    failure: Option<Box<Error>>,
    /// Set if the data is on a tier.
    fetching: Option<Box<TieredDataReader>>,
    minio: Option<Box<MinioBody>>,
    /// The shards of the only payload that were requested with the digests.
    pub early: EarlyRequests,
}

impl ObjectBody {
    /// Makes the body reserve read memory as it is read, and wait for it. It may share reads with other downloads.
    pub fn with_admission(mut self) -> Self {
        self.turn.admission = Some(self.payload_io.read_budget().clone());
        if let Some((object, span)) = self.wanted
            && !self.payload_io.is_verifying()
        {
            self.download = Download::register(&self.payload_io, object, span).map(Rc::new);
        }
        self
    }

    /// Bypasses read admission. For copies, which wait for write admission instead.
    #[must_use]
    pub fn without_admission(self) -> Self {
        Self { turn: ReadAdmission::default(), download: None, ..self }
    }

    /// Asks drives to keep all payloads for a later read. Returns whether they are present.
    pub async fn hold(&mut self) -> bool {
        self.kept = Some(self.payload_io.runtime().now());
        self.later.is_empty() && self.minio.is_none() || self.keep().await
    }

    pub fn of(payload_io: &PayloadIo, key: &Key) -> Self {
        Self {
            payload_io: payload_io.clone(),
            key: key.clone(),
            bytes: None,
            current: None,
            later: VecDeque::new(),
            prefetched: Prefetched::default(),
            kept: None,
            confirmed: None,
            listed: None,
            turn: ReadAdmission::default(),
            wanted: None,
            download: None,
            decryptor: None,
            decompressor: None,
            failure: None,
            fetching: None,
            minio: None,
            early: EarlyRequests::default(),
        }
    }

    pub fn in_minio_encoding(self, body: MinioBody) -> Self {
        Self { minio: Some(Box::new(body)), ..self }
    }

    /// Has no effect unless the body is in MinIO's encoding.
    pub fn observe_stored_bytes(&mut self, observer: StoredObserver) {
        if let Some(minio) = &mut self.minio {
            minio.observer = Some(observer);
        }
    }

    /// Uses the memory budget of the body that reads this one.
    pub(super) fn admit_as(&mut self, outer: &ReadAdmission) {
        self.turn.admission.clone_from(&outer.admission);
        self.turn.has_begun |= outer.has_begun;
    }

    pub fn decrypt_with(&mut self, key: ObjectKey) {
        self.decryptor = Some(Box::new(ChunkDecryptor::new(key.cipher)));
    }

    /// Bytes `span` of a payload that was received with its record.
    pub fn in_memory(self, copy: &Bytes, span: Span) -> Self {
        Self { bytes: Some(copy.slice(span.start as usize..span.end as usize)), ..self }
    }

    /// Bytes `span` of an object whose payloads `record` lists, directly or in a manifest.
    pub async fn of_record(
        mut self,
        record: &Record,
        copy: Option<Bytes>,
        span: Span,
    ) -> Result<Self> {
        self.wanted = Some((record.operation(), span));
        let (manifest, listed): (_, Vec<_>);
        let payloads = match record.form() {
            PayloadForm::Manifest => {
                manifest = self.payload_io.cached_manifest(&self.key, &record.payload(0)).await?;
                &manifest.payloads
            }
            _ if record.payloads().any(|layout| layout.is_compressed()) => {
                listed = record.payloads().collect();
                &listed
            }
            _ => return self.on_drives(record.payloads(), copy, record.size(), span),
        };
        let open =
            |body: Self, size, span| body.on_drives(payloads.iter().cloned(), None, size, span);
        if !payloads.iter().any(Layout::is_compressed) {
            return self.on_drives(payloads.iter().cloned(), copy, record.size(), span);
        }
        let contents = Vec::from_iter(payloads.iter().map(Content::of));
        self.decompressing(&contents, record.size(), span, &open).await
    }

    /// Bytes `span` of an object of `size` that has these payloads.
    fn on_drives(
        mut self,
        payloads: impl IntoIterator<Item = Layout>,
        copy: Option<Bytes>,
        size: u64,
        span: Span,
    ) -> Result<Self> {
        let mut start = 0;
        for layout in payloads {
            match (self.select((layout.part, layout.bytes), &mut start, span)?, &copy) {
                (Some(stored), Some(copy)) => self = self.in_memory(copy, stored),
                (Some(stored), None) => self.later.push_back((layout, stored)),
                (None, _) => {}
            }
        }
        self.holding(start, size)
    }

    /// As [`Self::of_record`], for consecutive payloads on a tier. Their boundaries matter only for
    /// decryption and decompression.
    pub async fn on_tier(self, record: &Record, stub: Stub, span: Span) -> Result<Self> {
        let (is_compressed, size) = (stub.is_compressed, record.size());
        let original_bytes = if is_compressed { size } else { 0 };
        let mut payloads =
            vec![Content { bytes: stub.payload_bytes, original_bytes, part: stub.part }];
        let data = TieredData::locate(&self.payload_io, &self.key, record, stub).await;
        if (self.decryptor.is_some() || is_compressed)
            && let Some(manifest) = data.manifest(&self.payload_io).await?
        {
            payloads = manifest.payloads.iter().map(Content::of).collect();
        }
        let open = |body: Self, size, span| body.of_tiered(&data, &payloads, size, span);
        match is_compressed {
            true => self.decompressing(&payloads, size, span, &open).await,
            false => open(self, size, span),
        }
    }

    fn of_tiered(
        mut self,
        data: &TieredData,
        payloads: &[Content],
        size: u64,
        span: Span,
    ) -> Result<Self> {
        let (mut start, mut before, mut all) = (0, 0, None::<Span>);
        for &Content { part, bytes, .. } in payloads {
            if let Some(stored) = self.select((part, bytes), &mut start, span)? {
                let first = all.map_or(before + stored.start, |all| all.start);
                all = Some(Span { start: first, end: before + stored.end });
            }
            before += bytes;
        }
        self.fetching = all.map(|span| Box::new(data.reader(span)));
        self.holding(start, size)
    }

    /// Bytes `span` of an object of `size` with compressed payloads. `open` takes the length of all
    /// payloads after decryption, and a span of that.
    fn decompressing<'a>(
        self,
        payloads: &'a [Content],
        size: u64,
        span: Span,
        open: &'a dyn Fn(Self, u64, Span) -> Result<Self>,
    ) -> LocalBoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let lengths = payloads.iter().map(|payload| self.lengths_of(payload));
            let lengths: Vec<Lengths> = lengths.collect::<Result<_>>()?;
            if lengths.iter().map(|one| one.of_object()).sum::<u64>() != size {
                return Err(Error::Decompression);
            }
            let total = lengths.iter().map(|one| one.stored).sum();
            let (mut reader, mut all) = (Box::<FrameReader>::default(), None::<Span>);
            let (mut start, mut before) = (0, 0);
            for payload in lengths {
                let shifted = |it: Span| Span { start: before + it.start, end: before + it.end };
                let read =
                    async |index| open(self.sibling(), total, shifted(index))?.collect().await;
                let (from, to) = (span.start.max(start), span.end.min(start + payload.of_object()));
                if from < to {
                    let wanted = Span { start: from - start, end: to - start };
                    let section = match payload.locate(wanted, read).await {
                        // The object may have been replaced. Callers check that when a read fails.
                        Err(error @ Error::Unreadable { .. }) => {
                            return Ok(Self { failure: Some(Box::new(error)), ..self });
                        }
                        section => section?,
                    };
                    let stored = shifted(section.stored);
                    all = Some(Span { start: all.unwrap_or(stored).start, end: stored.end });
                    reader.expect(section);
                }
                (start, before) = (start + payload.of_object(), before + payload.stored);
            }
            let body = open(self, total, all.unwrap_or(Span { start: 0, end: 0 }))?;
            Ok(Self { decompressor: Some(reader), ..body })
        })
    }

    fn lengths_of(&self, payload: &Content) -> Result<Lengths> {
        let chunks = || EncryptedChunks::of(payload.part, payload.bytes);
        let stored = match self.decryptor {
            Some(_) => chunks().ok_or(EncryptionError::Altered)?.plain_bytes,
            None => payload.bytes,
        };
        Ok(Lengths { stored, original: payload.original_bytes })
    }

    /// For another read of the same object.
    fn sibling(&self) -> Self {
        let decryptor = self.decryptor.as_ref().map(|it| Box::new(it.with_same_key()));
        Self { decryptor, ..Self::of(&self.payload_io, &self.key) }
    }

    /// All bytes of a short body.
    pub async fn collect(mut self) -> Result<Bytes> {
        let mut all = BytesMut::new();
        while let Some(bytes) = self.next().await? {
            all.extend_from_slice(&bytes);
        }
        Ok(all.freeze())
    }

    /// The range to read of the next payload, given by its part number and length, for `span` of the
    /// object. The payload begins at byte `start` of the object; `start` is advanced to the payload's end.
    fn select(
        &mut self,
        (part, bytes): (u16, u64),
        start: &mut u64,
        span: Span,
    ) -> Result<Option<Span>> {
        let chunks = self
            .decryptor
            .as_ref()
            .map(|_| EncryptedChunks::of(part, bytes).ok_or(EncryptionError::Altered));
        let chunks = chunks.transpose()?;
        let begins = *start;
        *start += chunks.map_or(bytes, |chunks| chunks.plain_bytes);
        let (from, to) = (span.start.max(begins), span.end.min(*start));
        Ok((from < to).then(|| {
            let within = Span { start: from - begins, end: to - begins };
            match self.decryptor.as_mut().zip(chunks) {
                Some((decryptor, chunks)) => decryptor.expect(chunks, within),
                None => within,
            }
        }))
    }

    fn holding(self, bytes: u64, size: u64) -> Result<Self> {
        if self.decryptor.is_some() && bytes != size {
            Err(EncryptionError::Altered.into())
        } else {
            Ok(self)
        }
    }

    /// Asks drives to keep the remaining payloads. Returns whether they are present.
    fn keep(&mut self) -> impl Future<Output = bool> + use<> {
        let (payloads, payload_io) = (Arc::<[_]>::from(self.payloads()), self.payload_io.clone());
        self.listed = Some(payload_io.add_long_read(payloads.clone()));
        async move { payload_io.sets().keep(payloads.iter().cloned()).await }
    }

    /// The payloads that still have unread bytes.
    fn payloads(&self) -> Vec<Layout> {
        if let Some(inner) = self.minio.as_ref().and_then(|minio| minio.payloads()) {
            return inner.payloads();
        }
        let current = self.current.iter().map(|reader| reader.layout().clone());
        current.chain(self.later.iter().map(|(layout, _)| layout.clone())).collect()
    }

    /// Renews the hold on the payloads of a slow reader.
    fn keep_again(&mut self) {
        let now = self.payload_io.runtime().now();
        if self.kept.is_some_and(|kept| now.since(kept) >= KEEP_AGAIN) {
            self.kept = Some(now);
            let keeping = self.keep();
            self.payload_io.runtime().spawn(keeping.map(drop));
        }
    }

    async fn next_decrypted(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(decryptor) = &mut self.decryptor
                && let Some(bytes) = decryptor.next()?
            {
                return Ok(Some(bytes));
            }
            match (self.next_stored().await?, &mut self.decryptor) {
                (Some(stored), Some(decryptor)) => decryptor.push(stored),
                (bytes, _) => return Ok(bytes),
            }
        }
    }

    /// The next bytes of payloads.
    async fn next_stored(&mut self) -> Result<Option<Bytes>> {
        if let Some(bytes) = self.bytes.take().filter(|bytes| !bytes.is_empty()) {
            return Ok(Some(bytes));
        }
        if let Some(fetching) = &mut self.fetching {
            let bytes = Box::pin(fetching.next(&self.payload_io, &self.turn)).await;
            self.turn.has_begun = true;
            return bytes;
        }
        if let Some(minio) = &mut self.minio {
            let bytes = minio.next(&self.payload_io, &self.turn).await;
            self.turn.has_begun = true;
            return bytes;
        }
        self.keep_again();
        loop {
            if let Some(reader) = &mut self.current
                && let Some(bytes) = reader.next().await?
            {
                self.prefetched.extend(reader, &self.later);
                return Ok(Some(bytes));
            }
            if !self.start_next_payload() {
                return Ok(None);
            }
            if self.kept.is_none() {
                return self.first().await;
            }
        }
    }

    /// Replaces the reader that has ended. Returns false after the last payload.
    fn start_next_payload(&mut self) -> bool {
        let ended = self.current.take();
        let Some((layout, span)) = self.later.pop_front() else { return false };
        let reader = self.current.insert(match (self.prefetched.pop(), ended) {
            (Some(reader), _) => reader,
            (None, Some(ended)) => ended.successor(layout, span),
            (None, None) => {
                let (payload_io, key) = (self.payload_io.clone(), self.key.clone());
                PayloadReader::new(payload_io, key, layout, span, self.turn.clone())
                    .of_download(self.download.clone())
                    .continuing(std::mem::take(&mut self.early))
            }
        });
        if !self.later.is_empty() {
            reader.prefetch(true);
            self.prefetched.extend(reader, &self.later);
        }
        true
    }

    /// The first bytes of the first payload, provided that all other payloads are present too.
    async fn first(&mut self) -> Result<Option<Bytes>> {
        self.kept = Some(self.payload_io.runtime().now());
        let is_long = !self.later.is_empty()
            || self.current.as_ref().is_some_and(PayloadReader::has_several_windows);
        let keeping = match is_long {
            true => Either::Right(self.keep()),
            false => Either::Left(std::future::ready(true)),
        };
        let Some(reader) = &mut self.current else { return Ok(None) };
        let set = SetIndex(reader.layout().set);
        let (first, are_kept) = join(reader.next(), keeping).await;
        let first = first?;
        let needs_keeping = !is_long && reader.needs_keeping();
        let are_kept = are_kept && (!needs_keeping || self.keep().await);
        if are_kept { Ok(first) } else { Err(Error::Unreadable { set, short_by: 1 }) }
    }
}

impl PayloadIo {
    /// The bytes of a record that is neither encrypted nor tiered, such as a system value.
    pub async fn plain_body(
        &self,
        key: &Key,
        record: &Record,
        copy: Option<Bytes>,
        span: Span,
    ) -> Result<ObjectBody> {
        let body = ObjectBody::of(self, key);
        match copy {
            Some(copy) => Ok(body.in_memory(&copy, span)),
            None => body.of_record(record, None, span).await,
        }
    }
}

impl Body for ObjectBody {
    async fn release(&mut self) -> bool {
        if let Some(decryptor) = &mut self.decryptor {
            decryptor.detach_input();
        }
        if let Some(decompressor) = &mut self.decompressor {
            decompressor.detach_input();
        }
        if let Some(minio) = &mut self.minio {
            return minio.release().await;
        }
        if let Some(fetching) = &mut self.fetching {
            fetching.release();
            return true;
        }
        let now = self.payload_io.runtime().now();
        if self.confirmed.is_none_or(|confirmed| now.since(confirmed) >= KEEP_AGAIN) {
            // Drives do not keep a payload that was read to its end, so memory may have the last copy.
            if !self.keep().await {
                return false;
            }
            (self.kept, self.confirmed) = (Some(now), Some(now));
        }
        self.prefetched = Prefetched::default();
        self.current.as_mut().map(PayloadReader::release).is_some()
    }

    fn keep_alive(&self) -> Option<Box<dyn Fn()>> {
        let (payload_io, payloads) = (self.payload_io.clone(), self.payloads());
        let keep = move || {
            let (runtime, payload_io, payloads) =
                (payload_io.runtime(), payload_io.clone(), payloads.clone());
            runtime.spawn(async move {
                payload_io.sets().keep(payloads.into_iter()).await;
            });
        };
        Some(Box::new(keep))
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        if let Some(failure) = &self.failure {
            return Err(Error::clone(failure));
        }
        loop {
            if let Some(decompressor) = &mut self.decompressor
                && let Some(bytes) = decompressor.next()?
            {
                // One read may decode to gigabytes, and a fast client never makes this task wait.
                if decompressor.has_input() {
                    self.payload_io.runtime().sleep(Duration::ZERO).await;
                }
                return Ok(Some(bytes));
            }
            match (self.next_decrypted().await?, &mut self.decompressor) {
                (Some(stored), Some(decompressor)) => decompressor.push(stored),
                (None, Some(decompressor)) => return decompressor.end().map(|()| None),
                (bytes, None) => return Ok(bytes),
            }
        }
    }
}

/// Fails if the version is lost.
pub fn refuse_lost(set: SetIndex, record: &Record) -> Result<()> {
    match record.kind() {
        Kind::Lost => Err(Error::Lost { set, version: record.version() }),
        _ => Ok(()),
    }
}
