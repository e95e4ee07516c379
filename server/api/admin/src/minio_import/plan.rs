//! Reads MinIO's system documents and assembles the records that an import stores.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_iam::identity::Tier;
use basalt_minio::Deployment;
use basalt_minio::system::{self, bucket::BucketMetadata, config, encryption, iam, pools};
use futures_util::{StreamExt, stream};
use serde::Serialize;

use super::buckets::{self, PlannedBucket};
use super::findings::{Error, Finding, Findings, lines};
use super::identities::PlannedIdentities;
use super::settings::PlannedSettings;
use super::{Difference, Setup, unsupported};
use crate::calls::tiers;

const READS_AT_ONCE: usize = 32;

/// Everything that an import stores, and what it leaves behind.
pub struct Plan {
    pub(super) settings: PlannedSettings,
    pub(super) identities: PlannedIdentities,
    pub(super) tiers: BTreeMap<String, Tier>,
    pub(super) buckets: Vec<PlannedBucket>,
    pub(super) findings: Findings,
}

/// The numbers of records in a [`Plan`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Counts {
    pub buckets: usize,
    pub users: usize,
    pub groups: usize,
    pub policies: usize,
    pub access_keys: usize,
    pub temporary_credentials: usize,
    pub ldap_mappings: usize,
    pub tiers: usize,
    pub replication_targets: usize,
}

impl Plan {
    /// Continues after a refusal, so that the operator sees all of them at once.
    pub(super) async fn read(
        runtime: &RuntimeHandle,
        minio: &Deployment,
        setup: &Setup,
    ) -> Result<Self, Error> {
        let (source, mut findings) = (Source { runtime, minio }, Findings::new(&setup.accepted));
        let now_ms = runtime.wall().0;
        source.check_activity(setup, &mut findings).await?;
        let sections = source.encrypted(config::SETTINGS, config::sections).await;
        let sections = findings.require("server settings", sections)?.flatten().unwrap_or_default();
        let settings = PlannedSettings::new(&sections, setup, &mut findings);
        source.check_queues(&settings, &mut findings).await?;
        let documents = source.identities(&mut findings).await?;
        let identities =
            PlannedIdentities::new(&documents, (setup, &settings.providers), now_ms, &mut findings);
        let tiers = source.tiers(&mut findings).await?;

        let context = buckets::Context { setup, settings: &settings, tiers: &tiers };
        let times =
            findings.require("list of buckets", minio.bucket_times().await)?.unwrap_or_default();
        let reads = times.keys().map(async |name| (name, BucketMetadata::read(minio, name).await));
        let (mut reads, mut buckets) = (stream::iter(reads).buffered(READS_AT_ONCE), Vec::new());
        while let Some((name, read)) = reads.next().await {
            let metadata = findings.require(format!("settings of bucket {name}"), read)?;
            buckets.push(context.plan(
                name,
                times[name] / 1_000_000,
                &metadata.unwrap_or_default(),
                &mut findings,
            ));
        }
        Ok(Self { settings, identities, tiers, buckets, findings })
    }

    pub fn differences(&self) -> &[Difference] {
        &self.findings.differences
    }

    pub fn left_behind(&self) -> &[Finding] {
        &self.findings.left_behind
    }

    pub fn counts(&self) -> Counts {
        Counts {
            buckets: self.buckets.len(),
            users: self.identities.users.len(),
            groups: self.identities.groups.len(),
            policies: self.identities.policies.len(),
            access_keys: self.identities.access_keys.len(),
            temporary_credentials: self.identities.sessions.len(),
            ldap_mappings: self.identities.ldap_mappings.len(),
            tiers: self.tiers.len(),
            replication_targets: self.buckets.iter().map(|bucket| bucket.targets.len()).sum(),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.left_behind() {
            [] => write!(f, "{}", self.counts()),
            items => write!(f, "{}\nLeft behind:{}", self.counts(), lines(items)),
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            buckets,
            users,
            groups,
            policies,
            access_keys,
            temporary_credentials,
            ldap_mappings,
            tiers,
            replication_targets,
        } = self;
        write!(
            f,
            "buckets {buckets}, users {users}, groups {groups}, policies {policies}, access keys \
             {access_keys}, LDAP mappings {ldap_mappings}, tiers {tiers}, replication targets \
             {replication_targets}, temporary credentials {temporary_credentials}"
        )
    }
}

struct Source<'a> {
    runtime: &'a RuntimeHandle,
    minio: &'a Deployment,
}

impl Source<'_> {
    async fn plain<T>(
        &self,
        name: &str,
        decode: fn(&[u8]) -> basalt_minio::Result<T>,
    ) -> basalt_minio::Result<Option<T>> {
        system::read(self.minio, name).await?.map(|bytes| decode(&bytes)).transpose()
    }

    /// Reads a document that may be encrypted.
    async fn encrypted<T>(
        &self,
        name: &str,
        decode: fn(&[u8]) -> basalt_minio::Result<T>,
    ) -> basalt_minio::Result<Option<T>> {
        let Some(stored) = system::read(self.minio, name).await? else { return Ok(None) };
        let is_slow = encryption::needs_key_derivation(&stored);
        let (keys, name) =
            (encryption::keys_for(self.minio, name, &stored).await?, name.to_owned());
        let decrypt = move || encryption::decrypt(&keys, &name, &stored);
        let no_thread =
            |error| basalt_minio::Error::Unavailable(format!("cannot start a thread: {error}"));
        let plain = match is_slow {
            true => self.runtime.spawn_blocking(decrypt).await.map_err(no_thread)?,
            false => decrypt(),
        };
        decode(&plain?).map(Some)
    }

    /// Refuses a deployment that is moving objects, lacks a pool or has a retired one, or shares its state with others.
    async fn check_activity(&self, setup: &Setup, findings: &mut Findings) -> Result<(), Error> {
        let listed = self.plain(pools::POOLS, pools::pools).await;
        let listed = findings.require(pools::POOLS, listed)?.flatten().unwrap_or_default();
        for pool in listed.iter().filter(|pool| pool.state == pools::State::Decommissioning) {
            let remedy = "let it finish, or run `mc admin decommission cancel`";
            findings.refuse(
                format!("pool {}", pool.argument),
                "a decommission is in progress",
                remedy,
            );
        }
        let needed = listed.iter().filter(|pool| pool.state != pools::State::Emptied);
        let needed: Vec<&str> = needed.map(|pool| pool.argument.as_str()).collect();
        if needed.len() > self.minio.layout().pools.len() {
            let reason =
                format!("MinIO has objects in {} pools: {}", needed.len(), needed.join(" "));
            findings.refuse("command line", reason, "name all of them");
        }
        // The arguments may have been spelled differently.
        let has_spare = needed.len() < self.minio.layout().pools.len();
        for pool in listed.iter().filter(|pool| pool.state == pools::State::Emptied) {
            if has_spare || setup.pool_arguments.contains(&pool.argument) {
                let reason = "its decommission is complete, and Basalt would fill it again";
                let remedy = "remove it from the command line";
                findings.refuse(format!("pool {}", pool.argument), reason, remedy);
            }
        }
        let rebalance = self.plain(pools::REBALANCE, pools::is_rebalancing).await;
        if findings.require(pools::REBALANCE, rebalance)?.flatten() == Some(true) {
            findings.refuse("rebalance", "it is in progress", "let it finish");
        }
        let sites = self.encrypted(config::SITE_REPLICATION, config::sites).await;
        let sites =
            findings.require("site replication state", sites)?.flatten().unwrap_or_default();
        if !sites.is_empty() {
            let reason = format!("Basalt cannot join MinIO's sites ({})", sites.join(", "));
            findings.refuse(
                "site replication",
                reason,
                "remove this site with `mc admin replicate rm`",
            );
        }
        Ok(())
    }

    async fn identities(&self, findings: &mut Findings) -> Result<iam::Documents, Error> {
        let listed = system::list(self.minio, iam::FOLDER).await;
        let (mut names, mut temporary) = (Vec::new(), Vec::new());
        for (name, object) in findings.require("list of identities", listed)?.unwrap_or_default() {
            if iam::is_temporary(&name) {
                temporary.push(name);
                continue;
            }
            let Some(object) = findings.require(&name, object)? else { continue };
            match (object.versions.is_empty(), object.doubt) {
                (false, _) => names.push(name),
                (true, Some(doubt)) => {
                    findings.leave(name, format!("it counts as deleted: {doubt}"))
                }
                (true, None) => {}
            }
        }
        let reads = names
            .iter()
            .map(async |name| (name, self.encrypted(name, |json| Ok(json.to_vec())).await));
        let (mut reads, mut documents) =
            (stream::iter(reads).buffered(READS_AT_ONCE), iam::Documents::default());
        while let Some((name, read)) = reads.next().await {
            // During a check, MinIO may have deleted it since the listing.
            let added =
                read.and_then(|json| json.map_or(Ok(()), |json| documents.add(name, &json)));
            findings.require(name, added)?;
        }
        self.add_sessions(&temporary, &mut documents, findings).await?;
        Ok(documents)
    }

    /// Unreadable temporary credentials are no refusal: their clients can get new ones.
    async fn add_sessions(
        &self,
        names: &[String],
        documents: &mut iam::Documents,
        findings: &mut Findings,
    ) -> Result<(), Error> {
        let reads = names
            .iter()
            .map(async |name| (name, self.encrypted(name, |json| Ok(json.to_vec())).await));
        let mut reads = stream::iter(reads).buffered(READS_AT_ONCE);
        while let Some((name, read)) = reads.next().await {
            let add = |json: Vec<u8>| documents.add_session(name, &json, self.minio.keys());
            match read.and_then(|json| json.map_or(Ok(()), add)) {
                Ok(()) => {}
                Err(
                    basalt_minio::Error::Unavailable(reason)
                    | basalt_minio::Error::KeyService(reason),
                ) => {
                    return Err(Error::Unavailable(format!(
                        "cannot read MinIO's {name}: {reason}"
                    )));
                }
                Err(error) => {
                    let reason = format!("requests with them are refused: {error}");
                    findings.differs("temporary-credentials", iam::session_name(name), reason);
                }
            }
        }
        Ok(())
    }

    /// Sees only the directories of this node.
    async fn check_queues(
        &self,
        settings: &PlannedSettings,
        findings: &mut Findings,
    ) -> Result<(), Error> {
        for (target, directory) in &settings.queues {
            let path = PathBuf::from(directory);
            let read = self.runtime.spawn_blocking(move || unsupported::has_queued_entries(&path));
            if read.await.map_err(|error| Error::Unavailable(error.to_string()))? {
                let reason = format!("the entries that wait in {directory} are never delivered");
                findings.differs("queue", target, reason);
            }
        }
        Ok(())
    }

    async fn tiers(&self, findings: &mut Findings) -> Result<BTreeMap<String, Tier>, Error> {
        let (read, mut planned) = (self.plain(config::TIERS, config::tiers).await, BTreeMap::new());
        for (name, document) in
            findings.require("tier settings", read)?.flatten().unwrap_or_default()
        {
            match tiers::parse(document.as_bytes()) {
                Ok(tier) => planned.extend([tier]),
                Err(error) => findings.unsupported(format!("tier {name}"), error),
            }
        }
        Ok(planned)
    }
}
