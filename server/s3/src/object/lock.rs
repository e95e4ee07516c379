//! Handles and authorizes object lock requests: bucket configuration, retention and legal hold. The
//! code that deletes versions enforces the lock for every caller.

pub mod document;

use basalt_engine::record::{ObjectLockState, RecordExtension};
use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_notify::events::{Kind, Version};
use basalt_store::{Lock, ObjectInfo, VersionName, Versioning, VersioningExclusions};
use basalt_wire::date;
use http::{HeaderMap, StatusCode};

use super::{ObjectApi, replica};
use crate::auth::{Authorized, Authorizer, Requester, RequiredPermission, hide_absence};
use crate::bucket::BucketApi;
use crate::bucket::versioning::{requested_version, set_version};
use crate::error::{Code, S3Error};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

pub const BYPASS: &str = "x-amz-bypass-governance-retention";

impl BucketApi {
    pub(crate) async fn get_lock(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let lock = self.store.bucket(request.bucket()).await?.lock;
        let lock = lock.ok_or_else(|| S3Error::of(Code::ObjectLockConfigurationNotFound))?;
        Ok(response::xml(document::lock_document(lock)))
    }

    pub(crate) async fn put_lock(
        &self,
        request: &Request,
        document: &[u8],
    ) -> Result<S3Response, S3Error> {
        self.set_lock(request.bucket(), document::parse_lock(document)?).await?;
        Ok(response::empty(StatusCode::OK))
    }

    /// Imports an object lock configuration. The archive need not enable versioning explicitly.
    pub async fn import_lock(&self, bucket: &str, document: &[u8]) -> Result<(), S3Error> {
        let lock = document::parse_lock(document)?;
        if self.store.bucket(bucket).await?.versioning == Versioning::Unset {
            self.store
                .set_versioning(bucket, Versioning::Enabled, VersioningExclusions::default())
                .await?;
        }
        self.set_lock(bucket, lock).await
    }

    async fn set_lock(&self, bucket: &str, lock: Lock) -> Result<(), S3Error> {
        if self.store.rules(bucket).await?.is_some_and(|(_, rules)| rules.take_all_versions()) {
            let text = "Remove the lifecycle rules with ExpiredObjectAllVersions or DelMarkerExpiration first.";
            return Err(S3Error::new(Code::InvalidBucketState, text));
        }
        Ok(self.store.set_lock(bucket, lock).await?)
    }
}

impl ObjectApi {
    /// GetObjectRetention and GetObjectLegalHold.
    pub(crate) async fn get_protection(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        self.require_lock(bucket).await?;
        let info = self.store.head(bucket, key, requested_version(request)?).await?;
        authorized.check_tags(bucket, key, request.parameter("versionId"), &info.tags)?;
        let (kind, document) = match request.operation {
            Operation::GetLegalHold => {
                (Kind::GetLegalHold, info.legal_hold.map(document::hold_document))
            }
            _ => (Kind::GetRetention, info.protection.retention.map(document::retention_document)),
        };
        let document = document.ok_or_else(|| S3Error::of(Code::NoSuchObjectLockConfiguration))?;
        self.events.announce(request, kind, || Version::read(&info));
        Ok(response::xml(document))
    }

    /// PutObjectRetention and PutObjectLegalHold. Policies may ask about what the document says.
    pub(crate) async fn put_protection(
        &self,
        request: &Request,
        mut asker: Requester,
        document: &[u8],
    ) -> Result<S3Response, S3Error> {
        let (bucket, key, now_ms) =
            (request.bucket(), request.key(), self.store.runtime().wall().0);
        let (action, asked) = match request.operation {
            Operation::PutLegalHold => (Action::PutObjectLegalHold, document::parse_hold(document)),
            _ => (Action::PutObjectRetention, document::parse_retention(document)),
        };
        if let Ok(asked) = asked {
            asker.add_protection(asked, now_ms);
        }
        let version = request.parameter("versionId");
        let need = RequiredPermission::of_version([action; 2], bucket, key, version);
        self.auth.check(&asker, &need).await?;
        self.require_lock(bucket).await?;
        let asked = asked?;
        asked.check_future(now_ms)?;
        let may_bypass_governance = self.may_bypass_governance(request, &asker, key, version).await;
        hide_absence(&asker, &[need], self.protect(request, asked, may_bypass_governance).await)
    }

    async fn protect(
        &self,
        request: &Request,
        asked: document::RequestedLock,
        may_bypass_governance: bool,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        let name = match requested_version(request)? {
            Some(name) => name,
            None => self.store.head(bucket, key, None).await?.version.unwrap_or(VersionName::Null),
        };
        let retain = |from| ObjectLockState { retention: asked.retention, ..from };
        match asked.is_held {
            Some(is_held) => self.store.set_legal_hold(bucket, key, name, is_held).await?,
            None => self.store.protect(bucket, key, name, may_bypass_governance, retain).await?,
        }
        let kind = if asked.is_held.is_some() { Kind::PutLegalHold } else { Kind::PutRetention };
        self.events.announce_unread(request, kind, Some(name)).await;
        let mut answer = response::empty(StatusCode::OK);
        set_version(&mut answer, Some(name));
        Ok(answer)
    }

    /// Builds the record extension that a write's headers request. Reads nothing if they request
    /// none.
    pub(crate) async fn requested_extension(
        &self,
        bucket: &str,
        headers: &HeaderMap,
    ) -> Result<RecordExtension, S3Error> {
        let asked = document::RequestedLock::of(headers)?;
        if asked != document::RequestedLock::default() {
            Box::pin(self.require_lock(bucket)).await?;
            // The retention of an original may be over before its replica comes.
            if !replica::is_replication(headers) {
                asked.check_future(self.store.runtime().wall().0)?;
            }
        }
        let protection =
            ObjectLockState { retention: asked.retention, is_held: asked.is_held == Some(true) };
        Ok(RecordExtension { protection, ..RecordExtension::default() })
    }

    /// Whether the request asks to bypass governance retention and the caller is allowed to.
    pub(crate) async fn may_bypass_governance(
        &self,
        request: &Request,
        asker: &Requester,
        key: &[u8],
        version: Option<&str>,
    ) -> bool {
        let actions = [Action::BypassGovernanceRetention; 2];
        let need = || RequiredPermission::of_version(actions, request.bucket(), key, version);
        request.header(BYPASS).is_some_and(|value| value.eq_ignore_ascii_case("true"))
            && Box::pin(self.auth.check(asker, &need())).await.is_ok()
    }

    /// Adds the retention and legal hold headers that the caller may read.
    pub(crate) async fn set_lock_headers(
        &self,
        answer: &mut S3Response,
        request: &Request,
        authorized: &Authorized,
        info: &ObjectInfo,
    ) {
        let may = async |action| {
            let version = request.parameter("versionId");
            let need = RequiredPermission::of_version(
                [action; 2],
                request.bucket(),
                request.key(),
                version,
            );
            Box::pin(self.auth.check(&authorized.asker(), &need)).await.is_ok()
        };
        if let Some(retention) = info.protection.retention
            && may(Action::GetObjectRetention).await
        {
            response::set(answer, document::MODE, document::mode_name(retention.mode));
            response::set(answer, document::UNTIL, &date::precise(retention.until_ms));
        }
        if let Some(is_held) = info.legal_hold
            && may(Action::GetObjectLegalHold).await
        {
            response::set(answer, document::HOLD, document::hold_name(is_held));
        }
    }

    async fn require_lock(&self, bucket: &str) -> Result<(), S3Error> {
        let text = "Bucket is missing Object Lock Configuration";
        let lock = self.store.bucket(bucket).await?.lock;
        lock.map(drop).ok_or_else(|| S3Error::new(Code::InvalidRequest, text))
    }
}

impl Authorizer {
    /// Rejects force deletes in locked or replicated buckets. One would delete everything up to the
    /// first locked version, and would empty the replication targets too.
    pub(crate) async fn refuse_force(&self, bucket: &str, code: Code) -> Result<(), S3Error> {
        let text = "Force delete is not allowed in a bucket with object lock; delete each \
            version by its ID.";
        let replicated = "Force delete is not allowed in a replicated bucket; remove its \
            replication rules first.";
        let bucket = self.store.bucket(bucket).await?;
        match (bucket.lock, bucket.replication) {
            (Some(_), _) => Err(S3Error::new(code, text)),
            (None, Some(_)) => Err(S3Error::new(code, replicated)),
            (None, None) => Ok(()),
        }
    }
}
