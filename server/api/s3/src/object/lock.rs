//! Handles and authorizes requests for retention and legal hold. The code that deletes versions
//! enforces the lock for every caller.

use basalt_encoding::date;
use basalt_engine::record::{ObjectLockState, RecordExtension};
use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_notify::events::{Kind, Version};
use basalt_store::{ObjectInfo, VersionName};
use http::{HeaderMap, StatusCode};

use super::ObjectApi;
use crate::auth::{Authorized, Requester, RequiredPermission, hide_absence};
use crate::error::{Code, S3Error};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::version_id::{requested_version, set_version};
use crate::protocol::{lock, replication};

pub const BYPASS: &str = "x-amz-bypass-governance-retention";

impl ObjectApi {
    /// GetObjectRetention and GetObjectLegalHold.
    pub(crate) async fn get_protection(
        &self,
        request: &Request,
        authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        self.require_lock(bucket).await?;
        let info = self.store.objects().head(bucket, key, requested_version(request)?).await?;
        authorized.check_tags(bucket, key, request.parameter("versionId"), &info.tags)?;
        let (kind, document) = match request.operation {
            Operation::GetLegalHold => {
                (Kind::GetLegalHold, info.legal_hold.map(lock::hold_document))
            }
            _ => (Kind::GetRetention, info.protection.retention.map(lock::retention_document)),
        };
        let missing = match self.auth.compat.get().minio_responses {
            true => Code::NoSuchObjectLockConfigurationInMinio,
            false => Code::NoSuchObjectLockConfiguration,
        };
        let document = document.ok_or_else(|| S3Error::of(missing))?;
        let answer = response::xml(document);
        self.events.announce_response(request, kind, &answer, || Version::read(&info));
        Ok(answer)
    }

    /// PutObjectRetention and PutObjectLegalHold. Policies may ask about what the document says.
    pub(crate) async fn put_protection(
        &self,
        request: &Request,
        mut requester: Requester,
        document: &[u8],
    ) -> Result<S3Response, S3Error> {
        let (bucket, key, now_ms) =
            (request.bucket(), request.key(), self.store.runtime().wall().0);
        let (action, asked) = match request.operation {
            Operation::PutLegalHold => (Action::PutObjectLegalHold, lock::parse_hold(document)),
            _ => (Action::PutObjectRetention, lock::parse_retention(document)),
        };
        if let Ok(asked) = asked {
            requester.add_lock_document(asked, now_ms);
        }
        let version = request.parameter("versionId");
        let need = RequiredPermission::of_version([action; 2], bucket, key, version);
        self.auth.check(&requester, &need).await?;
        self.require_lock(bucket).await?;
        let asked = asked?;
        asked.check_future(now_ms)?;
        let may_bypass_governance =
            self.may_bypass_governance(request, &requester, key, version).await;
        hide_absence(&requester, &[need], self.protect(request, asked, may_bypass_governance).await)
    }

    async fn protect(
        &self,
        request: &Request,
        asked: lock::RequestedLock,
        may_bypass_governance: bool,
    ) -> Result<S3Response, S3Error> {
        let (bucket, key) = (request.bucket(), request.key());
        let name = match requested_version(request)? {
            Some(name) => name,
            None => self
                .store
                .objects()
                .head(bucket, key, None)
                .await?
                .version
                .unwrap_or(VersionName::Null),
        };
        let retain = |from| ObjectLockState { retention: asked.retention, ..from };
        match asked.is_held {
            Some(is_held) => {
                self.store.objects().set_legal_hold(bucket, key, name, is_held).await?
            }
            None => {
                self.store
                    .objects()
                    .protect(bucket, key, name, may_bypass_governance, retain)
                    .await?
            }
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
        let asked = lock::RequestedLock::of(headers)?;
        if asked != lock::RequestedLock::default() {
            Box::pin(self.require_lock(bucket)).await?;
            // The retention of an original may be over before its replica comes.
            if !replication::is_replication(headers) {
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
        requester: &Requester,
        key: &[u8],
        version: Option<&str>,
    ) -> bool {
        let actions = [Action::BypassGovernanceRetention; 2];
        let need = || RequiredPermission::of_version(actions, request.bucket(), key, version);
        request.header(BYPASS).is_some_and(|value| value.eq_ignore_ascii_case("true"))
            && Box::pin(self.auth.check(requester, &need())).await.is_ok()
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
            Box::pin(self.auth.check(&authorized.requester(), &need)).await.is_ok()
        };
        if let Some(retention) = info.protection.retention
            && may(Action::GetObjectRetention).await
        {
            response::set(answer, lock::MODE, lock::mode_name(retention.mode));
            response::set(answer, lock::UNTIL, &date::precise(retention.until_ms));
        }
        if let Some(is_held) = info.legal_hold
            && may(Action::GetObjectLegalHold).await
        {
            response::set(answer, lock::HOLD, lock::hold_name(is_held));
        }
    }

    async fn require_lock(&self, bucket: &str) -> Result<(), S3Error> {
        let text = "Bucket is missing Object Lock Configuration";
        let lock = self.store.buckets().get(bucket).await?.lock;
        lock.map(drop).ok_or_else(|| S3Error::new(Code::InvalidRequest, text))
    }
}
