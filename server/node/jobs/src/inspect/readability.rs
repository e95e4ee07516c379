//! Finds out whether a version or another record can be read, by verifying as many of its shards
//! as a read needs. It uses no cache of object data, and needs no encryption key.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_engine::checksum::RUN_BLOCKS;
use basalt_engine::record::{Kind, Layout, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{CATALOG_PREFIX, DriveIndex, Key, Keyspace, PayloadId, SetIndex};
use basalt_sets::error::{Error, Result};
use basalt_sets::payload::window::{ShardFault, Window};
use basalt_sets::version::VersionName;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use super::Inspector;
use crate::Jobs;

/// How long drives may take for one read.
const READ_DEADLINE: Duration = Duration::from_secs(20);
const PAGE_KEYS: u32 = 128;
const CONCURRENT_RUNS: usize = 2;
/// A version may be overwritten or moved while it is read, so one failure proves nothing.
const ATTEMPTS: usize = 3;
/// Before the next attempt, if the key was contended or its drives did not respond.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A payload of a version, and a run of it.
pub type Position = (PayloadId, u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Readability {
    /// Also if the version no longer exists.
    Readable,
    Unreadable(String),
    /// The time ran out. Everything before this position is readable.
    Unfinished(Position),
}

#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// With its bucket and key.
    Version(&'a str, &'a Bytes, VersionName),
    /// One of [`Inspector::other_records`].
    Record(SetIndex, &'a Key),
}

pub struct Reading {
    pub readability: Readability,
    /// About how much space the checked part takes on the drives.
    pub stored_bytes: u64,
    /// The payloads to which a final verdict applies.
    pub judged: Vec<PayloadId>,
}

impl Inspector {
    /// One page of the keys of a set that are no versions of objects, and the key to continue after.
    pub async fn other_records(
        &self,
        set: SetIndex,
        after: Option<Key>,
    ) -> Result<(Vec<Key>, Option<Key>)> {
        let sets = self.store.sets();
        let scan = || Request::Scan { after: after.clone(), limit: PAGE_KEYS };
        let (mut keys, mut ends, mut voters) = (BTreeSet::new(), Vec::new(), 0);
        let drives = DriveSet::all(sets.drive_count(set));
        for (drive, reply) in sets.poll(set, drives, READ_DEADLINE, scan).await {
            let Reply::Scanned { entries, more } = reply else { continue };
            voters += usize::from(sets.is_voting(set, drive));
            ends.extend(entries.last().filter(|_| more).map(|last| last.key.clone()));
            keys.extend(entries.into_iter().map(|entry| entry.key));
        }
        if let short_by @ 1.. = sets.quorums(set).read.saturating_sub(voters) {
            let short_by = short_by as u32;
            return Err(Error::Unavailable { set, action: "list its records", short_by });
        }
        let end = ends.into_iter().min();
        keys.retain(|key| !is_version(key) && end.as_ref().is_none_or(|end| key <= end));
        // Noncurrent versions are the last keyspace, and a bucket's catalog follows its objects.
        let next =
            end.filter(|end| end.space() != Keyspace::Versions).map(|end| match is_version(&end) {
                true => Key::new(Keyspace::Objects, end.bucket(), &[CATALOG_PREFIX]),
                false => end,
            });
        Ok((keys.into_iter().collect(), next))
    }

    /// Reads the subject's data `from` a position on, and stops early after `until`.
    pub fn check_readable<'a>(
        &'a self,
        subject: Subject<'a>,
        mut from: Option<Position>,
        until: Option<Moment>,
    ) -> LocalBoxFuture<'a, Reading> {
        Box::pin(async move {
            let this = self.store.for_records().inspector();
            let (mut readability, mut stored_bytes) = (Readability::Readable, 0);
            let mut payloads = Vec::new();
            for _ in 0..ATTEMPTS {
                payloads.clear();
                let read: Result<Readability> = async {
                    let Some((key, record)) = self.record_of(subject).await? else {
                        return Ok(Readability::Readable);
                    };
                    payloads = record.payloads().collect();
                    if record.kind() == Kind::Lost {
                        return Ok(Readability::Unreadable("its data is lost".to_owned()));
                    }
                    payloads = this.store.payload_io().payloads_of(&key, &record).await?;
                    Ok(this.read_runs(&key, &payloads, (&mut from, &mut stored_bytes), until).await)
                }
                .await;
                if let Err(
                    Error::Conflict
                    | Error::Busy
                    | Error::Unknown { .. }
                    | Error::Unavailable { .. },
                ) = read
                {
                    self.store.runtime().sleep(RETRY_PAUSE).await;
                }
                readability = read.unwrap_or_else(|it| Readability::Unreadable(it.to_string()));
                if !matches!(readability, Readability::Unreadable(_)) {
                    break;
                }
            }
            let is_final = !matches!(readability, Readability::Unfinished(_));
            let judged = payloads.iter().filter(|_| is_final).map(|it| it.payload).collect();
            Reading { readability, stored_bytes, judged }
        })
    }

    /// `None` if the subject no longer exists, or has moved to another key or set.
    async fn record_of(&self, subject: Subject<'_>) -> Result<Option<(Key, Record)>> {
        match subject {
            Subject::Version(bucket, key, version) => {
                match self.store.objects().object(bucket, key, Some(version), false).await {
                    Ok(object) => Ok(Some((object.key, object.record))),
                    Err(
                        Error::NoSuchBucket
                        | Error::NoSuchKey
                        | Error::NoSuchVersion
                        | Error::IsMarker { .. },
                    ) => Ok(None),
                    Err(error) => Err(error),
                }
            }
            Subject::Record(set, key) => {
                let head = self.store.for_records().registers().decide_head(set, key).await?;
                let head = head.filter(|(_, it)| matches!(it.kind(), Kind::Data | Kind::Lost));
                Ok(head.map(|(_, record)| (key.clone(), record)))
            }
        }
    }

    /// Starts again if `from` is not in these payloads, and leaves it at a run that fails.
    async fn read_runs(
        &self,
        key: &Key,
        payloads: &[Layout],
        (from, stored_bytes): (&mut Option<Position>, &mut u64),
        until: Option<Moment>,
    ) -> Readability {
        let resumed = from.and_then(|(payload, run)| {
            Some((payloads.iter().position(|it| it.payload == payload)?, run))
        });
        let (first, first_run) = resumed.unwrap_or_default();
        let runs = payloads.iter().enumerate().skip(first).flat_map(|(index, layout)| {
            let start = if index == first { first_run } else { 0 };
            (start..run_count(layout)).map(move |run| (layout, run))
        });
        let reads = runs.map(|(layout, run)| async move {
            (layout, run, self.count_intact(key, layout, run).await)
        });
        let mut reads = stream::iter(reads).buffered(CONCURRENT_RUNS);
        while let Some((layout, run, intact)) = reads.next().await {
            let needed = usize::from(layout.data_shards);
            if intact < needed {
                *from = Some((layout.payload, run));
                let reason = format!("{intact} of the {needed} shards that it needs are intact");
                return Readability::Unreadable(reason);
            }
            let shard_bytes = layout.shard_bytes() / run_count(layout);
            *stored_bytes += shard_bytes * layout.drives().len() as u64;
            if until.is_some_and(|until| self.store.runtime().now() >= until) {
                return Readability::Unfinished((layout.payload, run + 1));
            }
        }
        Readability::Readable
    }

    /// Reads one run from drive after drive until enough are intact, and reports the corrupt ones.
    async fn count_intact(&self, key: &Key, layout: &Layout, run: u64) -> usize {
        let window = match layout.is_small() {
            true => Window::whole_shard(layout),
            false => Window::run(layout, run),
        };
        let (sets, set) = (self.store.sets(), SetIndex(layout.set));
        let deadline = || self.store.runtime().now().plus(READ_DEADLINE);
        let mut untried = Vec::from_iter(layout.drives().iter());
        untried.sort_by_key(|drive: &DriveIndex| layout.shard_of(drive.0));
        let (needed, mut intact, mut wrong) = (usize::from(layout.data_shards), 0, DriveSet::EMPTY);
        while intact < needed && !untried.is_empty() {
            let asked = untried.drain(..untried.len().min(needed - intact));
            let requests = asked.map(|drive| (drive, window.request(layout))).collect();
            let (mut replies, deadline) = (sets.mailbox().send(set, requests), deadline());
            while let Some((drive, reply)) = sets.next_before(&mut replies, deadline).await {
                match layout.shard_of(drive.0).map(|shard| window.verify(layout, shard, reply)) {
                    Some(Ok(_)) => intact += 1,
                    Some(Err(ShardFault::Wrong)) => {
                        wrong.insert(drive);
                    }
                    Some(Err(ShardFault::Missing)) | None => {}
                }
            }
        }
        if !wrong.is_empty() {
            let doubt =
                |drive| (drive, Request::DoubtShard { payload: layout.payload, key: key.clone() });
            let mut replies = sets.mailbox().send(set, wrong.iter().map(doubt).collect());
            let deadline = deadline();
            while sets.next_before(&mut replies, deadline).await.is_some() {}
        }
        intact
    }
}

fn is_version(key: &Key) -> bool {
    matches!(key.space(), Keyspace::Objects | Keyspace::Versions) && !key.is_catalog_record()
}

fn run_count(layout: &Layout) -> u64 {
    if layout.is_small() { 1 } else { layout.shard_blocks().0.div_ceil(RUN_BLOCKS) }
}

#[cfg(test)]
mod tests {
    use basalt_sets::api::{Condition, Put, StorageClass};
    use basalt_sets::staging::stage::BytesSource;
    use basalt_store::testing::TestStore;

    use super::*;

    #[test]
    fn a_version_is_readable_while_parity_covers_its_faults_and_the_check_resumes() {
        let world = TestStore::new(1, 1_700_000_000_000);
        let (store, mailbox) = (world.store.clone(), world.mailbox.clone());
        world.simulation.block_on(&world.runtime, async move {
            store.buckets().create("bucket").await.unwrap();
            let (key, bytes) = (Bytes::from_static(b"key"), 5 << 20);
            let put = Put {
                bucket: "bucket".to_owned(),
                key: key.clone(),
                size: bytes as u64,
                class: StorageClass::Standard,
                metadata: Vec::new(),
                tags: Vec::new(),
                condition: Condition::None,
            };
            store.objects().put(put, &mut BytesSource::new(vec![7; bytes].into())).await.unwrap();
            let check = async |key: &Bytes, from, until| {
                let version = Subject::Version("bucket", key, VersionName::Null);
                store.inspector().check_readable(version, from, until).await.readability
            };
            let (mut from, mut runs) = (None, Vec::new());
            while let Readability::Unfinished(position) =
                check(&key, from, Some(store.runtime().now())).await
            {
                from = Some(position);
                runs.push(position.1);
            }
            assert_eq!(runs, [1, 2, 3]);
            assert_eq!(check(&Bytes::from("deleted"), None, None).await, Readability::Readable);

            mailbox.wrong.set(Some(DriveIndex(2)));
            mailbox.off.borrow_mut().push(DriveIndex(0));
            assert_eq!(check(&key, None, None).await, Readability::Readable);
            mailbox.off.borrow_mut().push(DriveIndex(1));
            assert!(matches!(check(&key, None, None).await, Readability::Unreadable(_)));
        });
    }
}
