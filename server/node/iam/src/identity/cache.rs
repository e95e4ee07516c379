//! The per-core IAM cache and its lease.
//!
//! Every change is followed by a new [`Revision`]. A core trusts its cache for one [`LEASE`]
//! from the moment it began to read the revision, and clears the cache when the revision changes. A
//! writer updates the revision and then waits longer than a lease. After that no core uses the old
//! state, even on an unreachable node. The protocol compares only durations, never two clocks.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_sets::lru::Lru;
use basalt_sets::renewal::{RENEW_AFTER, Renewal, RenewalTimers};
use basalt_sets::shared_memory::{Purpose, SharedMemory};
use basalt_store::{Error, Revision};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use sha2::{Digest, Sha256};

use super::keyring::Keys;
use super::records::IamRecord;
use super::sites::Site;
use super::subject::{Rights, Subject};
use super::{Identities, Result, decode, name_of};
use crate::policy::Policy;
use crate::providers::Providers;

pub(super) const REVISION: &str = "identity/revision";
/// How long a core trusts a revision that it has read.
const LEASE: Duration = Duration::from_millis(400);
/// A lease plus a margin for the drift between two clocks.
const PUBLISHED_AFTER: Duration = Duration::from_millis(450);
/// The maximum age of the cache. If a writer fails before it updates the revision, its change
/// takes effect after this time plus a lease.
const REMEMBERED_FOR: Duration = Duration::from_secs(59);
/// The limit of each map where shared memory would allow more.
const BYTES_MAX: u64 = 64 << 20;
/// The memory of a map entry, beside its name and what it points to.
const ENTRY_BYTES: u64 = 96;

type ByName<T> = RefCell<Lru<String, Option<T>, BYTES_MAX>>;

pub(super) struct IamCache {
    /// Counts how often the cache was cleared. A lookup that began before a clearing is not cached.
    generation: Cell<u64>,
    revision: RefCell<Bytes>,
    revision_writer: Revision,
    /// When the latest read of the revision began.
    read_at: Cell<Option<Moment>>,
    /// No cached entry comes from a lookup that began before this time.
    since: Cell<Option<Moment>>,
    renewal: Rc<Renewal>,
    /// One lease covers all users, so one timer does.
    timer: RenewalTimers,
    keys: RefCell<Option<Rc<Keys>>>,
    has_no_locked_secrets: Cell<bool>,
    providers: RefCell<Option<Rc<Providers>>>,
    /// By access key; `None` caches an unknown key.
    subjects: ByName<Rc<Subject>>,
    /// By name; `None` caches an unknown one. A policy stays while a subject uses it.
    policies: ByName<Rc<Policy>>,
    /// What the lookups of many credentials have in common, by the name of its stored value.
    records: ByName<Bytes>,
    site_ids: RefCell<Option<Rc<[String]>>>,
}

/// The memory of a cached subject. A policy with another owner is counted in [`IamCache::policies`].
fn entry_bytes(access_key: &str, subject: Option<&Subject>) -> u64 {
    let of_subject = |subject: &Subject| {
        let policies = match &subject.rights {
            Rights::All => &[][..],
            Rights::Of(policies) => policies.as_slice(),
        };
        let counted =
            policies.iter().filter(|policy| Rc::strong_count(policy) == 1).chain(&subject.bounds);
        let own = 2 * size_of::<Subject>() + subject.name.len() + subject.secret.reveal().len();
        (own + size_of_val(policies)) as u64
            + counted.map(|policy| policy.memory_bytes()).sum::<u64>()
            // Its condition values repeat the groups and claims.
            + subject.federated_user.as_ref().map_or(0, |federated_user| 3 * federated_user.memory_bytes())
    };
    ENTRY_BYTES + access_key.len() as u64 + subject.map_or(0, of_subject)
}

impl IamCache {
    pub(super) fn new(pool: &SharedMemory) -> Self {
        let is_in_use =
            |policy: &Option<Rc<Policy>>| policy.iter().any(|it| Rc::strong_count(it) > 1);
        Self {
            generation: Cell::default(),
            revision: RefCell::default(),
            revision_writer: Revision::new(REVISION),
            read_at: Cell::default(),
            since: Cell::default(),
            renewal: Rc::default(),
            timer: RenewalTimers::new(1),
            keys: RefCell::default(),
            has_no_locked_secrets: Cell::default(),
            providers: RefCell::default(),
            subjects: RefCell::new(Lru::charged(pool, Purpose::IdentityCaches)),
            policies: RefCell::new(Lru::charged(pool, Purpose::IdentityCaches).pinning(is_in_use)),
            records: RefCell::new(Lru::charged(pool, Purpose::IdentityCaches)),
            site_ids: RefCell::default(),
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.get()
    }

    pub(super) fn keys(&self) -> Option<Rc<Keys>> {
        self.keys.borrow().clone()
    }

    pub(super) fn keep_keys(&self, generation: u64, keys: &Rc<Keys>) {
        if generation == self.generation.get() {
            *self.keys.borrow_mut() = Some(Rc::clone(keys));
        }
    }

    pub(super) fn has_no_locked_secrets(&self) -> bool {
        self.has_no_locked_secrets.get()
    }

    pub(super) fn keep_no_locked_secrets(&self, generation: u64) {
        self.has_no_locked_secrets.set(generation == self.generation.get());
    }

    pub(super) fn providers(&self) -> Option<Rc<Providers>> {
        self.providers.borrow().clone()
    }

    pub(super) fn keep_providers(&self, generation: u64, providers: &Rc<Providers>) {
        if generation == self.generation.get() {
            *self.providers.borrow_mut() = Some(Rc::clone(providers));
        }
    }

    pub(super) fn policy(&self, name: &str) -> Option<Option<Rc<Policy>>> {
        self.policies.borrow_mut().get(name).cloned()
    }

    pub(super) fn keep_policy(&self, generation: u64, name: &str, policy: &Option<Rc<Policy>>) {
        let bytes =
            ENTRY_BYTES + name.len() as u64 + policy.as_deref().map_or(0, Policy::memory_bytes);
        let mut policies = self.policies.borrow_mut();
        if generation == self.generation.get() && policies.get(name).is_none() {
            policies.insert_if_fits(name.to_owned(), policy.clone(), bytes);
        }
    }

    fn keep_record(&self, generation: u64, name: String, record: Option<&[u8]>) {
        if generation != self.generation.get() {
            return;
        }
        let bytes = ENTRY_BYTES + (name.len() + record.map_or(0, <[u8]>::len)) as u64;
        // The bytes that were read may be part of a much larger buffer.
        self.records.borrow_mut().insert_if_fits(name, record.map(Bytes::copy_from_slice), bytes);
    }

    fn subject(&self, access_key: &str) -> Option<Option<Rc<Subject>>> {
        self.subjects.borrow_mut().get(access_key).cloned()
    }

    fn keep_subject(&self, generation: u64, access_key: &str, subject: &Option<Rc<Subject>>) {
        if generation != self.generation.get() || self.subject(access_key).is_some() {
            return;
        }
        let bytes = entry_bytes(access_key, subject.as_deref());
        self.subjects.borrow_mut().insert_weighted(access_key.to_owned(), subject.clone(), bytes);
    }

    fn forget(&self) {
        self.generation.set(self.generation.get() + 1);
        self.read_at.set(None);
        *self.keys.borrow_mut() = None;
        self.has_no_locked_secrets.set(false);
        *self.providers.borrow_mut() = None;
        *self.site_ids.borrow_mut() = None;
        self.subjects.borrow_mut().clear();
        self.policies.borrow_mut().clear();
        self.records.borrow_mut().clear();
    }

    /// The revision was read, beginning at `began`.
    fn learn(&self, revision: Bytes, began: Moment) {
        let mut held = self.revision.borrow_mut();
        // Of two concurrent reads, the one that began later wins.
        if self.read_at.get().is_some_and(|at| at > began) {
            return;
        }
        let is_old = self.since.get().is_none_or(|since| began.since(since) >= REMEMBERED_FOR);
        if *held != revision || is_old {
            *held = revision;
            self.forget();
            self.since.set(Some(began));
        }
        self.read_at.set(Some(began));
    }

    fn age(&self, now: Moment) -> Option<Duration> {
        self.read_at.get().map(|at| now.since(at))
    }
}

impl Identities {
    /// The subject of an access key, reflecting all changes acknowledged before this call.
    pub async fn subject(&self, access_key: &str) -> Result<Option<Rc<Subject>>> {
        self.remembered(access_key, || self.look_up(access_key)).await
    }

    /// As [`Self::subject`], for an access key with a session token.
    pub async fn temporary(&self, access_key: &str, token: &str) -> Result<Option<Rc<Subject>>> {
        // No access key has a slash, and the digest bounds the length of the name.
        let digest = Sha256::digest(token.as_bytes());
        let name = format!("{access_key}/{}", BASE64.encode(digest));
        self.remembered(&name, || self.look_up_temporary(access_key, token)).await
    }

    async fn remembered<'a>(
        &self,
        name: &str,
        look_up: impl FnOnce() -> LocalBoxFuture<'a, Result<Option<Subject>>>,
    ) -> Result<Option<Rc<Subject>>> {
        self.note_use();
        self.revalidate_cache().await?;
        if let Some(subject) = self.known.subject(name) {
            return Ok(subject);
        }
        let generation = self.known.generation();
        let subject = look_up().await?.map(Rc::new);
        self.known.keep_subject(generation, name, &subject);
        Ok(subject)
    }

    /// As [`Self::read`], but it may miss changes that are not published.
    pub(super) async fn cached<T: IamRecord>(&self, name: &str) -> Result<Option<T>> {
        self.open_if_present(name, self.cached_bytes::<T>(name, |_| true).await?).await
    }

    /// As [`Self::cached`], but it reads the record again unless the cached one `suffices`. The
    /// secret is left empty.
    pub(super) async fn cached_if<T: IamRecord>(
        &self,
        name: &str,
        suffices: impl FnOnce(&Option<T>) -> bool,
    ) -> Result<Option<T>> {
        self.without_secret(name, self.cached_bytes(name, suffices).await?.as_ref())
    }

    fn cached_bytes<'a, T: IamRecord>(
        &'a self,
        name: &'a str,
        suffices: impl FnOnce(&Option<T>) -> bool + 'a,
    ) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            self.revalidate_cache().await?;
            let stored_name = name_of::<T>(name);
            let cached = self.known.records.borrow_mut().get(&stored_name).cloned();
            if let Some(bytes) = cached
                && self.without_secret(name, bytes.as_ref()).is_ok_and(|record| suffices(&record))
            {
                return Ok(bytes);
            }
            let generation = self.known.generation();
            let bytes = self.restricted_bytes::<T>(name).await?;
            self.known.keep_record(generation, stored_name, bytes.as_deref());
            Ok(bytes)
        })
    }

    fn without_secret<T: IamRecord>(&self, name: &str, bytes: Option<&Bytes>) -> Result<Option<T>> {
        bytes.map(|bytes| Ok(decode(name, bytes, &self.root)?.0)).transpose()
    }

    /// The IDs of the peer sites, reflecting all published changes.
    pub(super) async fn site_ids(&self) -> Result<Rc<[String]>> {
        self.revalidate_cache().await?;
        if let Some(ids) = self.known.site_ids.borrow().clone() {
            return Ok(ids);
        }
        let generation = self.known.generation();
        let ids = Rc::from(self.records::<Site>().await?.names(|_| true).await?);
        if generation == self.known.generation() {
            self.known.site_ids.replace(Some(Rc::clone(&ids)));
        }
        Ok(ids)
    }

    /// Returns when all changes so far are in force on every core of every node.
    pub fn publish(&self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let records = self.store.values().records();
            let written = self.known.revision_writer.replace(&records).await;
            if self.revoking.as_ref().is_some_and(|call| call.met_restriction.get()) {
                records.await_restrictions().await;
                if records.restrictions().await.map_err(Error::after_change)?.ids().next().is_some()
                {
                    return Err(Error::RevocationPending.into());
                }
            }
            written.map_err(Error::after_change)?;
            self.known.forget();
            self.store.runtime().sleep(PUBLISHED_AFTER).await;
            match self.revoking.as_ref().and_then(|call| call.unconfirmed.take()) {
                Some(error) => Err(error.into()),
                None => Ok(()),
            }
        })
    }

    /// The current revision, which differs after each published change.
    pub fn revision(&self) -> LocalBoxFuture<'_, Result<Option<Bytes>>> {
        Box::pin(async move { Ok(self.store.values().get(REVISION).await?) })
    }

    /// Drops cache entries that may be stale.
    pub(super) async fn revalidate_cache(&self) -> Result<()> {
        let age = self.known.age(self.store.runtime().now());
        match age.filter(|age| *age < LEASE) {
            None => Ok(self.read_revision().await?),
            Some(age) => {
                if age >= RENEW_AFTER {
                    self.known.renewal.start(self.store.runtime(), || self.renew());
                }
                Ok(())
            }
        }
    }

    /// Keeps the lease from ending between occasional requests. Background work does not call it.
    fn note_use(&self) {
        let (runtime, cache) = (self.store.runtime(), &self.known);
        let has_expired = cache.age(runtime.now()).is_some_and(|age| age >= LEASE);
        cache.renewal.note_use(runtime, &cache.timer, has_expired, || {
            let this = self.clone();
            move || this.renew()
        });
    }

    fn renew(&self) -> LocalBoxFuture<'static, bool> {
        let this = self.clone();
        Box::pin(async move { this.read_revision().await.is_ok() })
    }

    fn read_revision(&self) -> LocalBoxFuture<'_, basalt_store::Result<()>> {
        Box::pin(async move {
            let began = self.store.runtime().now();
            let restrictions = self.store.values().records().restrictions().await?;
            let stored = self.store.values().get(REVISION).await?.unwrap_or_default();
            // A pending restriction could not change the stored revision.
            let revision = stored.into_iter().chain(restrictions.ids().flat_map(u128::to_le_bytes));
            self.known.learn(revision.collect(), began);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use basalt_encoding::secret::Secret;

    use super::*;
    use crate::identity::subject::{Owner, parse};
    use crate::providers::{FederatedUser, Source};

    /// How many of 1,000 such subjects a cache holds at most, if it may take 1 MiB.
    fn most_cached(subject: impl Fn() -> Subject) -> usize {
        let pool = SharedMemory::new(8 << 20);
        let cache = IamCache::new(&pool);
        let keep = |number: usize| {
            cache.keep_subject(0, &number.to_string(), &Some(Rc::new(subject())));
            assert!(cache.subject(&number.to_string()).is_some());
            assert!((1..=1 << 20).contains(&pool.used_bytes()));
            cache.subjects.borrow().count()
        };
        let most = (0..1000).map(keep).max().unwrap();
        cache.forget();
        assert_eq!(pool.used_bytes(), 0);
        most
    }

    fn owner(policies: Vec<Rc<Policy>>, federated_user: Option<Rc<FederatedUser>>) -> Owner {
        Owner { name: String::new(), rights: Rights::Of(policies), federated_user }
    }

    #[test]
    fn the_cache_holds_a_bounded_number_of_groups() {
        let groups = vec![String::new(); 1000];
        let source = Source::Ldap { directory: String::new(), user: String::new(), groups };
        let federated_user =
            Rc::new(FederatedUser { name: String::new(), source, says: BTreeMap::new() });
        assert_eq!(
            most_cached(|| owner(Vec::new(), Some(federated_user.clone())).by(Secret::default())),
            5
        );
    }

    #[test]
    #[ignore = "slow"]
    fn a_policy_counts_for_each_subject_that_has_its_own_copy() {
        let document = format!(
            r#"{{"Statement":{{"Effect":"Allow","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/{}"}}}}"#,
            "a".repeat(19_000)
        );
        let policy = || Rc::new(parse("p", &document).unwrap());
        let key =
            || owner(Vec::new(), None).by_derived_key(Secret::default(), Some(policy()), None);
        assert_eq!(most_cached(key), 3);
        assert_eq!(most_cached(|| owner(vec![policy()], None).by(Secret::default())), 3);
        let shared = policy();
        assert_eq!(most_cached(|| owner(vec![shared.clone()], None).by(Secret::default())), 1000);
    }
}
