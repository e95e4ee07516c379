//! Adds, lists and removes remote tiers, and sends the store's requests to them. Tiers are stored
//! like identities, so their secrets are encrypted like those of users.
//!
//! Invariants: no response contains a secret. A new tier or new credentials must pass a probe. A
//! tier's location never changes. A tier that a version still uses can be removed only by force.

use std::rc::Rc;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_engine::seam::Random;
use basalt_iam::identity::{self, Identities, StoredTier, Tier};
use basalt_jobs::Jobs;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::request::check_bucket_name;
use basalt_store::{Feature, Span, Store, TierRequest, TierTransport};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::FutureExt;
use http::Method;
use md5::{Digest, Md5};

use crate::remote::{Remote, RemoteCall, RemoteClient, RemoteError};

const PROBE: &[u8] = b"This is written to check a tier, and can be removed.";

/// The remote tiers of the deployment.
pub struct Tiers {
    pub store: Store,
    pub identities: Identities,
    pub client: RemoteClient,
}

impl Tiers {
    pub async fn tier(&self, name: &str) -> Result<Tier, S3Error> {
        Ok(self.identities.read(name).await?.ok_or(AdminError::from(Reason::TierMissing))?)
    }

    pub async fn add_tier(&self, (name, mut tier): (String, Tier)) -> Result<(), S3Error> {
        self.store.sets().require(Feature::TIERS).await?;
        check_bucket_name(&tier.bucket)?;
        if self.identities.stored_tier(&name).await?.is_some() {
            return Err(AdminError::from(Reason::TierExists).into());
        }
        match self.check_tier(&tier).await {
            Err(remote_error) if tier.region.is_empty() && !remote_error.region.is_empty() => {
                tier.region = remote_error.region;
                self.check_tier(&tier).await
            }
            checked => checked,
        }
        .map_err(refusal)?;
        let tier = self.identities.encrypt_tier(&name, tier).await?;
        self.exchange_tier(&name, None, Some(&tier)).await
    }

    /// Replaces a tier's credentials, even if the previous ones cannot be decrypted.
    pub async fn update_tier(
        &self,
        name: &str,
        (access_key, secret): (String, Secret),
    ) -> Result<(), S3Error> {
        let previous = self.identities.stored_tier(name).await?;
        let previous = previous.ok_or(AdminError::from(Reason::TierMissing))?;
        let tier = Tier { access_key, secret, ..previous.settings.clone() };
        // An inactive copy skips the check, which writes to the tier. It may still need new credentials to read.
        if !self.store.sets().is_copy() {
            self.check_tier(&tier).await.map_err(refusal)?;
        }
        let tier = self.identities.encrypt_tier(name, tier).await?;
        self.exchange_tier(name, Some(&previous), Some(&tier)).await
    }

    pub async fn remove_tier(&self, name: &str, is_forced: bool) -> Result<(), S3Error> {
        let Some(tier) = self.identities.stored_tier(name).await? else { return Ok(()) };
        let check = async || match !is_forced && self.store.tiering().needs_tier(name).await? {
            true => Err(S3Error::from(AdminError::from(Reason::TierNeeded))),
            false => Ok(()),
        };
        check().await?;
        self.exchange_tier(name, Some(&tier), None).await?;
        // Check again: a transition that has found the tier had already stored its reference to it.
        if let Err(failure) = check().await {
            self.exchange_tier(name, None, Some(&tier)).await?;
            return Err(failure);
        }
        Ok(())
    }

    async fn exchange_tier(
        &self,
        name: &str,
        from: Option<&StoredTier>,
        to: Option<&StoredTier>,
    ) -> Result<(), S3Error> {
        match (self.identities.replace_tier(name, from, to).await?, from) {
            (true, _) => Ok(()),
            (false, None) => Err(AdminError::from(Reason::TierExists).into()),
            (false, Some(_)) => Err(S3Error::of(Code::OperationAborted)),
        }
    }

    /// Returns the store's tier transport. It references the server weakly, because the server owns
    /// the store.
    pub fn carrier(self: &Rc<Self>) -> TierTransport {
        let tiers = Rc::downgrade(self);
        Rc::new(move |name, trip| {
            let server = tiers.upgrade();
            let carry = async move {
                let server = server.ok_or("the node is stopping")?;
                let tier = server.identities.read::<Tier>(&name).await.map_err(unreadable)?;
                let tier =
                    tier.ok_or("the tier does not exist; add it again with its original settings")?;
                let made = match trip {
                    TierRequest::Check => server.check_tier(&tier).await.map(|()| Bytes::new()),
                    TierRequest::Send { name, bytes, md5 } => {
                        server.send_chunk(&tier, &name, bytes, md5).await
                    }
                    TierRequest::Fetch { name, span } => {
                        server.fetch_chunk(&tier, &name, span).await
                    }
                    TierRequest::Find { name } => server.find_chunk(&tier, &name).await,
                    TierRequest::Remove { name } => server.remove_chunk(&tier, &name).await,
                };
                made.map_err(|remote_error| {
                    format!("{}/{}: {remote_error}", tier.endpoint, tier.bucket)
                })
            };
            carry.boxed_local()
        })
    }

    pub async fn check_tier(&self, tier: &Tier) -> Result<(), RemoteError> {
        let name = format!("probe-{:032x}", self.store.runtime().random_u128());
        self.send_chunk(tier, &name, Bytes::from_static(PROBE), Md5::digest(PROBE).into()).await?;
        let fetched =
            self.fetch_chunk(tier, &name, Span { start: 1, end: PROBE.len() as u64 }).await;
        let removed = self.remove_chunk(tier, &name).await;
        match fetched? == PROBE[1..] {
            true => removed.map(drop),
            false => Err(RemoteError::own(
                "the data read back from the tier differs from the data written",
            )),
        }
    }

    async fn send_chunk(
        &self,
        tier: &Tier,
        name: &str,
        bytes: Bytes,
        md5: [u8; 16],
    ) -> Result<Bytes, RemoteError> {
        let mut call = call(Method::PUT, tier, name);
        call.set("content-md5", &BASE64.encode(md5))?;
        if !tier.storage_class.is_empty() {
            call.set("x-amz-storage-class", &tier.storage_class)?;
        }
        call.body = bytes;
        self.ask_tier(tier, call).await
    }

    async fn fetch_chunk(&self, tier: &Tier, name: &str, span: Span) -> Result<Bytes, RemoteError> {
        let mut call = call(Method::GET, tier, name);
        call.set("range", &format!("bytes={}-{}", span.start, span.end - 1))?;
        call.answer_bytes_max += (span.end - span.start) as usize;
        self.ask_tier(tier, call).await
    }

    async fn find_chunk(&self, tier: &Tier, name: &str) -> Result<Bytes, RemoteError> {
        let fetch = async || self.fetch_chunk(tier, name, Span { start: 0, end: 1 }).await;
        let mut found = fetch().await;
        // S3 reports a missing key as AccessDenied to a caller who may read the bucket, but not list it.
        if found.as_ref().is_err_and(|error| error.code == "AccessDenied") {
            self.check_tier(tier).await?;
            found = fetch().await;
        }
        match found {
            Err(error) if matches!(&error.code[..], "NoSuchKey" | "AccessDenied") => {
                Ok(Bytes::new())
            }
            found => found,
        }
    }

    async fn remove_chunk(&self, tier: &Tier, name: &str) -> Result<Bytes, RemoteError> {
        match self.ask_tier(tier, call(Method::DELETE, tier, name)).await {
            Err(remote_error) if remote_error.code == "NoSuchKey" => Ok(Bytes::new()),
            removed => removed,
        }
    }

    async fn ask_tier(&self, tier: &Tier, call: RemoteCall) -> Result<Bytes, RemoteError> {
        Ok(Remote { client: &self.client, target: &tier.as_target() }.ask(call).await?.body)
    }
}

fn unreadable(error: identity::Error) -> String {
    match error {
        identity::Error::Store(error) => error.to_string(),
        error => format!("{error}; to set the tier's credentials again, run `mc ilm tier update`"),
    }
}

fn call(method: Method, tier: &Tier, name: &str) -> RemoteCall {
    let key = match tier.prefix.trim_matches('/') {
        "" => name.to_owned(),
        prefix => format!("{prefix}/{name}"),
    };
    RemoteCall::of_object(method, &key.into(), String::new())
}

pub fn refusal(remote_error: RemoteError) -> AdminError {
    let reason = match remote_error.code.as_str() {
        "NoSuchBucket" => Reason::TierBucketMissing,
        "AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
            Reason::TierCredentialsInvalid
        }
        _ => Reason::TierInvalid,
    };
    AdminError::because(reason, remote_error)
}
