//! Finds out whether a version can be read, by verifying as many of its shards as a read needs.
//! It uses no cache of object data, and needs no encryption key.

use std::time::Duration;

use basalt_engine::checksum::RUN_BLOCKS;
use basalt_engine::record::Layout;
use basalt_engine::request::Request;
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, PayloadId, SetIndex};
use basalt_store::error::{Error, Result};
use basalt_store::payload::window::{ShardFault, Window};
use basalt_store::version::VersionName;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, StreamExt};

use super::Inspector;
use crate::Jobs;

/// How long drives may take for one read.
const READ_DEADLINE: Duration = Duration::from_secs(20);
const CONCURRENT_RUNS: usize = 2;
/// A version may be overwritten or moved while it is read, so one failure proves nothing.
const ATTEMPTS: usize = 3;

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

impl Inspector {
    /// Reads a version `from` a position on, and stops early after `until`. Also returns about how
    /// much space the checked part takes on the drives.
    pub fn check_readable<'a>(
        &'a self,
        (bucket, key, version): (&'a str, &'a Bytes, VersionName),
        from: Option<Position>,
        until: Option<Moment>,
    ) -> LocalBoxFuture<'a, (Readability, u64)> {
        Box::pin(async move {
            let (this, mut outcome) = (self.store.for_records().inspector(), None);
            let (mut from, mut stored_bytes) = (from, 0);
            for _ in 0..ATTEMPTS {
                let read: Result<Readability> = async {
                    let it = self.store.objects().object(bucket, key, Some(version), false).await?;
                    let payloads = this.store.payload_io().payloads_of(&it.key, &it.record).await?;
                    let progress = (&mut from, &mut stored_bytes);
                    Ok(this.read_runs(&it.key, &payloads, progress, until).await)
                }
                .await;
                outcome = Some(match read {
                    Ok(readability) => readability,
                    Err(
                        Error::NoSuchBucket
                        | Error::NoSuchKey
                        | Error::NoSuchVersion
                        | Error::IsMarker { .. },
                    ) => Readability::Readable,
                    Err(error) => Readability::Unreadable(error.to_string()),
                });
                if !matches!(outcome, Some(Readability::Unreadable(_))) {
                    break;
                }
            }
            (outcome.expect("there was an attempt"), stored_bytes)
        })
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

fn run_count(layout: &Layout) -> u64 {
    if layout.is_small() { 1 } else { layout.shard_blocks().0.div_ceil(RUN_BLOCKS) }
}

#[cfg(test)]
mod tests {
    use basalt_store::api::{Condition, Put, StorageClass};
    use basalt_store::staging::stage::BytesSource;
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
                let version = ("bucket", key, VersionName::Null);
                store.inspector().check_readable(version, from, until).await.0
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
