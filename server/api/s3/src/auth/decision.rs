//! Evaluates policies for the permissions that a request requires, and creates an [`Authorized`] if
//! all are granted.
//!
//! Policies apply to every request that is not root's. A policy that cannot be read fails the
//! request. A policy that cannot be parsed denies it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_iam::identity::{Rights, VendedAccess};
use basalt_iam::policy::{
    AccessRequest, Action, Caller, ConditionValue, ConditionValues, Dialect, Key, Name, Policy,
    Resource, Rules, Verdict, decide_part,
};
use basalt_iam::providers::FederatedUser;
use basalt_store::BucketSetting;
use basalt_store::{Error, Tags};
use bytes::Bytes;
use http::HeaderMap;

use super::authorizer::Authorizer;
use super::conditions::{self, Arrival};
use super::permissions::{GET, RequiredPermission};
use super::{Authenticated, denied};
use crate::error::{Code, S3Error};
use crate::protocol::context::Identity;
use crate::protocol::lock::RequestedLock;
use crate::protocol::operation::Operation;
use crate::protocol::payload::Payload;
use crate::protocol::request::{Request, check_key};
use crate::protocol::version_id::parse_name;

/// The caller, with the policies that apply in the buckets that the request names.
pub struct Requester {
    identity: Identity,
    pub(super) caller: Caller,
    pub(super) facts: ConditionValues,
    /// Of each bucket that the request names; `None` where it has none.
    pub(super) policies: BTreeMap<String, Option<Rc<Policy>>>,
    pub(super) rules: Rules,
    /// `None` for a POST upload, and outside the S3 API.
    pub(super) operation: Option<Operation>,
    /// Set for vended credentials. `identity` is then the caller who obtained them.
    pub(super) vended: Option<Rc<VendedAccess>>,
}

/// An authenticated request with its policies loaded. It is not authorized yet.
pub struct PendingAuthorization {
    pub(crate) requester: Requester,
    pub(crate) payload: Payload,
}

/// Proof that a request may do what it asks for.
pub struct Authorized {
    requester: Rc<Requester>,
    payload: Payload,
    /// The tags of the objects that the decision went by.
    seen: Vec<(RequiredPermission, Tags)>,
}

impl From<Authorized> for Payload {
    fn from(authorized: Authorized) -> Self {
        authorized.payload
    }
}

impl Authorized {
    pub(crate) fn requester(&self) -> Rc<Requester> {
        Rc::clone(&self.requester)
    }

    /// Fails if the object to be served has different tags from those used for authorization, which
    /// means that it changed in between.
    pub(crate) fn check_tags(
        &self,
        bucket: &str,
        key: &[u8],
        version: Option<&str>,
        tags: &Tags,
    ) -> Result<(), S3Error> {
        let is_other = |(need, seen): &(RequiredPermission, Tags)| {
            let is_this = need
                .object()
                .is_some_and(|(there, name)| there == bucket && name.as_bytes() == key);
            is_this && need.version.as_deref() == version && seen != tags
        };
        if self.seen.iter().any(is_other) {
            let text = "The object changed while the request was being authorized; try again.";
            return Err(S3Error::new(Code::SlowDown, text));
        }
        Ok(())
    }
}

impl Requester {
    pub fn is_root(&self) -> bool {
        matches!(self.identity, Identity::Root)
    }

    /// The user name, or `None` for root and anonymous callers.
    pub fn user(&self) -> Option<&str> {
        match &self.caller {
            Caller::User(name) => Some(name),
            Caller::Anonymous => None,
        }
    }

    pub(crate) fn site(&self) -> Option<&str> {
        let Identity::User(subject) = &self.identity else { return None };
        subject.site()
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.identity, Identity::Anonymous)
    }

    pub(super) fn facts(&self) -> &ConditionValues {
        &self.facts
    }

    /// The same caller with different condition values.
    pub(super) fn with_facts(&self, facts: ConditionValues) -> Self {
        let (identity, caller) = (self.identity.clone(), self.caller.clone());
        let (policies, vended) = (self.policies.clone(), self.vended.clone());
        Self { identity, caller, facts, policies, vended, ..*self }
    }

    /// Adds condition values for tags from the request body.
    pub(crate) fn add_tags(&mut self, tags: &Tags) {
        conditions::add_tags(&mut self.facts, tags);
    }

    pub(crate) fn add_protection(&mut self, asked: RequestedLock, now_ms: u64) {
        conditions::add_protection(&mut self.facts, asked, now_ms);
    }

    pub(crate) fn set_location(&mut self, location: &str) {
        self.facts.set_text(Name::LocationConstraint, location);
    }

    /// Fails if no policy exists that could allow the request, so that its body is never read.
    pub(crate) fn require_any_policy(&self) -> Result<(), S3Error> {
        let mut of_buckets = self.policies.values().flatten();
        let has_policy = !self.own().is_empty()
            || of_buckets.any(|policy| policy.allows_anything_to(&self.caller));
        if self.has_all_rights() || has_policy || self.vended.is_some() {
            return Ok(());
        }
        Err(self.refusal("Access denied: no policy allows it.".to_owned()))
    }

    /// Builds AccessDenied. The message is S3's standard text for anonymous callers, and `why` for
    /// users.
    pub(crate) fn refusal(&self, why: String) -> S3Error {
        match self.is_anonymous() {
            true => S3Error::with_reason(Code::AccessDenied, "Access Denied.", why),
            false => denied(why),
        }
    }

    fn own(&self) -> &[Rc<Policy>] {
        match &self.identity {
            Identity::Root | Identity::Anonymous => &[],
            Identity::User(subject) => match &subject.rights {
                Rights::All => &[],
                Rights::Of(policies) => policies,
            },
        }
    }

    /// The caller, if it is a federated user.
    pub fn federated_user(&self) -> Option<&FederatedUser> {
        match &self.identity {
            Identity::Root | Identity::Anonymous => None,
            Identity::User(subject) => subject.federated_user.as_deref(),
        }
    }

    /// The session policy, which must also allow each action.
    pub(super) fn bounds(&self) -> Option<&Policy> {
        match &self.identity {
            Identity::Root | Identity::Anonymous => None,
            Identity::User(subject) => subject.bounds.as_deref(),
        }
    }

    /// Whether only the session policy restricts the caller.
    pub(super) fn has_all_rights(&self) -> bool {
        self.vended.is_none() && self.belongs_to_root()
    }

    pub(super) fn belongs_to_root(&self) -> bool {
        match &self.identity {
            Identity::Root => true,
            Identity::Anonymous => false,
            Identity::User(subject) => matches!(subject.rights, Rights::All),
        }
    }

    fn decide(&self, question: &AccessRequest<'_>, bucket: Option<&str>) -> bool {
        self.verdict(question, bucket, None) == Verdict::Allowed
    }

    fn verdict(
        &self,
        question: &AccessRequest<'_>,
        bucket: Option<&str>,
        whole: Option<Action>,
    ) -> Verdict {
        if let Some(vended) = &self.vended {
            return self.verdict_on_vended(&vended.grant, question, whole);
        }
        let own = match self.has_all_rights() {
            true => Verdict::Allowed,
            false => decide_part(self.policies(bucket), question, whole, self.rules),
        };
        match self.bounds() {
            Some(bounds)
                if decide_part([bounds], question, whole, self.rules) != Verdict::Allowed =>
            {
                Verdict::Denied
            }
            _ => own,
        }
    }

    /// Evaluates an action on the deployment or a part of it, with additional condition values.
    pub(super) fn about_deployment(
        &self,
        action: Action,
        resource: Resource<'_>,
        more: &[(Name, ConditionValue)],
    ) -> Verdict {
        let mut facts = Cow::Borrowed(&self.facts);
        for (name, fact) in more {
            facts.to_mut().set(Key::Named(*name), fact.clone());
        }
        let question = AccessRequest { caller: &self.caller, action, resource, facts: &facts };
        self.verdict(&question, None, None)
    }

    /// The policies that have a say in a bucket.
    pub(super) fn policies<'a>(&'a self, bucket: Option<&str>) -> impl Iterator<Item = &'a Policy> {
        let of_bucket = bucket.and_then(|bucket| self.policies.get(bucket));
        self.own().iter().map(Rc::as_ref).chain(of_bucket.and_then(Option::as_deref))
    }

    fn uses_existing_tags(&self, need: &RequiredPermission) -> bool {
        let mut policies = self.policies(need.bucket()).chain(self.bounds());
        let repeats_tags = self.follows_minio() && self.minio_reads_tags();
        !self.is_root()
            && policies.any(|one| {
                one.uses_existing_tags() || (repeats_tags && one.uses(Key::is_request_tag))
            })
    }

    /// The single place that decides whether a permission is granted.
    fn verdict_on(&self, need: &RequiredPermission, tags: Option<&Tags>) -> Verdict {
        match self.identity {
            Identity::Root => Verdict::Allowed,
            // MinIO's rules would treat an action on a version as one on the object.
            _ if self.follows_minio() && self.vended.is_none() => self.verdict_of_minio(need, tags),
            Identity::User(_) | Identity::Anonymous => self.evaluate(need, tags),
        }
    }

    /// What the policies say about exactly this action, on an object with these tags.
    pub(super) fn evaluate(&self, need: &RequiredPermission, tags: Option<&Tags>) -> Verdict {
        self.ask(need, tags, |question| self.verdict(question, need.bucket(), need.whole))
    }

    /// Whether a Deny statement applies. A session policy that allows nothing does not count.
    pub(super) fn is_denied(&self, need: &RequiredPermission, tags: Option<&Tags>) -> bool {
        let policies = self.policies(need.bucket()).chain(self.bounds());
        self.ask(need, tags, |question| decide_part(policies, question, None, self.rules))
            == Verdict::Denied
    }

    fn ask(
        &self,
        need: &RequiredPermission,
        tags: Option<&Tags>,
        decide: impl FnOnce(&AccessRequest<'_>) -> Verdict,
    ) -> Verdict {
        let mut facts = Cow::Borrowed(&self.facts);
        if let Some(version) = &need.version {
            facts.to_mut().set_text(Name::VersionId, version.as_str());
        }
        if let Some(tags) = tags {
            conditions::add_existing_tags(facts.to_mut(), tags);
        }
        let question = AccessRequest {
            caller: &self.caller,
            action: need.action,
            resource: need.resource(),
            facts: &facts,
        };
        decide(&question)
    }

    pub(super) fn judge(
        &self,
        need: &RequiredPermission,
        tags: Option<&Tags>,
    ) -> Result<(), S3Error> {
        match self.verdict_on(need, tags) {
            Verdict::Allowed => Ok(()),
            Verdict::Denied | Verdict::Silent => Err(self.refusal_of(need.action)),
        }
    }

    /// Whether a permission is granted on an object that was read with these tags.
    pub(crate) fn may_with_tags(&self, need: &RequiredPermission, tags: &Tags) -> bool {
        self.judge(need, self.uses_existing_tags(need).then_some(tags)).is_ok()
    }

    pub(super) fn refusal_of(&self, action: Action) -> S3Error {
        self.refusal(format!("Access denied: {action} is not allowed here."))
    }

    /// Whether the caller could see this key in a listing.
    fn may_list(&self, bucket: &str, key: &str) -> bool {
        let mut facts = self.facts.clone();
        facts.set_text(Name::Prefix, key);
        self.may_list_with(bucket, &facts)
    }

    /// Whether a caller who may read a key is told that it is absent.
    fn may_see_absence(&self, bucket: &str, key: &str) -> bool {
        if !self.follows_minio() {
            return self.may_list(bucket, key);
        }
        let listing = RequiredPermission::of_object(Action::ListBucket, bucket, key.as_bytes());
        self.operation != Some(Operation::GetObjectAttributes) || self.judge(&listing, None).is_ok()
    }

    pub(super) fn may_list_with(&self, bucket: &str, facts: &ConditionValues) -> bool {
        let question = AccessRequest {
            caller: &self.caller,
            action: Action::ListBucket,
            resource: Resource::Bucket(bucket),
            facts,
        };
        self.decide(&question, Some(bucket))
    }
}

impl Authorizer {
    /// Loads the policies that apply to the caller.
    pub(crate) async fn admit(
        &self,
        authenticated: Authenticated,
        request: &Request,
        arrival: Arrival,
    ) -> Result<PendingAuthorization, S3Error> {
        let mut requester = new_requester(&authenticated, arrival);
        if requester.is_anonymous() {
            refuse_overrides(request)?;
        }
        if !requester.is_root() {
            conditions::add_request(&mut requester.facts, request, arrival.now_ms)?;
            self.choose_dialect(&mut requester, Some(request));
            // A bucket that is to be created has no say in it.
            let named = request.target.bucket.as_deref();
            let named = named.filter(|_| request.operation != Operation::CreateBucket);
            let origin = request.origin.as_ref().map(|origin| origin.bucket());
            for bucket in named.into_iter().chain(origin) {
                self.add_policy_if_any(&mut requester, bucket).await?;
                self.warn_of_untrusted_proxy(&requester, bucket, &request.headers, arrival);
            }
        }
        Ok(PendingAuthorization { requester, payload: authenticated.payload })
    }

    /// As [`Self::admit`] and [`Self::authorize`], for an upload by a form. Its headers are those that
    /// a PUT would have.
    pub(crate) async fn authorize_form(
        &self,
        authenticated: Authenticated,
        headers: &HeaderMap,
        tags: &Tags,
        (bucket, key): (&str, &[u8]),
        arrival: Arrival,
    ) -> Result<Authorized, S3Error> {
        let mut requester = new_requester(&authenticated, arrival);
        if !requester.is_root() {
            conditions::add_headers(&mut requester.facts, headers)?;
            conditions::add_creation(&mut requester.facts, true);
            conditions::add_tags(&mut requester.facts, tags);
            requester.add_protection(RequestedLock::of(headers)?, arrival.now_ms);
            self.choose_dialect(&mut requester, None);
            self.add_policy_if_any(&mut requester, bucket).await?;
        }
        let needs = super::permissions::write_permissions(bucket, key, !tags.is_empty(), headers);
        self.authorize(PendingAuthorization { requester, payload: authenticated.payload }, &needs)
            .await
    }

    /// Checks every required permission. This is the only constructor of [`Authorized`].
    pub(crate) async fn authorize(
        &self,
        admitted: PendingAuthorization,
        needs: &[RequiredPermission],
    ) -> Result<Authorized, S3Error> {
        assert!(!needs.is_empty(), "everything needs something");
        let PendingAuthorization { requester, payload } = admitted;
        let mut seen = Vec::new();
        for need in needs {
            match self.check(&requester, need).await {
                Ok(None) => {}
                Ok(Some(tags)) => seen.push((need.clone(), tags)),
                Err(denial) => return Err(self.absence(&requester, need).await.unwrap_or(denial)),
            }
        }
        Ok(Authorized { requester: Rc::new(requester), payload, seen })
    }

    /// Whether an action is allowed on a bucket that the request does not name.
    pub(crate) async fn allows_in(
        &self,
        requester: &mut Requester,
        action: Action,
        bucket: &str,
    ) -> Result<bool, S3Error> {
        if requester.is_root() {
            return Ok(true);
        }
        match self.add_policy(requester, bucket).await {
            Err(failure) if failure.code == Code::AccessDenied => Ok(false),
            Err(failure) if failure.code != Code::NoSuchBucket => Err(failure),
            _ => Ok(requester.judge(&RequiredPermission::of_bucket(action, bucket), None).is_ok()),
        }
    }

    /// Checks one permission and returns the object tags used for the decision.
    pub async fn check(
        &self,
        requester: &Requester,
        need: &RequiredPermission,
    ) -> Result<Option<Tags>, S3Error> {
        let tags = match need.object() {
            Some(object) if requester.uses_existing_tags(need) => {
                Some(self.tags_of(object, need).await?)
            }
            _ => None,
        };
        requester.judge(need, tags.as_ref()).map(|()| tags)
    }

    /// A caller who may list learns that a key is absent, even without permission to read it.
    async fn absence(&self, requester: &Requester, need: &RequiredPermission) -> Option<S3Error> {
        let (bucket, key) = need.object().filter(|_| GET.contains(&need.action))?;
        if requester.follows_minio() || !requester.may_list(bucket, key) {
            return None;
        }
        let key = Bytes::copy_from_slice(key.as_bytes());
        let version = need.version.as_deref().map(parse_name).transpose().ok()?;
        let absent = self.store.objects().head(bucket, &key, version).await.err();
        absent.filter(is_absence).map(S3Error::from)
    }

    /// A bucket that does not exist is decided about like one without a policy. Only a request that is allowed finds out.
    pub(super) async fn add_policy_if_any(
        &self,
        requester: &mut Requester,
        bucket: &str,
    ) -> Result<(), S3Error> {
        match self.add_policy(requester, bucket).await {
            Err(failure) if failure.code == Code::NoSuchBucket => Ok(()),
            outcome => outcome,
        }
    }

    pub(super) async fn add_policy(
        &self,
        requester: &mut Requester,
        bucket: &str,
    ) -> Result<(), S3Error> {
        if requester.policies.contains_key(bucket) {
            return Ok(());
        }
        let text = self.store.buckets().cached_setting(bucket, BucketSetting::Policy).await?;
        // In MinIO, a bucket policy is for anonymous clients only.
        let policy = match text.filter(|_| !requester.follows_minio() || requester.is_anonymous()) {
            None => None,
            Some(text) => Some(self.policies.read(bucket, text)?),
        };
        let opens = requester.is_anonymous() && policy.as_deref().is_some_and(Policy::is_public);
        let policy = match opens && self.public_access(bucket).await?.restricts {
            true => None,
            false => policy,
        };
        requester.policies.insert(bucket.to_owned(), policy);
        Ok(())
    }

    /// The tags of an object; one that is not there has none.
    async fn tags_of(
        &self,
        (bucket, key): (&str, &str),
        need: &RequiredPermission,
    ) -> Result<Tags, S3Error> {
        // The body of a request may name a key that no object can have.
        check_key(key.as_bytes())?;
        let version = need.version.as_deref().map(parse_name).transpose()?;
        match self
            .store
            .objects()
            .head(bucket, &Bytes::copy_from_slice(key.as_bytes()), version)
            .await
        {
            Ok(info) => Ok(info.tags),
            Err(Error::NoSuchBucket) => Ok(Tags::new()),
            Err(error) if is_absence(&error) => Ok(Tags::new()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether there is nothing to read.
pub(super) fn is_absence(error: &Error) -> bool {
    matches!(
        error,
        Error::NoSuchKey | Error::NoSuchVersion | Error::Deleted { .. } | Error::IsMarker { .. }
    )
}

/// Makes a missing key look like a forbidden one to callers who may not list the bucket.
pub fn hide_absence<T>(
    requester: &Requester,
    needs: &[RequiredPermission],
    outcome: Result<T, S3Error>,
) -> Result<T, S3Error> {
    let Err(failure) = &outcome else { return outcome };
    if requester.is_root() || !matches!(failure.code, Code::NoSuchKey | Code::NoSuchVersion) {
        return outcome;
    }
    let mut objects = needs.iter().filter_map(RequiredPermission::object);
    if objects.all(|(bucket, key)| requester.may_see_absence(bucket, key)) {
        return outcome;
    }
    Err(denied("Access denied: reading the key is not allowed, or the key does not exist."))
}

/// An object's owner chooses its response headers, not the author of an unsigned link to it.
fn refuse_overrides(request: &Request) -> Result<(), S3Error> {
    if request.target.query.iter().any(|one| one.name.starts_with("response-")) {
        let text = "Request specific response headers cannot be used for anonymous GET requests.";
        return Err(S3Error::new(Code::InvalidRequest, text));
    }
    Ok(())
}

pub(super) fn new_requester(authenticated: &Authenticated, arrival: Arrival) -> Requester {
    if let Identity::User(subject) = &authenticated.identity
        && let Some(vended) = &subject.vended
    {
        let identity = Identity::User(Rc::clone(&vended.caller));
        let (proof, payload) = (authenticated.proof, Payload::Unsigned);
        let caller = Authenticated { identity, proof, payload, hoisted: Vec::new() };
        return Requester { vended: Some(Rc::clone(vended)), ..new_requester(&caller, arrival) };
    }
    let identity = authenticated.identity.clone();
    let (caller, policies) = (authenticated.caller(), BTreeMap::new());
    let facts = match identity {
        Identity::Root => ConditionValues::default(),
        Identity::User(_) | Identity::Anonymous => authenticated.facts(arrival),
    };
    Requester {
        identity,
        caller,
        facts,
        policies,
        rules: Dialect::S3.into(),
        operation: None,
        vended: None,
    }
}
