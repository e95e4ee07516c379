//! Events: what happened to an object or a bucket, told to the targets that the bucket's rules name and to whoever
//! listens. Here is what they are and who wants which; `s3::events` makes them.
//!
//! Invariant: an event has only the members that are named here. No header and no parameter of a request is passed on
//! as a whole, so nothing in it could sign or open anything.

mod filter;
mod kind;
mod listeners;

use std::collections::BTreeMap;

use basalt_config::catalog::SUBSYSTEM;
use basalt_engine::record::Etag;
use basalt_engine::units::DeploymentId;
use basalt_store::{Deleted, Deletion, Metadata, ObjectInfo, VersionName, Written};
use basalt_wire::date::precise;
use basalt_wire::percent::encoded;
use bytes::Bytes;
use serde_json::{Value, json};

use crate::trace::redact::capitalised;

pub use filter::Filter;
pub use kind::{Kind, Kinds};
pub use listeners::{Interest, Listeners};

pub struct Event<'a> {
    pub kind: Kind,
    pub bucket: &'a str,
    /// Empty where it is of the bucket itself.
    pub key: &'a str,
    pub version: Version,
    pub cause: Cause<'a>,
    pub at_ms: u64,
    /// Orders the events of a key, as far as the clocks of nodes agree.
    pub sequencer: u64,
    pub region: &'a str,
    pub deployment: DeploymentId,
    pub host_id: &'a str,
}

/// The version that an event is of. Of one that is removed only the name is told.
#[derive(Default)]
pub struct Version {
    name: Option<VersionName>,
    content: Option<(u64, Etag, Metadata)>,
}

/// Who made it happen.
#[derive(Default)]
pub struct Cause<'a> {
    pub user: &'a str,
    pub host: String,
    pub agent: &'a str,
    pub request_id: String,
    /// Where the request was sent.
    pub endpoint: String,
    pub range: Option<&'a str>,
}

impl Version {
    pub fn named(name: Option<VersionName>) -> Self {
        Self { name, content: None }
    }

    pub fn written(written: &Written, metadata: Metadata) -> Self {
        Self { name: written.name, content: Some((written.size, written.etag, metadata)) }
    }

    pub fn read(info: &ObjectInfo) -> Self {
        Self { name: info.version, content: Some((info.size, info.etag, info.metadata.clone())) }
    }
}

impl Kind {
    pub fn of_deletion(deletion: &Deletion, deleted: Deleted) -> Self {
        if deleted.marker && deletion.version.is_none() { Self::Marker } else { Self::Delete }
    }
}

impl Event<'_> {
    /// As a target is sent it: the record has the key encoded as in a form.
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
        let Cause { user, host, agent, request_id, endpoint, range } = &self.cause;
        let mut request =
            json!({ "principalId": user, "region": self.region, "sourceIPAddress": host });
        if let Some(range) = range {
            request["range"] = (*range).into();
        }
        json!({
            "eventVersion": "2.0",
            "eventSource": "minio:s3",
            "awsRegion": self.region,
            "eventTime": precise(self.at_ms),
            "eventName": self.kind.name(),
            "userIdentity": { "principalId": user },
            "requestParameters": request,
            "responseElements": {
                "x-amz-id-2": self.host_id,
                "x-amz-request-id": request_id,
                "x-minio-deployment-id": self.deployment.to_string(),
                "x-minio-origin-endpoint": endpoint,
            },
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
        let Some((size, etag, metadata)) = &self.version.content else { return object };
        let mut told = BTreeMap::from([("content-type".to_owned(), "binary/octet-stream")]);
        for (name, value) in metadata {
            let name = if name.starts_with("x-amz-") { capitalised(name) } else { name.clone() };
            told.insert(name, value);
        }
        object["size"] = (*size).into();
        object["eTag"] = etag.to_string().into();
        object["contentType"] = told["content-type"].into();
        object["userMetadata"] = json!(told);
        object
    }
}

/// By which rules name a target; `target` as operators write it in settings.
pub fn arn(region: &str, target: &str) -> String {
    format!("arn:minio:sqs:{region}:{}:webhook", id(target))
}

/// What an ARN has of a target's name.
pub fn id(target: &str) -> &str {
    target.split_once(':').map_or("_", |(_, id)| id)
}

/// Region and target.
pub fn parse_arn(arn: &str) -> Option<(&str, String)> {
    match arn.strip_prefix("arn:minio:sqs:")?.strip_suffix(":webhook")?.split_once(':')? {
        (region, "_") => Some((region, SUBSYSTEM.to_owned())),
        (region, id) => Some((region, format!("{SUBSYSTEM}:{id}"))),
    }
}
