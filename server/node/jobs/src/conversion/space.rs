//! Applies the estimate of conversion's space to the survey's results and the running drives.

use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_sets::api::StorageClass;
use basalt_sets::error::{Error, Result};
use basalt_sets::set_name;
use basalt_sets::sets::query::STEP_DEADLINE;
use basalt_store::ClassParity;
use basalt_store::minio::space::{Coding, Demand, Room, SetForecast, shortage};
use futures_util::future::LocalBoxFuture;

use super::Converter;
use super::passes::Found;
use super::progress::Progress;

impl Converter {
    fn coding(&self, set: SetIndex) -> Coding {
        let sets = self.store.sets();
        let parity = ClassParity {
            standard: sets.parity(set, StorageClass::Standard),
            reduced_redundancy: sets.parity(set, StorageClass::ReducedRedundancy),
        };
        Coding { drives: sets.drive_count(set) as u64, parity }
    }

    pub(super) fn add_demand(&self, set: SetIndex, keys: &[Found], progress: &mut Progress) {
        let Some(demand) = &mut progress.surveyed_demand else { return };
        let coding = self.coding(set);
        for (key, found) in keys {
            found.iter().for_each(|found| demand.add(key, found, coding));
        }
    }

    /// All erasure sets by their index, or `None` until the survey has counted all keys.
    pub fn forecast(&self) -> LocalBoxFuture<'_, Result<Option<Vec<SetForecast>>>> {
        Box::pin(async move {
            let partitions = self.store.registers().current_assignment().await?.counts();
            let (of_minio, mut sets) = (self.store.minio().deployment()?.set_count(), Vec::new());
            for (set, partitions) in (0..self.store.sets().count()).map(SetIndex).zip(partitions) {
                let mut demand = Demand::default();
                if set.0 < of_minio {
                    let Some(counted) = self.progress(set).await?.demand else { return Ok(None) };
                    demand = *counted;
                }
                sets.push(SetForecast {
                    coding: self.coding(set),
                    weight: partitions.into(),
                    demand,
                });
            }
            Ok(Some(sets))
        })
    }

    /// Fails if a drive lacks the space to finish. `complete` adds what a drive's status does not say.
    pub fn require_space<'a>(
        &'a self,
        sets: &'a [SetForecast],
        complete: &'a dyn Fn(SetIndex, DriveIndex, &mut Room),
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for (set, forecast) in (0..).map(SetIndex).zip(sets).filter(|(_, it)| it.weight > 0) {
                let drives = DriveSet::all(forecast.coding.drives as usize);
                let replies =
                    self.store.sets().poll(set, drives, STEP_DEADLINE, || Request::Status);
                let mut shortages = Vec::new();
                for (drive, reply) in replies.await {
                    let Reply::Status(status) = reply else { continue };
                    let mut room = Room {
                        capacity_bytes: status.capacity_bytes,
                        free_bytes: status.free_bytes,
                        segment: basalt_engine::drive::segment_length(status.capacity_bytes),
                        other_bytes: u64::MAX,
                    };
                    complete(set, drive, &mut room);
                    shortages.push(shortage(sets, set.0.into(), room));
                }
                if shortages.len() < drives.len() {
                    return Err(Error::TakeoverDelayed(format!(
                        "conversion needs every drive: one of erasure {} is offline",
                        set_name::of(set)
                    )));
                }
                if let Some(bytes @ 1..) = shortages.into_iter().max() {
                    return Err(Error::Takeover(format!(
                        "conversion would run out of space: each drive of erasure {} needs up to {} \
                         more. Grow the file systems, or revert and delete objects through MinIO",
                        set_name::of(set),
                        basalt_encoding::size::text(bytes.unsigned_abs())
                    )));
                }
            }
            Ok(())
        })
    }
}
