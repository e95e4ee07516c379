//! Scenarios of a write whose record is in flight while the purge advances the generation many
//! times.

use std::time::Duration;

use basalt_engine::generation::has_expired;
use basalt_engine::seam::Spawn;
use basalt_engine::units::SetIndex;
use basalt_sets::error::SourceError;
use basalt_store::{
    BodyDigests, Checksum, Condition, Deletion, NewUpload, Put, Source, StorageClass,
};
use basalt_world::mailbox::Wire;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);
static KEY: Bytes = Bytes::from_static(b"key");

/// An empty body. The record that is sent right after it is delayed by 2 s each way, with the given
/// chance in a million.
struct Delaying<'a>(&'a ScriptedCluster, u32);

impl Source for Delaying<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        Ok(None)
    }

    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        let (wire, slow) = (self.0.machine.wires.wire.clone(), 2 * SECOND..SECOND * 21 / 10);
        wire.replace(Wire { slow_ppm: self.1, slow, ..Wire::sound() });
        self.0.world.schedule(Duration::from_micros(1), move || *wire.borrow_mut() = Wire::sound());
        Ok(Vec::new())
    }
}

/// Writes a key that never existed, exists, or was just deleted. Returns whether the generation
/// turned twice during the write.
fn write(seed: u64, drives: usize, slow_ppm: u32, earlier_writes: u32) -> bool {
    let parity = (drives / 2) as u8;
    let setting = Setting { drives, parity, purge_pause: Some(SECOND / 5), ..Setting::default() };
    tell(seed, setting, async move |story: &ScriptedCluster| {
        story.pass(10 * SECOND).await;
        let (store, other) = (story.store(), story.store());
        // The purge advances the generation only while it finds purgeable keys.
        story.world.spawn(async move {
            let key = Bytes::from_static(b"passing");
            while let Ok(id) = other.uploads().create(BUCKET, &key, NewUpload::default()).await {
                drop(other.uploads().abort(BUCKET, &key, &id).await);
                basalt_engine::seam::Clock::sleep(other.runtime(), SECOND / 7).await;
            }
        });
        story.pass(SECOND).await;
        if earlier_writes > 0 {
            story.put("key", 100).await.expect("it is written");
        }
        if earlier_writes > 1 {
            let (key, condition) = (KEY.clone(), Condition::None);
            let deletion = Deletion { key, version: None, condition, may_bypass_governance: false };
            store.objects().delete(BUCKET, &deletion).await.expect("it is deleted");
        }
        let (bucket, key, class) = (BUCKET.to_owned(), KEY.clone(), StorageClass::Standard);
        let (metadata, tags, condition) = (Vec::new(), Vec::new(), Condition::None);
        let put = Put { bucket, key, size: 0, class, metadata, tags, condition };
        let seen = store.sets().generation(SET);
        let written = store.objects().put(put, &mut Delaying(story, slow_ppm)).await;
        let stored = store.objects().head(BUCKET, &KEY, None).await.map(|info| info.size);
        let case = format!("seed {seed}, {drives} drives, {earlier_writes} earlier writes");
        assert_eq!((written.err(), stored), (None, Ok(0)), "{case}");
        has_expired(seen, store.sets().generation(SET))
    })
}

#[test]
#[ignore = "slow"]
fn a_write_overtaken_by_two_generation_changes_learns_its_outcome() {
    for earlier_writes in 0..3 {
        for drives in [1, 2, 4] {
            assert!(write(0, drives, 1_000_000, earlier_writes), "it was not overtaken");
            let partly = (1..5).filter(|seed| write(*seed, drives, 500_000, earlier_writes));
            assert!(partly.count() > 0, "none was overtaken");
        }
    }
}
