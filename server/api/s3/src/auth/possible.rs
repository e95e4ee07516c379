//! Lists the S3 actions that a caller's policies could allow on a bucket, a folder or an object.

use basalt_iam::policy::{Action, Candidates, Name, PlannedRequest, Resource, Scope};

use super::authorizer::Authorizer;
use super::decision::Requester;
use crate::error::S3Error;

/// The part of the store that a page shows.
#[derive(Clone, Copy, Debug)]
pub struct Location<'a> {
    pub bucket: Option<&'a str>,
    pub prefix: Option<&'a str>,
    pub key: Option<&'a str>,
}

impl<'a> Location<'a> {
    /// `None` for actions that are not S3's.
    fn candidates(self, action: Action) -> Option<Candidates<'a>> {
        Some(match (action.scope(), self.bucket) {
            (Scope::Administration | Scope::Tokens | Scope::Keys | Scope::Tables, _) => {
                return None;
            }
            (Scope::Service, _) => Candidates::Exactly(Resource::Service),
            (Scope::Bucket, None) => Candidates::AnyBucket,
            (Scope::Bucket, Some(bucket)) => Candidates::Exactly(Resource::Bucket(bucket)),
            (Scope::Object, None) => Candidates::AnyObject,
            (Scope::Object, Some(bucket)) => match (self.key, self.prefix) {
                (Some(key), _) => Candidates::Exactly(Resource::Object(bucket, key)),
                (None, Some(prefix)) => {
                    Candidates::InFolder(bucket, prefix.trim_end_matches(|one| one != '/'))
                }
                (None, None) => Candidates::InBucket(bucket),
            },
        })
    }
}

impl Authorizer {
    /// Considers the caller's policies, its session policy and the bucket policy.
    pub async fn possible_actions(
        &self,
        mut requester: Requester,
        location: Location<'_>,
    ) -> Result<Vec<Action>, S3Error> {
        self.choose_dialect(&mut requester, None);
        if let Some(bucket) = location.bucket.filter(|_| !requester.has_all_rights()) {
            self.add_policy_if_any(&mut requester, bucket).await?;
        }
        let mut listing_facts = requester.facts().clone();
        if let Some(prefix) = location.key.or(location.prefix) {
            listing_facts.set_text(Name::Prefix, prefix);
        }
        let is_possible = |&action: &Action| {
            let Some(candidates) = location.candidates(action) else { return false };
            let is_listing = matches!(action, Action::ListBucket | Action::ListBucketVersions);
            let facts = if is_listing { &listing_facts } else { requester.facts() };
            let request = PlannedRequest { caller: &requester.caller, action, candidates, facts };
            (requester.has_all_rights() || request.is_possible(requester.policies(location.bucket)))
                && requester.bounds().is_none_or(|session| request.is_possible([session]))
        };
        Ok(Action::ALL.iter().copied().filter(is_possible).collect())
    }
}
