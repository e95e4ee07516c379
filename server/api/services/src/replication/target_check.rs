//! Checks that a target can hold a rule's replicas, before anything is sent to it.
//!
//! The probes are replication requests that must fail in a known way, so they store nothing. A body
//! with a wrong digest fails last, after the permissions, the version ID and the encryption. An
//! invalid source time fails before that, but only at a server that reads MinIO's headers.

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::percent::encoded;
use basalt_engine::seam::Random;
use basalt_iam::identity::RemoteTarget;
use basalt_s3::bucket::replication::config::TargetCheck;
use basalt_s3::bucket::versioning;
use basalt_s3::names::VERSION_ID;
use basalt_s3::protocol::encryption;
use basalt_s3::protocol::replication::{MARKER, MODIFIED, REPLICA, REQUEST, STATUS};
use basalt_sets::rules::replication::{Rule, uuid};
use basalt_store::{Bucket, Versioning, VersioningExclusions};
use basalt_transport::outbound::{Response, Retries};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::{Method, StatusCode};

use super::transfer::tags_header;
use crate::remote::{Remote, RemoteCall, RemoteClient, RemoteError};

/// Follows the rule's prefix in the key of the probes.
const KEY_SUFFIX: &str = ".basalt-replication-check";
const VALID_TIME: &str = "2001-01-01T00:00:00Z";
const INVALID_TIME: &str = "invalid";
const WRONG_MD5: &str = "AAAAAAAAAAAAAAAAAAAAAA==";
const BAD_DIGEST: &str = "BadDigest";
const IGNORES_HEADERS: &str =
    "it does not keep version IDs and times; use a bucket of Basalt or MinIO";

/// Why a check has ended early.
enum Stop {
    Refused(AdminError),
    /// The target gave no clear answer. Rules must remain changeable during an outage.
    Unknown,
}

fn unsuitable(why: impl std::fmt::Display) -> Stop {
    Stop::Refused(AdminError::because(Reason::RemoteTargetUnsuitable, why))
}

impl From<RemoteError> for Stop {
    fn from(error: RemoteError) -> Self {
        if error.is_rejection() { unsuitable(error) } else { Self::Unknown }
    }
}

impl TargetCheck for RemoteClient {
    fn check<'a>(
        &'a self,
        bucket: &'a Bucket,
        rule: &'a Rule,
        target: &'a RemoteTarget,
    ) -> LocalBoxFuture<'a, Result<(), AdminError>> {
        Box::pin(async move {
            let check = Check { remote: Remote { client: self, target }, bucket, rule };
            match check.run().await {
                Err(Stop::Refused(error)) => Err(error),
                Ok(()) | Err(Stop::Unknown) => Ok(()),
            }
        })
    }
}

/// Names keys of the rule that keep versions at the source, but not at the target.
fn unversioned_keys(
    prefix: &str,
    source: &VersioningExclusions,
    target: &VersioningExclusions,
) -> Option<String> {
    let is_replicated = |excluded: &&String| {
        let literal = excluded.split('*').next().unwrap_or_default();
        let is_unversioned_here =
            |own: &String| excluded.starts_with(own) || prefix.starts_with(own);
        (literal.starts_with(prefix) || prefix.starts_with(excluded.trim_end_matches('*')))
            && !source.prefixes.iter().any(is_unversioned_here)
    };
    let excluded = target.prefixes.iter().find(is_replicated);
    let folders = (target.folders && !source.folders).then(|| "folders".to_owned());
    excluded.map(|excluded| format!("the prefix {excluded}")).or(folders)
}

struct Check<'a> {
    remote: Remote<'a>,
    bucket: &'a Bucket,
    rule: &'a Rule,
}

impl Check<'_> {
    async fn run(&self) -> Result<(), Stop> {
        self.check_bucket().await?;
        self.check_writes().await?;
        if self.rule.sends_markers || self.rule.sends_removals {
            let mut call = self.probe(Method::DELETE, INVALID_TIME)?;
            call.set(MARKER, "true")?;
            if let Err(error) = self.ask(call).await
                && error.status == Some(StatusCode::FORBIDDEN)
            {
                return Err(error.during("it needs s3:DeleteObject and s3:ReplicateDelete").into());
            }
        }
        Ok(())
    }

    async fn check_bucket(&self) -> Result<(), Stop> {
        let answer = self.ask(RemoteCall::of_bucket(Method::GET, "versioning")).await?;
        let Ok((Versioning::Enabled, excluded)) = versioning::parse(&answer.body) else {
            return Err(Stop::Refused(Reason::RemoteTargetUnversioned.into()));
        };
        if let Some(keys) = unversioned_keys(&self.rule.prefix, &self.bucket.exempt, &excluded) {
            return Err(unsuitable(format!(
                "its bucket excludes {keys} from versioning; exclude the same here, or narrow the rule"
            )));
        }
        if self.bucket.lock.is_some()
            && let Err(error) = self.ask(RemoteCall::of_bucket(Method::GET, "object-lock")).await
        {
            return Err(match error.status {
                Some(StatusCode::NOT_FOUND) => {
                    Stop::Refused(Reason::RemoteTargetWithoutLock.into())
                }
                _ => error.into(),
            });
        }
        Ok(())
    }

    async fn check_writes(&self) -> Result<(), Stop> {
        // A policy at the target may allow only writes with a certain encryption.
        let mut algorithms = [None, Some(encryption::AES), Some(encryption::KMS)].into_iter();
        let mut algorithm = algorithms.nth(usize::from(self.bucket.encryption.is_some())).flatten();
        loop {
            let error = self.failure_of_write(VALID_TIME, algorithm).await?;
            if error.code == BAD_DIGEST {
                break;
            }
            if error.status != Some(StatusCode::FORBIDDEN) {
                let attempt = match algorithm {
                    Some(_) => "it rejects an encrypted replica",
                    None => "it rejects a replica",
                };
                return Err(error.during(attempt).into());
            }
            let denied = || error.during("it needs s3:PutObject and s3:ReplicateObject");
            algorithm = algorithms.next().ok_or_else(denied)?;
        }
        match self.failure_of_write(INVALID_TIME, algorithm).await?.code == BAD_DIGEST {
            true => Err(unsuitable(IGNORES_HEADERS)),
            false => Ok(()),
        }
    }

    async fn failure_of_write(
        &self,
        time: &str,
        algorithm: Option<&str>,
    ) -> Result<RemoteError, Stop> {
        let mut call = self.probe(Method::PUT, time)?;
        call.body = Bytes::from_static(b"check");
        call.set("content-md5", WRONG_MD5)?;
        if let Some(algorithm) = algorithm {
            call.set(encryption::ALGORITHM, algorithm)?;
        }
        if !self.rule.tags.is_empty() {
            call.set("x-amz-tagging", &tags_header(&self.rule.tags))?;
        }
        let answer = match self.ask(call).await {
            Ok(answer) => answer,
            Err(error) => return Ok(error),
        };
        let id = answer.headers.get(VERSION_ID).and_then(|id| id.to_str().ok());
        let query = format!("versionId={}", encoded(id.unwrap_or("null")));
        let left = match self.ask(RemoteCall::of_object(Method::DELETE, &self.key(), query)).await {
            Ok(_) => String::new(),
            Err(_) => format!("; delete the object {}{KEY_SUFFIX} there", self.rule.prefix),
        };
        Err(unsuitable(format!("it stores data that does not match its checksum{left}")))
    }

    fn key(&self) -> Bytes {
        format!("{}{KEY_SUFFIX}", self.rule.prefix).into()
    }

    fn probe(&self, method: Method, time: &str) -> Result<RemoteCall, RemoteError> {
        let id = uuid(self.remote.client.sets.runtime().random_u128());
        let mut call = RemoteCall::of_object(method, &self.key(), format!("versionId={id}"));
        for (name, value) in [(REQUEST, "true"), (STATUS, REPLICA), (MODIFIED, time)] {
            call.set(name, value)?;
        }
        Ok(call)
    }

    /// One attempt, because an operator is waiting.
    async fn ask(&self, mut call: RemoteCall) -> Result<Response, RemoteError> {
        call.retries = Retries::NONE;
        self.remote.ask(call).await
    }
}
