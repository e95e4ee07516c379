//! Changes a site's endpoint, and how this site sends to it (`mc admin replicate update`).
//!
//! Invariant: an endpoint is stored only after the site has responded there. Changed endpoints are
//! part of every request and response between sites, so one working direction is enough to learn them.

use std::collections::BTreeMap;

use basalt_engine::seam::Clock;
use basalt_iam::identity::{Address, Membership, Site};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_store::Feature;
use serde_json::{Value, json};

use super::calls::{NamedSite, parse_endpoint};
use super::membership::refusal;
use super::{SiteGroup, SiteReplicator};

/// Addresses by site ID.
pub(super) type Addresses = BTreeMap<String, Address>;

impl SiteReplicator {
    pub(super) async fn update_site(&self, query: &Query, body: &[u8]) -> Result<Value, S3Error> {
        if query.get("enableILMExpiryReplication") == Some("true") {
            return Err(S3Error::not_implemented("--enable-ilm-expiry-replication"));
        }
        let (named, site_group) = (NamedSite::parse(body)?, self.require_site_group().await?);
        if query.get("disableILMExpiryReplication") == Some("true") {
            return Ok(json!({ "success": true, "status": "Lifecycle rules are not replicated." }));
        }
        self.store.sets().require(Feature::SITE_UPDATE).await?;
        let moved = match named.endpoint.is_empty() {
            true => None,
            false => Some(site_group.verified_address(&named).await?),
        };
        if !named.sync.is_empty() || named.bandwidth.is_set {
            site_group.set_link_options(&named).await?;
        }
        let mut response = json!({ "success": true, "status": "The site was updated." });
        if let Some(moved) = moved {
            site_group.adopt_addresses(&Addresses::from([moved])).await?;
            let silent = self.require_site_group().await?.notify_peers().await.join(", ");
            if !silent.is_empty() {
                let detail =
                    format!("These sites learn the endpoint when they are online: {silent}.");
                response["errorDetail"] = detail.into();
            }
        }
        Ok(response)
    }
}

impl SiteGroup<'_> {
    /// The site ID and new address of the named site, if it responds at the new endpoint.
    async fn verified_address(&self, named: &NamedSite) -> Result<(String, Address), S3Error> {
        let (endpoint, is_secure) = parse_endpoint(&named.endpoint).ok_or_else(|| {
            refusal("the endpoint must have the form http://HOST[:PORT] or https://HOST[:PORT]")
        })?;
        let (ticket, known, caller, peer) = match self.others.first_key_value() {
            // This site calls itself as a peer would.
            Some((caller, peer)) if named.deployment == self.own.address.deployment => {
                (&self.own.ticket, &self.own.address, caller, peer)
            }
            _ => {
                let (ticket, peer) = self.peer(&named.deployment)?;
                (ticket, &peer.address, &self.own.ticket, peer)
            }
        };
        let now_ms = self.server.store.runtime().wall().0;
        let updated_ms =
            Some(now_ms).max(known.updated_ms.map(|last_ms| last_ms.saturating_add(1)));
        let address = Address { endpoint, is_secure, updated_ms, ..known.clone() };
        let own = Membership { ticket: caller.clone(), ..self.own.clone() };
        let site = Site { address: address.clone(), ..peer.clone() };
        match self.probe(&own, &site).await {
            Ok(()) => Ok((ticket.clone(), address)),
            Err(error) => Err(refusal(format!(
                "{} does not respond at {}: {error}; the endpoint was not changed",
                address.name,
                address.url()
            ))),
        }
    }

    async fn set_link_options(&self, named: &NamedSite) -> Result<(), S3Error> {
        let (ticket, _) = self.peer(&named.deployment)?;
        let change = |held: Option<Site>| {
            let mut site =
                held.ok_or_else(|| refusal("the site was removed during the request"))?;
            match named.sync.as_str() {
                "" => {}
                "enable" => site.link.is_synchronous = true,
                "disable" => site.link.is_synchronous = false,
                _ => return Err(refusal("the mode must be sync or async")),
            }
            if named.bandwidth.is_set {
                site.link.bytes_per_second = named.bandwidth.bytes_per_second;
            }
            Ok(Some(site))
        };
        self.server.update_record(ticket, change).await
    }

    /// The addresses that an operator has changed.
    pub(super) fn updated_addresses(&self) -> Addresses {
        let updated = self.all().filter(|(_, address)| address.updated_ms.is_some());
        updated.map(|(ticket, address)| (ticket.to_owned(), address.clone())).collect()
    }

    /// Stores the addresses that are newer than the known ones.
    pub(super) async fn adopt_addresses(&self, addresses: &Addresses) -> Result<(), S3Error> {
        for (ticket, known) in self.all() {
            let Some(new) = addresses.get(ticket).filter(|new| new.supersedes(known)) else {
                continue;
            };
            let latest = |held: Address| if new.supersedes(&held) { new.clone() } else { held };
            if ticket == self.own.ticket {
                let change = |held: Option<Membership>| match held {
                    Some(own) if own.ticket == ticket => {
                        Ok(Some(Membership { address: latest(own.address), ..own }))
                    }
                    other => Ok(other),
                };
                self.server.update_record(Membership::OWN, change).await?;
            } else {
                let change = |held: Option<Site>| {
                    Ok(held.map(|site| Site { address: latest(site.address), ..site }))
                };
                self.server.update_record(ticket, change).await?;
            }
            tracing::info!(site = new.name, endpoint = new.url(), "site has a new endpoint");
        }
        Ok(())
    }
}
