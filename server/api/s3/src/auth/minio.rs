//! Authorizes requests as MinIO does, if `compat minio_policies` is on: the actions that it checks
//! for each request, and the condition values that it provides.
//!
//! Invariant: a client cannot set a condition key through a header or parameter of that name, and
//! cannot get around a condition on an object's stored tags. MinIO allows both.

use basalt_iam::policy::{Action, ConditionValue, ConditionValues, Dialect, Key, Name, Verdict};
use basalt_store::Tags;

use super::authorizer::Authorizer;
use super::decision::Requester;
use super::permissions::RequiredPermission;
use crate::protocol::lock::RequestedLock;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;

impl Authorizer {
    /// Lets an admin API caller's access to buckets be decided as for its S3 requests.
    pub fn judge_as_s3_client(&self, requester: &mut Requester) {
        self.choose_dialect(requester, None);
    }

    /// Must precede the loading of bucket policies. File users do not exist in MinIO, and keep S3's rules.
    pub(super) fn choose_dialect(&self, requester: &mut Requester, request: Option<&Request>) {
        let is_file_user =
            || requester.user().is_some_and(|user| self.authenticator.is_file_user(user));
        requester.rules.dialect = match self.dialect() {
            dialect if dialect != Dialect::S3 && !is_file_user() => dialect,
            _ => Dialect::S3,
        };
        requester.rules.has_s3_bucket_resources = self.compat.get().has_s3_bucket_resources;
        requester.operation = request.map(|request| request.operation);
        if requester.follows_minio() {
            adapt_values(&mut requester.facts, request);
        }
    }

    /// The rules for all callers but the users of a file.
    pub(crate) fn dialect(&self) -> Dialect {
        if self.compat.get().has_minio_policies {
            Dialect::Minio
        } else if self.is_takeover {
            Dialect::TakenOver
        } else {
            Dialect::S3
        }
    }
}

fn adapt_values(facts: &mut ConditionValues, request: Option<&Request>) {
    // MinIO ignores the prefix of a key, so these are one key each.
    let user_names = [Name::LdapUserName, Name::UserName];
    for names in [&user_names[..], &[Name::Groups, Name::TokenGroups, Name::LdapGroups]] {
        let keys = names.iter().copied().map(Key::Named);
        if let Some(value) = keys.clone().find_map(|key| facts.get(&key)).cloned() {
            keys.for_each(|key| facts.set(key, value.clone()));
        }
    }
    // Only PutObjectRetention provides it.
    facts.remove(Name::LockDaysLeft);
    // Both permissions of a copy see the version of its source.
    if let Some(version) = request.and_then(|request| request.origin.as_ref()?.version()) {
        facts.set_text(Name::VersionId, version);
    }
}

impl Requester {
    pub(crate) fn follows_minio(&self) -> bool {
        self.rules.dialect == Dialect::Minio
    }

    /// Adds the condition values from the body of PutObjectRetention or PutObjectLegalHold.
    pub(crate) fn add_lock_document(&mut self, asked: RequestedLock, now_ms: u64) {
        if !self.follows_minio() || asked.retention.is_some() {
            self.add_protection(asked, now_ms);
        } else if asked.is_held.is_none() {
            // MinIO presents a removed retention as an empty mode until the year 1, and no legal hold at all.
            self.facts.set_constant(Name::LockMode, "");
            self.facts.set(Key::Named(Name::LockUntil), ConditionValue::Moment(i64::MIN));
            self.facts.set(Key::Named(Name::LockDaysLeft), ConditionValue::Number(i64::MAX));
        }
    }

    /// Whether MinIO reads the object's tags for this request. It also presents them as request tags.
    pub(super) fn minio_reads_tags(&self) -> bool {
        use Operation as O;
        matches!(
            self.operation,
            Some(O::GetObject | O::HeadObject | O::GetObjectTags | O::DeleteObjectTags)
        )
    }

    /// `stored` is given if a policy depends on the object's tags.
    pub(super) fn verdict_of_minio(
        &self,
        need: &RequiredPermission,
        stored: Option<&Tags>,
    ) -> Verdict {
        let Some(stored) = stored else { return self.check_as_minio(need, None) };
        let mut in_minio = self.with_facts(self.facts.clone());
        if self.minio_reads_tags() {
            in_minio.add_tags(stored);
            return in_minio.check_as_minio(need, Some(stored));
        }
        in_minio.facts.repeat_request_tags_as_existing();
        match in_minio.check_as_minio(need, None) {
            Verdict::Allowed => self.check_as_minio(need, Some(stored)),
            refusal => refusal,
        }
    }

    /// Evaluates the actions that MinIO checks where S3 checks that of `need`.
    fn check_as_minio(&self, need: &RequiredPermission, tags: Option<&Tags>) -> Verdict {
        use {Action as A, Operation as O};
        let own = || self.evaluate(need, tags);
        let instead = |action| self.evaluate(&need.with_action(action), tags);
        let on_bucket = |action| {
            let bucket = need.bucket().unwrap_or_default();
            self.evaluate(&RequiredPermission::of_bucket(action, bucket), None)
        };
        match (need.action, self.operation) {
            (A::PutObjectTagging, _) if need.whole.is_some() => Verdict::Allowed,
            // A replica's tags are checked against the stored ones.
            (A::ReplicateTags, _) => Verdict::Allowed,
            // The comparison of an ETag.
            (A::GetObject, Some(O::PutObject | O::CreateUpload | O::PutPart | O::CompleteUpload | O::DeleteObject))
            // Each object is still checked.
            | (A::ForceDeleteBucket, Some(O::DeleteObject)) => Verdict::Allowed,
            (A::PutObjectRetention, Some(O::PutRetention)) if self.is_anonymous() => Verdict::Denied,
            (_, Some(O::GetObjectAttributes)) => own(),
            (A::DeleteObjectVersion, _) if !self.is_anonymous() && self.is_denied(need, tags) => Verdict::Denied,
            (A::ListBucketVersions, _) if own() == Verdict::Allowed => Verdict::Allowed,
            (A::ListBucketVersions, _) => instead(A::ListBucket),
            (
                A::GetAccelerateConfiguration
                | A::GetBucketAcl
                | A::GetBucketLogging
                | A::GetBucketRequestPayment
                | A::GetBucketWebsite
                | A::GetObjectAcl
                | A::GetObjectVersionAcl,
                _,
            ) => on_bucket(A::GetBucketPolicy),
            (A::PutBucketAcl | A::PutObjectAcl | A::PutObjectVersionAcl, _) => on_bucket(A::PutBucketPolicy),
            (action, _) => action.without_version().map_or_else(own, instead),
        }
    }
}
