//! Remembers which sessions were signed out, so that a copy of their cookie and token is refused on every node.
//!
//! There is one stored record for each user. Root can use the console while drives are offline, so a sign-out that cannot
//! be stored holds on this node at once and is stored later, and root's sessions pass while the record cannot be read.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::node_clock::Times;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_iam::identity::IamRecord;
use basalt_s3::auth::Authorizer;
use basalt_s3::error::S3Error;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::session::{PageToken, Session};
use crate::console_endpoint::SessionLifetime;
use crate::server::Server;

/// Sessions in one record. One more ends all sessions that began no later than the oldest of these.
pub const SESSIONS_MAX: usize = 64;
const DRIVES_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the record is tried again after the drives did not answer.
pub const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The sessions of one user that were signed out and have not expired.
#[derive(Clone, Default, Serialize, Deserialize)]
struct SignedOut {
    /// When each expires, and the hash of its token. Sorted.
    sessions: Vec<(u64, String)>,
    /// All sessions that expire up to this time count as signed out.
    all_until_ms: u64,
}

impl IamRecord for SignedOut {
    const FOLDER: &'static str = "signed-out/";
}

impl SignedOut {
    fn of(page: &PageToken, session: &Session) -> Self {
        Self { sessions: vec![(session.ends_ms, page.hash().to_owned())], all_until_ms: 0 }
    }

    fn contains(&self, page: &PageToken, session: &Session) -> bool {
        let is_it =
            |(ends_ms, token): &(u64, String)| *ends_ms == session.ends_ms && token == page.hash();
        session.ends_ms <= self.all_until_ms || self.sessions.iter().any(is_it)
    }

    fn merge(&mut self, other: &Self, now: Times, lifetime: SessionLifetime) {
        self.all_until_ms = self.all_until_ms.max(other.all_until_ms);
        self.sessions.extend_from_slice(&other.sessions);
        self.sessions.retain(|(ends_ms, _)| *ends_ms > now.confirmed.0);
        self.sessions.sort();
        self.sessions.dedup();
        let surplus = self.sessions.len().saturating_sub(SESSIONS_MAX);
        if let Some((ends_ms, _)) = self.sessions.drain(..surplus).next_back() {
            // Any key of the user can sign a cookie with any expiry. That must not end the user's future sessions.
            self.all_until_ms = self.all_until_ms.max(ends_ms.min(now.wall.0 + lifetime.millis()));
        }
    }
}

/// Records and checks sign-outs on one node.
pub(super) struct SignOuts {
    runtime: RuntimeHandle,
    auth: Rc<Authorizer>,
    lifetime: SessionLifetime,
    /// Sign-outs that are not stored yet, by record name.
    unstored: RefCell<BTreeMap<String, SignedOut>>,
    /// Until then, root's requests do not wait for the record again.
    unreadable_until: Cell<Option<Moment>>,
}

impl SignOuts {
    pub(super) fn new(server: &Server, lifetime: SessionLifetime) -> Self {
        Self {
            runtime: server.runtime().clone(),
            auth: Rc::clone(server.authorizer()),
            lifetime,
            unstored: RefCell::default(),
            unreadable_until: Cell::default(),
        }
    }

    /// A user's name may be longer than that of a record. Expiry times order only the sessions of one lifetime.
    fn record_name(&self, user: &str) -> String {
        BASE64.encode(Sha256::digest(user)) + &self.lifetime.suffix()
    }

    pub(super) async fn contains(
        &self,
        user: &str,
        page: &PageToken,
        session: &Session,
    ) -> Result<bool, S3Error> {
        let name = self.record_name(user);
        let contains = |record: &SignedOut| record.contains(page, session);
        if self.unstored.borrow().get(&name).is_some_and(contains) {
            return Ok(true);
        }
        let reading = self.auth.identities.read::<SignedOut>(&name);
        if !self.auth.authenticator.is_reserved(&session.access_key) {
            return Ok(reading.await?.as_ref().is_some_and(contains));
        }
        let unreadable_until = &self.unreadable_until;
        if unreadable_until.get().is_some_and(|until| self.runtime.now() < until) {
            return Ok(false);
        }
        match self.in_time(reading).await {
            Some(Ok(record)) => return Ok(record.as_ref().is_some_and(contains)),
            Some(Err(_)) | None => unreadable_until.set(Some(self.runtime.now().plus(RETRY_AFTER))),
        }
        Ok(false)
    }

    pub(super) async fn add(self: &Rc<Self>, user: &str, page: &PageToken, session: &Session) {
        let (name, added) = (self.record_name(user), SignedOut::of(page, session));
        if self.store(&name, &added).await {
            return;
        }
        tracing::warn!(
            user,
            "a console sign-out cannot be written to the drives: other nodes accept the session until the drives are back"
        );
        let mut unstored = self.unstored.borrow_mut();
        if !unstored.contains_key(&name) {
            self.runtime.spawn(Rc::clone(self).store_later(name.clone()));
        }
        unstored.entry(name).or_default().merge(&added, self.runtime.times(), self.lifetime);
    }

    async fn store_later(self: Rc<Self>, name: String) {
        let unstored = &self.unstored;
        loop {
            self.runtime.sleep(RETRY_AFTER).await;
            let added = unstored.borrow()[&name].clone();
            let is_stored = self.store(&name, &added).await;
            if is_stored && unstored.borrow()[&name].sessions == added.sessions {
                unstored.borrow_mut().remove(&name);
                return;
            }
        }
    }

    /// Whether it succeeded.
    async fn store(&self, name: &str, added: &SignedOut) -> bool {
        let add = |before: Option<SignedOut>| {
            let mut record = before.unwrap_or_default();
            record.merge(added, self.runtime.times(), self.lifetime);
            Ok::<_, Infallible>(Some(record))
        };
        matches!(self.in_time(self.auth.identities.change(name, add)).await, Some(Ok(())))
    }

    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.runtime.timeout(DRIVES_TIMEOUT, work).await
    }
}
