//! `GET /minio/admin/v3/degraded-objects`: lists the versions that have less than full redundancy, page by page.
//!
//! Drives keep no list of them: a version is degraded as soon as one of its drives is offline. So each call walks on
//! through the versions for a bounded time, and returns a marker for the next call. The server keeps no state.

use std::time::Duration;

use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::OBJECT_KEY_BYTES_MAX;
use basalt_jobs::Jobs;
use basalt_jobs::redundancy::{Finding, Redundancy};
use basalt_sets::version::VersionName;
use basalt_store::{Error, ListVersions, ListedVersion, Result, Store, VersionsFrom};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};

/// After this time a call begins no further batch.
const CALL_TIME: Duration = Duration::from_secs(2);
/// The most versions in one answer.
const LIMIT_MAX: usize = 1000;
/// Versions that are listed at once, and those of them that are assessed at the same time.
const BATCH: usize = 256;
const SIDE_BY_SIDE: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Query {
    /// Empty: all buckets.
    bucket: String,
    prefix: String,
    limit: usize,
    marker: Option<Marker>,
}

/// Where the listing resumes: in this bucket, after this version or at the start.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Marker {
    bucket: String,
    after: Option<(Bytes, VersionName)>,
}

impl Query {
    pub fn parse(parameters: &Parameters) -> std::result::Result<Self, AdminError> {
        let invalid = |what: String| AdminError::because(Reason::InvalidRequest, what);
        let limit = match parameters.one("limit") {
            "" => LIMIT_MAX,
            text => (text.parse().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit)))
                .ok_or_else(|| invalid(format!("limit must be from 1 to {LIMIT_MAX}")))?,
        };
        let marker = match parameters.one("marker") {
            "" => None,
            text => Some(Marker::decode(text).ok_or_else(|| {
                invalid("marker must be the nextMarker of an earlier response".to_owned())
            })?),
        };
        let [bucket, prefix] = ["bucket", "prefix"].map(|name| parameters.one(name).to_owned());
        if prefix.len() > OBJECT_KEY_BYTES_MAX {
            return Err(invalid(format!("prefix must have at most {OBJECT_KEY_BYTES_MAX} bytes")));
        }
        Ok(Self { bucket, prefix, limit, marker })
    }
}

impl Marker {
    /// `bucket` or `bucket/version/key`; neither a bucket's name nor a version's has a slash.
    fn encode(&self) -> String {
        let mut bytes = self.bucket.clone().into_bytes();
        if let Some((key, version)) = &self.after {
            bytes.extend(format!("/{version}/").bytes().chain(key.iter().copied()));
        }
        BASE64.encode(bytes)
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = BASE64.decode(text).ok()?;
        let mut fields = bytes.splitn(3, |byte| *byte == b'/');
        let bucket = str::from_utf8(fields.next()?).ok()?.to_owned();
        let Some(version) = fields.next() else { return Some(Self { bucket, after: None }) };
        let version = VersionName::parse(str::from_utf8(version).ok()?)?;
        let key = fields.next().filter(|key| key.len() <= OBJECT_KEY_BYTES_MAX)?;
        Some(Self { bucket, after: Some((Bytes::copy_from_slice(key), version)) })
    }
}

pub(crate) async fn page(
    store: &Store,
    places: &DeploymentInventory,
    query: Query,
) -> Result<Value> {
    let mut buckets: Vec<String> = match query.bucket.as_str() {
        "" => store.buckets().list().await?.into_iter().map(|bucket| bucket.name).collect(),
        name => vec![store.buckets().get(name).await?.name],
    };
    buckets.sort_unstable();
    let start = |bucket: &String| Marker { bucket: bucket.clone(), after: None };
    let behind = |name: &str| buckets.iter().find(|bucket| bucket.as_str() > name).map(start);
    let mut next = match query.marker {
        Some(marker) if buckets.contains(&marker.bucket) => Some(marker),
        Some(marker) => behind(&marker.bucket),
        None => buckets.first().map(start),
    };
    let (mut objects, mut scanned) = (Vec::new(), 0);
    let ends = store.runtime().now().plus(CALL_TIME);
    while let Some(Marker { bucket, after }) = next.take() {
        let list = ListVersions {
            bucket: bucket.clone(),
            prefix: Bytes::from(query.prefix.clone()),
            delimiter: None,
            after: after.map(|(key, version)| VersionsFrom::Version(key, version)),
            limit: BATCH.min(query.limit - objects.len()) as u32,
        };
        let listing = match store.lister().list_versions(list).await {
            // It was deleted meanwhile.
            Err(Error::NoSuchBucket) => Default::default(),
            listing => listing?,
        };
        let mut versions = Vec::new();
        let mut last = None;
        for entry in listing.entries {
            let ListedVersion::Version { object, name, is_marker, .. } = entry else { continue };
            last = Some((object.key.clone(), name));
            versions.extend((!is_marker).then_some((object.key, name, object.size)));
        }
        scanned += versions.len();
        let assess = async |(key, version, size): &(Bytes, VersionName, u64)| {
            let finding = store.inspector().assess(&bucket, key, *version).await?;
            let mut object = described(places, &finding);
            object["bucket"] = bucket.as_str().into();
            object["key"] = String::from_utf8_lossy(key).into();
            object["versionId"] = version.to_string().into();
            object["size"] = (*size).into();
            Some(object)
        };
        let found: Vec<_> =
            stream::iter(versions.iter().map(assess)).buffered(SIDE_BY_SIDE).collect().await;
        objects.extend(found.into_iter().flatten());
        next = match listing.next.and(last) {
            Some(last) => Some(Marker { bucket, after: Some(last) }),
            None => behind(&bucket),
        };
        if objects.len() == query.limit || store.runtime().now() >= ends {
            break;
        }
    }
    let marker = next.as_ref().map(Marker::encode).unwrap_or_default();
    Ok(json!({ "objects": objects, "scanned": scanned, "nextMarker": marker }))
}

fn described(places: &DeploymentInventory, finding: &Finding) -> Value {
    let mut object = json!({
        "state": match finding.redundancy {
            Redundancy::Full => "healthy",
            Redundancy::Degraded => "degraded",
            Redundancy::Unavailable => "unavailable",
            Redundancy::Unrecoverable => "unrecoverable",
        },
    });
    if let Some(shards) = &finding.shards {
        let names = |drives: DriveSet| -> Value {
            drives.iter().map(|drive| places.drive(shards.set, drive).name.as_str()).collect()
        };
        object["set"] = shards.set.0.into();
        object["shardsNeeded"] = shards.needed.into();
        object["shardsPresent"] = shards.present.len().into();
        object["missingOn"] = names(shards.missing);
        object["offline"] = names(shards.offline);
    }
    if let Some(error) = &finding.error {
        object["error"] = error.to_string().into();
    }
    object
}

#[cfg(test)]
mod tests {
    use basalt_cluster::health::testing::{damage_shard, put};
    use basalt_cluster::layout::testing::places;
    use basalt_engine::units::DriveIndex;
    use basalt_store::testing::{TestStore, WALL_START_MS, settle_all};
    use basalt_store::{Versioning, VersioningExclusions};

    use super::*;

    fn query(pairs: &[(&str, &str)]) -> std::result::Result<Query, AdminError> {
        let pairs = pairs.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        Query::parse(&Parameters::new(pairs))
    }

    /// All pages, and how many there were.
    async fn listed(store: &Store, pairs: &[(&str, &str)]) -> (Vec<Value>, usize) {
        let (mut objects, mut pages, mut marker) = (Vec::new(), 0, String::new());
        loop {
            let query = query(&[pairs, &[("marker", &marker)]].concat()).expect("it is valid");
            let answer = page(store, &places(1), query).await.expect("the set can be read");
            objects.extend(answer["objects"].as_array().expect("a list").clone());
            pages += 1;
            marker = answer["nextMarker"].as_str().expect("a text").to_owned();
            if marker.is_empty() {
                return (objects, pages);
            }
        }
    }

    fn summary(objects: &[Value]) -> Vec<String> {
        let line = |one: &Value| {
            ["state", "bucket", "key"].map(|field| one[field].as_str().expect("a text")).join(" ")
        };
        objects.iter().map(line).collect()
    }

    #[test]
    fn each_degraded_version_is_listed_once_until_it_is_healed() {
        let world = TestStore::new(1, WALL_START_MS);
        let (store, off) = (world.store.clone(), world.mailbox.off.clone());
        world.simulation.block_on(&world.runtime, async move {
            for bucket in ["one", "two"] {
                store.buckets().create(bucket).await.expect("created");
            }
            store
                .buckets()
                .set_versioning("two", Versioning::Enabled, VersioningExclusions::default())
                .await
                .expect("set");
            put(&store, "one", "before").await;
            off.borrow_mut().push(DriveIndex(3));
            for (bucket, key) in [("one", "a/b"), ("one", "c"), ("two", "k"), ("two", "k")] {
                put(&store, bucket, key).await;
            }
            let (during, _) = listed(&store, &[]).await;
            assert_eq!((during.len(), &during[1]["offline"]), (5, &json!(["/s0/d3"])));
            off.borrow_mut().clear();
            let (all, pages) = listed(&store, &[]).await;
            let expected =
                ["one a/b", "one c", "two k", "two k"].map(|at| format!("degraded {at}"));
            assert_eq!((summary(&all), pages), (expected.to_vec(), 1));
            let first = json!({
                "bucket": "one", "key": "a/b", "versionId": "null", "size": 50_000, "set": 0,
                "state": "degraded", "shardsNeeded": 2, "shardsPresent": 3,
                "missingOn": ["/s0/d3"], "offline": [],
            });
            assert_eq!(all[0], first);
            assert_ne!(all[2]["versionId"], all[3]["versionId"]);
            assert_eq!(listed(&store, &[("limit", "1")]).await, (all.clone(), 4));
            assert_eq!(listed(&store, &[("bucket", "two")]).await.0, all[2..]);
            assert_eq!(listed(&store, &[("prefix", "a/")]).await.0, all[..1]);
            settle_all(&store).await;
            assert_eq!(listed(&store, &[]).await, (Vec::new(), 1));
        });
    }

    #[test]
    fn a_version_is_unrecoverable_only_if_offline_drives_cannot_help() {
        let world = TestStore::new(1, WALL_START_MS);
        let (store, off) = (world.store.clone(), world.mailbox.off.clone());
        world.simulation.block_on(&world.runtime, async move {
            store.buckets().create("one").await.expect("created");
            for (key, corrupt) in [("three", 3), ("two", 2)] {
                put(&store, "one", key).await;
                for drive in 0..corrupt {
                    damage_shard(&store, "one", key, DriveIndex(drive)).await;
                }
            }
            let states = async || summary(&listed(&store, &[]).await.0);
            assert_eq!(states().await, ["unrecoverable one three", "degraded one two"]);
            off.borrow_mut().push(DriveIndex(3));
            assert_eq!(states().await, ["unrecoverable one three", "unavailable one two"]);
        });
    }

    #[test]
    fn wrong_parameters_are_refused() {
        for pair in [("limit", "0"), ("limit", "1001"), ("limit", "x"), ("marker", "*")] {
            let refusal = query(&[pair]).expect_err("it is invalid");
            assert!(refusal.message.contains(pair.0), "{pair:?}");
        }
    }
}
