//! Exports and imports bucket configuration. Each imported document is validated as its own S3
//! request would be.

use std::collections::BTreeMap;

use basalt_encoding::secret::Secret;
use basalt_notify::events::{Kind, Version};
use basalt_s3::bucket::lifecycle::document;
use basalt_s3::bucket::versioning;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::configuration::Configuration;
use basalt_s3::protocol::context::EventContext;
use basalt_s3::protocol::lock::lock_document;
use basalt_s3::protocol::request::check_bucket_name;
use basalt_s3::protocol::response::S3Response;
use basalt_s3::xml;
use basalt_store::{Bucket, BucketSetting, Versioning};
use http::HeaderMap;

use super::AdminApi;
use crate::calls::buckets::{BucketImportReport, Call, Document};
use crate::calls::listing::ListingMemory;
use crate::calls::{archive, quota, training};

/// The limit on the unpacked size of all documents together.
const BYTES_MAX: u64 = 64 << 20;

const UNGUARDED: &str = "The lifecycle rules were not imported: without the archive's \
    versioning or object lock configuration they would delete more than \
    they did at the source.";

impl AdminApi {
    /// Exports or imports the configuration of the `named` bucket, or of all buckets.
    pub(super) async fn move_settings(
        &self,
        (call, named, body): (Call, Option<String>, &[u8]),
        secret: &Secret,
    ) -> Result<S3Response, S3Error> {
        let output = match call {
            Call::Export => self.export_settings(named).await?,
            Call::Import => {
                let outcome = self.import_settings(body, named.as_deref()).await?;
                serde_json::to_vec(&outcome).expect("names are texts")
            }
            Call::Quota => {
                let bucket = self.store.buckets().get(&named.unwrap_or_default()).await?;
                quota::document(bucket.quota_bytes)
            }
            Call::Training => training::status(
                self.store.buckets().get(&named.unwrap_or_default()).await?.training,
                &self.store,
            ),
            Call::SetTraining => {
                let training = training::parse(body)?;
                self.store.buckets().set_training(&named.unwrap_or_default(), training).await?;
                training::status(training, &self.store)
            }
            Call::Parts => {
                let bucket = self.store.buckets().get(&named.unwrap_or_default()).await?;
                let usage = self.store.buckets().part_usage(bucket.incarnation).await?;
                serde_json::json!({ "parts": usage.parts, "size": usage.bytes }).to_string().into()
            }
            Call::SetQuota => {
                let bytes_max = quota::parse(body)?;
                self.store.buckets().set_quota(&named.unwrap_or_default(), bytes_max).await?;
                Vec::new()
            }
        };
        self.document_response(call.answers(), output, secret).await
    }

    async fn export_settings(&self, named: Option<String>) -> Result<Vec<u8>, S3Error> {
        let buckets = match named {
            Some(name) => vec![self.store.buckets().get(&name).await?],
            None => self.store.buckets().list().await?,
        };
        let (mut documents, memory) = (Vec::new(), ListingMemory::new(&self.store.shared_memory()));
        for bucket in buckets {
            match self.documents(&bucket).await {
                Ok(output) => {
                    output
                        .iter()
                        .try_for_each(|(path, text)| memory.add_entry(path.len() + text.len()))?;
                    documents.extend(output);
                }
                // It was removed meanwhile.
                Err(basalt_store::Error::NoSuchBucket) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(archive::write(documents))
    }

    async fn documents(&self, bucket: &Bucket) -> basalt_store::Result<Vec<(String, Vec<u8>)>> {
        let path = |document: Document| format!("{}/{}", bucket.name, document.file());
        let mut documents = Vec::new();
        if bucket.versioning != Versioning::Unset {
            let text = versioning::configuration(bucket);
            documents.push((path(Document::Versioning), text.into_bytes()));
        }
        if let Some(lock) = bucket.lock {
            documents.push((path(Document::ObjectLock), lock_document(lock).into_bytes()));
        }
        if let Some((rules, presentation)) =
            self.store.buckets().presented_rules(&bucket.name).await?
        {
            let text = document::write(&rules, &presentation.filters);
            documents.push((path(Document::Lifecycle), text.into_bytes()));
        }
        if let Some(text) = self.buckets.encryption_document(bucket).await? {
            documents.push((path(Document::Encryption), text.into_bytes()));
        }
        if bucket.quota_bytes.is_some() {
            documents.push((path(Document::Quota), quota::document(bucket.quota_bytes)));
        }
        if bucket.training.is_some() {
            documents.push((path(Document::Training), training::document(bucket.training)));
        }
        // As in MinIO, every bucket has this document, so no archive is empty.
        let notification = self.events.notification(&bucket.name).await?;
        documents.push((path(Document::Notification), notification.into_bytes()));
        for setting in BucketSetting::ALL.iter().filter(|it| it.file().is_some()) {
            let stored = self.store.buckets().setting(&bucket.name, setting.name()).await?;
            documents.extend(stored.map(|text| (path(Document::Stored(*setting)), text.to_vec())));
        }
        Ok(documents)
    }

    /// Imports an archive, and creates the buckets that do not exist.
    async fn import_settings(
        &self,
        archive: &[u8],
        named: Option<&str>,
    ) -> Result<BucketImportReport, S3Error> {
        let is_wanted = |path: &str| match (named, path.split_once('/')) {
            (Some(named), Some((bucket, _))) => bucket == named,
            (_, parts) => parts.is_some(),
        };
        let mut outcome = BucketImportReport::default();
        let mut buckets: BTreeMap<String, Vec<(Document, Vec<u8>)>> = BTreeMap::new();
        for (path, text) in archive::read(archive, is_wanted, BYTES_MAX)? {
            let (bucket, file) = path.split_once('/').expect("only such are wanted");
            match Document::of_file(file) {
                Some(document) => {
                    buckets.entry(bucket.to_owned()).or_default().push((document, text));
                }
                None => {
                    outcome.fails(bucket, &format!("{file} is not a supported configuration file"))
                }
            }
        }
        for (bucket, mut documents) in buckets {
            if let Err(failure) = self.have_bucket(&bucket).await {
                outcome.fails(&bucket, &failure.message);
                continue;
            }
            documents.sort_by_key(|(document, _)| *document);
            let mut is_unguarded = false;
            for (document, text) in documents {
                let set = match document {
                    Document::Lifecycle if is_unguarded => {
                        Err(S3Error::new(Code::InvalidRequest, UNGUARDED))
                    }
                    _ => self.import_document(&bucket, document, text).await,
                };
                is_unguarded |=
                    set.is_err() && matches!(document, Document::Versioning | Document::ObjectLock);
                let why = set
                    .as_ref()
                    .err()
                    .map(|failure| failure.detail("Reason").unwrap_or(&failure.message));
                outcome.note(&bucket, document, why);
            }
        }
        Ok(outcome)
    }

    async fn have_bucket(&self, name: &str) -> Result<(), S3Error> {
        check_bucket_name(name)?;
        match self.store.buckets().create(name).await {
            Ok(_) => {
                let nobody = (&EventContext::default(), &HeaderMap::new());
                self.events.announce_of(nobody, (Kind::BucketCreated, name, b""), Version::default);
                Ok(())
            }
            Err(basalt_store::Error::BucketExists) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn import_document(
        &self,
        bucket: &str,
        document: Document,
        text: Vec<u8>,
    ) -> Result<(), S3Error> {
        let lacks = |what: &str| Err(S3Error::not_implemented(what));
        match document {
            Document::Versioning => {
                let (versioning, exempt) = versioning::parse(&text)?;
                Ok(self.store.buckets().set_versioning(bucket, versioning, exempt).await?)
            }
            Document::Stored(setting) => {
                let configure = |which| self.buckets.configure_bucket(bucket, which, &text);
                match setting {
                    BucketSetting::Policy => {
                        self.buckets.set_policy_as_minio(bucket, text.into()).await
                    }
                    BucketSetting::Tags => self.buckets.tag_bucket(bucket, &text).await,
                    BucketSetting::Cors => configure(Configuration::Cors).await,
                    BucketSetting::Ownership => configure(Configuration::Ownership).await,
                    BucketSetting::PublicAccess => configure(Configuration::PublicAccess).await,
                    BucketSetting::BlockedEncryption | BucketSetting::CreatedIn => {
                        unreachable!("it has no file")
                    }
                }
            }
            Document::Notification => self.events.set_notification(bucket, &text).await,
            Document::Lifecycle => self.buckets.set_lifecycle(bucket, &text, None).await,
            Document::Encryption => self.buckets.set_encryption(bucket, &text).await,
            Document::Quota => {
                Ok(self.store.buckets().set_quota(bucket, quota::parse(&text)?).await?)
            }
            Document::Training => {
                Ok(self.store.buckets().set_training(bucket, training::parse(&text)?).await?)
            }
            Document::ObjectLock => self.buckets.import_lock(bucket, &text).await,
            // MinIO exports this file for every bucket, and as XML despite its name.
            Document::Targets
                if xml::parse(&text, "BucketTargets").is_ok_and(|all| all.children.is_empty()) =>
            {
                Ok(())
            }
            Document::Replication | Document::Targets => {
                lacks("Importing replication settings (use `mc replicate add` instead)")
            }
        }
    }
}
