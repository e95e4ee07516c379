//! The state that authentication and authorisation need on one core.

use crate::identity::Identities;
use crate::object::Store;
use std::rc::Rc;

use super::{Authenticated, Gate, Policies};
use crate::proxies::TrustedProxies;
use crate::trace::Signer;

pub(crate) struct Authorizer {
    pub(crate) gate: Gate,
    pub(crate) identities: Identities,
    pub(crate) trusted_proxies: TrustedProxies,
    pub(crate) store: Store,
    pub(super) policies: Policies,
    pub(super) scheme: &'static str,
}

impl Authorizer {
    pub(crate) fn new(
        store: Store,
        identities: Identities,
        gate: Gate,
        scheme: &'static str,
        trusted_proxies: TrustedProxies,
    ) -> Self {
        Self { gate, identities, trusted_proxies, store, policies: Policies::default(), scheme }
    }

    /// `None` if clients may sign for any region.
    pub(crate) fn region(&self) -> Option<Rc<str>> {
        self.gate.region()
    }

    /// Identifies the signer of an authenticated request by the access key that it named.
    pub(crate) fn signer(&self, access_key: Option<&str>, by: &Authenticated) -> Option<Signer> {
        let user = by.user().unwrap_or_else(|| self.identities.root());
        let access_key = access_key.filter(|_| !by.is_anonymous())?.to_owned();
        Some(Signer { access_key, user: user.to_owned() })
    }
}
