//! Lists a bucket's pending replication for `mc replicate backlog`.

use std::rc::Rc;

use basalt_encoding::date;
use basalt_jobs::{BacklogCursor, BacklogEntry, Jobs, PendingItem, PendingSubject};
use basalt_s3::error::{Code, S3Error};
use basalt_sets::rules::replication::Rules;
use basalt_store::{Bucket, Store};
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use serde_json::{Map, Value, json};

use super::scheduler::Replicator;

struct Listing {
    store: Store,
    bucket: Bucket,
    rules: Rc<Rules>,
    prefix: String,
    arn: Option<String>,
    cursors: Vec<BacklogCursor>,
}

impl Replicator {
    /// Streams one line of JSON for each pending version or delete under `prefix`. The lines have the
    /// fields of both of MinIO's backlog calls.
    pub async fn list_backlog(
        &self,
        bucket: Bucket,
        prefix: &str,
        arn: Option<&str>,
    ) -> Result<LocalBoxStream<'static, Bytes>, S3Error> {
        let rules = self.store.replication_queue().rules(&bucket).await?;
        let listing = Listing {
            store: self.store.clone(),
            rules: rules.ok_or_else(|| S3Error::of(Code::ReplicationConfigurationNotFound))?,
            cursors: BacklogCursor::all(self.store.sets().indexes(), bucket.incarnation),
            bucket,
            prefix: prefix.to_owned(),
            arn: arn.map(str::to_owned),
        };
        Ok(stream::unfold(listing, async |mut listing| Some((listing.next_page().await?, listing)))
            .boxed_local())
    }
}

impl Listing {
    async fn next_page(&mut self) -> Option<Bytes> {
        let mut lines = String::new();
        while lines.is_empty() {
            let (items, is_last) = self.cursors.last_mut()?.next(&self.store.replication()).await;
            if is_last {
                self.cursors.pop();
            }
            for item in items {
                lines.extend(self.describe(&item).await.map(|line| format!("{line}\n")));
            }
        }
        Some(lines.into())
    }

    async fn describe(&self, item: &PendingItem) -> Option<Value> {
        let mut line = json!({ "bucket": self.bucket.name });
        if let PendingSubject::Versions(key) = &item.subject {
            key.strip_prefix(self.prefix.as_bytes())?;
            line["object"] = String::from_utf8_lossy(key).into();
        }
        let (pending, status) =
            match self.store.replication().backlog_entry(&self.bucket, item).await.transpose()? {
                Ok(BacklogEntry::Version(version)) => {
                    line["versionId"] = version.name.to_string().into();
                    line["lastModified"] = date::precise(version.modified_ms).into();
                    line["deletemarker"] = version.is_marker.into();
                    line["rStatus"] = if version.has_failed { "FAILED" } else { "PENDING" }.into();
                    (version.pending, json!({ "rStatus": line["rStatus"] }))
                }
                Ok(BacklogEntry::Removal(removal)) => {
                    removal.key.strip_prefix(&self.prefix)?;
                    line["object"] = removal.key.into();
                    line["versionId"] = removal.name.into();
                    line["lastModified"] = date::precise(removal.asked_ms).into();
                    line["dStatus"] = "PENDING".into();
                    (removal.pending, json!({ "drStatus": "PENDING" }))
                }
                // An unreadable item is listed without its details.
                Err(_) => return Some(line),
            };
        let arns =
            self.rules.0.iter().filter(|rule| pending.contains(&rule.target)).map(|rule| &rule.arn);
        let targets: Map<_, _> = arns.map(|arn| (arn.clone(), status.clone())).collect();
        let is_selected = self.arn.as_ref().is_none_or(|arn| targets.contains_key(arn));
        line["targets"] = targets.into();
        is_selected.then_some(line)
    }
}
