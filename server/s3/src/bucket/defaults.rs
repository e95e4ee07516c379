//! Handles configuration that clients routinely query but that is never set here. It returns S3's
//! "no such" codes or empty documents, and the fixed private ACL.

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::versioning::version_asked;
use super::{BucketApi, owner};
use crate::auth::Authorized;
use crate::error::{Code, Failure};
use crate::limits::timeouts::Watch;
use crate::protocol::body::document;
use crate::protocol::operation::Unset;
use crate::protocol::request::{OWNER_ID, OWNER_NAME, Request};
use crate::protocol::response::{self, Answer};
use crate::xml::{self, Writer};

impl BucketApi {
    pub(crate) async fn unset(
        &self,
        request: &Request,
        _authorized: Authorized,
        unset: Unset,
    ) -> Result<Answer, Failure> {
        self.check_exists(request).await?;
        nothing_set(unset, request.parameter("id")).map(response::xml)
    }

    /// There is nothing to remove.
    pub(crate) async fn delete_unset(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer, Failure> {
        self.check_exists(request).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    /// Accepts only the private ACL, as a canned ACL or a document.
    pub(crate) async fn put_acl<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &Watch,
    ) -> Result<Answer, Failure> {
        let canned = request.header("x-amz-acl").map(str::to_owned);
        let document = document(request, authorized, body, watch).await?;
        self.check_exists(request).await?;
        self.auth.check_acl(request.bucket(), &request.headers).await?;
        let is_private = match canned.as_deref() {
            Some("private" | "bucket-owner-full-control") => true,
            Some(_) => false,
            None => is_private_acl(&document)?,
        };
        if is_private {
            return Ok(response::empty(StatusCode::OK));
        }
        Err(Failure::not_implemented("An ACL other than private"))
    }

    /// Fails unless the bucket or object that the request names is there.
    async fn check_exists(&self, request: &Request) -> Result<(), Failure> {
        let bucket = request.bucket();
        match &request.target.key {
            None => drop(self.store.bucket(bucket).await?),
            Some(key) => {
                let version = version_asked(request)?;
                drop(self.store.head(bucket, key, version).await?);
            }
        }
        Ok(())
    }
}

/// `id` names one of those configurations of which a bucket may have several.
fn nothing_set(unset: Unset, id: Option<&str>) -> Result<String, Failure> {
    let none_of = |root| match id {
        None => Ok(none(root)),
        Some(_) => Err(Failure::of(Code::NoSuchConfiguration)),
    };
    let code = match unset {
        Unset::Analytics => return none_of("ListBucketAnalyticsConfigurationResult"),
        Unset::IntelligentTiering => {
            return none_of("ListBucketIntelligentTieringConfigurationsOutput");
        }
        Unset::Inventory => return none_of("ListInventoryConfigurationsResult"),
        Unset::Metrics => return none_of("ListMetricsConfigurationsResult"),
        Unset::Accelerate => return Ok(Writer::s3("AccelerateConfiguration").finish()),
        Unset::Acl => return Ok(private_acl()),
        Unset::Logging => return Ok(Writer::s3("BucketLoggingStatus").finish()),
        Unset::RequestPayment => {
            return Ok(one("RequestPaymentConfiguration", "Payer", "BucketOwner"));
        }
        Unset::Website => Code::NoSuchWebsiteConfiguration,
    };
    Err(Failure::of(code))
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

/// Whether a document grants full control to the owner, and nothing to anybody else.
fn is_private_acl(document: &[u8]) -> Result<bool, Failure> {
    let root = xml::parse(document, "AccessControlPolicy")?;
    let list = root
        .child("AccessControlList")
        .ok_or_else(|| xml::malformed("it lacks an AccessControlList"))?;
    list.allow(&["Grant"])?;
    let is_owners = |grant: &xml::Element| {
        grant.child("Grantee").and_then(|grantee| grantee.child_text("ID")).map(str::trim)
            == Some(OWNER_ID)
            && grant.child_text("Permission").map(str::trim) == Some("FULL_CONTROL")
    };
    Ok(!list.children.is_empty() && list.children.iter().all(is_owners))
}
