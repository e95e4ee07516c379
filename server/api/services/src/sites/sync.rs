//! The site sync task, of which each site runs one. Each round records local changes in the site
//! metadata and applies the other sites' changes, as [`fetches`] delivers them.
//!
//! Invariants: the task holds only caches, so it may stop at any time. While nothing changes, a
//! round reads no identities and sends one request to each site.

mod fetches;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Budget, Context, Next, Ownership, Reporter, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_iam::identity::{EncryptedSiteEntry, Membership, Site, SiteTokenKey};
use basalt_s3::error::S3Error;
use basalt_store::{Bucket, BucketWatch, Feature};
use bytes::Bytes;
use futures_util::future::{Either, join_all, select};

use super::exchange::SyncResponse;
use super::merge::{Entry, Item, Kind, State, Summary, fingerprint};
use super::metadata::SUMMARY;
use super::{SiteGroup, SiteReplicator};
use crate::remote::RemoteError;
use fetches::{Announced, Fetch, Fetched, Fetches};

const INTERVAL: Duration = Duration::from_secs(1);
/// Changes to a bucket's policy or tags are not announced, so each round checks this many buckets in turn.
const BUCKETS_IN_TURN: usize = 16;
const ITEMS_IN_FLIGHT: usize = 16;
/// Identities are compared at this interval even if no change was published, since a writer may have been interrupted.
const COMPARED_EVERY: Duration = Duration::from_secs(600);
/// The retry delay for a site that does not answer, and for changes that could not be applied.
const RETRIED_AFTER: Duration = Duration::from_secs(5);
/// Between two log lines about the same error.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);
const LOGGED_MAX: usize = 100;
/// The memory for one identity while all are compared with the site metadata.
const BYTES_PER_FINGERPRINT: u64 = 256;

#[derive(Default)]
struct SiteSync {
    /// This site's ID and the peer sites, for which the other fields are valid.
    sites: (String, BTreeMap<String, Site>),
    /// The revision at which identities were compared last, and when.
    compared: Option<(Option<Bytes>, Moment)>,
    has_no_locked_entries: bool,
    summary: Summary,
    /// The site metadata may have changed since its summary was computed.
    is_stale: bool,
    /// The fingerprints of the bucket states in the site metadata.
    noted_buckets: BTreeMap<String, u64>,
    bucket_watch: BucketWatch,
    /// All buckets, as of the watch's last list.
    listed: Rc<BTreeMap<String, Bucket>>,
    /// The buckets as they were when they were last checked.
    buckets: BTreeMap<String, Bucket>,
    turn: usize,
    links: BTreeMap<String, PeerSiteState>,
    fetches: Fetches,
    logged: BTreeMap<String, Moment>,
}

/// The sync state of one peer site.
#[derive(Default)]
struct PeerSiteState {
    /// The summary of the peer's pages, as they were when they were last applied.
    taken: Summary,
    /// The pages with a change that could not be applied, and the time of that failure.
    left: BTreeMap<u8, Moment>,
    silent_since: Option<Moment>,
    /// The peer's token key, once it is stored and in force.
    token_key: Option<SiteTokenKey>,
}

impl SiteReplicator {
    /// Starts the site sync worker.
    pub fn start(self: Rc<Self>, runner: &Runner, ownership: Ownership) {
        let runtime = self.store.runtime().clone();
        let worker = SiteSyncWorker {
            sites: self,
            membership: None,
            alone_at: None,
            sync: SiteSync::default(),
        };
        runtime.spawn(runner.task(Scope::Deployment, ownership, |_| worker));
    }
}

/// Runs one round per step while this site is in a site group.
struct SiteSyncWorker {
    sites: Rc<SiteReplicator>,
    /// As read for the next step.
    membership: Option<Membership>,
    /// The start of the last read, if that found no site group.
    alone_at: Option<Moment>,
    sync: SiteSync,
}

impl Worker for SiteSyncWorker {
    const NAME: &'static str = "site-sync";
    const UNIT: &'static str = "exchanges";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    fn budget(&self) -> Budget {
        Budget { concurrency: Some(ITEMS_IN_FLIGHT), ..Budget::default() }
    }

    async fn should_run(&mut self, context: &Context) -> bool {
        let sets = self.sites.store.sets();
        if sets.is_copy() || self.alone_at.is_some_and(|began| sets.is_unchanged_since(began)) {
            return false;
        }
        let began = self.sites.store.runtime().now();
        let membership = self.sites.replication.membership().await;
        self.alone_at = matches!(membership, Ok(None)).then_some(began);
        // The health monitor already logs that the first set is unreadable.
        let Ok(Some(own)) = membership else { return false };
        if !context.is_owner().await {
            self.sync = SiteSync::default();
            return false;
        }
        self.membership = Some(own);
        true
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let Some(own) = self.membership.take() else { return Ok(Next::Interval) };
        let next = Box::pin(self.sync.round(&self.sites, own, context.reporter())).await;
        next.map_err(|failure| {
            let text = format!("site replication is delayed: {}", failure.message);
            self.sync.warn_once(self.sites.store.runtime().now(), text.clone());
            text.into()
        })
    }
}

impl PeerSiteState {
    /// Records the result of an exchange.
    fn finish(
        &mut self,
        server: &SiteReplicator,
        site: &Site,
        result: &Result<(), RemoteError>,
        reporter: &Reporter,
    ) {
        if let Err(error) = result {
            server.record_error(site, error.to_string());
        }
        let site = &site.address.name;
        match (result, self.silent_since) {
            (Err(remote_error), None) => {
                tracing::warn!(site, "peer site is offline; retrying: {remote_error}")
            }
            (Ok(()), Some(_)) => tracing::info!(site, "peer site is back online"),
            _ => {}
        }
        match result {
            Ok(()) => reporter.add_processed(1),
            Err(error) => reporter.error(&format_args!("site {site}: {error}")),
        }
        self.silent_since = result.is_err().then(|| server.store.runtime().now());
    }
}

fn local_error(failure: S3Error) -> RemoteError {
    RemoteError::own(failure.message)
}

impl SiteSync {
    fn warn_once(&mut self, now: Moment, text: String) {
        self.logged.retain(|_, logged| now.since(*logged) < LOG_INTERVAL);
        if self.logged.len() < LOGGED_MAX && !self.logged.contains_key(&text) {
            tracing::warn!("{text}");
            self.logged.insert(text, now);
        }
    }

    async fn round(
        &mut self,
        server: &Rc<SiteReplicator>,
        own: Membership,
        reporter: &Reporter,
    ) -> Result<Next, S3Error> {
        let mut site_group = server.site_group_of(own).await?;
        let sites = (site_group.own.ticket.clone(), site_group.others.clone());
        if sites != self.sites || site_group.own.has_left {
            site_group.remove_stale_metadata().await?;
            *self = Self { sites, logged: std::mem::take(&mut self.logged), ..Self::default() };
        }
        // Without peers, this site has left the group or its invitation is being written.
        if site_group.others.is_empty() {
            return Ok(Next::Interval);
        }
        site_group.require_shared_secrets()?;
        let mut rebuilt = Ok(());
        if !self.has_no_locked_entries {
            rebuilt = Box::pin(site_group.rebuild_locked_entries()).await?;
            self.has_no_locked_entries = rebuilt.is_ok();
        }
        // Even if this fails, the round continues, so that revocations at other sites are applied.
        let noticed = rebuilt.and(self.notice(&mut site_group).await);
        let now = server.store.runtime().now();
        for ticket in site_group.others.keys() {
            let silent_since = self.links.get(ticket).and_then(|link| link.silent_since);
            if silent_since.is_none_or(|since| now.since(since) >= RETRIED_AFTER) {
                self.fetches.start(server, &site_group, ticket, Fetch::Summary);
            }
        }
        let next = self.apply_fetches(server, &site_group, reporter).await;
        noticed.map(|()| next)
    }

    /// Applies what arrives within one interval. Slower fetches continue during the next rounds.
    async fn apply_fetches(
        &mut self,
        server: &Rc<SiteReplicator>,
        site_group: &SiteGroup<'_>,
        reporter: &Reporter,
    ) -> Next {
        let mut interval = pin!(server.store.runtime().sleep(INTERVAL));
        loop {
            let (ticket, fetched) = match select(pin!(self.fetches.next()), interval.as_mut()).await
            {
                Either::Left((Some(ended), _)) => ended,
                Either::Left((None, _)) => return Next::Interval,
                Either::Right(_) => return Next::Now,
            };
            let site = &site_group.others[&ticket];
            let mut link = self.links.remove(&ticket).unwrap_or_default();
            match fetched {
                Ok(Fetched::Summary(response)) => {
                    match self.apply_summary(site_group, &mut link, response).await {
                        Ok(fetch) => self.fetches.start(server, site_group, &ticket, fetch),
                        Err(error) => link.finish(server, site, &Err(local_error(error)), reporter),
                    }
                }
                Ok(Fetched::Changes(announced, news, _memory)) => {
                    let result =
                        self.apply_changes(site_group, &ticket, &mut link, announced, &news).await;
                    link.finish(server, site, &result, reporter);
                }
                Err(error) => link.finish(server, site, &Err(error), reporter),
            }
            self.links.insert(ticket, link);
        }
    }

    async fn notice(&mut self, site_group: &mut SiteGroup<'_>) -> Result<(), S3Error> {
        let of_identities = self.notice_identities(site_group).await;
        self.notice_buckets(site_group).await?;
        if site_group.own.is_newcomer && of_identities.is_ok() {
            let settle = |held: Option<Membership>| {
                let is_other = |held: &Membership| held.ticket != site_group.own.ticket;
                Ok(held.map(|held| Membership {
                    is_newcomer: held.is_newcomer && is_other(&held),
                    ..held
                }))
            };
            site_group.server.update_record(Membership::OWN, settle).await?;
            site_group.own.is_newcomer = false;
        }
        if self.is_stale {
            self.read_metadata(site_group, |_| {}).await?;
        }
        of_identities
    }

    /// Passes every entry to `show`, and computes their summary.
    async fn read_metadata(
        &mut self,
        site_group: &SiteGroup<'_>,
        mut show: impl FnMut(&Entry),
    ) -> Result<(), S3Error> {
        let (mut summary, mut buckets) = (Summary::new(), BTreeMap::new());
        let each = |entry: Entry| {
            show(&entry);
            let Some(state) = entry.state else { return };
            let fingerprint = state.fingerprint(&entry.item);
            let sum = summary.entry(entry.item.page()).or_default();
            *sum = sum.wrapping_add(fingerprint);
            if entry.item.kind == Kind::Bucket && !state.life.is_over {
                buckets.insert(entry.item.name, fingerprint);
            }
        };
        site_group.each_entry(None, each).await?;
        site_group.write_summary(&summary).await?;
        (self.summary, self.noted_buckets, self.is_stale) = (summary, buckets, false);
        Ok(())
    }

    async fn notice_identities(&mut self, site_group: &SiteGroup<'_>) -> Result<(), S3Error> {
        let (revision, now) = (
            site_group.server.identities.revision().await?,
            site_group.server.store.runtime().now(),
        );
        if let Some((compared, at)) = &self.compared
            && *compared == revision
            && now.since(*at) < COMPARED_EVERY
        {
            return Ok(());
        }
        let mut noted = BTreeMap::new();
        let note = |entry: &Entry| {
            let found = entry.found().filter(|_| entry.item.kind != Kind::Bucket);
            noted.extend(found.map(|found| (entry.item.clone(), fingerprint(&found))));
        };
        self.read_metadata(site_group, note).await?;
        let _memory = site_group
            .server
            .store
            .shared_memory()
            .charge(noted.len() as u64 * BYTES_PER_FINGERPRINT);
        // A failed item does not block the others.
        let mut outcome = Ok(());
        for items in site_group.changed_identities(noted).await?.chunks(ITEMS_IN_FLIGHT) {
            self.is_stale = true;
            let noticed = join_all(items.iter().map(|item| site_group.notice(item))).await;
            outcome = outcome.and(noticed.into_iter().try_for_each(|noticed| noticed.map(drop)));
        }
        self.compared = outcome.is_ok().then_some((revision, now));
        outcome
    }

    async fn notice_buckets(&mut self, site_group: &SiteGroup<'_>) -> Result<(), S3Error> {
        let buckets = site_group.server.store.buckets();
        if let Some(all) = buckets.list_if_changed(&mut self.bucket_watch).await? {
            self.listed = Rc::new(all.into_iter().map(|one| (one.name.clone(), one)).collect());
        }
        let all = Rc::clone(&self.listed);
        self.buckets.retain(|name, seen| all.get(name) == Some(seen));
        let names = all.keys().chain(self.noted_buckets.keys());
        let mut due: BTreeSet<String> =
            names.filter(|name| !self.buckets.contains_key(*name)).cloned().collect();
        due.extend(all.keys().cycle().skip(self.turn).take(BUCKETS_IN_TURN).cloned());
        self.turn = (self.turn + BUCKETS_IN_TURN) % all.len().max(1);
        for name in due {
            let item = Item { kind: Kind::Bucket, name };
            let look = async {
                let entry = site_group.notice(&item).await?;
                let state = entry.state.filter(|state| !state.life.is_over);
                self.is_stale |= state.as_ref().map(|state| state.fingerprint(&item))
                    != self.noted_buckets.get(&item.name).copied();
                if let Some((bucket, state)) = all.get(&item.name).zip(state) {
                    site_group.wire(bucket, Some(state.life)).await?;
                    self.buckets.insert(item.name.clone(), bucket.clone());
                }
                Ok::<(), S3Error>(())
            };
            if let Err(S3Error { message, .. }) = look.await {
                let text = format!(
                    "bucket {} is not replicated to the other sites yet: {message}",
                    item.name
                );
                self.warn_once(site_group.server.store.runtime().now(), text);
            }
        }
        Ok(())
    }

    /// Applies the changes to the site group, and returns what to fetch next.
    async fn apply_summary(
        &self,
        site_group: &SiteGroup<'_>,
        link: &mut PeerSiteState,
        response: SyncResponse,
    ) -> Result<Fetch, S3Error> {
        let now = site_group.server.store.runtime().now();
        site_group.remove(&response.removed).await?;
        site_group.adopt_addresses(&response.addresses).await?;
        for (page, _) in link.left.extract_if(.., |_, since| now.since(*since) >= RETRIED_AFTER) {
            link.taken.remove(&page);
        }
        let mut pages = response.summary;
        pages.retain(|page, sum| {
            ![&self.summary, &link.taken].iter().any(|one| one.get(page) == Some(sum))
        });
        let token_key = response.token_key.map(|key| SiteTokenKey {
            secret: Secret::new(key),
            revoked: response.revoked_sign_ins,
        });
        Ok(Fetch::Changes(Announced { pages, token_key }))
    }

    async fn apply_changes(
        &mut self,
        site_group: &SiteGroup<'_>,
        ticket: &str,
        link: &mut PeerSiteState,
        Announced { mut pages, token_key }: Announced,
        news: &[(Item, State)],
    ) -> Result<(), RemoteError> {
        let (server, site) = (site_group.server, &site_group.others[ticket]);
        let now = server.store.runtime().now();
        let kinds = news.chunk_by(|one, next| one.0.kind == next.0.kind);
        let mut has_changed = false;
        for some in kinds.flat_map(|kind| kind.chunks(ITEMS_IN_FLIGHT)) {
            // It may have been removed since it was asked.
            if !matches!(server.identities.read::<Site>(ticket).await, Ok(Some(_))) {
                pages.clear();
                break;
            }
            let taken =
                join_all(some.iter().map(|(item, state)| site_group.take(item, state))).await;
            for ((item @ Item { kind, name }, _), taken) in some.iter().zip(taken) {
                if *kind == Kind::Bucket {
                    self.buckets.remove(name);
                }
                self.is_stale |= taken.is_ok();
                has_changed |= taken.is_ok() && *kind != Kind::Bucket;
                if let Err(S3Error { message, .. }) = taken {
                    link.left.insert(item.page(), now);
                    server.record_error(site, format!("a change could not be applied: {message}"));
                    let site = &site.address.name;
                    self.warn_once(
                        now,
                        format!(
                            "{kind:?} {name} from site {site} could not be \
                        applied and will be retried: {message}"
                        ),
                    );
                }
            }
        }
        link.taken.extend(pages);
        if has_changed {
            self.compared = None;
            server.identities.publish().await.map_err(RemoteError::own)?;
        }
        // A node of release 0.1.0 would not re-encrypt the record when it rotates the keyring.
        if token_key.is_some()
            && token_key != link.token_key
            && server.store.sets().supports(Feature::SITE_TOKENS)
        {
            server.update_record(ticket, |_| Ok(token_key.clone())).await.map_err(local_error)?;
            server.identities.publish().await.map_err(RemoteError::own)?;
            link.token_key = token_key;
        }
        Ok(())
    }
}

impl SiteGroup<'_> {
    /// Deletes the leftovers of removed sites and of former site metadata. If this site has left
    /// the group, it deletes all.
    async fn remove_stale_metadata(&self) -> Result<(), S3Error> {
        let (server, own) = (self.server, &self.own);
        if server.revoke_sites(|ticket| own.removed.contains(ticket)).await? {
            server.identities.publish().await?;
        }
        let mut former = server.identities.list::<EncryptedSiteEntry>().await?;
        former.retain(|(name, _)| own.has_left || !name.starts_with(&own.ticket));
        let sites = server.identities.list::<Site>().await?;
        // If the membership has changed meanwhile, the listed records may belong to the new one.
        if server.replication.membership().await?.as_ref() != Some(own) {
            return Ok(());
        }
        if own.has_left {
            if server.revoke_sites(|ticket| sites.iter().any(|site| site.0 == ticket)).await? {
                server.identities.publish().await?;
            }
            for bucket in server.store.buckets().list().await? {
                self.wire(&bucket, None).await?;
            }
        }
        for (ticket, _) in server.identities.list::<SiteTokenKey>().await? {
            if !self.others.contains_key(&ticket) {
                server.update_record::<SiteTokenKey>(&ticket, |_| Ok(None)).await?;
            }
        }
        for (name, _) in former {
            server.update_record::<EncryptedSiteEntry>(&name, |_| Ok(None)).await?;
        }
        if own.has_left {
            let summary = server.store.values().get_for_update(SUMMARY).await?;
            server.store.values().update(summary, None).await?;
            server
                .update_record::<Membership>(Membership::OWN, |held| {
                    Ok(held.filter(|held| held != own))
                })
                .await?;
        }
        Ok(())
    }
}
