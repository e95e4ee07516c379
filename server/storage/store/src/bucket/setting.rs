//! Named per-bucket settings. Each is a cluster record whose key includes the bucket's incarnation,
//! so it does not outlive the bucket.
//!
//! Cores cache the settings that object requests consult. Invariant: a change of such a setting,
//! or the deletion of its bucket, is acknowledged only after those caches have expired.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::units::{Incarnation, Key, Keyspace};
use basalt_net::cross_set::Expected;
use basalt_net::wire::message::VERSION_ANY_BUCKET;
use basalt_sets::api::Condition;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::restriction::{Edit, Restriction};
use basalt_sets::register::cluster::{Consistency, Content, RecordScan, Restrictions};
use basalt_sets::register::range::{LOOKUPS_IN_FLIGHT, Range};
use basalt_sets::register::write::Write;
use basalt_sets::sets::Feature;
use basalt_sets::shared_read::{Fetched, LEASE_EXPIRY, Leased};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, try_join_all};

use super::Buckets;
use super::setting_table::BucketSetting;

/// The only setting that can have a pending restriction.
const POLICY: &str = BucketSetting::Policy.name();

/// One core's cache of a bucket's settings.
pub(super) type CachedSettings = [Rc<Leased<Option<Bytes>>>; BucketSetting::ALL.len()];

fn setting_key(bucket: Incarnation, name: &str) -> Key {
    Key::new(Keyspace::System, bucket, name.as_bytes())
}

impl Buckets {
    /// Reads a setting from the drives.
    pub fn setting<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move { Ok(self.fetch_setting(bucket, name).await?.value) })
    }

    /// A setting that object requests consult, with every change that was acknowledged before this call.
    pub async fn cached_setting(
        &self,
        bucket: &str,
        setting: BucketSetting,
    ) -> Result<Option<Bytes>> {
        assert!(setting.is_cached(), "a change of {setting:?} does not wait for caches");
        let (name, cache) = (setting.name(), &self.state.settings.of(bucket)[setting as usize]);
        let fetcher = || {
            let (this, bucket) = (self.detached(), bucket.to_owned());
            move || {
                let (this, bucket) = (this.clone(), bucket.clone());
                async move { this.fetch_setting(&bucket, name).await }.boxed_local()
            }
        };
        cache.note_use(self.runtime(), self.registers().bucket_timers(), fetcher);
        let fetch = || fetcher()();
        match cache.get(self.runtime(), fetch) {
            Some(value) => Ok(value),
            None => cache.read(self.runtime(), fetch).await,
        }
    }

    fn fetch_setting<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<Fetched<Option<Bytes>>>> {
        Box::pin(async move {
            // Nodes of release 0.1.0 acknowledge a change without waiting for caches.
            let all_nodes_wait = self.sets().supports(Feature::CACHED_SETTINGS);
            let read = self.registers().read_bucket_record(bucket).await?;
            let key = setting_key(read.bucket.incarnation, name);
            let records = self.values().records();
            let restrictions = if name == POLICY {
                records.restrictions().await?
            } else {
                Restrictions::default()
            };
            let value = restrictions.apply(key.bucket(), name, records.read_value(&key).await?.1);
            Ok(Fetched { value, may_cache: all_nodes_wait && read.is_open })
        })
    }

    /// Passes the policy of every bucket that has one to `visit`, possibly also those of deleted
    /// buckets. Fails while a node runs a release that cannot list them.
    pub fn visit_policies<'a>(
        &'a self,
        visit: &'a mut dyn FnMut(Incarnation, Bytes),
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if !self.sets().connected_peers_support(VERSION_ANY_BUCKET) {
                return Err(Error::NotUpgraded { what: "listing all bucket policies" });
            }
            let records = &self.values().records();
            let restrictions = records.restrictions().await?;
            let prefix = setting_key(Incarnation::ANY, POLICY);
            let mut scan = RecordScan::new(prefix, Consistency::Acknowledged);
            loop {
                let mut loads = Vec::new();
                while loads.len() < LOOKUPS_IN_FLIGHT
                    && let Some((key, read)) = scan.next(records).await?
                {
                    loads.push(async move {
                        let loaded = records.load_value(&key, read).await;
                        loaded.map(|(_, value)| (key.bucket(), value))
                    });
                }
                if loads.is_empty() {
                    return Ok(());
                }
                for (bucket, value) in try_join_all(loads).await? {
                    if let Some(policy) = restrictions.apply(bucket, POLICY, value) {
                        visit(bucket, policy);
                    }
                }
                self.runtime().sleep(Duration::ZERO).await;
            }
        })
    }

    /// A short policy is stored in its record, so that a listing returns it. Release 0.1.0 reads only payloads.
    fn content_of(&self, name: &str, value: Bytes) -> Content {
        let records = self.values().records();
        match name == POLICY && self.sets().supports(Feature::CACHED_SETTINGS) {
            true => records.content_by_size(value),
            false => Content { is_payload: true, ..records.content(value) },
        }
    }

    /// Stores a bucket setting; `None` removes it.
    pub fn set_setting<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a str,
        value: Option<Bytes>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let key = setting_key(self.get(bucket).await?.incarnation, name);
            let records = self.values().records();
            if name == POLICY {
                records.finish_restrictions_of(key.bucket(), name).await?;
            }
            let content = value.map(|value| self.content_of(name, value));
            records.write(&key, Expected::Anything, content).await?;
            self.await_cache_expiry(key.bucket(), |cached| cached == name).await;
            Ok(())
        })
    }

    /// Stores the policy of a bucket that does not exist yet, and which no core can have cached.
    pub(super) async fn write_first_policy(
        &self,
        bucket: Incarnation,
        policy: Bytes,
    ) -> Result<()> {
        let (records, content) = (self.values().records(), self.content_of(POLICY, policy));
        records
            .write(&setting_key(bucket, POLICY), Expected::Anything, Some(content))
            .await
            .map(drop)
    }

    /// Removes the bucket's policy. Without a write quorum, the removal takes effect as a pending
    /// restriction, and the result is [`Error::RevocationPending`].
    pub fn remove_policy<'a>(&'a self, bucket: &'a str) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match self.set_setting(bucket, POLICY, None).await {
                Err(error) if error.lacks_write_quorum() => {}
                outcome => return outcome,
            }
            let (records, bucket) = (self.values().records(), self.get(bucket).await?.incarnation);
            if !records.restrictions().await?.cover(bucket, POLICY) {
                let (name, edits) = (POLICY.to_owned(), vec![Edit::Delete]);
                records
                    .restrict(Restriction { bucket: bucket.0, name, edits, revision: None })
                    .await?;
            }
            records.await_restrictions().await;
            Err(Error::RevocationPending)
        })
    }

    /// Waits until no core has cached a setting of a bucket that is closing.
    pub(super) async fn await_settings_expiry(&self, bucket: Incarnation) {
        self.await_cache_expiry(bucket, |_| true).await;
    }

    /// A setting that was never written needs no wait.
    async fn await_cache_expiry(&self, bucket: Incarnation, is_changed: impl Fn(&str) -> bool) {
        let records = self.values().records();
        let read = async |name: &str| {
            records.read(&setting_key(bucket, name), Consistency::Linearizable).await
        };
        let cached = BucketSetting::ALL.iter().filter(|it| it.is_cached()).map(|it| it.name());
        let reads = try_join_all(cached.filter(|name| is_changed(name)).map(read)).await;
        if !reads.is_ok_and(|reads| reads.iter().all(|read| !read.was_written())) {
            self.runtime().sleep(LEASE_EXPIRY).await;
        }
    }

    /// Removes a deleted bucket's system keys. Nothing reads them any more, so each set is on its own.
    pub(crate) async fn remove_settings(&self, bucket: Incarnation) -> Result<()> {
        let registers = self.registers();
        let remove_from = async |set| {
            let mut range = Range::all(set, setting_key(bucket, ""));
            while let Some((key, _)) = range.next(&registers).await? {
                let before = registers.read_key(set, &key).await?;
                let write = Write::tombstone(key, registers.tombstone(), Condition::None, &before);
                registers.write_key(set, write).await?;
            }
            Ok(())
        };
        try_join_all(self.sets().indexes().map(remove_from)).await.map(drop)
    }
}
