//! What a request carries besides its own content: who sent it, and the rules for its events.

use std::net::IpAddr;
use std::rc::Rc;

use basalt_iam::identity::Subject;
use basalt_notify::events::PendingEvents;

use super::notification::Rules;

/// The caller's identity.
#[derive(Clone)]
pub enum Identity {
    Root,
    User(Rc<Subject>),
    Anonymous,
}

/// The sender and rules that a request keeps for publishing its events.
#[derive(Default)]
pub struct EventContext {
    /// The id of the request, who sent it, and from where.
    pub(crate) sender: Option<(u64, Identity, IpAddr)>,
    /// `None` while no target is set.
    pub(crate) rules: Option<Rc<Rules>>,
    pub(crate) pending: PendingEvents,
}

impl EventContext {
    pub fn new(request_id: u64, identity: Identity, peer: IpAddr) -> Self {
        Self { sender: Some((request_id, identity, peer)), ..Self::default() }
    }
}
