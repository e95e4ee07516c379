//! Stages the values of cluster records that are too long for the record itself.

use basalt_engine::units::{DriveIndex, Key, OperationId, SetIndex};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::{Stager, stage};
use crate::api::StorageClass;
use crate::error::Result;
use crate::payload::layout::Content;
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
            let (place, size) =
                (KeyLocation { set, first_drive: DriveIndex(0) }, value.len() as u64);
            let layout = self.layout(
                operation,
                place,
                StorageClass::Standard,
                Content::uncompressed(size, 0),
                before,
            )?;
            let (layout, mut body) =
                (layout.expect("the value is not empty"), stage::BytesSource::new(value));
            let staged = stage::stage(self, key, operation, layout, &mut body).await?;
            let layout = staged.layout.expect("the value is not empty");
            Ok(StagedValue { layout, md5: staged.sums.md5, copy: staged.copy })
        })
    }
}
