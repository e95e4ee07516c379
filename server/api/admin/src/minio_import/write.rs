//! Stores a plan. No client is served meanwhile, so each attempt simply writes every record again,
//! and the IAM caches are expired once at the end.
//!
//! Invariant: an attempt returns only when none of its writes is in flight. None can therefore
//! land after a later attempt has ended the import.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_iam::identity::{
    self, IamRecord, Identities, IdentityUpdateError, RemoteTarget, User, stored_settings,
};
use basalt_s3::bucket::replication::config::name_of;
use basalt_settings::Settings;
use basalt_store::Store;
use basalt_store::minio::Phase;
use futures_util::{StreamExt, stream};

use super::buckets::PlannedBucket;
use super::identities::PlannedSession;
use super::{Error, Finding, Plan, Setup};

/// Drives flush concurrent writes together, and the buckets' waits for their caches overlap.
const WRITES_AT_ONCE: usize = 256;
/// For one item, so that a passing error does not restart the whole import.
const ATTEMPTS: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn has_ended(store: &Store) -> Result<bool, Error> {
    Ok(store.minio().state().await?.is_some_and(|state| state.phase != Phase::Importing))
}

pub(super) async fn await_import(store: &Store) -> Result<(), Error> {
    while !has_ended(store).await? {
        store.runtime().sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) async fn import(
    store: &Store,
    identities: &Identities,
    setup: &Setup,
    plan: &Plan,
) -> Result<(), Error> {
    store.minio().begin_import().await?;
    // An interrupted `finish_import` may have been completed only by that call.
    if has_ended(store).await? {
        return Ok(());
    }
    // Creates the keyring, for which the writers would otherwise compete.
    identities.keys().await?;
    let (writer, planned) = (Writer { store, identities }, &plan.identities);
    writer.put_all(&planned.policies).await?;
    writer.put_all(&planned.groups).await?;
    let with_birth = |user: &User| User { birth: Some(identities.new_birth()), ..user.clone() };
    writer
        .for_each(&planned.users, async |(name, user)| writer.put(name, &with_birth(user)).await)
        .await?;
    writer.put_all(&planned.ldap_mappings).await?;
    writer.put_all(&planned.access_keys).await?;
    // The sessions of one federated user share a record, so they are written one at a time.
    let mut by_parent = BTreeMap::<_, Vec<_>>::new();
    for session in &planned.sessions {
        by_parent
            .entry(session.key.federated_user.as_ref().map_or(&session.name, |it| &it.name))
            .or_default()
            .push(session);
    }
    writer.for_each(by_parent.values(), async |all| writer.put_sessions(all).await).await?;
    writer.put_all(&plan.tiers).await?;
    writer.for_each(&plan.buckets, async |bucket| writer.put_bucket(bucket).await).await?;

    // This also publishes the identities, and waits for every core.
    let settings = Settings::new(store.clone(), identities.clone(), setup.base_config.clone());
    settings.import(&plan.settings.stored).await.map_err(|error| match error {
        stored_settings::Error::Store(error) => error.into(),
        other => Error::Refused(vec![Finding::new("server settings", format!("{other:?}"))]),
    })?;
    for finding in plan.left_behind() {
        tracing::warn!("not imported from MinIO: {finding}");
    }
    for difference in plan.differences() {
        let (name, reason) = (difference.name(), &difference.reason);
        tracing::warn!(?name, ?reason, "accepted difference from MinIO");
    }
    store.minio().finish_import().await?;
    tracing::info!("imported from MinIO: {}", plan.counts());
    Ok(())
}

impl From<identity::Error> for Error {
    fn from(error: identity::Error) -> Self {
        match error {
            identity::Error::Store(error) => error.into(),
            other => Self::Refused(vec![Finding::new("the interrupted import", other)]),
        }
    }
}

struct Writer<'a> {
    store: &'a Store,
    identities: &'a Identities,
}

impl Writer<'_> {
    /// Starts no further item after one has failed.
    async fn for_each<T: Copy>(
        &self,
        items: impl IntoIterator<Item = T>,
        write: impl AsyncFn(T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let failure = OnceCell::new();
        let write = async |item| {
            for attempt in 1.. {
                match write(item).await {
                    Ok(()) => return,
                    Err(Error::Unavailable(_)) if attempt < ATTEMPTS => {
                        self.store.runtime().sleep(POLL_INTERVAL * attempt).await;
                    }
                    Err(error) => return drop(failure.set(error)),
                }
            }
        };
        let items = items.into_iter().take_while(|_| failure.get().is_none());
        stream::iter(items).for_each_concurrent(WRITES_AT_ONCE, write).await;
        failure.into_inner().map_or(Ok(()), Err)
    }

    async fn put_all<T: IamRecord + Clone>(
        &self,
        records: &BTreeMap<String, T>,
    ) -> Result<(), Error> {
        self.for_each(records, async |(name, record)| self.put(name, record).await).await
    }

    async fn put<T: IamRecord + Clone>(&self, name: &str, record: &T) -> Result<(), Error> {
        let put = self.identities.change(name, |_| Ok::<_, Infallible>(Some(record.clone())));
        put.await.map_err(|IdentityUpdateError::Failed(error)| error.into())
    }

    async fn put_sessions(&self, sessions: &[&PlannedSession]) -> Result<(), Error> {
        for PlannedSession { name, key, token } in sessions {
            self.put(name, &self.identities.minio_session(name, key, token.reveal()).await?)
                .await?;
        }
        Ok(())
    }

    async fn put_bucket(&self, bucket: &PlannedBucket) -> Result<(), Error> {
        let (buckets, name) = (self.store.buckets(), bucket.settings.name());
        bucket.settings.create(self.store, bucket.created_ms).await?;
        for (id, target) in &bucket.targets {
            let source = buckets.get(name).await?.incarnation.0;
            self.put(&name_of(name, *id), &RemoteTarget { source, ..target.clone() }).await?;
        }
        if bucket.quota_bytes.is_some() {
            buckets.set_quota(name, bucket.quota_bytes).await?;
        }
        Ok(())
    }
}
