//! The routes by which `basalt backup` has the server read every version, to name those that the
//! backup cannot give back. The server keeps no state, and every call takes a bounded time.
//!
//! `check` reads the small versions of one page of a listing. It returns the large ones, which
//! `check-version` reads part by part.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{OBJECT_KEY_BYTES_MAX, PayloadId};
use basalt_jobs::Jobs;
use basalt_jobs::readability::Readability;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_store::version::VersionName;
use basalt_store::{Error, ListVersions, ListedVersion, Store, VersionsFrom};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use super::invalid;

const PAGE_VERSIONS: u32 = 128;
const SMALL_BYTES_MAX: u64 = 2 << 20;
const CONCURRENT_VERSIONS: usize = 8;
/// After this time a call reads no further run of a large version.
const CALL_TIME: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize, Default)]
pub struct Checked {
    pub unreadable: Vec<Unreadable>,
    /// About how much space the checked data takes on the drives.
    pub stored_bytes: u64,
    /// For each version that is not read to its end, the `marker` of a call of `check-version`.
    pub unfinished: Vec<String>,
    /// The `marker` of the next call of `check`.
    pub next: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Unreadable {
    pub bucket: String,
    pub key: String,
    pub version: String,
    pub reason: String,
}

/// A place in a bucket's listing, or in the data of a version.
#[derive(Serialize, Deserialize, Default)]
struct Marker {
    bucket: String,
    /// In base64.
    key: Option<String>,
    version: Option<String>,
    position: Option<(u128, u64)>,
}

impl Marker {
    fn at(bucket: &str, key: &[u8], version: Option<VersionName>) -> Self {
        let (key, version) = (Some(BASE64.encode(key)), version.map(|it| it.to_string()));
        Self { bucket: bucket.to_owned(), key, version, position: None }
    }

    fn encode(&self) -> String {
        BASE64.encode(serde_json::to_vec(self).expect("it has only texts and numbers"))
    }

    fn of(query: &Query) -> Option<Self> {
        match query.filled("marker") {
            Some(text) => serde_json::from_slice(&BASE64.decode(text).ok()?).ok(),
            None => Some(Self::default()),
        }
    }

    fn key(&self) -> Option<Bytes> {
        let key = BASE64.decode(self.key.as_ref()?).ok()?;
        (key.len() <= OBJECT_KEY_BYTES_MAX).then(|| key.into())
    }

    fn version(&self) -> Option<VersionName> {
        VersionName::parse(self.version.as_ref()?)
    }
}

pub(super) async fn page(store: &Store, query: &Query) -> Result<Checked, S3Error> {
    let marker = Marker::of(query).ok_or_else(|| invalid("marker"))?;
    let after = marker.key().map(|key| match marker.version() {
        Some(version) => VersionsFrom::Version(key, version),
        None => VersionsFrom::Key(key),
    });
    let (bucket, prefix) = (marker.bucket.as_str(), Bytes::new());
    let list = ListVersions {
        bucket: bucket.into(),
        prefix,
        delimiter: None,
        after,
        limit: PAGE_VERSIONS,
    };
    let listing = match bucket {
        "" => Default::default(),
        _ => match store.lister().list_versions(list).await {
            // It was deleted meanwhile.
            Err(Error::NoSuchBucket) => Default::default(),
            listing => listing?,
        },
    };
    let (mut checked, mut small) = (Checked::default(), Vec::new());
    for entry in listing.entries {
        let ListedVersion::Version { object, name, is_marker: false, .. } = entry else { continue };
        match object.size <= SMALL_BYTES_MAX {
            true => small.push((object.key, name)),
            false => checked.unfinished.push(Marker::at(bucket, &object.key, Some(name)).encode()),
        }
    }
    let reads = small.iter().map(|(key, name)| read(store, (bucket, key, *name), None, None));
    let mut reads = stream::iter(reads).buffered(CONCURRENT_VERSIONS);
    while let Some(one) = reads.next().await {
        checked.unreadable.extend(one.unreadable);
        checked.stored_bytes += one.stored_bytes;
    }
    let next = match listing.next {
        Some(VersionsFrom::Version(key, version)) => Some(Marker::at(bucket, &key, Some(version))),
        Some(VersionsFrom::Key(key) | VersionsFrom::Prefix(key)) => {
            Some(Marker::at(bucket, &key, None))
        }
        None => {
            let names = store.buckets().list().await?.into_iter().map(|it| it.name);
            let following = names.filter(|name| name.as_str() > bucket).min();
            following.map(|bucket| Marker { bucket, ..Marker::default() })
        }
    };
    Ok(Checked { next: next.as_ref().map(Marker::encode), ..checked })
}

pub(super) async fn part(store: &Store, query: &Query) -> Result<Checked, S3Error> {
    let marker = Marker::of(query).ok_or_else(|| invalid("marker"))?;
    let (key, version) = marker.key().zip(marker.version()).ok_or_else(|| invalid("marker"))?;
    let until = store.runtime().now().plus(CALL_TIME);
    Ok(read(store, (&marker.bucket, &key, version), marker.position, Some(until)).await)
}

async fn read(
    store: &Store,
    (bucket, key, version): (&str, &Bytes, VersionName),
    from: Option<(u128, u64)>,
    until: Option<Moment>,
) -> Checked {
    let from = from.map(|(payload, run)| (PayloadId(payload), run));
    let (readability, stored_bytes) =
        store.inspector().check_readable((bucket, key, version), from, until).await;
    let mut checked = Checked { stored_bytes, ..Checked::default() };
    match readability {
        Readability::Readable => {}
        Readability::Unreadable(reason) => checked.unreadable.push(Unreadable {
            bucket: bucket.to_owned(),
            key: String::from_utf8_lossy(key).into_owned(),
            version: version.to_string(),
            reason,
        }),
        Readability::Unfinished((payload, run)) => {
            let position = Some((payload.0, run));
            let marker = Marker { position, ..Marker::at(bucket, key, Some(version)) };
            checked.unfinished.push(marker.encode());
        }
    }
    checked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_keeps_any_key_and_position() {
        let position = Some((u128::MAX, 7));
        let text =
            Marker { position, ..Marker::at("b", b"\xff/k", Some(VersionName::Null)) }.encode();
        let read: Marker = serde_json::from_slice(&BASE64.decode(text).unwrap()).unwrap();
        assert_eq!(read.key().unwrap(), b"\xff/k"[..]);
        assert_eq!((read.version(), read.position), (Some(VersionName::Null), position));
    }
}
