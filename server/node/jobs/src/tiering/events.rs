//! The results of background work on tiers, for event notifications.

use std::rc::Rc;

use basalt_sets::version::VersionName;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

pub struct TierEvent {
    pub kind: TierEventKind,
    pub bucket: String,
    pub key: Bytes,
    pub version: VersionName,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TierEventKind {
    Transitioned,
    TransitionFailed,
    Restored,
    RestoreExpired,
}

/// Publishes an event.
pub type TierEventSink = Rc<dyn Fn(TierEvent) -> LocalBoxFuture<'static, ()>>;
