//! The routes by which `basalt backup` has the server read every version and every other record, to
//! name those that the backup cannot give back. The server keeps no state, and every call takes a
//! bounded time.
//!
//! `check` reads the small versions of one page of a listing. It returns the large ones, which
//! `check-version` reads part by part. The buckets come first, and then each set's other records.

use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{Key, OBJECT_KEY_BYTES_MAX, PayloadId, SetIndex};
use basalt_jobs::Jobs;
use basalt_jobs::readability::{Readability, Reading, Subject};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use basalt_sets::version::VersionName;
use basalt_store::{Error, ListVersions, ListedVersion, Store, VersionsFrom};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};

use super::invalid;
use super::names::Names;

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
    /// The payloads that were found readable, or belong to something in `unreadable`.
    pub judged: Vec<String>,
    /// For each version that is not read to its end, the `marker` of a call of `check-version`.
    pub unfinished: Vec<String>,
    /// The `marker` of the next call of `check`.
    pub next: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Unreadable {
    pub name: String,
    pub reason: String,
}

impl Unreadable {
    pub fn version(bucket: &str, key: &str, version: &str, reason: String) -> Self {
        Self { name: format!("{bucket}/{} (version {version})", key.escape_debug()), reason }
    }
}

impl Checked {
    fn add(&mut self, other: Self) {
        self.unreadable.extend(other.unreadable);
        self.stored_bytes += other.stored_bytes;
        self.judged.extend(other.judged);
        self.unfinished.extend(other.unfinished);
    }
}

/// A place in the listing of a bucket or a set, or in the data of a version or record.
#[derive(Serialize, Deserialize, Default)]
struct Marker {
    bucket: String,
    /// If it is given, `key` is a stored key of this set.
    set: Option<u16>,
    /// In base64.
    key: Option<String>,
    version: Option<String>,
    position: Option<(u128, u64)>,
}

impl Marker {
    fn at(bucket: &str, key: &[u8], version: Option<VersionName>) -> Self {
        let (key, version) = (Some(BASE64.encode(key)), version.map(|it| it.to_string()));
        Self { bucket: bucket.to_owned(), key, version, ..Self::default() }
    }

    fn in_set(set: SetIndex, key: Option<&Key>) -> Self {
        let key = key.map(|key| BASE64.encode(key.as_bytes()));
        Self { set: Some(set.0), key, ..Self::default() }
    }

    /// The start of the first set in use `from` this one on.
    fn first_set(store: &Store, from: u16) -> Option<Self> {
        store.sets().indexes().find(|set| set.0 >= from).map(|set| Self::in_set(set, None))
    }

    fn set(&self, store: &Store) -> Option<SetIndex> {
        store.sets().indexes().find(|set| Some(set.0) == self.set)
    }

    fn stored_key(&self) -> Option<Key> {
        Key::from_stored(&BASE64.decode(self.key.as_ref()?).ok()?)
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
    if marker.set.is_some() {
        return page_of_records(store, &marker).await;
    }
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
    let subjects = small.iter().map(|(key, name)| Subject::Version(bucket, key, *name));
    checked.add(read_all(store, subjects, None).await);
    let next = match listing.next {
        Some(VersionsFrom::Version(key, version)) => Some(Marker::at(bucket, &key, Some(version))),
        Some(VersionsFrom::Key(key) | VersionsFrom::Prefix(key)) => {
            Some(Marker::at(bucket, &key, None))
        }
        None => {
            let names = store.buckets().list().await?.into_iter().map(|it| it.name);
            let following = names.filter(|name| name.as_str() > bucket).min();
            let following = following.map(|bucket| Marker { bucket, ..Marker::default() });
            following.or_else(|| Marker::first_set(store, 0))
        }
    };
    Ok(Checked { next: next.as_ref().map(Marker::encode), ..checked })
}

async fn page_of_records(store: &Store, marker: &Marker) -> Result<Checked, S3Error> {
    let set = marker.set(store).ok_or_else(|| invalid("marker"))?;
    let (keys, next) = store.inspector().other_records(set, marker.stored_key()).await?;
    let until = Some(store.runtime().now().plus(CALL_TIME));
    let checked = read_all(store, keys.iter().map(|key| Subject::Record(set, key)), until).await;
    let next = next.map(|key| Marker::in_set(set, Some(&key)));
    let next = next.or_else(|| Marker::first_set(store, set.0 + 1));
    Ok(Checked { next: next.as_ref().map(Marker::encode), ..checked })
}

pub(super) async fn part(store: &Store, query: &Query) -> Result<Checked, S3Error> {
    let marker = Marker::of(query).ok_or_else(|| invalid("marker"))?;
    let (record, version) =
        (marker.set(store).zip(marker.stored_key()), marker.key().zip(marker.version()));
    let subject = match (&record, &version) {
        (Some((set, key)), _) => Subject::Record(*set, key),
        (None, Some((key, version))) => Subject::Version(&marker.bucket, key, *version),
        (None, None) => return Err(invalid("marker")),
    };
    Ok(read(store, subject, marker.position, Some(store.runtime().now().plus(CALL_TIME))).await)
}

async fn read_all(
    store: &Store,
    subjects: impl Iterator<Item = Subject<'_>>,
    until: Option<Moment>,
) -> Checked {
    let reads = subjects.map(|subject| read(store, subject, None, until));
    let mut reads = stream::iter(reads).buffered(CONCURRENT_VERSIONS);
    let mut checked = Checked::default();
    while let Some(one) = reads.next().await {
        checked.add(one);
    }
    checked
}

async fn read(
    store: &Store,
    subject: Subject<'_>,
    from: Option<(u128, u64)>,
    until: Option<Moment>,
) -> Checked {
    let from = from.map(|(payload, run)| (PayloadId(payload), run));
    let Reading { readability, stored_bytes, judged } =
        store.inspector().check_readable(subject, from, until).await;
    let judged = judged.iter().map(PayloadId::to_string).collect();
    let mut checked = Checked { stored_bytes, judged, ..Checked::default() };
    match readability {
        Readability::Readable => {}
        Readability::Unreadable(reason) => checked.unreadable.push(match subject {
            Subject::Version(bucket, key, version) => {
                let key = String::from_utf8_lossy(key);
                Unreadable::version(bucket, &key, &version.to_string(), reason)
            }
            Subject::Record(_, key) => {
                Unreadable { name: Names::load(store).await.of(key), reason }
            }
        }),
        Readability::Unfinished((payload, run)) => {
            let marker = match subject {
                Subject::Version(bucket, key, version) => Marker::at(bucket, key, Some(version)),
                Subject::Record(set, key) => Marker::in_set(set, Some(key)),
            };
            checked.unfinished.push(Marker { position: Some((payload.0, run)), ..marker }.encode());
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
