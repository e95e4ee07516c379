//! Changes a forwarding record whose version cannot be copied at once (`docs/internals/rebalancing.md`,
//! "Space"). It either releases the payloads that have moved, or leaves the others to overflow records if
//! this set stays.

use std::collections::BTreeSet;

use basalt_engine::record::{Layout, PayloadForm, Record};
use basalt_engine::seam::Random;
use basalt_engine::units::{DriveIndex, Key, Keyspace, OperationId, PayloadId, SetIndex};
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::{forwarding, manifest, overflow};
use basalt_sets::placement::KeyLocation;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::part_groups::adopt_group;
use basalt_sets::register::write::Write;
use basalt_sets::staging::stage;
use basalt_store::Content;
use bytes::Bytes;

use super::Rebalancer;
use super::payloads::{ForwardedKey, object_of};
use super::rewrite::{recoding_id, upload_at};

impl Rebalancer {
    /// Frees the payloads of a forwarding record on `set` that are not `needed`. Returns the record that
    /// follows it, if there were any.
    pub(super) async fn narrow(
        &self,
        set: SetIndex,
        (key, seal): &ForwardedKey,
        needed: &dyn Fn(&PayloadId) -> bool,
    ) -> Result<Option<Record>> {
        let (payload_io, registers) = (self.store.payload_io(), self.store.registers());
        let (released, kept): (Vec<Layout>, Vec<Layout>) = payload_io
            .parts_payloads(key, seal)
            .await?
            .into_iter()
            .partition(|layout| layout.set == set.0 && !needed(&layout.payload));
        let has_manifest = seal.form() == PayloadForm::Manifest;
        if released.is_empty()
            || kept.is_empty()
            || has_manifest && needed(&seal.payload(0).payload)
        {
            return Ok(None);
        }
        let read = registers.read_key_here(set, key).await?;
        if read.head().is_none_or(|(_, record)| record.operation() != seal.operation()) {
            return Ok(None);
        }
        let size = seal.size().saturating_sub(released.iter().map(|layout| layout.bytes).sum());
        let operation = OperationId(self.store.runtime().random_u128());
        let (operation, payloads) = match has_manifest {
            true => self.stage_manifest(set, (key, &read), (seal, operation), &kept).await?,
            false => (operation, kept),
        };
        let next = forwarding::narrowed(seal, payloads, size, operation);
        registers.write_key(set, Write::end_forwarding(key.clone(), next.clone(), &read)).await?;
        if let Some(object) = object_of(key).filter(|_| has_manifest) {
            registers.release_former_parts(set, &object, &released).await;
        }
        Ok(Some(next))
    }

    async fn stage_manifest(
        &self,
        set: SetIndex,
        (key, read): (&Key, &KeyRead),
        (seal, operation): (&Record, OperationId),
        parts: &[Layout],
    ) -> Result<(OperationId, Vec<Layout>)> {
        let (stager, bytes) = (self.store.stager(), manifest::encode(parts, &Bytes::new()));
        let (place, content) = (
            KeyLocation { set, first_drive: DriveIndex(0) },
            Content::uncompressed(bytes.len() as u64, 0),
        );
        let layout = stager.layout(operation, place, StorageClass::Standard, content, read)?;
        let layout = adopt_group(seal.payload(0).payload, layout.expect("a manifest is not empty"));
        let mut body = stage::BytesSource::new(bytes);
        let staged = stage::stage(&stager, key, operation, layout, &mut body).await?;
        Ok((staged.operation, staged.layout.into_iter().collect()))
    }

    /// Gives each `needed` payload of a forwarding record on `set` an overflow record. Returns whether
    /// every drive has them, so that the forwarding record can end.
    pub(super) async fn leave_to_overflow(
        &self,
        (set, home): (SetIndex, SetIndex),
        (key, seal): &ForwardedKey,
        needed: &BTreeSet<PayloadId>,
    ) -> Result<bool> {
        let (Some(object), registers) = (object_of(key), self.store.registers()) else {
            return Ok(false);
        };
        if seal.payloads().any(|layout| layout.is_co_staged()) {
            return Ok(false);
        }
        registers.exclude_older_releases("keeping data for a full erasure set").await?;
        let upload = upload_at(home, &object, recoding_id(seal));
        for (at, layout) in
            self.store.payload_io().payloads_of(key, seal).await?.into_iter().enumerate()
        {
            if layout.set != set.0 || !needed.contains(&layout.payload) {
                continue;
            }
            // The object's record does not name the parts of a manifest, so theirs have to outlast the return.
            let owner = match key.space() {
                Keyspace::Objects | Keyspace::Versions if at < seal.payload_count() => {
                    object.clone()
                }
                Keyspace::Parts => key.clone(),
                _ => upload.part(at as u32),
            };
            let record_key = overflow::key(&owner, layout.payload);
            let read =
                async || self.store.for_records().registers().read_key(set, &record_key).await;
            let before = read().await?;
            match registers.adopt_as_overflow((home, &owner), layout, &before).await {
                // A record whose payload is unreadable is decided, but not acknowledged.
                Ok(()) | Err(Error::Unknown { .. } | Error::Busy) => {}
                Err(error) => return Err(error),
            }
            if !self.is_recorded_everywhere(set, &record_key).await? {
                return Ok(false);
            }
            let [earlier, now] =
                [&before, &read().await?].map(|it| it.live().map(Record::operation));
            if now.is_none() || now == earlier {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
