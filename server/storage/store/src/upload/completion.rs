//! Completes a multipart upload. The operation id and the object's description are stored before
//! the object's record is proposed.
//!
//! Invariant: any caller that finds an upload in that state can finish it, and a repeated
//! completion gets the same response. From that state on, a failure therefore has an unknown outcome.

use basalt_engine::record::{Fields, Record};
use basalt_engine::request::Certificate;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{OperationId, Slot, VersionId};
use basalt_net::effect::{Effect, Intent};
use basalt_sets::api::{CompletionClaims, Condition, PartName, Versioning, Written};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::envelope::envelope_of;
use basalt_sets::format::metadata::{decode_checksums, decode_metadata};
use basalt_sets::format::upload::{State, Upload};
use basalt_sets::preview::Expected;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::slot::Winner;
use basalt_sets::register::write::Write;
use basalt_sets::version::{is_null, must_be_kept};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::assembly::Outcome;
use super::{UploadLocation, Uploads, binding, bound_to};
use crate::bucket::quota::replaced_bytes;
use crate::object::put::response_version;
use crate::object::routed::WritableKey;

/// How many races against other writers of the object or the upload may be lost before the request fails.
pub(super) const RACES_MAX: usize = 64;

impl Uploads {
    /// Completes an upload and checks `claims` against the result. After a race with another
    /// completion or an abort, it returns the upload's actual outcome.
    pub fn complete<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        id: &'a str,
        parts: &'a [PartName],
        condition: Condition,
        claims: &'a CompletionClaims,
    ) -> LocalBoxFuture<'a, Result<Written>> {
        Box::pin(async move {
            self.end_in(bucket, key, id, parts, condition, Outcome::InParts(claims)).await
        })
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
        let begun = self.runtime().now();
        let (mut home, mut names) = self.upload_to_complete(bucket, key, id).await?;
        // Only the commit decides a version ID or a condition.
        if let Some(preview) = self.preview()
            && names.versioning != Versioning::Enabled
            && condition == Condition::None
            && matches!(outcome, Outcome::InParts(_))
        {
            preview.offer(Expected::default());
        }
        if self.minio().is_attached() {
            self.copy_minio_parts((bucket, key, id), parts).await?;
        }
        let mut effect = Effect::NotDone;
        let attempts = async {
            for _ in 0..RACES_MAX {
                let routed = self.with_scope(home.objects().scope());
                let at = (&home, &names);
                match routed.complete_as_it_is(at, parts, &condition, outcome, &mut effect).await {
                    Err(Error::Conflict) => {}
                    Err(Error::Moved) => {
                        (home, names) = self.upload_to_complete(bucket, key, id).await?
                    }
                    outcome => return outcome,
                }
            }
            Err(Error::Busy)
        };
        let completed = attempts.await;
        self.replication_queue().catch_up_behind_write(bucket, names.revision, begun);
        completed.map_err(|error| error.reported(effect, names.place.set))
    }

    /// Completes an upload from its current state. Fails with a conflict if another request changes that state.
    async fn complete_as_it_is(
        &self,
        (home, names): (&WritableKey, &UploadLocation),
        parts: &[PartName],
        condition: &Condition,
        outcome: Outcome<'_>,
        effect: &mut Effect,
    ) -> Result<Written> {
        let (before, mut upload) = self.upload_value(names).await?;
        let mut room = None;
        let (record, base) = match &upload.state {
            State::Completed(record, slot) => return Ok(written(record, *slot)),
            State::Completing(record, base) => {
                *effect = effect.after(Intent::Found);
                (record.clone(), *base)
            }
            State::Open => {
                *effect = effect.after(Intent::Withdrawn);
                let chosen = match self.chosen_parts(names, &upload, parts).await {
                    Ok(chosen) => chosen,
                    Err(error) => {
                        // Completing or aborting an upload removes its parts.
                        let (now, _) = self.upload_value(names).await?;
                        let is_same = now.certificate() == before.certificate();
                        return Err(if is_same { error } else { Error::Conflict });
                    }
                };
                let head = home.registers().read_key(names.place.set, &names.object).await?;
                home.registers()
                    .secure_condition(names.place.set, &names.object, &head, condition)
                    .await?;
                let replaced = replaced_bytes(names.versioning, head.live());
                let bytes = chosen.iter().map(|part| part.record.size()).sum::<u64>();
                let at = (names.place.set, &names.object);
                let twin =
                    home.objects().twin_of_upload(at, &head, upload.attributes.clone(), bytes);
                if let Some((slot, twin)) = twin.await? {
                    self.end_upload(names, &before).await?;
                    leave_to_sweep(names, self.remove_parts(names, &[]).await);
                    return match outcome {
                        Outcome::InParts(_) => Ok(written(&twin, slot)),
                        // As a single PUT, whose caller then merges the attributes.
                        Outcome::Whole { .. } => Err(Error::PreconditionFailed),
                    };
                }
                room = self
                    .buckets()
                    .reserve_quota(names.quota, bytes.saturating_sub(replaced))
                    .await?;
                let record = self.assemble(names, &upload, &chosen, outcome).await?;
                let record = Record::encode(
                    &self
                        .registers()
                        .next_version_fields(at, &head, names.versioning, &record)
                        .await?,
                );
                let base = binding(&names.object, &head);
                upload.state = State::Completing(record.clone(), base);
                let stored = self.write_upload(names, &before, &upload).await;
                let written = stored.as_ref().map_or_else(Error::effect, |()| Effect::Done);
                *effect = effect.after(Intent::Written(written));
                stored.map(|()| (record, base))?
            }
        };
        let condition = Some(condition.clone());
        let written = self.finish(names, (upload, record, base), condition, effect).await?;
        if let Some(room) = room {
            room.written();
        }
        Ok(written)
    }

    /// Continues after "completing" is decided: makes the object visible, marks the upload as
    /// completed, and cleans up the parts' keys. Every step may be repeated. If another write won
    /// the slot that the record was bound to, it is bound to the next one if `condition` holds
    /// there. Without a condition no client is waiting, and the upload ends.
    pub async fn finish_completion(
        &self,
        names: &UploadLocation,
        upload: Upload,
        record: Record,
        base: Option<Certificate>,
        condition: Option<Condition>,
    ) -> Result<Written> {
        self.finish(names, (upload, record, base), condition, &mut Effect::Unknown).await
    }

    async fn finish(
        &self,
        names: &UploadLocation,
        (mut upload, mut record, mut base): (Upload, Record, Option<Certificate>),
        condition: Option<Condition>,
        effect: &mut Effect,
    ) -> Result<Written> {
        let set = names.place.set;
        let (registers, mut overwritten) = (self.registers(), false);
        let mut turn = registers.turn(set, &names.object);
        let mut attempts = 0..RACES_MAX;
        let slot = loop {
            attempts.next().ok_or(Error::Busy)?;
            let head = self.registers().read_key(set, &names.object).await?;
            let (slot, proof) = bound_to(base);
            // Compare version ids, because tagging may have rewritten the record since.
            if head.live().is_some_and(|live| live.version() == record.version()) {
                // The writer that decided it may have crashed before counting its shards.
                if !registers.may_acknowledge(set, &names.object, (slot, &record), false).await {
                    let action = "acknowledge the completed upload";
                    return Err(Error::Unavailable { set, action, short_by: 1 });
                }
                break slot;
            }
            if head.next_slot(&names.object) == slot {
                if !self.sets().is_within_reach(&record).await {
                    return Err(Error::Unreadable { set, short_by: 1 });
                }
                let is_null = is_null(&record);
                // Versioning was enabled after the record was bound, so the preceding version has to be kept.
                let ends_what_is_kept = is_null
                    && names.versioning == Versioning::Enabled
                    && head.head().is_some_and(|(_, head)| must_be_kept(head, false));
                let is_locked = is_null
                    && self
                        .registers()
                        .versioning_after(&names.object, &head, Versioning::Suspended)
                        .await?
                        == Versioning::Enabled;
                if ends_what_is_kept || is_locked {
                    let condition = condition.as_ref().unwrap_or(&Condition::None);
                    (upload, record) =
                        self.retry_completion(names, upload, &head, condition, effect).await?;
                    base = binding(&names.object, &head);
                    continue;
                }
                if record.lineage().is_some() {
                    self.registers().preserve_head(set, &names.object, &head, is_null).await?;
                }
                let write = Write::shared(names.object.clone(), record.clone(), &head);
                match self.registers().write_key(set, write).await {
                    Ok(()) if record.lineage().is_some() && is_null => {
                        self.registers().end_replaced_null_in_background(
                            set,
                            names.object.clone(),
                            slot,
                        );
                        break slot;
                    }
                    Ok(()) => break slot,
                    // Another write won the slot, or another caller finished this completion.
                    Err(Error::Busy) => continue,
                    Err(error) => return Err(error),
                }
            }
            match self.registers().winner(set, &names.object, slot, proof).await? {
                Winner::Is(winner) if winner == record.operation() => {
                    overwritten = true;
                    break slot;
                }
                Winner::Nobody if head.next_slot(&names.object) < slot => return Err(Error::Busy),
                // With no winner, the slot's generation has ended. The key is not purged while its
                // upload is completing.
                winner @ (Winner::Is(_) | Winner::Nobody) => {
                    let is_untouched = winner == Winner::Nobody && head.slot() <= slot;
                    let Some(condition) =
                        condition.as_ref().or(is_untouched.then_some(&Condition::Absent))
                    else {
                        self.give_up_completion(names, &upload).await?;
                        return Err(Error::NoSuchUpload);
                    };
                    let head = Box::pin(turn.wait_after_loss(&head)).await?;
                    (upload, record) =
                        self.retry_completion(names, upload, &head, condition, effect).await?;
                    base = binding(&names.object, &head);
                }
                Winner::Forgotten => {
                    self.give_up_completion(names, &upload).await?;
                    return Err(Error::unknown(set));
                }
            }
        };
        drop(turn);
        if let Some(preview) = self.preview() {
            preview.offer(written(&record, slot).into());
        }
        let (before, _) = self.upload_value(names).await?;
        let completed = Upload { state: State::Completed(record.clone(), slot), ..upload };
        self.write_upload(names, &before, &completed).await?;
        *effect = effect.after(Intent::Fulfilled);
        let clean_up = async {
            let gone = overwritten
                && !self.registers().version_exists(set, &names.object, slot, &record).await?;
            let kept = match gone {
                true => Vec::new(),
                false => self.payload_io().parts_payloads(&names.object, &record).await?,
            };
            self.remove_parts(names, &kept).await
        };
        leave_to_sweep(names, clean_up.await);
        Ok(written(&record, slot))
    }

    /// After another write has won the slot that the record was bound to, replaces the record with
    /// a new one for the slot after `head`.
    async fn retry_completion(
        &self,
        names: &UploadLocation,
        upload: Upload,
        head: &KeyRead,
        condition: &Condition,
        effect: &mut Effect,
    ) -> Result<(Upload, Record)> {
        let (before, present) = self.upload_value(names).await?;
        if present.state != upload.state {
            return Err(Error::Conflict);
        }
        let State::Completing(record, _) = &upload.state else {
            unreachable!("only what is being completed is completed anew");
        };
        let set = names.place.set;
        let versioning =
            self.registers().versioning_after(&names.object, head, names.versioning).await?;
        let allowed =
            match self.registers().secure_condition(set, &names.object, head, condition).await {
                Ok(()) => {
                    self.registers()
                        .next_version_fields((set, &names.object), head, versioning, record)
                        .await
                }
                Err(error) => Err(error),
            };
        if let Err(failed @ (Error::PreconditionFailed | Error::NoSuchKey)) = allowed {
            // The upload is open again, its parts intact.
            self.write_upload(names, &before, &Upload { state: State::Open, ..upload }).await?;
            *effect = effect.after(Intent::Withdrawn);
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

    /// Ends the upload regardless of the outcome of the completion in `seen`. A newer completion
    /// continues.
    async fn give_up_completion(&self, names: &UploadLocation, seen: &Upload) -> Result<()> {
        let (before, present) = self.upload_value(names).await?;
        if present.state != seen.state {
            return Err(Error::Conflict);
        }
        self.end_upload(names, &before).await?;
        self.remove_parts(names, &[]).await
    }
}

/// An upload has ended whether or not its parts were `removed`. The sweep removes those that remain.
pub(super) fn leave_to_sweep(names: &UploadLocation, removed: Result<()>) {
    if let Err(error) = removed {
        tracing::debug!(key = ?names.upload, %error, "the parts of an ended upload remain for now");
    }
}

fn written(record: &Record, slot: Slot) -> Written {
    Written {
        is_replaced: false,
        etag: record.etag(),
        version: record.version(),
        name: response_version(slot, record),
        checksums: decode_checksums(record.checksums()).unwrap_or_default(),
        size: record.size(),
        modified_ms: record.modified_ms(),
        tags: decode_metadata(record.metadata()).unwrap_or_default().1,
        envelope: envelope_of(&record.extension()).unwrap_or_default(),
    }
}
