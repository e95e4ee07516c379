//! Authenticates and authorizes callers of the Iceberg catalog, by an OAuth2 access token, an
//! identity provider's token or a version 4 signature.
//!
//! Iceberg's clients do not sign as they do for S3. They name one of three services, may encode the
//! path twice, and may omit `x-amz-content-sha256` or give it in base64. All sign the body's hash.

use std::net::Ipv4Addr;

use basalt_encoding::hex::hex_into;
use basalt_engine::node_clock::Clients;
use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_iam::identity::{Delegator, TableGrant, TemporaryCredentials, is_own_access_token};
use basalt_iam::policy::{Action, Caller, FolderRequest, Policy, TableRequest, Verdict};
use basalt_notify::trace::Signer;
use basalt_store::BucketSetting;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use sha2::{Digest, Sha256};

use super::authorizer::Authorizer;
use super::conditions::{self, Arrival};
use super::decision::{Requester, new_requester};
use super::mismatch::skewed;
use super::signature_fields::{
    ClaimLocation, SignatureClaim, check_signed_headers, header_fields, single_header,
};
use super::{
    AuthHead, Authenticated, Kind, SKEW_MS_MAX, SignatureSource, lookup, timestamp, vended,
};
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::raw_document;
use crate::protocol::context::Identity;
use crate::protocol::incoming::Incoming;
use crate::protocol::payload::Payload;
use crate::protocol::signature::sigv4::{self, SignedPartsV4};

const SERVICES: [&str; 3] = ["s3tables", "s3", "execute-api"];
const TABLE_MAINTENANCE_USER: &str = "basalt-table-maintenance";
/// A longer body is hashed on another processor.
const INLINE_HASH_BYTES_MAX: usize = 256 << 10;

/// Signs in the bearer of an OpenID provider's token.
pub trait ProviderSignIn {
    /// Temporary credentials for the token's user.
    fn sign_in<'a>(
        &'a self,
        token: &'a str,
        arrival: Arrival,
    ) -> LocalBoxFuture<'a, Result<Delegator, S3Error>>;

    /// The credentials that were issued for this token are no longer valid.
    fn forget(&self, token: &str);
}

/// An authenticated caller of the catalog, with the policies that apply in one warehouse.
pub struct CatalogCaller {
    requester: Requester,
    delegator: Delegator,
    user: String,
    warehouse: String,
}

impl CatalogCaller {
    pub fn signer(&self) -> Signer {
        Signer { access_key: self.delegator.access_key.clone(), user: self.user.clone() }
    }

    pub fn warehouse(&self) -> &str {
        &self.warehouse
    }

    /// Whether a table action is allowed on a path in the warehouse.
    pub fn may(&self, action: Action, path: &str) -> bool {
        let Requester { caller, facts, .. } = &self.requester;
        let request = TableRequest { caller, facts, action, warehouse: &self.warehouse, path };
        self.requester.all_allow(&self.warehouse, |policies| request.is_allowed(policies))
    }

    /// Whether a statement denies a table action on a path in the warehouse.
    pub fn is_denied(&self, action: Action, path: &str) -> bool {
        let Requester { caller, facts, .. } = &self.requester;
        let request = TableRequest { caller, facts, action, warehouse: &self.warehouse, path };
        !self.requester.all_allow(&self.warehouse, |it| request.verdict(it) != Verdict::Denied)
    }

    /// Whether an S3 action is allowed on every object in a folder of the warehouse.
    pub fn may_in_folder(&self, action: Action, folder: &str) -> bool {
        let request = self.folder_request(action, folder);
        self.requester.all_allow(&self.warehouse, |policies| request.is_allowed(policies))
    }

    /// Whether a statement denies an S3 action on some object in a folder of the warehouse.
    pub fn is_denied_in_folder(&self, action: Action, folder: &str) -> bool {
        let request = self.folder_request(action, folder);
        !self.requester.all_allow(&self.warehouse, |policies| !request.is_denied(policies))
    }

    /// Whether a statement denies an S3 action on an object of the warehouse.
    pub fn is_denied_for_object(&self, action: Action, key: &str) -> bool {
        let request = self.folder_request(action, key);
        !self.requester.all_allow(&self.warehouse, |it| !request.is_denied_for_object(it))
    }

    fn folder_request<'a>(&'a self, action: Action, folder: &'a str) -> FolderRequest<'a> {
        let Requester { caller, facts, .. } = &self.requester;
        FolderRequest { caller, facts, action, bucket: &self.warehouse, folder }
    }
}

impl Requester {
    /// Whether both the caller's policies and its session policy pass a check.
    pub(super) fn all_allow(&self, bucket: &str, allows: impl Fn(&[&Policy]) -> bool) -> bool {
        (self.belongs_to_root() || allows(&Vec::from_iter(self.policies(Some(bucket)))))
            && self.bounds().is_none_or(|session| allows(&[session]))
    }
}

impl Authorizer {
    /// Identifies the caller, and reads the body up to the given size, because a signature covers it.
    pub fn catalog_caller<'a>(
        &'a self,
        (head, warehouse): (AuthHead<'a>, &'a str),
        (arrival, providers): (Arrival, &'a dyn ProviderSignIn),
        body: (&'a mut Incoming<'_>, usize),
        watch: &'a ConnectionWatchdog,
    ) -> LocalBoxFuture<'a, Result<(CatalogCaller, Bytes), S3Error>> {
        Box::pin(async move {
            let (delegator, identity, proof, document) = match Kind::of(&head) {
                Kind::HeaderV4(fields) => {
                    let read = async || raw_document(head.headers, body, watch).await;
                    let (delegator, identity, document) =
                        self.verify_catalog_signature(&head, fields, arrival, read).await?;
                    let proof = SignatureSource::Header { algorithm: sigv4::ALGORITHM };
                    (delegator, identity, proof, document)
                }
                Kind::Unknown(value) if let Some(token) = bearer_token(value) => {
                    let (delegator, identity) = match is_own_access_token(token) {
                        true => self.verify_access_token(token).await?,
                        false => self.verify_provider_token(token, arrival, providers).await?,
                    };
                    let document = raw_document(head.headers, body, watch).await?;
                    (delegator, identity, SignatureSource::Nothing, document)
                }
                _ => {
                    let text = "The catalog needs an OAuth2 access token, or a version 4 signature \
                        in the Authorization header.";
                    return Err(S3Error::new(Code::InvalidToken, text));
                }
            };
            let authenticated =
                Authenticated { identity, proof, payload: Payload::Unsigned, hoisted: Vec::new() };
            let user = authenticated.user().unwrap_or(self.identities.root()).to_owned();
            watch.authenticated(&user);
            let mut requester = new_requester(&authenticated, arrival);
            if !requester.is_root() && !warehouse.is_empty() {
                conditions::add_headers(&mut requester.facts, head.headers)?;
                self.choose_dialect(&mut requester, None);
                self.add_policy_if_any(&mut requester, warehouse).await?;
            }
            Ok((
                CatalogCaller { requester, delegator, user, warehouse: warehouse.into() },
                document,
            ))
        })
    }

    async fn verify_catalog_signature(
        &self,
        head: &AuthHead<'_>,
        fields: &str,
        arrival: Arrival,
        read_body: impl AsyncFnOnce() -> Result<Bytes, S3Error>,
    ) -> Result<(Delegator, Identity, Bytes), S3Error> {
        let ([credential, names, signature], time) =
            (header_fields(fields)?, timestamp(head.headers)?);
        let claim =
            SignatureClaim::new(credential, &time, names, signature, ClaimLocation::Header)?;
        if !SERVICES.contains(&claim.scope.service) {
            let text = "the service must be s3tables, s3 or execute-api.";
            return Err(ClaimLocation::Header.malformed(credential, text));
        }
        if arrival.now_ms.abs_diff(claim.signed_at_ms) > SKEW_MS_MAX {
            return Err(skewed(&time, arrival.now_ms));
        }
        check_signed_headers(head.headers, &claim.header_names, ClaimLocation::Header)?;
        let (claimant, token) = (self.claimant(head).await?, lookup::session_token(head));
        if claimant.as_ref().is_some_and(|one| one.subject.vended.is_some()) {
            return Err(super::denied(vended::ONLY_FOR_FILES));
        }
        let users = &self.authenticator.users;
        let (identity, secret) =
            users.find(claim.access_key, claimant.as_ref(), token.is_some())?;
        let (document, mut payload) = (read_body().await?, String::new());
        match single_header(head.headers, "x-amz-content-sha256")? {
            Some(sigv4::UNSIGNED_PAYLOAD) => payload.push_str(sigv4::UNSIGNED_PAYLOAD),
            _ if document.len() <= INLINE_HASH_BYTES_MAX => {
                hex_into(&Sha256::digest(&document), &mut payload);
            }
            _ => {
                let document = document.clone();
                let hash = self.store.runtime().spawn_compute(move || Sha256::digest(document));
                let busy = |error| format!("The server could not start a thread: {error}.");
                let hash = hash.await.map_err(|error| S3Error::new(Code::SlowDown, busy(error)))?;
                hex_into(&hash, &mut payload);
            }
        }
        let verify = |raw_path: &str| {
            let (method, query, headers) = (head.method, &head.target.query, head.headers);
            let (header_names, payload) = (&claim.header_names[..], &payload[..]);
            let signed = SignedPartsV4 { method, raw_path, query, headers, header_names, payload };
            self.authenticator.verify_text(&claim, secret, &signed.string_to_sign(&claim.scope))
        };
        let path = &head.target.raw_path;
        verify(path).or_else(|_| verify(&path.replace('%', "%25")))?;
        self.note_signed(arrival);
        let access_key = claim.access_key.to_owned();
        Ok((Delegator { access_key, session_token: token.map(str::to_owned) }, identity, document))
    }

    async fn verify_access_token(&self, token: &str) -> Result<(Delegator, Identity), S3Error> {
        let text = "The access token is invalid, expired or revoked; request a new one.";
        let access_key = self.identities.verify_bearer_token(token).await?;
        let access_key = access_key.ok_or_else(|| S3Error::new(Code::InvalidToken, text))?;
        let claimant = self.claimant_named(&access_key, None).await?;
        let (identity, _) = self.authenticator.users.find(&access_key, claimant.as_ref(), false)?;
        Ok((Delegator { access_key, session_token: None }, identity))
    }

    async fn verify_provider_token(
        &self,
        token: &str,
        arrival: Arrival,
        providers: &dyn ProviderSignIn,
    ) -> Result<(Delegator, Identity), S3Error> {
        let delegator = providers.sign_in(token, arrival).await?;
        let Delegator { access_key, session_token } = &delegator;
        let claimant = self.claimant_named(access_key, session_token.as_deref()).await;
        let identity = claimant.and_then(|claimant| {
            Ok(self.authenticator.users.find(access_key, claimant.as_ref(), true)?.0)
        });
        Ok((delegator, identity.inspect_err(|_| providers.forget(token))?))
    }

    /// Exchanges an access key and its secret for an OAuth2 access token. Returns the token, its
    /// expiry and its owner, or `None` if the credentials are wrong.
    pub async fn issue_access_token(
        &self,
        access_key: &str,
        secret: &str,
    ) -> Result<Option<(String, u64, Signer)>, S3Error> {
        let Some(credential) = self.secret_of((access_key, None)).await? else { return Ok(None) };
        // The time to compare digests reveals nothing about the secret.
        if Sha256::digest(credential.secret.reveal()) != Sha256::digest(secret) {
            return Ok(None);
        }
        let signer = Signer { access_key: access_key.to_owned(), user: credential.user };
        let issued = self.identities.issue_bearer_token(access_key).await?;
        Ok(issued.map(|(token, expires_ms)| (token, expires_ms, signer)))
    }

    /// An action that the bucket policy denies the worker of table maintenance, for a table with these
    /// folders and this metadata file. The worker counts as a user who connects with TLS from this machine.
    pub async fn denied_to_table_maintenance(
        &self,
        bucket: &str,
        folders: &[String],
        metadata_key: &str,
    ) -> Result<Option<Action>, S3Error> {
        let Some(text) = self.store.buckets().cached_setting(bucket, BucketSetting::Policy).await?
        else {
            return Ok(None);
        };
        let policy = self.policies.read(bucket, text)?;
        let arrival = Arrival {
            peer: Ipv4Addr::LOCALHOST.into(),
            is_secure: true,
            is_from_trusted_proxy: false,
            now_ms: self.store.runtime().wall().0,
            client: Clients::Unknown,
            is_writer: false,
        };
        let caller = &Caller::User(TABLE_MAINTENANCE_USER.to_owned());
        let (facts, policies) = (&arrival.facts(caller), &[&*policy]);
        let request = |action, folder| FolderRequest { caller, facts, action, bucket, folder };
        if folders.iter().any(|folder| request(Action::DeleteObject, folder).is_denied(policies)) {
            return Ok(Some(Action::DeleteObject));
        }
        let mut on_metadata = [Action::GetObject, Action::PutObject].into_iter();
        Ok(on_metadata.find(|action| request(*action, metadata_key).is_denied_for_object(policies)))
    }

    /// Issues credentials for the files of a table. `None` if the caller has no access to them.
    pub async fn vend(
        &self,
        caller: &CatalogCaller,
        path: String,
        (folders, adopted): (Vec<String>, Vec<String>),
    ) -> Result<Option<TemporaryCredentials>, S3Error> {
        if !caller.may(Action::GetTableData, &path) && !caller.may(Action::PutTableData, &path) {
            return Ok(None);
        }
        let grant = TableGrant { warehouse: caller.warehouse.clone(), path, folders, adopted };
        Ok(self.identities.vend(&caller.delegator, grant).await?)
    }
}

fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}
