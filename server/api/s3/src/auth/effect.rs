//! Decides what a compound operation does to each object: a copy, a tarball, a multipart upload, a forced deletion.
//!
//! Invariant: it succeeds for a key only if the plain PUT or DELETE with the same result would. So policies see the
//! attributes that will be stored, wherever these come from. Under MinIO's rules, copies and parts are
//! decided by their own headers instead.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use basalt_engine::record::ObjectLockState;
use basalt_engine::seam::Clock;
use basalt_iam::policy::{Action, ConditionValues, Name};
use basalt_sets::encryption::KEY_ARN;
use basalt_store::{
    Deletion, Encryption, Envelope, Error, StorageClass, Tags, VersionName, Versioning,
};
use http::HeaderMap;

use super::authorizer::Authorizer;
use super::conditions;
use super::decision::{Requester, is_absence};
use super::permissions::{DELETE, RequiredPermission, write_permissions};
use crate::error::S3Error;
use crate::protocol::attributes::storage_class_name;
use crate::protocol::encryption::{AES, KMS};
use crate::protocol::lock::RequestedLock;
use crate::protocol::multipart::upload_id;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;

/// Keys that are decided before other requests get their turn: a long policy takes time for each.
pub(crate) const DECISIONS_AT_ONCE: usize = 32;

/// The attributes that an upload was created with.
struct Attributes {
    class: StorageClass,
    tags: Tags,
    protection: ObjectLockState,
    envelope: Option<Envelope>,
}

/// A forced deletion that is under way.
pub(crate) struct ForcedDeletion<'a> {
    requester: &'a Requester,
    bucket: &'a str,
    has_versions: bool,
    decisions: Cell<usize>,
    first_refusal: RefCell<Option<S3Error>>,
}

impl ForcedDeletion<'_> {
    /// Fails if a version was left in place.
    pub(crate) fn outcome(&self) -> Result<(), S3Error> {
        self.first_refusal.take().map_or(Ok(()), Err)
    }
}

impl Authorizer {
    /// Fails unless a PUT of `key` would be allowed with these tags, and with the storage class and protection in `headers`.
    pub(crate) async fn check_write(
        &self,
        requester: &Requester,
        (bucket, key): (&str, &[u8]),
        headers: &HeaderMap,
        tags: &Tags,
    ) -> Result<(), S3Error> {
        if requester.is_root() {
            return Ok(());
        }
        let mut facts = requester.facts().clone();
        conditions::add_tags(&mut facts, tags);
        if let Some(class) = headers.get("x-amz-storage-class") {
            facts.set_text(Name::StorageClass, String::from_utf8_lossy(class.as_bytes()));
        }
        let requester = requester.with_facts(facts);
        for need in write_permissions(bucket, key, !tags.is_empty(), headers) {
            self.check(&requester, &need).await?;
        }
        Ok(())
    }

    /// Authorizes a part or a completion against the attributes of its multipart upload, which its
    /// own headers do not repeat.
    pub(crate) async fn apply_upload_attributes(
        &self,
        requester: &mut Requester,
        request: &Request,
        now_ms: u64,
    ) -> Result<(), S3Error> {
        if requester.is_root()
            || requester.follows_minio()
            || requester.require_any_policy().is_err()
        {
            return Ok(());
        }
        let Some(attributes) = self.attributes_of_upload(request).await? else { return Ok(()) };
        let is_default = attributes.envelope.is_some()
            && self.store.buckets().encrypts(request.bucket()).await?;
        let need =
            RequiredPermission::of_object(Action::PutObject, request.bucket(), request.key());
        // If none is allowed, the last one stays, and the request is refused by it.
        for facts in attributes.spellings(requester.facts(), is_default, now_ms) {
            *requester = requester.with_facts(facts);
            if self.check(requester, &need).await.is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// A completion that is repeated is judged by the object.
    async fn attributes_of_upload(&self, request: &Request) -> Result<Option<Attributes>, Error> {
        let (bucket, key) = (request.bucket(), request.key());
        match self.store.uploads().info(bucket, key, upload_id(request)).await {
            Ok(upload) => {
                let (class, protection) = (upload.class, upload.protection);
                let (tags, envelope) = (upload.tags, upload.envelope);
                return Ok(Some(Attributes { class, tags, protection, envelope }));
            }
            Err(Error::NoSuchUpload) if request.operation == Operation::CompleteUpload => {}
            Err(Error::NoSuchUpload | Error::NoSuchBucket) => return Ok(None),
            Err(error) => return Err(error),
        }
        match self.store.objects().head(bucket, key, None).await {
            Ok(object) => {
                let (class, protection) = (object.class, object.protection);
                Ok(Some(Attributes {
                    class,
                    tags: object.tags,
                    protection,
                    envelope: object.envelope,
                }))
            }
            Err(error) if is_absence(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn begin_forced<'a>(
        &self,
        requester: &'a Requester,
        bucket: &'a str,
    ) -> Result<ForcedDeletion<'a>, S3Error> {
        let has_versions = self.store.buckets().get(bucket).await?.versioning != Versioning::Unset;
        let (decisions, first_refusal) = Default::default();
        Ok(ForcedDeletion { requester, bucket, has_versions, decisions, first_refusal })
    }

    /// Whether a forced deletion may remove a version: its key may be deleted, and so may the version itself.
    pub(crate) async fn may_remove(
        &self,
        forced: &ForcedDeletion<'_>,
        deletion: &Deletion,
    ) -> bool {
        if forced.requester.is_root() {
            return true;
        }
        forced.decisions.update(|count| count + 1);
        if forced.decisions.get().is_multiple_of(DECISIONS_AT_ONCE) {
            self.store.runtime().sleep(Duration::ZERO).await;
        }
        let version = deletion.version.filter(|it| forced.has_versions || *it != VersionName::Null);
        let version = version.map(|version| version.to_string());
        for version in [None].into_iter().chain(version.as_deref().map(Some)) {
            let need =
                RequiredPermission::of_version(DELETE, forced.bucket, &deletion.key, version);
            if let Err(refusal) = self.check(forced.requester, &need).await {
                forced.first_refusal.borrow_mut().get_or_insert(refusal);
                return false;
            }
        }
        true
    }
}

impl Attributes {
    /// The facts of each PUT that would store these attributes. A header may be left out where the default is the same, and
    /// an upload does not record whether it was. `is_default`: the bucket encrypts what names no encryption.
    fn spellings(
        &self,
        request: &ConditionValues,
        is_default: bool,
        now_ms: u64,
    ) -> Vec<ConditionValues> {
        let mut common = request.clone();
        for name in [
            Name::StorageClass,
            Name::Encryption,
            Name::EncryptionKeyId,
            Name::EncryptionCustomerAlgorithm,
        ] {
            common.remove(name);
        }
        conditions::add_tags(&mut common, &self.tags);
        let mut protected = common.clone();
        let is_held = self.protection.is_held.then_some(true);
        let asked = RequestedLock { retention: self.protection.retention, is_held };
        conditions::add_protection(&mut protected, asked, now_ms);
        let mut spellings = Vec::new();
        for base in
            [common].into_iter().chain((asked != RequestedLock::default()).then_some(protected))
        {
            for encryption in self.encryption_headers(is_default) {
                let mut facts = base.clone();
                encryption.into_iter().for_each(|(name, value)| facts.set_text(name, value));
                if self.class == StorageClass::Standard {
                    spellings.push(facts.clone());
                }
                facts.set_text(Name::StorageClass, storage_class_name(self.class));
                spellings.push(facts);
            }
        }
        spellings
    }

    fn encryption_headers(&self, is_default: bool) -> Vec<Vec<(Name, String)>> {
        let algorithm = |name: &str| (Name::Encryption, name.to_owned());
        let mut headers = match self.envelope.as_ref().map(Envelope::encryption) {
            None => return vec![Vec::new()],
            Some(Encryption::Customer) => {
                return vec![vec![(Name::EncryptionCustomerAlgorithm, AES.to_owned())]];
            }
            Some(Encryption::Server) => vec![vec![algorithm(AES)]],
            Some(Encryption::Master { name, .. }) => {
                let ids = [name.clone(), format!("{KEY_ARN}{name}")];
                let named = ids.map(|id| vec![algorithm(KMS), (Name::EncryptionKeyId, id)]);
                named.into_iter().chain([vec![algorithm(KMS)]]).collect()
            }
        };
        headers.extend(is_default.then(Vec::new));
        headers
    }
}
