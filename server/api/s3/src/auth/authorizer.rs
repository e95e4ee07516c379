//! The state that authentication and authorisation need on one core.

use std::cell::Cell;
use std::rc::Rc;

use basalt_encoding::trusted_proxies::TrustedProxies;
use basalt_iam::identity::Identities;
use basalt_notify::trace::Signer;
use basalt_settings::Compat;
use basalt_store::Store;
use http::HeaderMap;

use super::policy_cache::PolicyCache;
use super::untrusted_proxy::ProxyWarnings;
use super::{Authenticated, Authenticator};
use crate::protocol::replication::is_replication;

pub struct Authorizer {
    pub authenticator: Authenticator,
    pub identities: Identities,
    pub trusted_proxies: TrustedProxies,
    pub store: Store,
    pub policies: PolicyCache,
    /// Whether the deployment began on MinIO's drives, and so may have policies written for MinIO.
    pub is_takeover: bool,
    pub(super) proxy_warnings: ProxyWarnings,
    pub scheme: &'static str,
    pub compat: Cell<Compat>,
}

impl Authorizer {
    pub fn new(
        store: Store,
        identities: Identities,
        authenticator: Authenticator,
        scheme: &'static str,
        trusted_proxies: TrustedProxies,
    ) -> Self {
        Self {
            authenticator,
            identities,
            trusted_proxies,
            policies: PolicyCache::new(&store.shared_memory()),
            is_takeover: false,
            proxy_warnings: ProxyWarnings::default(),
            store,
            scheme,
            compat: Cell::default(),
        }
    }

    /// `None` if clients may sign for any region.
    pub fn region(&self) -> Option<Rc<str>> {
        self.authenticator.region()
    }

    /// Whether the keys in a request lose their leading slash. Those of replicas do not, because
    /// `/a` and `a` may be two objects at their source.
    pub fn drops_leading_slash(&self, headers: &HeaderMap) -> bool {
        self.compat.get().drops_leading_slash && !is_replication(headers)
    }

    /// Identifies the signer of an authenticated request by the access key that it named.
    pub fn signer(&self, access_key: Option<&str>, by: &Authenticated) -> Option<Signer> {
        let user = by.user().unwrap_or_else(|| self.identities.root());
        let access_key = access_key.filter(|_| !by.is_anonymous())?.to_owned();
        Some(Signer { access_key, user: user.to_owned() })
    }
}
