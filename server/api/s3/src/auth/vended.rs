//! Decides S3 requests that are signed with vended credentials.
//!
//! Such a request must stay within the table's folders. The caller who obtained the credentials must
//! have the table action that corresponds to it, and no statement may deny that caller the request. If the
//! table action follows only from S3 rights, these must allow the request too.
//!
//! A file that the table has adopted can only be read, and only if the caller has that S3 right.
//! Anyone who commits can name any file, so adoption grants nothing.

use basalt_iam::identity::TableGrant;
use basalt_iam::policy::{
    AccessRequest, Action, ConditionValue, Key, Name, Policy, Resource, TableRequest, Verdict,
    decide_part,
};

use super::decision::Requester;

pub(super) const ONLY_FOR_FILES: &str =
    "Vended credentials reach only the files of their table; use your own access key.";

impl Requester {
    pub(super) fn verdict_on_vended(
        &self,
        grant: &TableGrant,
        request: &AccessRequest<'_>,
        whole: Option<Action>,
    ) -> Verdict {
        let Some(action) = table_action(grant, request, whole) else {
            return self.verdict_on_adopted(grant, request, whole);
        };
        let (warehouse, path) = (&grant.warehouse[..], &grant.path[..]);
        let on_table =
            TableRequest { caller: &self.caller, facts: &self.facts, action, warehouse, path };
        let allows = |policies: &[&Policy]| {
            on_table.is_allowed(policies)
                && match decide_part(policies.iter().copied(), request, whole, self.rules) {
                    Verdict::Allowed => true,
                    Verdict::Silent => on_table.verdict(policies) == Verdict::Allowed,
                    Verdict::Denied => false,
                }
        };
        if self.all_allow(warehouse, allows) { Verdict::Allowed } else { Verdict::Denied }
    }

    fn verdict_on_adopted(
        &self,
        grant: &TableGrant,
        request: &AccessRequest<'_>,
        whole: Option<Action>,
    ) -> Verdict {
        let Resource::Object(bucket, key) = request.resource else { return Verdict::Denied };
        let object = [bucket, "/", key].concat();
        let on_table = TableRequest {
            caller: &self.caller,
            facts: &self.facts,
            action: Action::GetTableData,
            warehouse: &grant.warehouse,
            path: &grant.path,
        };
        let may_read = |policies: &[&Policy]| {
            decide_part(policies.iter().copied(), request, whole, self.rules) == Verdict::Allowed
        };
        let is_allowed = matches!(request.action, Action::GetObject | Action::GetObjectAttributes)
            && grant.adopted.iter().any(|prefix| object.starts_with(prefix))
            && self.all_allow(&grant.warehouse, |policies| on_table.is_allowed(policies))
            && self.all_allow(bucket, may_read);
        if is_allowed { Verdict::Allowed } else { Verdict::Denied }
    }
}

/// `None` if vended credentials never allow the request.
fn table_action(
    grant: &TableGrant,
    request: &AccessRequest<'_>,
    whole: Option<Action>,
) -> Option<Action> {
    use Action as A;
    let is_inside = |key: &str| grant.folders.iter().any(|folder| key.starts_with(folder));
    let lists_inside = || {
        let prefix = request.facts.get(&Key::Named(Name::Prefix));
        matches!(prefix, Some(ConditionValue::Text(prefix)) if is_inside(prefix))
    };
    match request.resource {
        Resource::Bucket(bucket) if bucket == grant.warehouse => match request.action {
            A::GetBucketLocation => Some(A::GetTableData),
            A::ListBucket if lists_inside() => Some(A::GetTableData),
            _ => None,
        },
        Resource::Object(bucket, key) if bucket == grant.warehouse && is_inside(key) => {
            match request.action {
                A::GetObject | A::GetObjectAttributes => Some(A::GetTableData),
                A::PutObjectTagging if whole.is_some() => Some(A::PutTableData),
                A::PutObject
                | A::DeleteObject
                | A::AbortMultipartUpload
                | A::ListMultipartUploadParts => Some(A::PutTableData),
                _ => None,
            }
        }
        _ => None,
    }
}
