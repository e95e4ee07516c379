//! Bucket and object events, which go to the targets of a bucket's notification rules and to
//! listeners. This module defines their format and filters; the S3 handlers create them.
//!
//! Invariant: an event has only the fields named here. No request header or parameter is copied as
//! a whole, so an event cannot leak credentials or keys.

mod filter;
mod kind;
mod listeners;
mod outbox;

use std::borrow::Cow;
use std::collections::BTreeMap;

use basalt_config::catalog::EVENT_TARGETS;
use basalt_encoding::date::precise;
use basalt_encoding::percent::encoded;
use basalt_engine::record::Etag;
use basalt_engine::units::DeploymentId;
use basalt_store::{
    Deleted, Deletion, Error, Metadata, ObjectInfo, StorageClass, VersionName, Written,
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::trace::redact::capitalised;

pub use filter::Filter;
pub use kind::{Kind, Kinds};
pub use listeners::{ListenerFilter, Listeners};
pub use outbox::{Outbox, PendingEvents};

pub struct Event<'a> {
    pub kind: Kind,
    pub bucket: &'a str,
    /// Empty where it is of the bucket itself.
    pub key: &'a str,
    pub version: Version,
    pub cause: EventSource<'a>,
    pub at_ms: u64,
    /// Orders the events of a key, as far as the clocks of nodes agree.
    pub sequencer: u64,
    pub region: &'a str,
    pub deployment: DeploymentId,
    pub host_id: &'a str,
}

/// The object version of an event. For a removed version only the name is reported.
#[derive(Default)]
pub struct Version {
    name: Option<VersionName>,
    content: Option<Content>,
}

struct Content {
    size: u64,
    etag: Etag,
    class: StorageClass,
    metadata: Metadata,
}

/// The requester that caused the event.
#[derive(Default)]
pub struct EventSource<'a> {
    pub user: &'a str,
    pub host: String,
    pub agent: &'a str,
    pub request_id: String,
    /// Where the request was sent.
    pub endpoint: String,
    pub range: Option<&'a str>,
    /// The Content-Length of the response. MinIO's events of uploads have none.
    pub response_bytes: Option<u64>,
}

impl Version {
    pub fn named(name: Option<VersionName>) -> Self {
        Self { name, content: None }
    }

    pub fn written(written: &Written, class: StorageClass, metadata: Metadata) -> Self {
        let content = Content { size: written.size, etag: written.etag, class, metadata };
        Self { name: written.name, content: Some(content) }
    }

    pub fn read(info: &ObjectInfo) -> Self {
        let (class, metadata) = (info.class, info.metadata.clone());
        let content = Content { size: info.size, etag: info.etag, class, metadata };
        Self { name: info.version, content: Some(content) }
    }

    /// The object that has replaced a write in the same commit, from a read of the key after that
    /// commit. The write's event describes that object, because it follows that object's event.
    /// `None` if the key has been deleted since. After a failed read, the event has only the key.
    pub fn of_replacement(current: &basalt_store::Result<ObjectInfo>) -> Option<Self> {
        match current {
            Ok(info) => Some(Self::read(info)),
            Err(Error::NoSuchKey | Error::Deleted { .. }) => None,
            Err(_) => Some(Self::named(None)),
        }
    }
}

impl Kind {
    pub fn of_deletion(deletion: &Deletion, deleted: Deleted) -> Self {
        if deleted.marker && deletion.version.is_none() { Self::Marker } else { Self::Delete }
    }
}

impl Event<'_> {
    /// The JSON document sent to targets. The record's key is form-encoded.
    pub fn document(&self) -> Bytes {
        let document = json!({
            "EventName": self.kind.name(),
            "Key": format!("{}/{}", self.bucket, self.key),
            "Records": [self.record(&encoded(self.key).replace("%20", "+"))],
        });
        document.to_string().into()
    }

    /// As a listener is sent it.
    fn line(&self) -> String {
        format!("{}\n", json!({ "Records": [self.record(self.key)] }))
    }

    fn record(&self, key: &str) -> Value {
        let EventSource { user, host, agent, request_id, endpoint, range, response_bytes } =
            &self.cause;
        let mut request =
            json!({ "principalId": user, "region": self.region, "sourceIPAddress": host });
        if let Some(range) = range {
            request["range"] = (*range).into();
        }
        let mut response = json!({
            "x-amz-id-2": self.host_id,
            "x-amz-request-id": request_id,
            "x-minio-deployment-id": self.deployment.to_string(),
            "x-minio-origin-endpoint": endpoint,
        });
        if let Some(bytes) = response_bytes {
            response["content-length"] = bytes.to_string().into();
        }
        json!({
            "eventVersion": "2.0",
            "eventSource": "minio:s3",
            "awsRegion": self.region,
            "eventTime": precise(self.at_ms),
            "eventName": self.kind.name(),
            "userIdentity": { "principalId": user },
            "requestParameters": request,
            "responseElements": response,
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": "Config",
                "bucket": {
                    "name": self.bucket,
                    "ownerIdentity": { "principalId": user },
                    "arn": format!("arn:aws:s3:::{}", self.bucket),
                },
                "object": self.object(key),
            },
            "source": { "host": host, "port": "", "userAgent": agent },
        })
    }

    fn object(&self, key: &str) -> Value {
        let mut object = json!({ "key": key, "sequencer": format!("{:016X}", self.sequencer) });
        if let Some(name) = self.version.name.filter(|name| *name != VersionName::Null) {
            object["versionId"] = name.to_string().into();
        }
        let Some(Content { size, etag, class, metadata }) = &self.version.content else {
            return object;
        };
        let mut user_metadata =
            BTreeMap::from([("content-type".to_owned(), "binary/octet-stream")]);
        for (name, value) in metadata {
            let name = if name.starts_with("x-amz-") { capitalised(name) } else { name.clone() };
            user_metadata.insert(name, value);
        }
        if *class == StorageClass::ReducedRedundancy {
            user_metadata.insert("x-amz-storage-class".to_owned(), "REDUCED_REDUNDANCY");
        }
        object["size"] = (*size).into();
        object["eTag"] = etag.to_string().into();
        object["contentType"] = user_metadata["content-type"].into();
        object["userMetadata"] = json!(user_metadata);
        object
    }
}

/// The fields of a document that say what it is about.
#[derive(Default, Deserialize)]
pub struct Subject<'a> {
    #[serde(rename = "EventName", borrow)]
    pub name: Cow<'a, str>,
    /// `BUCKET/KEY`.
    #[serde(rename = "Key", borrow)]
    pub key: Cow<'a, str>,
}

impl<'a> Subject<'a> {
    pub fn of(document: &'a [u8]) -> Self {
        serde_json::from_slice(document).unwrap_or_default()
    }

    /// Events with the same value are delivered in order.
    pub fn key_hash(&self) -> u64 {
        xxh3_64(self.key.as_bytes())
    }
}

/// The ARN by which rules refer to a target. `target` is its name in the settings.
pub fn arn(region: &str, target: &str) -> String {
    format!("arn:minio:sqs:{region}:{}:{}", id(target), target_type(target))
}

/// The last part of a target's ARN, such as `kafka`.
pub fn target_type(target: &str) -> &'static str {
    let subsystem = target.split(':').next();
    EVENT_TARGETS.iter().find(|(name, _)| Some(*name) == subsystem).map_or("", |(_, kind)| kind)
}

pub fn is_broker(target: &str) -> bool {
    target_type(target) != "webhook"
}

/// The part of a target's name that appears in its ARN.
pub fn id(target: &str) -> &str {
    target.split_once(':').map_or("_", |(_, id)| id)
}

/// Region and target.
pub fn parse_arn(arn: &str) -> Option<(&str, String)> {
    let (rest, kind) = arn.strip_prefix("arn:minio:sqs:")?.rsplit_once(':')?;
    let (subsystem, _) = EVENT_TARGETS.iter().find(|(_, known)| *known == kind)?;
    match rest.split_once(':')? {
        (region, "_") => Some((region, (*subsystem).to_owned())),
        (region, id) => Some((region, format!("{subsystem}:{id}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_write_describes_itself_only_if_its_key_is_known_to_be_deleted() {
        assert!(Version::of_replacement(&Err(Error::NoSuchKey)).is_none());
        let unknown = Version::of_replacement(&Err(Error::Busy));
        assert!(unknown.is_some_and(|version| version.content.is_none()));
    }
}
