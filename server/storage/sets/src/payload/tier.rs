//! Requests to remote tiers, through a transport that the server provides.

pub(crate) mod budgets;
pub mod data;
pub mod outages;
pub mod reader;
pub(crate) mod stats;

use std::pin::pin;
use std::rc::Rc;

use basalt_engine::seam::{Clock, Spawn};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{Either, LocalBoxFuture, select};

use super::PayloadIo;
use crate::error::{Error, Result};
use crate::last_error::LastError;
use crate::span::Span;
use budgets::TierBudget;

/// A request to a tier. Names are relative to the tier's prefix.
#[derive(Clone, Debug)]
pub enum TierRequest {
    /// Checks that the tier can store, return and delete a tier chunk.
    Check,
    Send {
        name: String,
        bytes: Bytes,
        md5: [u8; 16],
    },
    /// The response is exactly these bytes.
    Fetch {
        name: String,
        span: Span,
    },
    /// It is answered with the first byte, or with none if the tier lacks the object.
    Find {
        name: String,
    },
    /// Also succeeds if the object does not exist.
    Remove {
        name: String,
    },
}

/// Sends a request to the named tier, and returns the reason if it fails.
pub type TierTransport =
    Rc<dyn Fn(String, TierRequest) -> LocalBoxFuture<'static, std::result::Result<Bytes, String>>>;

/// A request to a tier that runs in its own task. Dropping this cancels it.
pub type Transfer<T> = LocalBoxFuture<'static, Result<T>>;

impl PayloadIo {
    pub fn tier_budget(&self, tier: &str) -> Rc<TierBudget> {
        self.state.tier_budgets.of(tier, self)
    }

    /// Starts `request`, which then makes progress while the caller waits for drives or a client.
    pub fn start_transfer<T: 'static>(
        &self,
        request: impl Future<Output = Result<T>> + 'static,
    ) -> Transfer<T> {
        let (mut sender, receiver) = oneshot::channel();
        self.runtime().spawn(async move {
            let result = match select(sender.cancellation(), pin!(request)).await {
                Either::Left(_) => return,
                Either::Right((result, _)) => result,
            };
            drop(sender.send(result));
        });
        Box::pin(async { receiver.await.unwrap_or(Err(Error::Overloaded)) })
    }

    pub async fn request_tier(&self, tier: &str, trip: TierRequest) -> Result<Bytes> {
        let sent = if let TierRequest::Send { bytes, .. } = &trip { bytes.len() } else { 0 };
        let made = match self.tier_transport() {
            Some(transport) => transport(tier.to_owned(), trip).await,
            None => Err("this core serves no requests".to_owned()),
        };
        self.count_tier(tier, |stats| match &made {
            Ok(body) => {
                stats.sent_bytes += sent as u64;
                stats.received_bytes += body.len() as u64;
            }
            Err(reason) => {
                stats.errors += 1;
                stats.last_error =
                    Some(LastError { at: self.runtime().wall(), message: reason.clone() });
            }
        });
        made.map_err(|reason| Error::Tier { tier: tier.to_owned(), reason })
    }

    /// Sets this core's transport to tiers.
    pub fn set_tier_transport(&self, transport: TierTransport) {
        self.state.tier_transport.replace(Some(transport));
    }

    pub(crate) fn tier_transport(&self) -> Option<TierTransport> {
        self.state.tier_transport.borrow().clone()
    }
}
