//! Inspects one version on demand: checks which drives have its shards and optionally verifies
//! every byte. Missing or corrupt shards are rebuilt by the regular healing path.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::checksum::RUN_BLOCKS;
use basalt_engine::record::Layout;
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, PayloadId, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::payload::window::{ShardFault, Window};
use basalt_sets::version::VersionName;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::Inspector;
use crate::{Jobs, Recode};

/// How long drives may take for one step.
const STEP_DEADLINE: Duration = Duration::from_secs(20);

/// The state of a version's shards on one drive, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Health {
    Sound,
    /// It did not answer.
    Away,
    /// It lacks a shard.
    Missing,
    /// Bytes are not those that were written.
    Wrong,
}

/// The state of each drive that should hold shards.
pub type Drives = BTreeMap<(SetIndex, DriveIndex), Health>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExamineReport {
    pub size: u64,
    /// Shards of its first payload; 0 where it has none.
    pub data_shards: u8,
    pub parity_shards: u8,
    pub before: Drives,
    pub after: Drives,
}

/// Options for inspecting a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExamineOptions {
    /// Every byte is read; otherwise drives only say what they have.
    pub reads: bool,
    /// What is missing or wrong is rebuilt.
    pub mends: bool,
}

impl Inspector {
    pub fn examine<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        version: Option<VersionName>,
        care: ExamineOptions,
    ) -> LocalBoxFuture<'a, Result<ExamineReport>> {
        Box::pin(async move {
            let object = self.store.objects().object(bucket, key, version, false).await?;
            let (set, this) = (
                self.store.registers().place(bucket, key).set,
                self.store.for_records().inspector(),
            );
            let payloads = this.store.payload_io().payloads_of(&object.key, &object.record).await?;
            let before = this.examine_payloads(&object.key, &payloads, care).await;
            let mut after = before.clone();
            if care.mends && before.values().any(|health| *health >= Health::Missing) {
                if let Err(error) = this.store.repair().settle_key(set, &object.key).await {
                    tracing::warn!(bucket, ?key, %error, "an inspected version is not fully healed yet");
                }
                after = this.examine_payloads(&object.key, &payloads, care).await;
            }
            let shards = |count: fn(&Layout) -> u8| payloads.first().map_or(0, count);
            Ok(ExamineReport {
                size: object.record.size(),
                data_shards: shards(|layout| layout.data_shards),
                parity_shards: shards(|layout| layout.parity_shards),
                before,
                after,
            })
        })
    }

    /// Codes a version again if it lacks the current parity of its storage class, or data shards. Returns
    /// whether it did.
    pub fn update_parity<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        version: Option<VersionName>,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let object = self.store.objects().object(bucket, key, version, false).await?;
            self.store.for_records().rebalancer().recode(&object.key, Recode::UpdateParity).await
        })
    }

    /// Probes which drives of a set respond.
    pub async fn probe_set_drives(&self, set: SetIndex) -> Drives {
        let drives = DriveSet::all(self.store.sets().mailbox().drive_count(set));
        let requests = drives.iter().map(|drive| (drive, Request::Status)).collect();
        let mut found: Drives = drives.iter().map(|drive| ((set, drive), Health::Away)).collect();
        let mut replies = self.store.sets().mailbox().send(set, requests);
        let deadline = self.store.runtime().now().plus(STEP_DEADLINE);
        while let Some((drive, reply)) = self.store.sets().next_before(&mut replies, deadline).await
        {
            if matches!(reply, Reply::Status(_)) {
                found.insert((set, drive), Health::Sound);
            }
        }
        found
    }

    async fn examine_payloads(
        &self,
        key: &Key,
        payloads: &[Layout],
        care: ExamineOptions,
    ) -> Drives {
        let mut drives = self.holding(payloads).await;
        if care.reads {
            for layout in payloads {
                self.read_all(key, layout, care.mends, &mut drives).await;
            }
        }
        drives
    }

    /// What drives say that they have.
    async fn holding(&self, payloads: &[Layout]) -> Drives {
        let mut expected: BTreeMap<(SetIndex, DriveIndex), Vec<PayloadId>> = BTreeMap::new();
        for layout in payloads {
            for drive in layout.drives().iter() {
                expected.entry((SetIndex(layout.set), drive)).or_default().push(layout.payload);
            }
        }
        let mut drives: Drives =
            expected.keys().map(|set_position| (*set_position, Health::Away)).collect();
        for set in self.store.sets().indexes() {
            let here = expected.iter().filter(|((of, _), _)| *of == set);
            let request = |((_, drive), payloads): (&(SetIndex, DriveIndex), &Vec<PayloadId>)| {
                (*drive, Request::Holds { payloads: payloads.clone() })
            };
            let mut replies = self.store.sets().mailbox().send(set, here.map(request).collect());
            let deadline = self.store.runtime().now().plus(STEP_DEADLINE);
            while let Some((drive, reply)) =
                self.store.sets().next_before(&mut replies, deadline).await
            {
                let Reply::Holds(holds) = reply else { continue };
                let has_all = holds.iter().all(|has| *has);
                let health = if has_all { Health::Sound } else { Health::Missing };
                drives.insert((set, drive), health);
            }
        }
        drives
    }

    /// Reads every shard of a payload to its end, and tells drives of what is wrong there.
    async fn read_all(&self, key: &Key, layout: &Layout, reports: bool, drives: &mut Drives) {
        let set = SetIndex(layout.set);
        let runs = if layout.is_small() { 1 } else { layout.shard_blocks().0.div_ceil(RUN_BLOCKS) };
        // Of this payload: another one may be sound on the same drive.
        let (mut sound, mut wrong) = (layout.drives(), DriveSet::EMPTY);
        for run in 0..runs {
            let window = match layout.is_small() {
                true => Window::whole_shard(layout),
                false => Window::run(layout, run),
            };
            let requests = sound.iter().map(|drive| (drive, window.request(layout))).collect();
            let mut replies = self.store.sets().mailbox().send(set, requests);
            let deadline = self.store.runtime().now().plus(STEP_DEADLINE);
            let mut silent = sound;
            while let Some((drive, reply)) =
                self.store.sets().next_before(&mut replies, deadline).await
            {
                silent.remove(drive);
                let Some(shard) = layout.shard_of(drive.0) else { continue };
                let health = match window.verify(layout, shard, reply) {
                    Ok(_) => continue,
                    Err(ShardFault::Missing) => Health::Missing,
                    Err(ShardFault::Wrong) => {
                        wrong.insert(drive);
                        Health::Wrong
                    }
                };
                sound.remove(drive);
                note(drives, (set, drive), health);
            }
            for drive in silent.iter() {
                sound.remove(drive);
                note(drives, (set, drive), Health::Away);
            }
        }
        let doubt =
            |drive| (drive, Request::DoubtShard { payload: layout.payload, key: key.clone() });
        if reports {
            // Only once it has taken note does a drive ask for another shard.
            let mut replies =
                self.store.sets().mailbox().send(set, wrong.iter().map(doubt).collect());
            let deadline = self.store.runtime().now().plus(STEP_DEADLINE);
            while self.store.sets().next_before(&mut replies, deadline).await.is_some() {}
        }
    }
}

/// A drive is as good as the worst that is known of it.
fn note(drives: &mut Drives, set_position: (SetIndex, DriveIndex), health: Health) {
    let known = drives.entry(set_position).or_insert(health);
    *known = health.max(*known);
}

#[cfg(test)]
mod tests {
    use basalt_sets::api::{Condition, Put, StorageClass};
    use basalt_sets::staging::stage::BytesSource;
    use basalt_store::testing::TestStore;

    use super::*;

    const READS: ExamineOptions = ExamineOptions { reads: true, mends: false };
    const MENDS: ExamineOptions = ExamineOptions { reads: false, mends: true };

    /// What is found of an object of so many bytes that drive 1 missed, before and after each look; during the
    /// second look drive 2 gives back wrong bytes.
    fn looks(bytes: usize) -> Vec<(Vec<Health>, Vec<Health>)> {
        let world = TestStore::new(1, 1_700_000_000_000);
        let (store, mailbox) = (world.store.clone(), world.mailbox.clone());
        let looking = async move {
            store.buckets().create("bucket").await.expect("all is well");
            mailbox.off.borrow_mut().push(DriveIndex(1));
            let key = Bytes::from_static(b"key");
            let put = Put {
                bucket: "bucket".to_owned(),
                key: key.clone(),
                size: bytes as u64,
                class: StorageClass::Standard,
                metadata: Vec::new(),
                tags: Vec::new(),
                condition: Condition::None,
            };
            let mut body = BytesSource::new(vec![7; bytes].into());
            store.objects().put(put, &mut body).await.expect("three drives are enough");
            mailbox.off.borrow_mut().clear();
            let mut looks = Vec::new();
            let both = ExamineOptions { reads: true, mends: true };
            for (wrong, care) in [(None, READS), (Some(2), both), (None, MENDS), (None, READS)] {
                mailbox.wrong.set(wrong.map(DriveIndex));
                let examined = store
                    .inspector()
                    .examine("bucket", &key, None, care)
                    .await
                    .expect("it is there");
                assert_eq!(examined.size, bytes as u64);
                let states = |drives: Drives| drives.into_values().collect();
                looks.push((states(examined.before), states(examined.after)));
            }
            looks
        };
        world.simulation.block_on(&world.runtime, looking)
    }

    #[test]
    fn missing_or_wrong_data_is_reported_and_healed() {
        use Health::{Missing, Sound, Wrong};
        // Two runs of each shard.
        let looks = looks(3 << 20);
        let lacks = vec![Sound, Missing, Sound, Sound];
        assert_eq!(looks[0], (lacks.clone(), lacks), "nobody asked to mend it");
        assert_eq!(looks[1].0, [Sound, Missing, Wrong, Sound]);
        assert_eq!(looks[1].1, [Sound, Sound, Wrong, Sound], "it is still read wrong");
        assert_eq!(looks[2].1, [Sound; 4]);
        assert_eq!(looks[3], (vec![Sound; 4], vec![Sound; 4]));
    }
}
