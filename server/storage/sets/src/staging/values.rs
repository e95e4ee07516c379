//! Stages the values of cluster records that are too long for the record itself.
//!
//! A drive without peers mirrors only the small payloads of system keys. A longer value is therefore
//! divided into small payloads there, so that one bad block cannot cost a setting.

use basalt_engine::record::{Layout, PAYLOADS_INLINE_MAX, PayloadForm, SMALL_SHARD_BYTES_MAX};
use basalt_engine::seam::Random;
use basalt_engine::units::{DriveIndex, Incarnation, Key, OperationId, PayloadId, SetIndex};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Stager;
use super::stage::{BytesSource, stage};
use crate::api::{BodyDigests, StorageClass};
use crate::error::Result;
use crate::format::manifest;
use crate::payload::layout::{self, Content};
use crate::placement::KeyLocation;
use crate::register::cluster::{PayloadWriter, StagedValue};
use crate::register::head::KeyRead;

impl PayloadWriter for Stager {
    fn stage_value<'a>(
        &'a self,
        (set, key): (SetIndex, &'a Key),
        operation: OperationId,
        value: Bytes,
        before: &'a KeyRead,
    ) -> LocalBoxFuture<'a, Result<StagedValue>> {
        Box::pin(async move {
            assert!(!value.is_empty(), "an empty value has no payload");
            let place = KeyLocation { set, first_drive: DriveIndex(0) };
            let params = self.layout_params(place, StorageClass::Standard, before.answered)?;
            let stage_as = async |payload, bytes: Bytes| {
                let content = Content::uncompressed(bytes.len() as u64, 0);
                let layout = layout::choose(payload, content, params);
                stage(self, key, operation, layout, &mut BytesSource::new(bytes)).await
            };
            let (size, own) = (value.len() as u64, layout::payload_of(operation));
            let is_mirrored = params.drives == 1 && key.bucket() != Incarnation::EVENTS;
            if !is_mirrored || size <= SMALL_SHARD_BYTES_MAX {
                let staged = stage_as(own, value).await?;
                let (payloads, md5) = (Vec::from_iter(staged.layout), staged.sums.md5);
                return Ok(StagedValue {
                    copy: staged.copy,
                    ..StagedValue::of(payloads, size, md5)
                });
            }

            // Equal lengths avoid a last payload so small that it would be sent with the record.
            let length = size.div_ceil(size.div_ceil(SMALL_SHARD_BYTES_MAX)) as usize;
            let mut pieces = Vec::<Layout>::new();
            for piece in value.chunks(length) {
                let payload = PayloadId(self.runtime().random_u128());
                pieces.extend(stage_as(payload, value.slice_ref(piece)).await?.layout);
            }
            let md5 = BodyDigests::of(&value).md5;
            if pieces.len() <= PAYLOADS_INLINE_MAX {
                return Ok(StagedValue::of(pieces, size, md5));
            }
            let manifest = stage_as(own, manifest::encode(&pieces, &Bytes::new())).await?.layout;
            let staged = StagedValue::of(Vec::from_iter(manifest), size, md5);
            Ok(StagedValue { form: PayloadForm::Manifest, listed: pieces, ..staged })
        })
    }
}
