//! Moves versions whose data is gone: each becomes a record that says so and lists no payloads.
//!
//! The mover does this on its own only for a version that is already recorded as lost. One that merely
//! cannot be read may be mostly intact, so it takes the operator's command.

use std::collections::BTreeSet;

use basalt_engine::record::{Fields, Kind, PayloadForm};
use basalt_engine::seam::Random;
use basalt_engine::units::{Key, Keyspace, OperationId, SetIndex};
use basalt_net::loss::found_record;
use basalt_sets::error::{Error, Result};
use basalt_sets::format::tier_stub::{restore_of, set_restore};
use basalt_sets::handle::KeyScope;
use basalt_sets::staging::restage::FromDrives;
use futures_util::future::LocalBoxFuture;

use super::Rebalancer;
use super::commands::PoolError;
use super::obstacle::Obstacle;
use super::pass::Pass;
use super::versions::Version;
use crate::Jobs;

type Outcome<T> = std::result::Result<T, PoolError>;

/// How often a payload must fail to be read.
const READS: usize = 2;

impl Rebalancer {
    /// Returns whether the version needs nothing of the source any more.
    pub(super) async fn move_lost(
        &self,
        pass: &Pass,
        home: SetIndex,
        version: Version<'_>,
    ) -> Result<bool> {
        if !version.record.may_be_found_again() {
            return self.is_safe_on(home, version.key).await;
        }
        if !pass.releases_lost || !self.sets_of_lost(version).await.contains(&pass.source) {
            return Ok(true);
        }
        if let Some(set) = self.set_that_may_find(home, version).await? {
            pass.note(Obstacle::Drive(set));
            return Ok(false);
        }
        if !self.give_up(home, version).await? {
            return Ok(false);
        }
        pass.lost.update(|count| count + 1);
        self.is_safe_on(home, version.key).await
    }

    /// The sets on which a lost version lists payloads, as far as its manifest can be read.
    async fn sets_of_lost(&self, Version { key, record, .. }: Version<'_>) -> BTreeSet<SetIndex> {
        let found = found_record(record, record.operation());
        let listed = self.store.payload_io().payloads_of(key, &found).await;
        let payloads = listed.unwrap_or_else(|_| record.payloads().collect());
        payloads.iter().map(|layout| SetIndex(layout.set)).collect()
    }

    /// A set whose absent drives may have shards of a lost version. If there is none and enough shards have
    /// returned, the version gets a readable record again, so that it cannot be given up.
    async fn set_that_may_find(
        &self,
        home: SetIndex,
        version: Version<'_>,
    ) -> Result<Option<SetIndex>> {
        for set in self.sets_of_lost(version).await {
            if self.store.sets().is_in_use(set) && !self.has_all_drives(set).await {
                return Ok(Some(set));
            }
        }
        self.store.repair().settle_key(home, version.key).await.map(|_| None)
    }

    /// Gives up the data of those versions of an object that cannot be read although all drives are online.
    /// Returns their number.
    pub fn mark_lost<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a [u8],
    ) -> LocalBoxFuture<'a, Outcome<u64>> {
        Box::pin(async move {
            let registers = self.store.registers();
            let incarnation = registers.bucket_for_key(bucket, name).await?.incarnation;
            let (object, partition) =
                (Key::new(Keyspace::Objects, incarnation, name), registers.partition(bucket, name));
            let home = registers.current_assignment().await?.set(partition);
            if registers.wait_for_opening(home).await? {
                return Err(Error::Busy.into());
            }
            let routed = self.store.with_scope(KeyScope::Request { partition, home }).rebalancer();
            let registers = routed.store.registers();
            if registers.read_key(home, &object).await?.head().is_none() {
                return Err(Error::NoSuchKey.into());
            }
            let (mut archives, mut count) = (routed.archives(home, &object).await?, 0);
            while let Some((archive, _)) = archives.next(&registers).await? {
                count += u64::from(routed.mark_version_lost(home, &archive).await?);
            }
            count += u64::from(routed.mark_version_lost(home, &object).await?);
            if count == 0 { Err(PoolError::Readable) } else { Ok(count) }
        })
    }

    async fn mark_version_lost(&self, home: SetIndex, key: &Key) -> Outcome<bool> {
        let read = self.store.registers().read_key(home, key).await?;
        let Some(version) = Version::of(key, &read) else { return Ok(false) };
        if version.record.may_be_found_again() {
            if let Some(set) = self.set_that_may_find(home, version).await? {
                return Err(PoolError::MayBeReadable { set });
            }
        } else {
            for _ in 0..READS {
                let Some(set) = self.unreadable_set(version).await? else { return Ok(false) };
                if !self.has_all_drives(set).await {
                    return Err(PoolError::MayBeReadable { set });
                }
            }
        }
        match self.give_up(home, version).await? {
            true => Ok(true),
            false => Err(Error::Conflict.into()),
        }
    }

    /// The set of a payload of the version that cannot be read.
    async fn unreadable_set(
        &self,
        Version { key, record, .. }: Version<'_>,
    ) -> Result<Option<SetIndex>> {
        let reading = async {
            let mut payloads = self.store.payload_io().payloads_of(key, record).await?;
            // A move copies the parts in order, and has stopped at the first that remains.
            let last_set = payloads.last().map(|layout| layout.set);
            payloads.sort_by_key(|layout| Some(layout.set) != last_set);
            for layout in payloads {
                FromDrives::new(&self.store.stager(), key, &layout)
                    .without_keeping()
                    .read_all()
                    .await?;
            }
            Ok(())
        };
        match reading.await {
            Err(Error::Unreadable { set, .. }) => Ok(Some(set)),
            read => read.map(|()| None),
        }
    }

    /// Returns false if the version has changed. A transitioned version loses only its restored copy.
    async fn give_up(&self, home: SetIndex, version: Version<'_>) -> Result<bool> {
        let operation = OperationId(self.store.runtime().random_u128());
        let mut fields = Fields { operation, ..version.record.fields() };
        let is_restored = restore_of(&fields.extension).is_some();
        match is_restored {
            true => set_restore(&mut fields, None),
            false => {
                (fields.kind, fields.form, fields.payloads) =
                    (Kind::Lost, PayloadForm::None, Vec::new());
            }
        }
        if self.replace_record(home, version, (fields, None), false).await?.is_none() {
            return Ok(false);
        }
        let (bucket, key) = self.store.registers().names_of(version.key).await;
        let (key, version) = (String::from_utf8_lossy(&key), version.record.version());
        match is_restored {
            true => {
                tracing::warn!(bucket, ?key, "a restored copy is lost; reads use the tier again")
            }
            false => tracing::error!(
                bucket,
                ?key,
                %version,
                "a version moves as lost, without its data. It returns 503 until it is overwritten or deleted"
            ),
        }
        Ok(true)
    }
}
