//! Versions whose bytes are on a tier: in a bucket of another store. The record stays here, and has a [`stub`] in the place of
//! its payloads. A [`transition`] takes them there as parcels, [`fetching`] reads them, and the [`sweep`] removes parcels
//! whose versions are gone. It knows them by their [`receipt`]s.
//!
//! Invariants: payloads are let go only by the record that has the stub, and that is proposed only when the tier has
//! acknowledged every parcel by its MD5 and given one back. No parcel is sent before its receipt is durable. A tier
//! sees nothing in the clear, and nothing that it has altered is given out.

pub(super) mod fetching;
mod outages;
mod receipt;
pub(super) mod stub;
pub(super) mod sweep;
mod transition;

use std::rc::Rc;

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::api::Span;
use super::error::{Error, Result};
use super::store::Store;
pub(super) use outages::Outages;

/// What is asked of a tier. Names are those below its prefix.
#[derive(Clone, Debug)]
pub enum Trip {
    /// Whether it takes, gives back and removes a parcel.
    Check,
    Send {
        name: String,
        bytes: Bytes,
        md5: [u8; 16],
    },
    /// It is answered with exactly these bytes.
    Fetch {
        name: String,
        span: Span,
    },
    /// What is not there is removed.
    Remove {
        name: String,
    },
}

/// Makes trips to the tier of a name, and says why one has failed.
pub type Carrier =
    Rc<dyn Fn(String, Trip) -> LocalBoxFuture<'static, std::result::Result<Bytes, String>>>;

impl<M: Mailbox, R: Runtime> Store<M, R> {
    pub(super) async fn trip(&self, tier: &str, trip: Trip) -> Result<Bytes> {
        let made = match self.carrier() {
            Some(carrier) => carrier(tier.to_owned(), trip).await,
            None => Err("this core serves no requests".to_owned()),
        };
        made.map_err(|reason| Error::Tier { tier: tier.to_owned(), reason })
    }
}

#[cfg(test)]
mod tests;
