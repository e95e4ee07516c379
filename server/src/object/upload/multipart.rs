//! Multipart uploads. The upload id is a register of its own, next to the object's key on the same
//! set: open, then completing or gone, then completed. Each part is a register too, so parts are
//! independent and the last writer of a part number wins.
//!
//! Completing stores the operation id and what the object will be, before the object's record is
//! proposed: whoever finds an upload in that state can finish it, and a repeated completion gets the
//! same answer. Payloads are not moved: the object's record (or its manifest) names the parts'
//! payloads, and the parts' keys then get records that say "relocated", which release without freeing.

use std::collections::BTreeSet;

use basalt_engine::record::{
    Annex, Etag, Fields, Kind, Layout, PAYLOADS_INLINE_MAX, PayloadForm, Record,
};
use basalt_engine::request::Certificate;
use basalt_engine::seam::Runtime;
use basalt_engine::units::{Key, OperationId, PayloadId, Slot, VersionId};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use futures_util::future::join_all;

use super::shown::{Part, Shown};
use super::{State, Upload, UploadPlace, binding, bound_to, family, id_text, new_id};
use crate::object::api::{
    Algorithm, Checksum, Claims, Condition, NewUpload, PartName, Source, StorageClass, UploadInfo,
    Versioning, Written,
};
use crate::object::bucket::encryption::DefaultEncryption;
use crate::object::bucket::quota::replaced_bytes;
use crate::object::encryption::envelope::{Envelope, ObjectKey};
use crate::object::encryption::{envelope_of, enveloped};
use crate::object::error::{Error, Result};
use crate::object::key::head::KeyRead;
use crate::object::key::register::Write;
use crate::object::key::slot::Winner;
use crate::object::list::Range;
use crate::object::metadata::{
    decode_checksums, decode_metadata, encode_checksums, encode_checksums_and_parts,
    encode_metadata,
};
use crate::object::payload::manifest;
use crate::object::payload::stage;
use crate::object::put::shown_name;
use crate::object::repair::lost::refuse_lost;
use crate::object::replication::{note_completed, upload_attributes};
use crate::object::store::Store;
use crate::object::version::{is_null, must_be_kept};

/// S3's smallest part, the last one excepted.
pub const PART_BYTES_MIN: u64 = 5 << 20;
/// S3's highest part number.
pub const PART_NUMBER_MAX: u32 = 10_000;
/// Races against other writers of the object, or of the upload, that are lost before it is given up for now.
const RACES_MAX: usize = 64;
/// Part keys that are cleaned up at the same time.
const CLEANUPS_IN_FLIGHT: usize = 32;

/// What the parts of an upload become.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    /// An object in parts, if these claims hold of it.
    InParts(&'a Claims),
    /// The object that a single PUT of all their bytes would have made.
    Whole { md5: [u8; 16], checksums: &'a [Checksum] },
}

impl<M: Mailbox, R: Runtime> Store<M, R> {
    /// Returns the upload id (text for clients).
    pub async fn create_upload(&self, bucket: &str, key: &Bytes, new: NewUpload) -> Result<String> {
        Ok(self.begin_upload(bucket, key, new).await?.0)
    }

    /// As [`Self::create_upload`], and the envelope where the object will be encrypted.
    pub async fn begin_upload(
        &self,
        bucket: &str,
        key: &Bytes,
        new: NewUpload,
    ) -> Result<(String, Option<Envelope>)> {
        let id = new_id(self.runtime().wall().0, self.runtime().random_u128());
        let (store, names) = self.upload_place(bucket, key, id).await?;
        let attributes = upload_attributes(encode_metadata(&new.metadata, &new.tags), new.original);
        let NewUpload { class, checksum, protection, .. } = new;
        let absent = store.read_key(names.place.set, &names.upload).await?;
        if checksum.is_some_and(|checksum| checksum.algorithm > Algorithm::Sha256) {
            store.require_upgraded(names.place.set, "an upload with that checksum")?;
        }
        let wanted = self.wanted(names.encryption.as_ref().map(DefaultEncryption::asked));
        let envelope = self.new_key(names.place.set, wanted).await?.map(|key| key.envelope);
        let annex = enveloped(
            Annex { protection, given_id: new.original, ..Annex::default() },
            envelope.as_ref(),
        );
        store.admit_annex(names.place.set, &annex, names.versioning)?;
        let upload =
            Upload { state: State::Open, class, checksum, attributes, protection, envelope };
        let record = store.upload_record(&upload);
        let write = Write::staged(names.upload, record, Condition::Absent, &absent, None);
        store.write_key(names.place.set, write).await?;
        Ok((id_text(id), upload.envelope))
    }

    /// What is known of an upload that has not ended.
    pub async fn upload(&self, bucket: &str, key: &Bytes, id: &str) -> Result<UploadInfo> {
        let (store, names) = self.upload_named(bucket, key, id).await?;
        let upload = store.visible_upload(&names).await?;
        Ok(UploadInfo { key: key.clone(), checksum: upload.checksum, class: upload.class })
    }

    pub async fn put_part(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
        number: u32,
        size: u64,
        body: &mut impl Source,
    ) -> Result<Written> {
        assert!((1..=PART_NUMBER_MAX).contains(&number), "checked by the caller");
        let (store, names) = self.upload_named(bucket, key, id).await?;
        let (_, upload) = store.open_upload(&names).await?;
        self.check_key(upload.envelope.as_ref())?;
        let object_key = match &upload.envelope {
            Some(envelope) => Some(self.key_in(envelope).await?),
            None => None,
        };
        // Parts count once they are an object; what could never be one is refused at once.
        let _room = store.claim_room(names.quota, size).await?;
        let part = names.part(number);
        let before = store.read_key(names.place.set, &part).await?;
        let operation = OperationId(store.runtime().random_u128());
        let part_number = u16::try_from(number).expect("checked above");
        let bytes = ObjectKey::payload_bytes(object_key.as_ref(), size);
        let layout =
            store.layout(operation, names.place, upload.class, bytes, part_number, &before)?;
        let layout = layout.map(|layout| family::adopt(&names.upload, layout));
        let staged =
            store.stage_body((&part, operation), layout, object_key.as_ref(), body).await?;
        let fields = Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: upload.class as u8,
            incarnation: names.incarnation,
            lineage: None,
            modified_ms: store.runtime().wall().0,
            size,
            etag: Etag { md5: staged.sums.md5, parts: 0 },
            form: if staged.layout.is_some() { PayloadForm::Inline } else { PayloadForm::None },
            payloads: staged.layout.into_iter().collect(),
            checksums: encode_checksums(&staged.checksums),
            metadata: Bytes::new(),
            annex: Annex { transform: upload.transform(), ..Annex::default() },
        };
        let record = Record::encode(&fields);
        let write = Write::staged(part.clone(), record, Condition::None, &before, staged.copy);
        store.write_key(names.place.set, write).await?;
        // A part that arrives after the end is swept by whoever brought it.
        if let Err(gone) = store.open_upload(&names).await {
            store.remove_part(&names, &part, Kind::Tombstone).await?;
            return Err(gone);
        }
        let checksums = staged.checksums;
        let Fields { etag, version, modified_ms, .. } = fields;
        let (tags, envelope) = (Vec::new(), upload.envelope);
        Ok(Written { etag, version, name: None, checksums, size, modified_ms, tags, envelope })
    }

    /// `claims` is what the request states of the whole object, checked against the result. Whoever meets
    /// another completion, or an abort, answers what became of the upload.
    pub async fn complete_upload(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
        parts: &[PartName],
        condition: Condition,
        claims: &Claims,
    ) -> Result<Written> {
        self.end_in(bucket, key, id, parts, condition, Outcome::InParts(claims)).await
    }

    /// Completes an upload, whose parts become `outcome`.
    pub(super) async fn end_in(
        &self,
        bucket: &str,
        key: &Bytes,
        id: &str,
        parts: &[PartName],
        condition: Condition,
        outcome: Outcome<'_>,
    ) -> Result<Written> {
        let (store, names) = self.upload_named(bucket, key, id).await?;
        for _ in 0..RACES_MAX {
            match store.complete_as_it_is(&names, parts, &condition, outcome).await {
                Err(Error::Conflict) => {}
                outcome => return outcome,
            }
        }
        Err(Error::Busy)
    }

    /// Completes an upload from the state that it is in; a conflict where somebody else changes that.
    async fn complete_as_it_is(
        &self,
        names: &UploadPlace,
        parts: &[PartName],
        condition: &Condition,
        outcome: Outcome<'_>,
    ) -> Result<Written> {
        let (before, mut upload) = self.upload_value(names).await?;
        let mut room = None;
        let (record, base) = match &upload.state {
            State::Completed(record, slot) => return Ok(written(record, *slot)),
            State::Completing(record, base) => (record.clone(), *base),
            State::Open => {
                let chosen = match self.chosen_parts(names, &upload, parts).await {
                    Ok(chosen) => chosen,
                    Err(error) => {
                        // Who completes or aborts an upload removes its parts.
                        let (now, _) = self.upload_value(names).await?;
                        let is_same = now.certificate() == before.certificate();
                        return Err(if is_same { error } else { Error::Conflict });
                    }
                };
                let head = self.read_key(names.place.set, &names.object).await?;
                self.check_condition(names.place.set, &names.object, &head, condition).await?;
                let replaced = replaced_bytes(names.versioning, head.live());
                let bytes = chosen.iter().map(|part| part.record.size()).sum::<u64>();
                let at = (names.place.set, &names.object);
                let twin = self.twin_of_upload(at, &head, upload.attributes.clone(), bytes);
                if let Some((slot, twin)) = twin.await? {
                    self.end_upload(names, &before).await?;
                    self.remove_parts(names, &[]).await?;
                    return Ok(written(&twin, slot));
                }
                room = self.claim_room(names.quota, bytes.saturating_sub(replaced)).await?;
                let record = self.assemble(names, &upload, &chosen, outcome).await?;
                let record =
                    Record::encode(&self.following(at, &head, names.versioning, &record).await?);
                let base = binding(&names.object, &head);
                upload.state = State::Completing(record.clone(), base);
                self.write_upload(names, &before, &upload).await?;
                (record, base)
            }
        };
        let condition = Some(condition.clone());
        let written = self.finish_completion(names, upload, record, base, condition).await?;
        if let Some(room) = room {
            room.written();
        }
        Ok(written)
    }

    /// Ends an upload. One that is being completed is finished first: whoever is told that there is no upload finds
    /// its object.
    pub async fn abort_upload(&self, bucket: &str, key: &Bytes, id: &str) -> Result<()> {
        let (store, names) = self.upload_named(bucket, key, id).await?;
        for _ in 0..RACES_MAX {
            let (before, upload) = store.upload_value(&names).await?;
            let ended = match upload.state.clone() {
                State::Open => store.end_upload(&names, &before).await,
                State::Completing(record, base) => {
                    match store.finish_completion(&names, upload, record, base, None).await {
                        Ok(_) => return Err(Error::NoSuchUpload),
                        // Another write had come between, and so it ended without an object.
                        Err(Error::NoSuchUpload) => return Ok(()),
                        Err(error) => Err(error),
                    }
                }
                State::Completed(..) => return Err(Error::NoSuchUpload),
            };
            match ended {
                // Somebody completes it, or aborted it as well.
                Err(Error::Conflict) => {}
                Err(error) => return Err(error),
                Ok(()) => return store.remove_parts(&names, &[]).await,
            }
        }
        Err(Error::Busy)
    }

    /// From "completing" decided to the object visible, the upload completed, and the parts' keys
    /// cleaned up. Every step may be repeated. Where another write won the slot that the record was
    /// bound to, it is bound to the next one if `condition` holds there; without a condition nobody
    /// waits for it, and the upload ends.
    pub(in crate::object) async fn finish_completion(
        &self,
        names: &UploadPlace,
        mut upload: Upload,
        mut record: Record,
        mut base: Option<Certificate>,
        condition: Option<Condition>,
    ) -> Result<Written> {
        let set = names.place.set;
        let mut overwritten = false;
        let mut attempts = 0..RACES_MAX;
        let slot = loop {
            attempts.next().ok_or(Error::Busy)?;
            let head = self.read_key(set, &names.object).await?;
            let (slot, proof) = bound_to(base);
            // By version: tags may have been set on it since.
            if head.live().is_some_and(|live| live.version() == record.version()) {
                // Whoever had it decided may not have lived to count its shards.
                if !self.may_be_acknowledged(&record).await {
                    let action = "acknowledge the completed upload";
                    return Err(Error::Unavailable { set, action, short_by: 1 });
                }
                break slot;
            }
            if head.next_slot(&names.object) == slot {
                if !self.is_within_reach(&record).await {
                    return Err(Error::Unreadable { set, short_by: 1 });
                }
                let is_null = is_null(&record);
                // The bucket keeps versions since it was bound: what it follows has to be kept.
                let ends_what_is_kept = is_null
                    && names.versioning == Versioning::Enabled
                    && head.head().is_some_and(|(_, head)| must_be_kept(head, false));
                if ends_what_is_kept {
                    let condition = condition.as_ref().unwrap_or(&Condition::None);
                    (upload, record) = self.complete_anew(names, upload, &head, condition).await?;
                    base = binding(&names.object, &head);
                    continue;
                }
                if record.lineage().is_some() {
                    self.make_way(set, &names.object, &head, is_null).await?;
                }
                let write = Write::shared(names.object.clone(), record.clone(), &head);
                match self.write_key(set, write).await {
                    Ok(()) if record.lineage().is_some() && is_null => {
                        self.end_replaced_null_in_background(set, names.object.clone(), slot);
                        break slot;
                    }
                    Ok(()) => break slot,
                    // Somebody else won the slot, or finished this very completion.
                    Err(Error::Busy) => continue,
                    Err(error) => return Err(error),
                }
            }
            match self.winner(set, &names.object, slot, proof).await? {
                Winner::Is(winner) if winner == record.operation() => {
                    overwritten = true;
                    break slot;
                }
                Winner::Nobody if head.next_slot(&names.object) < slot => return Err(Error::Busy),
                // Nobody: its generation is over. The key is not purged while its upload is being completed.
                winner @ (Winner::Is(_) | Winner::Nobody) => {
                    let is_untouched = winner == Winner::Nobody && head.slot() <= slot;
                    let Some(condition) =
                        condition.as_ref().or(is_untouched.then_some(&Condition::Absent))
                    else {
                        self.give_up_completion(names, &upload).await?;
                        return Err(Error::NoSuchUpload);
                    };
                    (upload, record) = self.complete_anew(names, upload, &head, condition).await?;
                    base = binding(&names.object, &head);
                }
                Winner::Forgotten => {
                    self.give_up_completion(names, &upload).await?;
                    return Err(Error::unknown(set));
                }
            }
        };
        let (before, _) = self.upload_value(names).await?;
        let completed = Upload { state: State::Completed(record.clone(), slot), ..upload };
        self.write_upload(names, &before, &completed).await?;
        let gone = overwritten && !self.is_there(set, &names.object, slot, &record).await?;
        let kept = match gone {
            true => Vec::new(),
            false => self.parts_payloads(&names.object, &record).await?,
        };
        self.remove_parts(names, &kept).await?;
        Ok(written(&record, slot))
    }

    /// Another write won the slot that the record was bound to: a new one takes its place, for the slot
    /// after `head`.
    async fn complete_anew(
        &self,
        names: &UploadPlace,
        upload: Upload,
        head: &KeyRead,
        condition: &Condition,
    ) -> Result<(Upload, Record)> {
        let (before, present) = self.upload_value(names).await?;
        if present.state != upload.state {
            return Err(Error::Conflict);
        }
        let State::Completing(record, _) = &upload.state else {
            unreachable!("only what is being completed is completed anew");
        };
        let set = names.place.set;
        let allowed = match self.check_condition(set, &names.object, head, condition).await {
            Ok(()) => self.following((set, &names.object), head, names.versioning, record).await,
            Err(error) => Err(error),
        };
        if let Err(failed @ (Error::PreconditionFailed | Error::NoSuchKey)) = allowed {
            // The upload is open again, its parts intact.
            self.write_upload(names, &before, &Upload { state: State::Open, ..upload }).await?;
            return Err(failed);
        }
        let fields = allowed?;
        let operation = OperationId(self.runtime().random_u128());
        let version = VersionId(operation.0);
        let record = Record::encode(&Fields { operation, version, ..fields });
        let state = State::Completing(record.clone(), binding(&names.object, head));
        let upload = Upload { state, ..upload };
        self.write_upload(names, &before, &upload).await?;
        Ok((upload, record))
    }

    /// The upload ends, whatever became of the completion that `seen` tells of. One that took its place
    /// meanwhile goes on.
    async fn give_up_completion(&self, names: &UploadPlace, seen: &Upload) -> Result<()> {
        let (before, present) = self.upload_value(names).await?;
        if present.state != seen.state {
            return Err(Error::Conflict);
        }
        self.end_upload(names, &before).await?;
        self.remove_parts(names, &[]).await
    }

    /// The payloads of the parts that make the object of `record`.
    pub(in crate::object) async fn parts_payloads(
        &self,
        key: &Key,
        record: &Record,
    ) -> Result<Vec<Layout>> {
        match record.form() {
            PayloadForm::None => Ok(Vec::new()),
            PayloadForm::Inline => Ok(record.payloads().collect()),
            PayloadForm::Manifest => self.manifest(key, &record.payload(0)).await,
        }
    }

    /// The records of the parts that a completion names, checked against what it says of them.
    async fn chosen_parts(
        &self,
        names: &UploadPlace,
        upload: &Upload,
        parts: &[PartName],
    ) -> Result<Vec<Part>> {
        if parts.windows(2).any(|two| two[0].number >= two[1].number) {
            return Err(Error::InvalidPartOrder);
        }
        let mut stored = std::collections::BTreeMap::new();
        self.take_over_all(names.place.set, &names.parts).await?;
        let mut range = Range::all(names.place.set, names.parts.clone());
        while let Some((key, record)) = range.next(self).await? {
            stored.insert(names.part_number(&key), record);
        }
        let mut chosen = Vec::with_capacity(parts.len());
        for (index, part) in parts.iter().enumerate() {
            let invalid = Error::InvalidPart { number: part.number };
            let record = stored.remove(&part.number).ok_or(invalid.clone())?;
            refuse_lost(names.place.set, &record)?;
            if record.etag().to_string() != part.etag
                || record.annex().transform != upload.transform()
            {
                return Err(invalid);
            }
            let kept = decode_checksums(record.checksums()).unwrap_or_default();
            let differs = |said: &Checksum| {
                kept.iter().any(|kept| kept.algorithm == said.algorithm && kept.value != said.value)
            };
            if part.checksums.iter().any(differs) {
                return Err(invalid);
            }
            // Of an upload that was begun with an algorithm each part has that one's checksum, and no other.
            let is_other = |said: &&Checksum| {
                upload.checksum.is_some_and(|kind| kind.algorithm != said.algorithm)
            };
            if let Some(said) = part.checksums.iter().find(is_other) {
                let name = said.algorithm.name();
                return Err(Error::PartWithoutChecksum { number: part.number, name });
            }
            let last = index + 1 == parts.len();
            if !last && record.size() < self.part_bytes_min() {
                let (bytes, bytes_min) = (record.size(), self.part_bytes_min());
                return Err(Error::PartTooSmall { number: part.number, bytes, bytes_min });
            }
            chosen.push(Part { number: part.number, record });
        }
        Ok(chosen)
    }

    /// The record of the object that the parts make.
    async fn assemble(
        &self,
        names: &UploadPlace,
        upload: &Upload,
        parts: &[Part],
        outcome: Outcome<'_>,
    ) -> Result<Record> {
        let operation = OperationId(self.runtime().random_u128());
        let size = parts.iter().map(|part| part.record.size()).sum();
        let Shown { etag, checksums, table } = match outcome {
            Outcome::InParts(claims) => Shown::in_parts(upload, parts, size, claims)?,
            Outcome::Whole { md5, checksums } => Shown::whole(upload, parts, md5, checksums),
        };
        let mut payloads = Vec::new();
        for part in parts {
            let number = u16::try_from(part.number).expect("part numbers are checked");
            payloads.extend(part.record.payloads().map(|layout| Layout { part: number, ..layout }));
        }
        let (form, payloads) = match payloads.len() {
            0 => (PayloadForm::None, payloads),
            1..=PAYLOADS_INLINE_MAX => (PayloadForm::Inline, payloads),
            _ => {
                let table = table.clone().unwrap_or_default();
                let bytes = manifest::encode(&payloads, &table);
                (PayloadForm::Manifest, vec![self.put_manifest(names, operation, bytes).await?])
            }
        };
        let checksums = match table.filter(|_| form != PayloadForm::Manifest) {
            None => encode_checksums(&checksums),
            Some(table) => encode_checksums_and_parts(&checksums, &table),
        };
        let modified_ms = self.runtime().wall().0;
        let protection = names.lock.protection(upload.protection, modified_ms);
        let annex = enveloped(Annex { protection, ..Annex::default() }, upload.envelope.as_ref());
        let mut fields = Fields {
            operation,
            version: VersionId(operation.0),
            kind: Kind::Data,
            class: upload.class as u8,
            incarnation: names.incarnation,
            lineage: None,
            modified_ms,
            size,
            etag,
            form,
            payloads,
            checksums,
            metadata: upload.attributes.clone(),
            annex,
        };
        let original_ms = match outcome {
            Outcome::InParts(claims) => claims.original_ms,
            Outcome::Whole { .. } => None,
        };
        note_completed(
            &mut fields,
            original_ms,
            names.replication.as_deref(),
            names.object.name(),
        )?;
        self.admit_annex(names.place.set, &fields.annex, names.versioning)?;
        Ok(Record::encode(&fields))
    }

    /// Stages a manifest under the upload's key, which keeps it until the object's record names it.
    async fn put_manifest(
        &self,
        names: &UploadPlace,
        operation: OperationId,
        bytes: Bytes,
    ) -> Result<Layout> {
        let seen = self.read_key(names.place.set, &names.object).await?;
        let class = StorageClass::Standard;
        let layout = self.layout(operation, names.place, class, bytes.len() as u64, 0, &seen)?;
        let layout = family::adopt(&names.upload, layout.expect("a manifest is not empty"));
        assert!(!layout.is_co_staged(), "a manifest is long enough");
        let mut body = stage::Whole::new(bytes);
        let staged = stage::stage(self, &names.upload, operation, layout, &mut body).await?;
        Ok(staged.layout.expect("a manifest is not empty"))
    }

    /// Ends the parts' keys: those whose payloads are in `kept` release them, the others free them.
    pub(in crate::object) async fn remove_parts(
        &self,
        names: &UploadPlace,
        kept: &[Layout],
    ) -> Result<()> {
        let kept: BTreeSet<PayloadId> = kept.iter().map(|layout| layout.payload).collect();
        self.end_parts(names, |payload| kept.contains(&payload)).await
    }

    /// As [`Self::remove_parts`], with those kept that `is_kept` says.
    pub(in crate::object) async fn end_parts(
        &self,
        names: &UploadPlace,
        is_kept: impl Fn(PayloadId) -> bool,
    ) -> Result<()> {
        let mut parts = Vec::new();
        self.take_over_all(names.place.set, &names.parts).await?;
        let mut range = Range::all(names.place.set, names.parts.clone());
        while let Some((key, record)) = range.next(self).await? {
            let relocated = record.payloads().any(|layout| is_kept(layout.payload));
            parts.push((key, if relocated { Kind::Relocated } else { Kind::Tombstone }));
        }
        for parts in parts.chunks(CLEANUPS_IN_FLIGHT) {
            let removals = parts.iter().map(|(key, kind)| self.remove_part(names, key, *kind));
            join_all(removals).await.into_iter().collect::<Result<Vec<()>>>()?;
        }
        Ok(())
    }

    async fn remove_part(&self, names: &UploadPlace, part: &Key, kind: Kind) -> Result<()> {
        let before = self.read_key(names.place.set, part).await?;
        if before.live().is_none() {
            return Ok(());
        }
        let record = Record::encode(&Fields { kind, ..self.tombstone().fields() });
        let write = Write::tombstone(part.clone(), record, Condition::None, &before);
        self.write_key(names.place.set, write).await
    }
}

fn written(record: &Record, slot: Slot) -> Written {
    Written {
        etag: record.etag(),
        version: record.version(),
        name: shown_name(slot, record),
        checksums: decode_checksums(record.checksums()).unwrap_or_default(),
        size: record.size(),
        modified_ms: record.modified_ms(),
        tags: decode_metadata(record.metadata()).unwrap_or_default().1,
        envelope: envelope_of(&record.annex()).unwrap_or_default(),
    }
}
