//! Lists the temporary credentials of users and root. Neither authentication nor revocation depends
//! on these lists.
//!
//! Issuing credentials writes nothing. The core remembers them, a listing asks all cores of all
//! nodes, and a node that stops stores what they remember. Each holder has one stored value
//! with its newest sessions, so no sweeping is needed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_sets::shared_memory::{Charge, Purpose, SharedMemory};
use futures_util::future::{LocalBoxFuture, try_join};
use futures_util::{FutureExt, StreamExt, stream};

use super::records::User;
use super::session_table::{
    Session, SessionFilter, SessionList, SessionTable, Sessions, TABLE_BYTES_MAX,
};
use super::{Identities, IdentityUpdateError, Result};

/// After this timeout, credentials are issued even if a write for them has not finished.
pub(super) const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// Nodes with an earlier message version list only stored sessions.
const VERSION_SESSION_REPORTS: u8 = 11;
/// How long a node that stops goes on storing sessions.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);
const WRITES_IN_FLIGHT: usize = 16;

/// Collects [`Identities::issued_sessions`] from the cores of all nodes that respond.
pub type GatherSessions = Rc<dyn Fn(SessionFilter) -> LocalBoxFuture<'static, SessionList>>;

/// The sessions that one core has issued.
pub(super) struct IssuedSessions {
    table: RefCell<SessionTable>,
    memory: RefCell<Charge>,
}

impl IssuedSessions {
    pub(super) fn new(pool: &SharedMemory) -> Self {
        let memory = RefCell::new(pool.for_purpose(Purpose::Sessions).charge(0));
        Self { table: RefCell::default(), memory }
    }

    fn insert(&self, holder: &str, session: Session, now_ms: u64) {
        let (mut table, mut memory) = (self.table.borrow_mut(), self.memory.borrow_mut());
        table.remove_expired(now_ms);
        table.insert(holder, session);
        table.shrink_to(TABLE_BYTES_MAX);
        if !memory.try_resize(table.memory_bytes()) {
            table.shrink_to(memory.bytes());
        }
    }
}

impl Identities {
    /// Sets how listings learn the sessions that other cores have issued.
    #[must_use]
    pub fn with_other_cores(self, gather: GatherSessions) -> Self {
        Self { gather_sessions: Some(gather), ..self }
    }

    /// Makes a new session appear in listings.
    pub(super) async fn record_session(&self, holder: &str, session: Session) {
        self.issued.insert(holder, session.clone(), self.store.runtime().wall().0);
        if self.store.sets().connected_peers_support(VERSION_SESSION_REPORTS) {
            return;
        }
        let storing = self.add_to_stored(holder, vec![session]).boxed_local();
        if !matches!(self.store.runtime().timeout(RECORD_TIMEOUT, storing).await, Some(true)) {
            tracing::debug!(
                holder,
                "temporary credentials were issued, but nodes of an earlier release may not list them"
            );
        }
    }

    /// The unexpired sessions that this core has issued. They may have been revoked.
    pub fn issued_sessions(&self, filter: &SessionFilter) -> SessionList {
        self.issued.table.borrow().select(filter, self.store.runtime().wall().0)
    }

    /// The selected sessions that are valid, each with its holder.
    pub fn sessions<'a>(
        &'a self,
        filter: &'a SessionFilter,
    ) -> LocalBoxFuture<'a, Result<SessionList>> {
        Box::pin(async move {
            let mut table = SessionTable::default();
            table.extend(self.issued_sessions(filter));
            if let Some(gather) = &self.gather_sessions {
                table.extend(gather(filter.clone()).await);
            }
            // The drives come last, because a node reports its sessions until it has stored them.
            table.extend(self.stored_sessions(filter).await?);
            self.without_ended(table.into_list()).await
        })
    }

    /// Stores the sessions of a node that stops, so that they remain in listings. It then stores
    /// those of the other nodes: if they stop too, they need this node's drives until that is done.
    pub fn store_sessions(&self, own: SessionList) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let runtime = self.store.runtime();
            let deadline = runtime.now().plus(STORE_TIMEOUT);
            if runtime.timeout(STORE_TIMEOUT, self.store_valid(own)).await != Some(true) {
                tracing::info!(
                    "listings may omit some temporary credentials that this node issued, because they could not be stored; they remain valid, and can be revoked"
                );
            } else if let Some(gather) = &self.gather_sessions {
                let of_others = async { self.store_valid(gather(Default::default()).await).await };
                runtime.timeout(deadline.since(runtime.now()), of_others).await;
            }
        })
    }

    /// Returns whether all writes succeeded.
    async fn store_valid(&self, sessions: SessionList) -> bool {
        let Ok(valid) = self.without_ended(sessions).await else { return false };
        let mut by_holder: BTreeMap<String, Vec<Session>> = BTreeMap::new();
        for (holder, session) in valid {
            by_holder.entry(holder).or_default().push(session);
        }
        let write = async |(holder, added): (String, _)| self.add_to_stored(&holder, added).await;
        let written = stream::iter(by_holder).map(write).buffer_unordered(WRITES_IN_FLIGHT);
        written.fold(true, async |all, is_stored| all && is_stored).await
    }

    /// Returns whether it succeeded. `added` is newest first.
    async fn add_to_stored(&self, holder: &str, added: Vec<Session>) -> bool {
        let now_ms = self.store.runtime().confirmed_wall().0;
        let add = |before: Option<Sessions>| {
            let mut stored = before.unwrap_or_default();
            stored.sessions.retain(|session| now_ms < session.expires_ms);
            // Earlier releases keep them in the order of their writes.
            stored.sessions.sort_by_key(|session| std::cmp::Reverse(session.made_ms));
            let mut has_changed = false;
            for session in added.iter().rev() {
                has_changed |= stored.insert(session.clone()).as_ref() != Some(session);
            }
            has_changed.then_some(Some(stored)).ok_or(())
        };
        matches!(self.change(holder, add).await, Ok(()) | Err(IdentityUpdateError::Refused(())))
    }

    /// The selected sessions on the drives that have not expired.
    async fn stored_sessions(&self, filter: &SessionFilter) -> Result<SessionList> {
        let (now_ms, mut found) = (self.store.runtime().wall().0, Vec::new());
        let mut add = |holder: &str, Sessions { sessions }| {
            let is_wanted = |one: &Session| now_ms < one.expires_ms && filter.selects(holder, one);
            found.extend(sessions.into_iter().filter(is_wanted).map(|one| (holder.into(), one)));
        };
        if let Some(holder) = &filter.holder {
            add(holder, self.read(holder).await?.unwrap_or_default());
        } else {
            let mut records = self.records().await?;
            while let Some((holder, sessions)) = records.next().await? {
                add(&holder, sessions);
            }
        }
        Ok(found)
    }

    /// Leaves out the sessions that [`Self::holder`] would refuse, without a read for each holder.
    async fn without_ended(&self, mut sessions: SessionList) -> Result<SessionList> {
        if sessions.is_empty() {
            return Ok(sessions);
        }
        let is_configured = |name: &str| self.is_root(name) || self.declared.contains_key(name);
        let names = sessions.iter().map(|(name, _)| name.as_str());
        let names = names.filter(|name| !is_configured(name)).collect();
        let (keys, users) = try_join(self.keys(), self.users_named(names)).await?;
        sessions.retain(|(name, session)| {
            let is_accepted = |user: &User| user.accepts_key_of(session.made_ms);
            session.key == keys.newest()
                && session.mark == self.mark_of(name, &keys)
                && (is_configured(name) || users.get(name).is_some_and(is_accepted))
        });
        Ok(sessions)
    }

    async fn users_named(&self, names: BTreeSet<&str>) -> Result<BTreeMap<String, User>> {
        let mut users = BTreeMap::new();
        if names.len() > 1 {
            let mut records = self.records::<User>().await?;
            while let Some(user) = records.next().await? {
                users.extend(Some(user).filter(|(name, _)| names.contains(name.as_str())));
            }
        } else if let Some(&name) = names.first() {
            users.extend(self.read_even_if_locked(name).await?.map(|user| (name.to_owned(), user)));
        }
        Ok(users)
    }
}
