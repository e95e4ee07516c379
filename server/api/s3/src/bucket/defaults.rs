//! Handles configuration that clients routinely query but that is never set here. It returns S3's
//! "no such" codes or empty documents, and the fixed private ACL.

use basalt_encoding::xml::Writer;
use bytes::Bytes;
use http::{HeaderName, StatusCode};
use http_body::Body;

use super::{BucketApi, owner};
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::document;
use crate::protocol::configuration::{is_grant_to_owner, is_owner};
use crate::protocol::operation::UnsupportedConfiguration;
use crate::protocol::request::{OWNER_ID, OWNER_NAME, Request};
use crate::protocol::response::{self, S3Response};
use crate::protocol::version_id::requested_version;
use crate::xml;

impl BucketApi {
    pub(crate) async fn unset(
        &self,
        request: &Request,
        _authorized: Authorized,
        unset: UnsupportedConfiguration,
    ) -> Result<S3Response, S3Error> {
        self.check_exists(request).await?;
        nothing_set(unset, request.parameter("id")).map(response::xml)
    }

    /// There is nothing to remove.
    pub(crate) async fn delete_unset(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.check_exists(request).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    /// Accepts only the private ACL, as a canned ACL, as grants to the owner or as a document.
    pub(crate) async fn put_acl<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let canned = request.header("x-amz-acl").map(str::to_owned);
        let document = document(request, authorized, body, watch).await?;
        self.check_exists(request).await?;
        self.auth.check_acl(request.bucket(), &request.headers).await?;
        let is_grant = |name: &HeaderName| is_grant_to_owner(&request.headers, name.as_str());
        let is_private = match canned.as_deref() {
            Some("private" | "bucket-owner-full-control") => true,
            Some(_) => false,
            None if document.is_empty() && request.headers.keys().any(is_grant) => true,
            None => is_private_acl(&document)?,
        };
        if is_private {
            return Ok(response::empty(StatusCode::OK));
        }
        Err(S3Error::not_implemented("An ACL other than private"))
    }

    /// Fails unless the bucket or object that the request names is there.
    async fn check_exists(&self, request: &Request) -> Result<(), S3Error> {
        let bucket = request.bucket();
        match &request.target.key {
            None => drop(self.store.buckets().get(bucket).await?),
            Some(key) => {
                let version = requested_version(request)?;
                drop(self.store.objects().head(bucket, key, version).await?);
            }
        }
        Ok(())
    }
}

/// `id` names one of those configurations of which a bucket may have several.
fn nothing_set(unset: UnsupportedConfiguration, id: Option<&str>) -> Result<String, S3Error> {
    let none_of = |root| match id {
        None => Ok(none(root)),
        Some(_) => Err(S3Error::of(Code::NoSuchConfiguration)),
    };
    let code = match unset {
        UnsupportedConfiguration::Analytics => {
            return none_of("ListBucketAnalyticsConfigurationResult");
        }
        UnsupportedConfiguration::IntelligentTiering => {
            return none_of("ListBucketIntelligentTieringConfigurationsOutput");
        }
        UnsupportedConfiguration::Inventory => return none_of("ListInventoryConfigurationsResult"),
        UnsupportedConfiguration::Metrics => return none_of("ListMetricsConfigurationsResult"),
        UnsupportedConfiguration::Accelerate => {
            return Ok(Writer::s3("AccelerateConfiguration").finish());
        }
        UnsupportedConfiguration::Acl => return Ok(private_acl()),
        UnsupportedConfiguration::Logging => return Ok(Writer::s3("BucketLoggingStatus").finish()),
        UnsupportedConfiguration::RequestPayment => {
            return Ok(one("RequestPaymentConfiguration", "Payer", "BucketOwner"));
        }
        UnsupportedConfiguration::Website => Code::NoSuchWebsiteConfiguration,
    };
    Err(S3Error::of(code))
}

/// A list that is empty.
fn none(root: &'static str) -> String {
    let mut xml = Writer::s3(root);
    xml.flag("IsTruncated", false);
    xml.finish()
}

fn one(root: &'static str, name: &str, value: &str) -> String {
    let mut xml = Writer::s3(root);
    xml.text(name, value);
    xml.finish()
}

/// Everything belongs to the owner alone.
fn private_acl() -> String {
    let mut xml = Writer::s3("AccessControlPolicy");
    owner(&mut xml);
    xml.element("AccessControlList", |xml| {
        xml.element("Grant", |xml| {
            let user = "xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" \
                xsi:type=\"CanonicalUser\"";
            xml.element_with("Grantee", user, |xml| {
                xml.text("ID", OWNER_ID);
                xml.text("DisplayName", OWNER_NAME);
            });
            xml.text("Permission", "FULL_CONTROL");
        });
    });
    xml.finish()
}

/// Whether a document grants full control to the owner, and nothing to others.
fn is_private_acl(document: &[u8]) -> Result<bool, S3Error> {
    let root = xml::parse(document, "AccessControlPolicy")?;
    let list = root
        .child("AccessControlList")
        .ok_or_else(|| xml::malformed("it lacks an AccessControlList"))?;
    list.allow(&["Grant"])?;
    let is_owners = |grant: &xml::Element| {
        let id = grant.child("Grantee").and_then(|grantee| grantee.child_text("ID"));
        id.is_some_and(|id| is_owner(id.trim()))
    };
    let is_full = |grant: &xml::Element| {
        grant.child_text("Permission").map(str::trim) == Some("FULL_CONTROL")
    };
    Ok(list.children.iter().any(is_full) && list.children.iter().all(is_owners))
}
