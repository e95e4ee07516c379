//! Handles bucket configuration documents: CORS rules, the public access block and ownership
//! controls. A document is validated before it is stored, and returned in S3's format.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::Body;

use super::BucketApi;
use super::cors::Rules;
use crate::auth::{Authorized, Authorizer};
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::document;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::xml::{self, Writer, malformed};

/// Canned ACLs that give something to anybody, and those that give something to anybody but the owner.
const PUBLIC_ACLS: [&str; 3] = ["public-read", "public-read-write", "authenticated-read"];
const ACLS_OF_OTHERS: [&str; 6] = [
    "public-read",
    "public-read-write",
    "authenticated-read",
    "bucket-owner-read",
    "aws-exec-read",
    "log-delivery-write",
];

/// Whether headers ask for a canned ACL that gives something to others.
pub(crate) fn grants_to_others(headers: &HeaderMap) -> bool {
    let acl = headers.get("x-amz-acl").and_then(|acl| acl.to_str().ok());
    acl.is_some_and(|acl| ACLS_OF_OTHERS.contains(&acl))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Configuration {
    Cors,
    Ownership,
    PublicAccess,
}

impl Configuration {
    /// The setting of the bucket that holds it.
    pub const fn setting(self) -> &'static str {
        match self {
            Self::Cors => "cors",
            Self::Ownership => "ownership",
            Self::PublicAccess => "public-access",
        }
    }

    /// The document as it is kept.
    fn understood(self, document: &[u8]) -> Result<String, S3Error> {
        Ok(match self {
            Self::Cors => Rules::parse(document)?.document(),
            Self::Ownership => Ownership::parse(document)?.document(),
            Self::PublicAccess => PublicAccess::parse(document)?.document(),
        })
    }

    /// The error for a stored configuration that cannot be parsed. Such a configuration is never
    /// ignored.
    pub fn unreadable(self) -> S3Error {
        let name = self.setting();
        let text =
            format!("The bucket's stored configuration '{name}' cannot be parsed; set it again.");
        S3Error::new(Code::InternalError, text)
    }

    fn missing(self) -> S3Error {
        S3Error::of(match self {
            Self::Cors => Code::NoSuchCorsConfiguration,
            Self::Ownership => Code::OwnershipControlsNotFound,
            Self::PublicAccess => Code::NoSuchPublicAccessBlock,
        })
    }
}

impl BucketApi {
    pub(crate) async fn get_configuration(
        &self,
        request: &Request,
        _authorized: Authorized,
        which: Configuration,
    ) -> Result<S3Response, S3Error> {
        let kept = self.store.bucket_setting(request.bucket(), which.setting()).await?;
        let kept = kept.ok_or_else(|| which.missing())?;
        Ok(response::xml(String::from_utf8_lossy(&kept).into_owned()))
    }

    pub(crate) async fn put_configuration<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        which: Configuration,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let text = document(request, authorized, body, watch).await?;
        self.configure_bucket(request.bucket(), which, &text).await?;
        Ok(response::empty(StatusCode::OK))
    }

    /// Validates and stores a configuration document.
    pub async fn configure_bucket(
        &self,
        bucket: &str,
        which: Configuration,
        document: &[u8],
    ) -> Result<(), S3Error> {
        self.store.bucket(bucket).await?;
        let kept = Bytes::from(which.understood(document)?);
        Ok(self.store.set_bucket_setting(bucket, which.setting(), Some(kept)).await?)
    }

    pub(crate) async fn delete_configuration(
        &self,
        request: &Request,
        _authorized: Authorized,
        which: Configuration,
    ) -> Result<S3Response, S3Error> {
        self.store.set_bucket_setting(request.bucket(), which.setting(), None).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }
}

impl Authorizer {
    /// Nothing is blocked where nothing is set.
    pub(crate) async fn public_access(&self, bucket: &str) -> Result<PublicAccess, S3Error> {
        let which = Configuration::PublicAccess;
        match self.store.bucket_setting(bucket, which.setting()).await? {
            None => Ok(PublicAccess::default()),
            Some(kept) => PublicAccess::parse(&kept).map_err(|_| which.unreadable()),
        }
    }

    pub(crate) async fn ownership(&self, bucket: &str) -> Result<Option<Ownership>, S3Error> {
        let which = Configuration::Ownership;
        let kept = self.store.bucket_setting(bucket, which.setting()).await?;
        kept.map(|kept| Ownership::parse(&kept).map_err(|_| which.unreadable())).transpose()
    }

    /// Rejects an unknown canned ACL, or one that grants access to others in a bucket that forbids
    /// it.
    pub(crate) async fn check_acl(&self, bucket: &str, headers: &HeaderMap) -> Result<(), S3Error> {
        let Some(acl) = headers.get("x-amz-acl") else { return Ok(()) };
        let acl = acl.to_str().unwrap_or_default();
        if matches!(acl, "private" | "bucket-owner-full-control") {
            return Ok(());
        }
        if !ACLS_OF_OTHERS.contains(&acl) {
            let text = "x-amz-acl is not a valid canned ACL.";
            return Err(S3Error::argument("x-amz-acl", acl, text));
        }
        if self.ownership(bucket).await? == Some(Ownership::BucketOwnerEnforced) {
            let text = "The bucket's ownership controls do not allow ACLs.";
            return Err(S3Error::new(Code::AccessControlListNotSupported, text));
        }
        if PUBLIC_ACLS.contains(&acl) && self.public_access(bucket).await?.blocks_acls {
            let text = "The bucket's public access block does not allow public ACLs.";
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        Ok(())
    }
}

/// A bucket's public access block, which overrides policies and ACLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PublicAccess {
    pub blocks_acls: bool,
    /// There are no public ACLs, so this changes nothing.
    pub ignores_acls: bool,
    pub blocks_policy: bool,
    /// A public policy lets only users in.
    pub restricts: bool,
}

impl PublicAccess {
    const ROOT: &str = "PublicAccessBlockConfiguration";
    const FLAGS: [&str; 4] =
        ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];

    pub fn parse(document: &[u8]) -> Result<Self, S3Error> {
        let root = xml::parse(document, Self::ROOT)?;
        root.allow(&Self::FLAGS)?;
        let flag = |name: &str| root.flag(name).map(|flag| flag.unwrap_or(false));
        let [blocks_acls, ignores_acls, blocks_policy, restricts] = Self::FLAGS.map(flag);
        Ok(Self {
            blocks_acls: blocks_acls?,
            ignores_acls: ignores_acls?,
            blocks_policy: blocks_policy?,
            restricts: restricts?,
        })
    }

    pub fn document(self) -> String {
        let mut xml = Writer::s3(Self::ROOT);
        let values = [self.blocks_acls, self.ignores_acls, self.blocks_policy, self.restricts];
        for (name, value) in Self::FLAGS.into_iter().zip(values) {
            xml.flag(name, value);
        }
        xml.finish()
    }
}

/// The object ownership setting. The deployment owns all objects, so this only controls whether
/// ACLs may be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    BucketOwnerEnforced,
    BucketOwnerPreferred,
    ObjectWriter,
}

impl Ownership {
    pub const ALL: [Self; 3] =
        [Self::BucketOwnerEnforced, Self::BucketOwnerPreferred, Self::ObjectWriter];

    fn name(self) -> &'static str {
        match self {
            Self::BucketOwnerEnforced => "BucketOwnerEnforced",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
            Self::ObjectWriter => "ObjectWriter",
        }
    }

    pub(crate) fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }

    pub fn parse(document: &[u8]) -> Result<Self, S3Error> {
        let root = xml::parse(document, "OwnershipControls")?;
        let named = root.one("Rule")?.word("ObjectOwnership")?.and_then(Self::of_name);
        named.ok_or_else(|| {
            malformed(
                "ObjectOwnership must be BucketOwnerEnforced, BucketOwnerPreferred or ObjectWriter",
            )
        })
    }

    pub fn document(self) -> String {
        let mut xml = Writer::s3("OwnershipControls");
        xml.element("Rule", |xml| xml.text("ObjectOwnership", self.name()));
        xml.finish()
    }
}
