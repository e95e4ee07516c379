//! Decides which buckets a caller sees in ListBuckets and in consoles, and which of them are public.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::yielding;
use basalt_iam::policy::{Action, ConditionValues, Name};
use basalt_store::Bucket;

use super::authorizer::Authorizer;
use super::decision::Requester;
use super::permissions::RequiredPermission;
use crate::error::{Code, S3Error};

/// Up to this many buckets, the core's cached policies cost less than a listing of all policies.
const FEW_BUCKETS: usize = 2;

/// The caller's access to a bucket, as consoles show it.
#[derive(Clone, Copy, Default)]
pub struct Access {
    /// List or locate it.
    pub reads: bool,
    pub writes: bool,
}

impl Requester {
    /// The access under the policies that are loaded.
    fn access(&self, bucket: &str) -> Access {
        let may = |need: &RequiredPermission| self.judge(need, None).is_ok();
        let location = RequiredPermission::of_bucket(Action::GetBucketLocation, bucket);
        let top_listing = self.facts_of_top_listing();
        let reads = self.may_list_with(bucket, &top_listing)
            || match self.follows_minio() {
                // MinIO decides this action with the prefix and delimiter of that listing too.
                true => self.with_facts(top_listing).judge(&location, None).is_ok(),
                false => {
                    may(&RequiredPermission::of_bucket(Action::ListBucket, bucket))
                        || may(&location)
                }
            };
        let writes = may(&RequiredPermission::of_object(Action::PutObject, bucket, b""));
        Access { reads, writes }
    }

    /// A listing of the topmost folders, which policies for home folders allow.
    fn facts_of_top_listing(&self) -> ConditionValues {
        let mut facts = self.facts.clone();
        facts.set_text(Name::Prefix, "");
        facts.set_text(Name::Delimiter, "/");
        facts
    }
}

impl Authorizer {
    /// The caller's access to one bucket. A policy that cannot be parsed denies all access.
    pub(crate) async fn access(
        &self,
        requester: &mut Requester,
        bucket: &str,
    ) -> Result<Access, S3Error> {
        if requester.is_root() {
            return Ok(Access { reads: true, writes: true });
        }
        if let Err(failure) = self.add_policy(requester, bucket).await {
            let is_denial = matches!(failure.code, Code::NoSuchBucket | Code::AccessDenied);
            return if is_denial { Ok(Access::default()) } else { Err(failure) };
        }
        let access = requester.access(bucket);
        requester.policies.clear();
        Ok(access)
    }

    /// The caller's access to each of `buckets`, in order. The policies of many buckets come from one listing.
    pub async fn access_to_each(
        &self,
        requester: &mut Requester,
        buckets: &[&Bucket],
    ) -> Result<Vec<Access>, S3Error> {
        let with_policy = match buckets.len() <= FEW_BUCKETS || requester.is_root() {
            true => None,
            false => self.access_under_policies(requester, buckets).await,
        };
        let (mut each, mut yielder) = (Vec::new(), yielding::on(self.store.runtime()));
        for bucket in buckets {
            each.push(match with_policy.as_ref().map(|found| found.get(bucket.name.as_str())) {
                Some(Some(access)) => *access,
                Some(None) => requester.access(&bucket.name),
                None => self.access(requester, &bucket.name).await?,
            });
            yielder.tick().await;
        }
        Ok(each)
    }

    /// The names of those of `buckets` whose policy allows something to everybody. `None` if the
    /// policies cannot be listed, as during an upgrade.
    pub async fn public_among<'a>(&self, buckets: &[&'a Bucket]) -> Option<BTreeSet<&'a str>> {
        let names = buckets.iter().map(|bucket| (bucket.incarnation, bucket.name.as_str()));
        let (names, mut public) = (BTreeMap::from_iter(names), BTreeSet::new());
        let mut note = |incarnation, text| {
            let name = names.get(&incarnation).copied();
            public.extend(
                name.filter(|name| self.policies.read(name, text).is_ok_and(|it| it.is_public())),
            );
        };
        self.store.buckets().visit_policies(&mut note).await.ok()?;
        Some(public)
    }

    /// The access to those of `buckets` whose policy applies to the caller. `None` if each bucket has to be
    /// checked separately, as during an upgrade.
    async fn access_under_policies<'a>(
        &self,
        requester: &mut Requester,
        buckets: &[&'a Bucket],
    ) -> Option<BTreeMap<&'a str, Access>> {
        // A public access block can suspend a policy for anonymous callers.
        if requester.is_anonymous() {
            return None;
        }
        let mut found = BTreeMap::new();
        // In MinIO, a bucket policy is for anonymous clients only.
        if requester.follows_minio() {
            return Some(found);
        }
        let names = buckets.iter().map(|bucket| (bucket.incarnation, bucket.name.as_str()));
        let names = BTreeMap::from_iter(names);
        let mut judge = |incarnation, text| {
            let Some(&name) = names.get(&incarnation) else { return };
            let access = self.policies.read(name, text).map(|policy| {
                requester.policies.insert(name.to_owned(), Some(policy));
                requester.access(name)
            });
            requester.policies.clear();
            found.insert(name, access.unwrap_or_default());
        };
        self.store.buckets().visit_policies(&mut judge).await.ok()?;
        Some(found)
    }
}
