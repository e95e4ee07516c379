//! Makes the [read copies](basalt_engine::read_copy) of a bucket with training data before any read:
//! from the shards of a PUT, or from those of a stored object.

use std::time::Duration;

use basalt_engine::read_copy::{OfferReason, ReadCopy, ReadCopyState};
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::units::Key;
use bytes::Bytes;

use super::PayloadIo;
use super::read::read_copy::qualifies;
use crate::error::Result;
use crate::placement::KeyLocation;
use crate::sets::query::STEP_DEADLINE;

/// A busy drive is offered a copy this often, with this pause.
const OFFERS_MAX: u32 = 20;
const OFFER_PAUSE: Duration = Duration::from_millis(200);

/// The state of a stored object's read copy after [`PayloadIo::keep_training_copy`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrainingCopy {
    Present,
    /// The drive has received it just now.
    Made,
    /// The drive's space or memory for copies is used up.
    NoRoom,
    /// The drive did not answer, or stayed too busy.
    Unreachable,
}

impl PayloadIo {
    /// Offers the copy of a payload with small `shards` that is being staged. The PUT does not wait for it.
    pub(crate) fn offer_training_copy(
        &self,
        (KeyLocation { set, first_drive }, key): (KeyLocation, &Key),
        layout: &Layout,
        shards: &[Bytes],
    ) {
        if self.uses_read_copies(set)
            && qualifies(layout)
            && self.healthy_drives(set, true).contains(first_drive)
        {
            let data = shards[..layout.data_shards.into()].iter();
            self.offer_copy((set, first_drive), (key, layout), data, OfferReason::Training);
        }
    }

    /// Has the first drive of `place` keep its copy of a payload that [`qualifies`], or store one.
    /// Fails if the payload cannot be read.
    pub async fn keep_training_copy(
        &self,
        place: KeyLocation,
        key: &Key,
        layout: &Layout,
    ) -> Result<TrainingCopy> {
        let ask = async |request| {
            let mut replies =
                self.sets().mailbox().send(place.set, vec![(place.first_drive, request)]);
            let until = self.runtime().now().plus(STEP_DEADLINE);
            self.sets().next_before(&mut replies, until).await.map(|(_, reply)| reply)
        };
        match ask(Request::KeepReadCopy { key: key.clone(), payload: layout.payload }).await {
            Some(Reply::ReadCopy(ReadCopyState::Wanted)) => {}
            Some(Reply::ReadCopy(ReadCopyState::Present)) => return Ok(TrainingCopy::Present),
            Some(Reply::Failed(_)) | None => return Ok(TrainingCopy::Unreachable),
            Some(_) => return Ok(TrainingCopy::NoRoom),
        }
        let copy = ReadCopy::new(layout.payload, self.whole_payload(key, layout).await?);
        let offer =
            Request::OfferReadCopy { key: key.clone(), copy, reason: OfferReason::Training };
        for _ in 0..OFFERS_MAX {
            match ask(offer.clone()).await {
                Some(Reply::Done) => return Ok(TrainingCopy::Made),
                Some(Reply::ReadCopy(ReadCopyState::Wanted)) => {
                    self.runtime().sleep(OFFER_PAUSE).await
                }
                _ => break,
            }
        }
        Ok(TrainingCopy::Unreachable)
    }
}
