//! The handlers of operations on buckets. This module creates, inspects, lists and deletes buckets.
//! Its children list their contents and handle their configuration.

mod configuration;
mod defaults;
mod encryption;
pub mod imported;
pub mod initial;
pub mod lifecycle;
mod list_metadata;
pub(crate) mod list_objects;
pub(crate) mod list_uploads;
mod list_versions;
mod local_settings;
mod lock;
pub mod policy;
pub mod replication;
pub mod tagging;
pub mod versioning;

use std::rc::Rc;

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_iam::policy::Action;
use basalt_notify::events::{Kind, Version};
use basalt_store::BucketSetting;
use basalt_store::{Bucket, Deletion, Error, Store, Tags, Versioning};
use bytes::Bytes;
use http::StatusCode;
use http::header::{HeaderName, LOCATION};
use http_body::Body;

use crate::auth::{Authorized, Authorizer, PendingAuthorization, RequiredPermission};
use crate::error::{Code, S3Error};
use crate::events::Notifier;
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol;
use crate::protocol::body::document;
use crate::protocol::configuration::{Ownership, grants_to_others};
use crate::protocol::extensions::is_forced;
use crate::protocol::request::{OWNER_ID, OWNER_NAME, Request};
use crate::protocol::response::{self, S3Response};
use crate::protocol::target::parse_decimal;
use crate::xml;
use replication::config::ReplicationConfig;
use tagging::{BUCKET_TAGS, encode_bucket_tags};

/// The largest page of ListBuckets.
const BUCKETS_MAX: u64 = 10_000;
const CREATED_IN: &str = BucketSetting::CreatedIn.name();
const LOCATION_BYTES_MAX: usize = 63;
const ARN: HeaderName = HeaderName::from_static("x-amz-bucket-arn");

/// The handlers of operations on buckets and their configuration.
pub struct BucketApi {
    pub store: Store,
    pub auth: Rc<Authorizer>,
    pub events: Rc<Notifier>,
    pub replication: Rc<ReplicationConfig>,
}

/// Formats a time in a listing.
type TimeFormat = fn(u64) -> String;

impl BucketApi {
    /// MinIO lists milliseconds. After a takeover, sync tools must not see every time change.
    fn time_format(&self) -> TimeFormat {
        if self.store.minio().is_attached() { date::precise } else { date::iso }
    }

    pub(crate) async fn list_buckets(
        &self,
        request: &Request,
        admitted: PendingAuthorization,
    ) -> Result<S3Response, S3Error> {
        let mut requester = admitted.requester;
        if requester.is_anonymous() {
            return Err(requester.refusal("Anonymous users cannot list buckets.".to_owned()));
        }
        let limit = match request.target.query.filled("max-buckets") {
            None => BUCKETS_MAX,
            Some(text) => parse_decimal(text)
                .filter(|limit| (1..=BUCKETS_MAX).contains(limit))
                .ok_or_else(|| {
                    let why = "Argument max-buckets must be an integer between 1 and 10000.";
                    S3Error::argument("max-buckets", text, why)
                })?,
        };
        let prefix = request.parameter("prefix").unwrap_or_default();
        let after = request.parameter("continuation-token").unwrap_or_default();
        let region = request.target.query.filled("bucket-region");
        let mut buckets = match (region, self.auth.region().as_deref()) {
            (Some(asked), Some(region)) if asked != region => Vec::new(),
            _ => self.store.buckets().list().await?,
        };
        buckets.retain(|bucket| bucket.name.starts_with(prefix) && *bucket.name > *after);
        buckets.sort_by(|one, other| one.name.cmp(&other.name));
        let limit = usize::try_from(limit).expect("small");
        let all = RequiredPermission::of_service(Action::ListAllMyBuckets);
        if let Err(refusal) = self.auth.check(&requester, &all).await {
            let access =
                self.auth.access_to_each(&mut requester, &Vec::from_iter(&buckets)).await?;
            let mut access = access.into_iter();
            buckets.retain(|_| access.next().is_some_and(|access| access.reads));
            // Users of a file have always been shown an empty list.
            let is_declared = !requester.follows_minio()
                && requester.user().is_some_and(|user| self.auth.authenticator.is_reserved(user));
            let is_of_all = prefix.is_empty() && after.is_empty() && region.is_none();
            if buckets.is_empty() && is_of_all && !is_declared {
                return Err(refusal);
            }
        }
        Ok(response::xml(bucket_list(self.time_format(), &buckets, limit, prefix)))
    }

    pub async fn create_bucket<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        admitted: PendingAuthorization,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let PendingAuthorization { mut requester, payload } = admitted;
        requester.require_any_policy()?;
        let lock = protocol::lock::of_new_bucket(&request.headers)?;
        let ownership = request.header("x-amz-object-ownership").map(|name| {
            Ownership::of_name(name).ok_or_else(|| {
                let text = format!("Invalid x-amz-object-ownership header: {name}");
                S3Error::argument("x-amz-object-ownership", name, text)
            })
        });
        let ownership = ownership.transpose()?;
        let CreateBucketConfiguration { location, tags } =
            CreateBucketConfiguration::parse(&document(request, payload, body, watch).await?)?;
        let name = request.bucket();
        if let Some(location) = &location {
            requester.set_location(location);
        }
        self.auth
            .check(&requester, &RequiredPermission::of_bucket(Action::CreateBucket, name))
            .await?;
        if ownership.is_some() {
            let need = RequiredPermission::of_bucket(Action::PutBucketOwnershipControls, name);
            self.auth.check(&requester, &need).await?;
        }
        if !tags.is_empty() {
            self.auth
                .check(&requester, &RequiredPermission::of_bucket(Action::PutBucketTagging, name))
                .await?;
        }
        if lock.is_some() {
            for action in [Action::PutBucketObjectLockConfiguration, Action::PutBucketVersioning] {
                self.auth.check(&requester, &RequiredPermission::of_bucket(action, name)).await?;
            }
        }
        self.check_location(location.as_deref())?;
        if ownership == Some(Ownership::BucketOwnerEnforced) && grants_to_others(&request.headers) {
            return Err(S3Error::of(Code::InvalidBucketAcl));
        }
        let is_site = self.replication.is_site().await?;
        if let Err(error) = self.store.buckets().create_versioned(name, lock, is_site).await {
            // To a caller without access, the bucket belongs to another owner.
            let is_others = error == Error::BucketExists
                && !self.auth.access(&mut requester, name).await?.reads;
            return Err(if is_others {
                S3Error::of(Code::BucketAlreadyExists)
            } else {
                error.into()
            });
        }
        self.events.announce(request, Kind::BucketCreated, Version::default);
        // After a crash here the bucket exists without its tags, but the request was not
        // acknowledged.
        if !tags.is_empty() {
            self.store.buckets().set_setting(name, BUCKET_TAGS, encode_bucket_tags(&tags)).await?;
        }
        if let Some(location) = location.filter(|location| self.keeps_location(location)) {
            let kept = Some(Bytes::from(location));
            self.store.buckets().set_setting(name, CREATED_IN, kept).await?;
        }
        if let Some(ownership) = ownership {
            let (setting, kept) = (BucketSetting::Ownership.name(), ownership.document());
            self.store.buckets().set_setting(name, setting, Some(Bytes::from(kept))).await?;
        }
        let mut answer = response::empty(StatusCode::OK);
        response::set(&mut answer, LOCATION, &format!("/{name}"));
        response::set(&mut answer, ARN, &format!("arn:aws:s3:::{name}"));
        Ok(answer)
    }

    /// A server without a region reports the region that the bucket was created in.
    fn keeps_location(&self, location: &str) -> bool {
        let is_name = (1..=LOCATION_BYTES_MAX).contains(&location.len())
            && location.bytes().all(|byte| byte.is_ascii_graphic());
        is_name && self.auth.region().is_none()
    }

    /// `None` is S3's default region, which applies if none was named.
    async fn region_of(&self, bucket: &str) -> Result<Option<String>, S3Error> {
        if let Some(own) = self.auth.region() {
            self.store.buckets().get(bucket).await?;
            return Ok(Some(own.to_string()).filter(|own| own != DEFAULT_REGION));
        }
        let created_in = self.store.buckets().setting(bucket, CREATED_IN).await?;
        Ok(created_in.map(|region| String::from_utf8_lossy(&region).into_owned()))
    }

    /// A client may name a region; where none is configured, any will do.
    fn check_location(&self, stated: Option<&str>) -> Result<(), S3Error> {
        let stated = stated.unwrap_or_default();
        let is_served = match self.auth.region().as_deref() {
            None => true,
            Some(region) => stated.is_empty() || stated == region,
        };
        if is_served {
            return Ok(());
        }
        Err(S3Error::new(
            Code::InvalidLocationConstraint,
            format!("The location constraint '{stated}' is not this server's region."),
        )
        .with("LocationConstraint", stated))
    }

    pub(crate) async fn head_bucket(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let region = self.region_of(request.bucket()).await?;
        let mut answer = response::empty(StatusCode::OK);
        let region = region.as_deref().unwrap_or(DEFAULT_REGION);
        response::set(&mut answer, HeaderName::from_static("x-amz-bucket-region"), region);
        response::set(&mut answer, ARN, &format!("arn:aws:s3:::{}", request.bucket()));
        Ok(answer)
    }

    pub async fn delete_bucket(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let name = request.bucket();
        let removed =
            |deletion: &_, deleted| self.events.announce_deletion(request, deletion, deleted);
        self.replication.await_removals_at_sites(name).await?;
        let deleted = match is_forced(&request.headers)? {
            true => {
                self.auth.refuse_force(name, Code::MethodNotAllowed).await?;
                let requester = authorized.requester();
                let forced = self.auth.begin_forced(&requester, name).await?;
                let may_remove = async |it: &Deletion| self.auth.may_remove(&forced, it).await;
                let objects = self.store.objects();
                let deleting = objects.force_delete_bucket(name, &may_remove, &removed);
                let deleted = Box::pin(deleting).await;
                if deleted == Err(Error::BucketNotEmpty) {
                    forced.outcome()?;
                }
                deleted
            }
            false => self.store.buckets().delete(name).await,
        };
        match deleted {
            Ok(()) => {
                self.events.announce(request, Kind::BucketRemoved, Version::default);
                self.replication.forget_targets(name).await;
                self.events.await_rule_cache_expiry(request).await;
                Ok(response::empty(StatusCode::NO_CONTENT))
            }
            // What is left there may show in no list of objects.
            Err(Error::BucketNotEmpty)
                if self.store.buckets().get(name).await?.versioning != Versioning::Unset =>
            {
                let text = "The bucket you tried to delete is not empty. You must delete all versions in \
                            the bucket.";
                Err(S3Error::new(Code::BucketNotEmpty, text))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) async fn bucket_location(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let region = match self.region_of(request.bucket()).await {
            Err(failure) if failure.code == Code::NoSuchBucket => {
                // minio-go asks this before anything else, and programs made with it compare the
                // text to the letter: S3's has no full stop.
                let text = "The specified bucket does not exist";
                return Err(S3Error::with_reason(
                    Code::NoSuchBucket,
                    text,
                    "There is no such bucket.",
                ));
            }
            region => region?,
        };
        let mut xml = Writer::s3("LocationConstraint");
        xml.bare(region.as_deref().unwrap_or_default());
        Ok(response::xml(xml.finish()))
    }
}

/// The parsed body of CreateBucket.
#[derive(Default)]
struct CreateBucketConfiguration {
    /// The region.
    location: Option<String>,
    tags: Tags,
}

impl CreateBucketConfiguration {
    fn parse(document: &[u8]) -> Result<Self, S3Error> {
        if document.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        let root = xml::parse(document, "CreateBucketConfiguration")?;
        // Of buckets that are directories in one zone.
        if let Some(child) = ["Location", "Bucket"].iter().find(|name| root.child(name).is_some()) {
            return Err(S3Error::not_implemented(&format!("{child} in a CreateBucket request")));
        }
        let location = root.child_text("LocationConstraint").map(|text| text.trim().to_owned());
        let tags = root.child("Tags").map(protocol::tagging::of_new_bucket).transpose()?;
        Ok(Self { location, tags: tags.unwrap_or_default() })
    }
}

/// The region that clients take for granted.
const DEFAULT_REGION: &str = "us-east-1";

fn bucket_list(time: TimeFormat, buckets: &[Bucket], limit: usize, prefix: &str) -> String {
    let mut xml = Writer::s3("ListAllMyBucketsResult");
    owner(&mut xml);
    let page = &buckets[..limit.min(buckets.len())];
    xml.element("Buckets", |xml| {
        for bucket in page {
            xml.element("Bucket", |xml| {
                xml.text("Name", &bucket.name);
                xml.text("CreationDate", &time(bucket.created_ms));
            });
        }
    });
    if let Some(last) = page.last().filter(|_| page.len() < buckets.len()) {
        xml.text("ContinuationToken", &last.name);
    }
    if !prefix.is_empty() {
        xml.text("Prefix", prefix);
    }
    xml.finish()
}

pub(crate) fn owner(xml: &mut Writer) {
    xml.element("Owner", |xml| {
        xml.text("ID", OWNER_ID);
        xml.text("DisplayName", OWNER_NAME);
    });
}
