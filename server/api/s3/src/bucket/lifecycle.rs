//! Handles requests for a bucket's lifecycle configuration.

pub mod document;

use basalt_engine::seam::Random;
use basalt_iam::identity::Tier;
use basalt_sets::rules::lifecycle::{Presentation, Rules};
use http::{HeaderName, StatusCode};

use super::BucketApi;
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};

const MINIMUM_SIZE: HeaderName =
    HeaderName::from_static("x-amz-transition-default-minimum-object-size");
/// The first is the default: objects of any size are transitioned.
const MINIMUM_SIZES: [&str; 2] = ["varies_by_storage_class", "all_storage_classes_128K"];

impl BucketApi {
    pub(crate) async fn get_lifecycle(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let rules = self.store.buckets().presented_rules(request.bucket()).await?;
        let (rules, Presentation { minimum_size, filters }) =
            rules.ok_or_else(|| S3Error::of(Code::NoSuchLifecycleConfiguration))?;
        let mut answer = response::xml(document::write(&rules, &filters));
        response::set(
            &mut answer,
            MINIMUM_SIZE,
            minimum_size.as_deref().unwrap_or(MINIMUM_SIZES[0]),
        );
        Ok(answer)
    }

    pub(crate) async fn put_lifecycle(
        &self,
        request: &Request,
        text: &[u8],
    ) -> Result<S3Response, S3Error> {
        let minimum_size = request.header(MINIMUM_SIZE.as_str());
        if let Some(other) = minimum_size.filter(|value| !MINIMUM_SIZES.contains(value)) {
            let text = format!("{MINIMUM_SIZE} must be {}.", MINIMUM_SIZES.join(" or "));
            return Err(S3Error::argument(MINIMUM_SIZE.as_str(), other, text));
        }
        self.set_lifecycle(request.bucket(), text, minimum_size).await?;
        let mut answer = response::empty(StatusCode::OK);
        response::set(&mut answer, MINIMUM_SIZE, minimum_size.unwrap_or(MINIMUM_SIZES[0]));
        Ok(answer)
    }

    pub async fn set_lifecycle(
        &self,
        bucket: &str,
        text: &[u8],
        minimum_size: Option<&str>,
    ) -> Result<(), S3Error> {
        let found = self.store.buckets().get(bucket).await?;
        // A client that changes one rule puts the imported ones again.
        let (mut rules, filters) = match found.incarnation == self.store.minio().incarnation(bucket)
        {
            true => document::parse_from_minio(text)?,
            false => document::parse(text)?,
        };
        check_against_lock(&rules, found.lock.is_some())?;
        self.check_tiers_of(&rules).await?;
        for rule in rules.0.iter_mut().filter(|rule| rule.id.is_empty()) {
            rule.id = format!("{:032x}", self.store.runtime().random_u128());
        }
        let presentation = Presentation { minimum_size: minimum_size.map(str::to_owned), filters };
        Ok(self
            .store
            .buckets()
            .set_presented_rules(bucket, Some(&rules), Some(&presentation))
            .await?)
    }

    pub(crate) async fn delete_lifecycle(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        self.store.buckets().set_rules(request.bucket(), None).await?;
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    /// Fails unless every tier that the rules name exists.
    pub(crate) async fn check_tiers_of(&self, rules: &Rules) -> Result<(), S3Error> {
        let mut named = rules.0.iter().flat_map(|rule| rule.tiers()).peekable();
        if named.peek().is_none() {
            return Ok(());
        }
        let all = self.auth.identities.list::<Tier>().await?;
        let Some(name) = named.find(|name| all.iter().all(|(there, _)| there != name)) else {
            return Ok(());
        };
        let reason = format!("There is no tier {name}; add it with `mc ilm tier add` first.");
        Err(S3Error::with_reason(Code::InvalidStorageClass, "Invalid storage class.", reason))
    }
}

pub(super) fn check_against_lock(rules: &Rules, has_lock: bool) -> Result<(), S3Error> {
    if has_lock && rules.take_all_versions() {
        let text = "ExpiredObjectAllVersions and DelMarkerExpiration cannot be used in a bucket with object lock.";
        return Err(S3Error::new(Code::InvalidArgument, text));
    }
    Ok(())
}
