//! A pass over the objects that one erasure set has of a bucket with training data. It makes the read
//! copies that are missing, and keeps the others from being evicted as idle. It changes no object.

use basalt_engine::record::{Layout, Record};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_sets::error::Result;
use basalt_sets::format::minio_stub::MinioStub;
use basalt_sets::payload::read::read_copy::qualifies;
use basalt_sets::payload::training::TrainingCopy;
use basalt_sets::register::range::{ConfirmedEntry, Range};
use basalt_sets::register::skipped::SkippedItems;
use basalt_store::{Bucket, Store};
use futures_util::{StreamExt, stream};

/// The keys of one step.
const STEP_KEYS: u32 = 256;
/// The objects in progress. Each may hold a payload in memory.
const OBJECTS_IN_FLIGHT: usize = 4;

/// The objects of a pass that can have a read copy, by what became of it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TrainingCounts {
    pub present: u64,
    pub made: u64,
    pub without_room: u64,
    /// Their drive did not answer, or they could not be read.
    pub failed: u64,
}

pub struct TrainingPass {
    store: Store,
    bucket: String,
    range: Range,
    /// They are not asked again in this pass, because each request could take long.
    unreachable: DriveSet,
    counts: TrainingCounts,
}

impl TrainingPass {
    pub fn new(store: &Store, set: SetIndex, bucket: &Bucket) -> Self {
        let range = Range::all(set, Key::new(Keyspace::Objects, bucket.incarnation, b""));
        Self {
            store: store.for_records(),
            bucket: bucket.name.clone(),
            range: range
                .in_pages_of(STEP_KEYS)
                .skipping_failures(Some(&SkippedItems::new("training"))),
            unreachable: DriveSet::EMPTY,
            counts: TrainingCounts::default(),
        }
    }

    pub fn bucket(&self) -> &str {
        &self.bucket
    }

    pub fn counts(&self) -> TrainingCounts {
        self.counts
    }

    /// Handles the next objects. Returns `false` if there were none. After an error, the pass cannot go on.
    pub async fn step(&mut self) -> Result<bool> {
        let (registers, payload_io) = (self.store.registers(), &self.store.payload_io());
        let page = self.range.next_page(&registers).await?;
        let has_keys = !page.is_empty();
        let unreachable = std::cell::Cell::from_mut(&mut self.unreachable);
        let keep = async |(key, layout): (Key, Layout)| {
            let place = registers.place_on(self.range.set(), &self.bucket, key.name());
            if unreachable.get().contains(place.first_drive) {
                return Ok(TrainingCopy::Unreachable);
            }
            let outcome = payload_io.keep_training_copy(place, &key, &layout).await;
            if outcome == Ok(TrainingCopy::Unreachable) {
                unreachable.update(|drives| drives | DriveSet::from_iter([place.first_drive]));
            }
            outcome
        };
        let objects = page.into_iter().filter_map(|entry| match entry {
            ConfirmedEntry::Live(key, _, record) => Some((key, copied_layout(&record)?)),
            ConfirmedEntry::Forwarded(..) | ConfirmedEntry::Group(_) => None,
        });
        let mut outcomes = stream::iter(objects).map(keep).buffer_unordered(OBJECTS_IN_FLIGHT);
        while let Some(outcome) = outcomes.next().await {
            *match outcome {
                Ok(TrainingCopy::Present) => &mut self.counts.present,
                Ok(TrainingCopy::Made) => &mut self.counts.made,
                Ok(TrainingCopy::NoRoom) => &mut self.counts.without_room,
                Ok(TrainingCopy::Unreachable) | Err(_) => &mut self.counts.failed,
            } += 1;
        }
        Ok(has_keys)
    }
}

/// The object's payload, if a GET would take it from a read copy.
fn copied_layout(record: &Record) -> Option<Layout> {
    let layout = record.small_shard_layout().filter(qualifies)?;
    MinioStub::of(&record.extension()).is_none().then_some(layout)
}
