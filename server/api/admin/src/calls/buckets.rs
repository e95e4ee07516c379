//! Defines the admin calls for bucket quotas, training data and bucket metadata archives, the documents in an
//! archive, and the import report. `mc admin cluster bucket export` and `import` move these
//! archives between servers, including to and from MinIO.

use std::collections::BTreeMap;

use basalt_encoding::admin::call::BodyFormat;
use basalt_iam::policy::Action;
use basalt_store::BucketSetting;
use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Export,
    Import,
    Quota,
    SetQuota,
    Training,
    SetTraining,
    /// The parts of unfinished uploads.
    Parts,
}

impl Call {
    pub(crate) fn of(method: &str, path: &str) -> Option<Self> {
        match (method, path) {
            ("GET", "export-bucket-metadata") => Some(Self::Export),
            ("PUT", "import-bucket-metadata") => Some(Self::Import),
            ("GET", "get-bucket-quota") => Some(Self::Quota),
            ("GET", "unfinished-parts") => Some(Self::Parts),
            ("PUT", "set-bucket-quota") => Some(Self::SetQuota),
            ("GET", "get-bucket-training") => Some(Self::Training),
            ("PUT", "set-bucket-training") => Some(Self::SetTraining),
            _ => None,
        }
    }

    pub fn action(self) -> Action {
        match self {
            Self::Export => Action::ExportBucketMetadata,
            Self::Import => Action::ImportBucketMetadata,
            Self::Quota | Self::Parts | Self::Training => Action::GetBucketQuota,
            Self::SetQuota | Self::SetTraining => Action::SetBucketQuota,
        }
    }

    pub fn carries(self) -> BodyFormat {
        match self {
            Self::Export | Self::Quota | Self::Parts | Self::Training => BodyFormat::Nothing,
            Self::Import => BodyFormat::Archive,
            Self::SetQuota | Self::SetTraining => BodyFormat::Plain,
        }
    }

    pub fn answers(self) -> BodyFormat {
        match self {
            Self::Export => BodyFormat::Archive,
            Self::Import | Self::Quota | Self::Parts | Self::Training | Self::SetTraining => {
                BodyFormat::Plain
            }
            Self::SetQuota => BodyFormat::Nothing,
        }
    }
}

/// A kind of bucket configuration document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Document {
    /// Comes first, because other settings may depend on it.
    Versioning,
    ObjectLock,
    /// One that is stored in its exported form.
    Stored(BucketSetting),
    Notification,
    Lifecycle,
    Encryption,
    Quota,
    Training,
    Replication,
    Targets,
}

/// The other documents, by the names of their files. MinIO ignores files that it does not know.
const FILES: [(&str, Document); 9] = [
    ("versioning.xml", Document::Versioning),
    ("notification.xml", Document::Notification),
    ("lifecycle.xml", Document::Lifecycle),
    ("bucket-encryption.xml", Document::Encryption),
    ("quota.json", Document::Quota),
    ("training.json", Document::Training),
    ("object-lock.xml", Document::ObjectLock),
    ("replication.xml", Document::Replication),
    ("bucket-targets.json", Document::Targets),
];

impl Document {
    pub(crate) fn of_file(name: &str) -> Option<Self> {
        Self::all().find(|(file, _)| *file == name).map(|(_, document)| document)
    }

    pub(crate) fn file(self) -> &'static str {
        Self::all().find(|(_, document)| *document == self).expect("each has its file").0
    }

    fn all() -> impl Iterator<Item = (&'static str, Self)> {
        let stored =
            BucketSetting::ALL.iter().filter_map(|it| Some((it.file()?, Self::Stored(*it))));
        FILES.into_iter().chain(stored)
    }
}

/// The result of an import, by bucket.
#[derive(Debug, Default, Serialize)]
pub(crate) struct BucketImportReport {
    buckets: BTreeMap<String, BucketImportStatus>,
}

#[derive(Debug, Default, Serialize)]
struct BucketImportStatus {
    olock: Item,
    versioning: Item,
    policy: Item,
    tagging: Item,
    sse: Item,
    lifecycle: Item,
    notification: Item,
    quota: Item,
    cors: Item,
    /// An error of the bucket itself, or of a document that has no field above.
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    /// Whether the document was in the archive.
    is_set: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
}

impl BucketImportReport {
    /// Records a failure of the bucket itself.
    pub(crate) fn fails(&mut self, bucket: &str, why: &str) {
        let report = self.buckets.entry(bucket.to_owned()).or_default();
        if !report.error.is_empty() {
            report.error.push_str("; ");
        }
        report.error.push_str(why);
    }

    /// Records the result for one document; `why` is the error, if any.
    pub(crate) fn note(&mut self, bucket: &str, document: Document, why: Option<&str>) {
        let report = self.buckets.entry(bucket.to_owned()).or_default();
        let item = match document {
            Document::ObjectLock => &mut report.olock,
            Document::Versioning => &mut report.versioning,
            Document::Stored(BucketSetting::Policy) => &mut report.policy,
            Document::Stored(BucketSetting::Tags) => &mut report.tagging,
            Document::Encryption => &mut report.sse,
            Document::Lifecycle => &mut report.lifecycle,
            Document::Notification => &mut report.notification,
            Document::Quota => &mut report.quota,
            Document::Stored(BucketSetting::Cors) => &mut report.cors,
            Document::Stored(_)
            | Document::Training
            | Document::Replication
            | Document::Targets => {
                if let Some(why) = why {
                    self.fails(bucket, &format!("{}: {why}", document.file()));
                }
                return;
            }
        };
        *item = Item { is_set: true, error: why.unwrap_or_default().to_owned() };
    }
}
