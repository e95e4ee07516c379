//! Moves the parts of unfinished multipart uploads, which may stay open for days.
//!
//! A completion may have chosen a part's old payload before the part was rewritten. The upload's
//! record is therefore written again afterwards, which makes such a completion choose again.

use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Kind, Record};
use basalt_engine::seam::Clock;
use basalt_engine::units::{DriveIndex, Key, Keyspace, SetIndex};
use basalt_sets::api::Condition;
use basalt_sets::error::Result;
use basalt_sets::format::upload::{State, Upload, names_in, upload_key};
use basalt_sets::placement::KeyLocation;
use basalt_sets::register::write::Write;
use basalt_store::upload::{UploadLocation, is_of_store};

use super::Rebalancer;
use super::pass::Pass;
use super::payloads::ForwardedKey;

/// After this long, no client is assumed to wait for a completion any more.
const COMPLETION_TIMEOUT_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct MovedParts {
    /// Parts whose old payloads nothing can refer to any more.
    pub released: BTreeSet<Key>,
    pub failed: BTreeSet<Key>,
}

impl Rebalancer {
    /// Moves the parts among `seals`.
    pub(super) async fn move_open_parts(
        &self,
        pass: &Pass,
        home: SetIndex,
        seals: &[ForwardedKey],
    ) -> MovedParts {
        let parts: Vec<&Key> = seals
            .iter()
            .filter(|(key, seal)| key.space() == Keyspace::Parts && seal.payload_count() > 0)
            .map(|(key, _)| key)
            .collect();
        let (mut released, mut failed) = (BTreeSet::new(), BTreeSet::new());
        for parts in parts.chunk_by(|one, next| upload_key(one) == upload_key(next)) {
            match self.move_parts_of_upload(pass, home, parts, &mut failed).await {
                Ok(moved) => released.extend(moved),
                Err(error) => {
                    failed.extend(parts.iter().copied().cloned());
                    self.note_failure(pass, parts[0], &error).await;
                }
            }
        }
        MovedParts { released, failed }
    }

    async fn move_parts_of_upload(
        &self,
        pass: &Pass,
        home: SetIndex,
        parts: &[&Key],
        failed: &mut BTreeSet<Key>,
    ) -> Result<Vec<Key>> {
        let mut moved = Vec::new();
        let Some((name, id)) = names_in(parts[0].name()).filter(|(_, id)| !is_of_store(*id)) else {
            return Ok(moved);
        };
        let place = KeyLocation { set: home, first_drive: DriveIndex(0) };
        let names = UploadLocation::new(place, parts[0].bucket(), name, id);
        let before = self.store.registers().read_key(home, &names.upload).await?;
        let Some((record, upload)) =
            before.live().and_then(|record| Some((record, Upload::of(record)?)))
        else {
            // An abort was interrupted.
            if before.live().is_none() {
                self.store.uploads().remove_parts(&names, &[]).await?;
            }
            return Ok(moved);
        };
        match upload.state.clone() {
            State::Open => {}
            State::Completing(object, base) => {
                if self.store.runtime().wall().0.abs_diff(record.modified_ms())
                    >= COMPLETION_TIMEOUT_MS
                {
                    let versioning =
                        self.store.registers().bucket_of(&names.object).await?.versioning_of(name);
                    let names = UploadLocation { versioning, ..names };
                    Box::pin(
                        self.store.uploads().finish_completion(&names, upload, object, base, None),
                    )
                    .await?;
                }
                return Ok(moved);
            }
            State::Completed(..) => {
                // A completion may have been interrupted before it ended the parts' keys.
                self.end_parts_of(&names, &mut None).await?;
                return Ok(moved);
            }
        }
        for part in parts {
            match self.move_part(pass, home, part).await {
                Ok(is_whole) => moved.extend(is_whole.then(|| Key::clone(part))),
                Err(error) => {
                    failed.insert(Key::clone(part));
                    self.note_failure(pass, part, &error).await;
                }
            }
        }
        if !moved.is_empty() {
            let again = Fields {
                modified_ms: record.modified_ms(),
                ..self.store.uploads().upload_record(&upload).fields()
            };
            let write = Write::staged(
                names.upload,
                Record::encode(&again),
                before.condition(),
                &before,
                None,
            );
            self.store.registers().write_key(home, write).await?;
        }
        Ok(moved)
    }

    /// Returns whether the part is safe on `home`.
    async fn move_part(&self, pass: &Pass, home: SetIndex, part: &Key) -> Result<bool> {
        let before = self.store.registers().read_key(home, part).await?;
        if let Some(record) =
            before.live().filter(|record| record.payloads().any(|layout| layout.set != home.0))
        {
            if record.kind() != Kind::Data {
                return Ok(false);
            }
            let bytes = record.payload(0).bytes;
            let Some(_grant) = pass.room.take(self, home, (bytes, bytes)).await else {
                self.note_no_room(pass, (home, part), bytes).await;
                return Ok(false);
            };
            let (fields, copy) = self.rewritten(home, part, record, &before).await?;
            let unchanged = Condition::Record(record.operation());
            self.store
                .registers()
                .write_key(
                    home,
                    Write::staged(part.clone(), Record::encode(&fields), unchanged, &before, copy),
                )
                .await?;
        }
        self.is_safe_on(home, part).await
    }
}
