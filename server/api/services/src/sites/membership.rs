//! Adds sites to a site group and removes them.
//!
//! Invariants: no deployment is changed until all have responded and are eligible to join.
//! Administrator credentials are used for that call only and are not stored. A removal is durable
//! and in force on this site before the call returns.

use std::collections::BTreeSet;

use basalt_encoding::admin::encryption;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Random, SpawnBlocking};
use basalt_iam::identity::{Address, Membership, Site};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_store::Feature;
use bytes::Bytes;
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};

use super::calls::{Call, SiteToAdd, SitesToRemove, parse_sites_to_add};
use super::join::{Introduction, Invitation, invitations};
use super::{SiteGroup, SiteReplicator};

pub(super) fn refusal(why: impl std::fmt::Display) -> S3Error {
    AdminError::because(Reason::SitesRefused, why).into()
}

impl SiteReplicator {
    pub(super) async fn require_site_group(&self) -> Result<SiteGroup<'_>, S3Error> {
        let missing = || refusal("site replication is not configured on this deployment");
        self.site_group().await?.ok_or_else(missing)
    }

    pub(super) async fn add_sites(&self, query: &Query, body: &[u8]) -> Result<Value, S3Error> {
        if query.get("replicateILMExpiry") == Some("true") {
            return Err(S3Error::not_implemented("--replicate-ilm-expiry"));
        }
        self.store.sets().require(Feature::SITE_REPLICATION).await?;
        let (named, mut all) = (parse_sites_to_add(body)?, Vec::new());
        for one in &named {
            let introduction = self.introduction_of(one).await?;
            let (deployment, region) =
                (introduction.deployment.clone(), introduction.region.clone());
            all.push((Address { deployment, region, ..one.address.clone() }, introduction));
        }
        let asked = self.store.sets().deployment().to_string();
        let runtime = self.store.runtime();
        let invitations = invitations(&all, &asked, runtime.wall().0, || runtime.random_u64());
        let mut invited: Vec<_> = named.iter().zip(invitations.map_err(refusal)?).collect();
        // If this is cut off and repeated, the founder is known by being a site already.
        invited.sort_by_key(|(_, invitation)| invitation.membership.is_newcomer);
        for (SiteToAdd { address, access_key, secret }, invitation) in invited {
            let (text, key) = (serde_json::to_vec(&invitation).expect("texts"), secret.clone());
            let sealing = self
                .store
                .runtime()
                .spawn_blocking(move || encryption::encrypt_admin_body(key.reveal(), &text));
            let body = sealing.await.map_err(S3Error::no_thread)?.into();
            if let Err(remote_error) =
                self.call_site(address, (access_key, secret), Call::Invite, body).await
            {
                let name = &address.name;
                return Err(refusal(format!(
                    "{name} could not be added: {remote_error}; repeat the command"
                )));
            }
        }
        Ok(json!({ "success": true, "status": "The sites replicate to each other from now on." }))
    }

    async fn introduction_of(&self, named: &SiteToAdd) -> Result<Introduction, S3Error> {
        let SiteToAdd { address, access_key, secret } = named;
        let site = format!("{} at {}", address.name, address.url());
        let reply = self.call_site(address, (access_key, secret), Call::Introduce, Bytes::new());
        let is_foreign = |status: StatusCode| {
            status == StatusCode::NOT_IMPLEMENTED
                || !status.is_server_error() && status != StatusCode::FORBIDDEN
        };
        let introduction = match reply.await {
            Ok(reply) => serde_json::from_slice(&reply).ok(),
            Err(remote_error) if remote_error.status.is_some_and(is_foreign) => None,
            Err(remote_error) => {
                let remedy = "this server must be able to reach it, with credentials that \
                    allow admin:SiteReplicationAdd";
                return Err(refusal(format!("{site} cannot be used: {remote_error}; {remedy}")));
            }
        };
        introduction.ok_or_else(|| {
            refusal(format!(
                "{site} is not Basalt, or runs a release without site replication; `mc \
                 replicate add` replicates buckets to other stores"
            ))
        })
    }

    pub(super) async fn introduce(&self) -> Result<String, S3Error> {
        self.store.sets().require(Feature::SITE_REPLICATION).await?;
        let (membership, others) =
            self.site_group().await?.map(|one| (one.own, one.others)).unzip();
        let others = others.into_iter().flatten().map(|(ticket, site)| (ticket, site.address));
        let introduction = Introduction {
            deployment: self.store.sets().deployment().to_string(),
            region: self.auth.region().as_deref().unwrap_or_default().to_owned(),
            has_buckets: !self.store.buckets().list().await?.is_empty(),
            membership,
            others: others.collect(),
        };
        Ok(serde_json::to_string(&introduction).expect("texts"))
    }

    pub(super) async fn follow_invitation(&self, body: &[u8]) -> Result<(), S3Error> {
        self.store.sets().require(Feature::SITE_REPLICATION).await?;
        let Invitation { membership, others } =
            serde_json::from_slice(body).map_err(|_| AdminError::from(Reason::BodyUnreadable))?;
        let is_ticket =
            |text: &str| text.len() <= 64 && text.bytes().all(|one| one.is_ascii_alphanumeric());
        if membership.address.deployment != self.store.sets().deployment().to_string()
            || !others
                .iter()
                .map(|other| &other.0)
                .chain([&membership.ticket])
                .all(|one| is_ticket(one))
        {
            return Err(refusal("the invitation is not for this deployment"));
        }
        let join = |held: Option<Membership>| match held {
            Some(held) if held.ticket == membership.ticket && !held.has_left => {
                let removed = &held.removed | &membership.removed;
                Ok(Some(Membership { address: membership.address.clone(), removed, ..held }))
            }
            Some(held) if held.ticket == membership.ticket || !held.has_left => {
                Err(refusal("the site group changed during the request"))
            }
            _ => Ok(Some(membership.clone())),
        };
        self.update_record(Membership::OWN, join).await?;
        for (ticket, address, secret) in &others {
            let change = |held: Option<Site>| {
                let link = held.map(|held| held.link).unwrap_or_default();
                Ok(Some(Site { secret: Secret::new(secret), address: address.clone(), link }))
            };
            self.update_record(ticket, change).await?;
        }
        self.revoke_sites(|ticket| others.iter().all(|other| other.0 != ticket)).await?;
        Ok(self.identities.publish().await?)
    }

    pub(super) async fn remove_sites(&self, body: &[u8]) -> Result<Value, S3Error> {
        let unwanted: SitesToRemove =
            serde_json::from_slice(body).map_err(|_| AdminError::from(Reason::BodyUnreadable))?;
        let mut site_group = self.require_site_group().await?;
        let (names, mut tickets) = (unwanted.sites.unwrap_or_default(), BTreeSet::new());
        for name in &names {
            let found = site_group.all().find(|(_, address)| address.name == *name);
            let missing = || {
                refusal(format!("no site is called {name}; `mc admin replicate info` lists them"))
            };
            tickets.insert(found.ok_or_else(missing)?.0.to_owned());
        }
        if unwanted.all {
            tickets.extend(site_group.all().map(|(ticket, _)| ticket.to_owned()));
        } else if names.is_empty() {
            return Err(refusal("name the sites to remove, or use --all"));
        }
        site_group.remove(&tickets).await?;
        site_group.own.removed.extend(tickets);
        let not_notified = site_group.notify_peers().await;
        if not_notified.is_empty() {
            // `mc` knows success by these words.
            return Ok(
                json!({ "status": "Requested site(s) were removed from cluster replication successfully." }),
            );
        }
        let detail = format!(
            "Not notified: {}. A remaining site learns of the removal from the other remaining \
             sites. On a removed site, or on the only remaining one, repeat the command with \
             the names of the removed sites.",
            not_notified.join(", ")
        );
        // Of the removal of all `mc` shows nothing but a refusal.
        if unwanted.all {
            return Err(AdminError::because(Reason::SitesNotNotified, detail).into());
        }
        Ok(json!({ "status": "Partial", "errorDetail": detail }))
    }

    /// Revokes the credentials of these sites and returns whether any existed.
    pub(super) async fn revoke_sites(
        &self,
        is_meant: impl Fn(&str) -> bool,
    ) -> Result<bool, S3Error> {
        let mut sites = self.identities.list::<Site>().await?;
        sites.retain(|(ticket, _)| is_meant(ticket));
        for (ticket, site) in &sites {
            self.update_record::<Site>(ticket, |_| Ok(None)).await?;
            tracing::info!(site = site.address.name, "replication with this site has ended");
        }
        Ok(!sites.is_empty())
    }
}

impl SiteGroup<'_> {
    /// All sites with their site IDs, this site first.
    pub(super) fn all(&self) -> impl Iterator<Item = (&str, &Address)> {
        let others = self.others.iter().map(|(ticket, site)| (ticket.as_str(), &site.address));
        [(self.own.ticket.as_str(), &self.own.address)].into_iter().chain(others)
    }

    /// The site ID and record of the peer with this deployment ID.
    pub(super) fn peer(&self, deployment: &str) -> Result<(&String, &Site), S3Error> {
        self.others.iter().find(|(_, site)| site.address.deployment == deployment).ok_or_else(
            || {
                refusal(format!(
                    "no other site has the deployment ID {deployment:?}; `mc admin replicate info` \
                 lists the sites"
                ))
            },
        )
    }

    /// Tells all peers of removed sites and new addresses. Returns the names of those that did not
    /// respond.
    pub(super) async fn notify_peers(&self) -> Vec<&str> {
        let responses = join_all(self.others.values().map(|site| self.ask(site, None))).await;
        let silent = self.others.values().zip(responses).filter(|(_, response)| response.is_err());
        silent.map(|(site, _)| site.address.name.as_str()).collect()
    }

    /// Removes sites. This site leaves the group if it is among them or is the only one left.
    pub(super) async fn remove(&self, tickets: &BTreeSet<String>) -> Result<(), S3Error> {
        if tickets.is_subset(&self.own.removed) {
            return Ok(());
        }
        let has_left = tickets.contains(&self.own.ticket)
            || self.others.keys().all(|one| tickets.contains(one));
        let note = |held: Option<Membership>| match held {
            Some(held) if held.ticket == self.own.ticket => {
                let removed = &held.removed | tickets;
                Ok(Some(Membership { has_left: held.has_left || has_left, removed, ..held }))
            }
            _ => Err(refusal("the site group changed during the request")),
        };
        self.server.update_record(Membership::OWN, note).await?;
        let is_meant =
            |one: &str| tickets.contains(one) || has_left && self.others.contains_key(one);
        self.server.revoke_sites(is_meant).await?;
        Ok(self.server.identities.publish().await?)
    }
}
