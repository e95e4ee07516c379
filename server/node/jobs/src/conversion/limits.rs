//! What limits a conversion: free space, offline drives, memory, the bandwidth limit and a pause.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::{Clock, Moment};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::SetIndex;
use basalt_engine::usage::Usage;
use basalt_minio::Version;
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::set_name;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_sets::shared_memory::{Account, Lease};
use basalt_store::minio::Takeover;
use basalt_store::minio::usage::usage_of;
use futures_util::future::join_all;

use super::Converter;

/// How soon a copy notices a pause or a new bandwidth limit.
const RECHECK: Duration = Duration::from_secs(1);
/// The memory that reading a large piece takes.
const READ_BYTES_MAX: u64 = 4 << 20;

pub(super) fn needs_all_drives(set: SetIndex) -> Error {
    Error::Takeover(format!(
        "a drive of erasure {} is offline or being healed; bring it back or replace it",
        set_name::of(set)
    ))
}

impl Converter {
    /// The object bytes that each set can still take. Sets with an offline drive are left out.
    pub(super) async fn free_space(&self) -> BTreeMap<SetIndex, u64> {
        let of_set = async |set| {
            let drives = self.store.sets().drive_count(set);
            let replies = self
                .store
                .sets()
                .poll(set, DriveSet::all(drives), STEP_DEADLINE, || Request::Status);
            let free = replies.await.into_iter().filter_map(|(_, reply)| match reply {
                Reply::Status(status) => Some(status.free_bytes),
                _ => None,
            });
            let free: Vec<u64> = free.collect();
            let data_shards =
                drives as u64 - u64::from(self.store.sets().parity(set, StorageClass::Standard));
            Some((set, free.iter().min().filter(|_| free.len() == drives)? * data_shards))
        };
        join_all(self.store.sets().indexes().map(of_set)).await.into_iter().flatten().collect()
    }
}

/// Paces the copies of one erasure set, and counts what they import.
pub(super) struct Throttle {
    memory: Account,
    takeover: Cell<Option<(Moment, Takeover)>>,
    /// When the last piece started, and its size.
    last: Cell<(Moment, u64)>,
    imported: Cell<Usage>,
}

impl Throttle {
    pub(super) fn new(converter: &Converter) -> Self {
        Self {
            memory: converter
                .store
                .payload_io()
                .memory_account(converter.store.stager().write_budget().limit_bytes()),
            takeover: Cell::default(),
            last: Cell::new((converter.store.runtime().now(), 0)),
            imported: Cell::default(),
        }
    }

    /// The state of the takeover, at most a second old.
    pub(super) async fn takeover(&self, converter: &Converter) -> Result<Takeover> {
        let now = converter.store.runtime().now();
        if let Some((_, known)) = self.takeover.get().filter(|(at, _)| now.since(*at) < RECHECK) {
            return Ok(known);
        }
        // Concurrent callers use the old state meanwhile.
        self.takeover.update(|known| known.map(|(_, known)| (now, known)));
        let takeover = converter.store.minio().takeover("convert").await?;
        self.takeover.set(Some((now, takeover)));
        Ok(takeover)
    }

    /// This set's share of the bandwidth limit.
    pub(super) async fn bytes_per_second(&self, converter: &Converter) -> Result<Option<u64>> {
        let sets = u64::from(converter.store.minio().deployment()?.set_count());
        Ok(self.takeover(converter).await?.bytes_per_second.map(|limit| limit.div_ceil(sets)))
    }

    pub(super) async fn reserve(&self, bytes: u64) -> Lease {
        self.memory.reserve(bytes.min(READ_BYTES_MAX)).await
    }

    /// Waits until a piece may be read. A started piece runs at full speed, since it holds memory
    /// that clients' writes share.
    pub(super) async fn admit(&self, converter: &Converter, bytes: u64) -> Result<Lease> {
        let permit = self.reserve(bytes).await;
        loop {
            let limit = self.bytes_per_second(converter).await?;
            let is_paused = self.takeover(converter).await?.is_paused;
            let ((started, size), now) = (self.last.get(), converter.store.runtime().now());
            let seconds = limit.map_or(0.0, |limit| size as f64 / limit as f64);
            let due = started.plus(Duration::from_secs_f64(seconds));
            if !is_paused && due <= now {
                // Late timers must not lower the rate, and idle time must not raise it.
                self.last.set((if now.since(due) < RECHECK { due } else { now }, bytes));
                return Ok(permit);
            }
            let wait = if is_paused { RECHECK } else { due.since(now).min(RECHECK) };
            converter.store.runtime().sleep(wait).await;
        }
    }

    pub(super) fn note_import(&self, versions: &[Version]) {
        self.imported.update(|usage| usage.plus(usage_of(versions)));
    }

    pub(super) fn take_imported(&self) -> Usage {
        self.imported.take()
    }
}
