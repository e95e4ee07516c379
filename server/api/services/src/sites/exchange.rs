//! The requests and responses that sites exchange.
//!
//! Invariant: both are encrypted with the two sites' shared secret, and a response is valid only
//! for its request. An intermediary can neither read a user's secret nor create an identity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aws_lc_rs::aead::LessSafeKey;
use aws_lc_rs::hmac;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::admin::paths;
use basalt_encoding::secret::Secret;
use basalt_iam::identity::{Address, Membership, Site};
use basalt_s3::error::S3Error;
use basalt_s3::stats::Amount;
use basalt_sets::shared_memory::Charge;
use basalt_sets::wrapping::{cipher, open, seal};
use basalt_transport::outbound::Retries;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::merge::{Item, State, Summary};
use super::update::Addresses;
use super::{SiteGroup, SiteReplicator, calls};
use crate::remote::{Remote, RemoteCall, RemoteError};

const ANSWER_BYTES_MAX: usize = 64 << 20;
/// A site counts as offline after this time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct SyncRequest {
    /// Tickets of the sites that the caller knows to be removed.
    removed: BTreeSet<String>,
    /// Without one the summary is wanted.
    page: Option<u8>,
    #[serde(default)]
    addresses: Addresses,
    #[serde(default)]
    wants_sent: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct SyncResponse {
    pub(super) removed: BTreeSet<String>,
    #[serde(default)]
    pub(super) addresses: Addresses,
    pub(super) summary: Summary,
    pub(super) states: Vec<(Item, State)>,
    /// With this key the caller verifies the responding site's session tokens.
    pub(super) token_key: Option<String>,
    #[serde(default)]
    pub(super) revoked_sign_ins: BTreeSet<String>,
    /// On request, the versions that the responding site has sent to the caller.
    sent: Option<Amount>,
}

fn key_of(site: &Site) -> LessSafeKey {
    let key = hmac::Key::new(hmac::HMAC_SHA256, site.secret.reveal().as_bytes());
    cipher(hmac::sign(&key, b"exchange").as_ref().try_into().expect("as long as a key"))
}

impl SiteReplicator {
    /// Makes one admin API call to another deployment.
    pub(super) async fn call_site(
        &self,
        address: &Address,
        (access_key, secret): (&str, &Secret),
        call: calls::Call,
        body: Bytes,
    ) -> Result<Bytes, RemoteError> {
        let (method, path, _) = call.line();
        let is_idempotent = call == calls::Call::Exchange;
        let target = address.target("minio", access_key.to_owned(), secret.clone());
        let path = Bytes::from(format!("admin/{}/{path}", paths::VERSION));
        let mut call =
            RemoteCall::of_object(method.parse().expect("a method"), &path, String::new());
        (call.body, call.answer_bytes_max) = (body, ANSWER_BYTES_MAX);
        // The periodic exchange, or the administrator, repeats a call that has failed.
        (call.is_idempotent, call.retries) = (is_idempotent, Retries::NONE);
        call.stall_timeout = Some(STALL_TIMEOUT);
        let remote = Remote { client: &self.client, target: &target };
        Ok(remote.ask(call).await?.body)
    }

    pub(super) async fn answer_site(&self, ticket: &str, body: &[u8]) -> Result<String, S3Error> {
        let denied = || AdminError::from(Reason::AccessDenied);
        let site_group = self.site_group().await?.ok_or_else(denied)?;
        let caller = site_group.others.get(ticket).ok_or_else(denied)?;
        let key = key_of(caller);
        let sealed = String::from_utf8_lossy(body);
        let opened = open(&key, ticket, &sealed).ok_or_else(denied)?;
        let question: SyncRequest = serde_json::from_slice(&opened)
            .map_err(|_| AdminError::from(Reason::BodyUnreadable))?;
        site_group.remove(&question.removed).await?;
        site_group.adopt_addresses(&question.addresses).await?;
        let mut account = SyncResponse {
            removed: site_group.own.removed.clone(),
            addresses: site_group.updated_addresses(),
            ..SyncResponse::default()
        };
        match question.page {
            Some(page) => account.states.extend(site_group.page(page).await?),
            None if question.wants_sent => {
                account.sent = Some(Box::pin(site_group.sent_to(&caller.address)).await?)
            }
            None => {
                account.summary = site_group.summary().await?;
                let token_key = self.identities.token_key_for(ticket).await?;
                account.revoked_sign_ins = self.identities.revoked_sign_ins().await?;
                account.token_key = Some(token_key.reveal().to_owned());
            }
        }
        Ok(seal(&key, &sealed, &serde_json::to_vec(&account).expect("texts and numbers")))
    }
}

impl SiteGroup<'_> {
    async fn page(&self, page: u8) -> Result<BTreeMap<Item, State>, S3Error> {
        let mut states = BTreeMap::new();
        self.each_entry(Some(page), |entry| {
            states.extend(entry.state.map(|one| (entry.item, one)))
        })
        .await?;
        Ok(states)
    }

    pub(super) async fn ask(
        &self,
        site: &Site,
        page: Option<u8>,
    ) -> Result<SyncResponse, RemoteError> {
        self.exchange(&self.own, site, SyncRequest { page, ..self.request() }).await
    }

    /// Checks that the site responds to the `caller`.
    pub(super) async fn probe(&self, caller: &Membership, site: &Site) -> Result<(), RemoteError> {
        self.exchange(caller, site, self.request()).await.map(drop)
    }

    /// What the site has sent here; `None` if it is offline or runs release 0.1.0.
    pub(super) async fn received_from(&self, site: &Site) -> Option<Amount> {
        let request = SyncRequest { wants_sent: true, ..self.request() };
        self.exchange(&self.own, site, request).await.ok()?.sent
    }

    fn request(&self) -> SyncRequest {
        let (removed, addresses) = (self.own.removed.clone(), self.updated_addresses());
        SyncRequest { removed, addresses, page: None, wants_sent: false }
    }

    async fn exchange(
        &self,
        caller: &Membership,
        site: &Site,
        question: SyncRequest,
    ) -> Result<SyncResponse, RemoteError> {
        let key = key_of(site);
        let sealed = seal(&key, &caller.ticket, &serde_json::to_vec(&question).expect("texts"));
        let (signer, body) = ((&*caller.access_key(), &site.secret), sealed.clone().into());
        let answer =
            self.server.call_site(&site.address, signer, calls::Call::Exchange, body).await?;
        let opened = open(&key, &sealed, &String::from_utf8_lossy(&answer));
        let account = opened.and_then(|opened| serde_json::from_slice(&opened).ok());
        account.ok_or_else(|| RemoteError::of_target("the response is not from the expected site"))
    }

    /// Returns the local and remote state of each item in these pages that differs on the other
    /// site, and adds them to `memory`.
    pub(super) async fn differences(
        &self,
        site: &Site,
        pages: impl Iterator<Item = u8>,
        memory: &mut Charge,
    ) -> Result<BTreeMap<Item, [Option<State>; 2]>, RemoteError> {
        let mut differences = BTreeMap::new();
        for page in pages {
            let theirs = self.ask(site, Some(page)).await?.states;
            let mut ours =
                self.page(page).await.map_err(|failure| RemoteError::own(failure.message))?;
            for (item, theirs) in theirs {
                let ours = ours.remove(&item);
                if ours.as_ref() != Some(&theirs) {
                    memory.grow(ours.iter().chain([&theirs]).map(State::memory_bytes).sum());
                    differences.insert(item, [ours, Some(theirs)]);
                }
            }
            memory.grow(ours.values().map(State::memory_bytes).sum());
            differences.extend(ours.into_iter().map(|(item, ours)| (item, [Some(ours), None])));
        }
        Ok(differences)
    }
}
