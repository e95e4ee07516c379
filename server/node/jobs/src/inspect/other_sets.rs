//! Finds the records of a set whose data is missing on another set, which has it after a move or an
//! overflow. Sets that were copied at different moments can disagree in that way.

use basalt_engine::record::{PayloadForm, Record};
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_sets::error::{Error, Result};
use basalt_sets::register::range::Range;
use basalt_sets::register::skipped::SkippedItems;

use super::Inspector;
use super::redundancy::Redundancy;
use crate::Jobs;

const JOB: &str = "comparison of copied drives";
const SPACES: [Keyspace; 3] = [Keyspace::Objects, Keyspace::Versions, Keyspace::Parts];

fn may_use_other_sets(set: SetIndex, record: &Record) -> bool {
    record.form() == PayloadForm::Manifest || record.payloads().any(|layout| layout.set != set.0)
}

impl Inspector {
    /// Calls `visit` for each key of `set` whose data may be on another set.
    pub async fn visit_keys_with_remote_data(
        &self,
        set: SetIndex,
        visit: impl AsyncFn(&Key),
    ) -> Result<()> {
        let (store, skip_log) = (self.store.for_records(), SkippedItems::new(JOB));
        for space in SPACES {
            for incarnation in store.sets().incarnations(set, &[space]).await? {
                let range = Range::all(set, Key::new(space, incarnation, b""));
                let mut range = range.skipping_failures(Some(&skip_log));
                while let Some((key, record)) = range.next_here(&store.registers()).await? {
                    if may_use_other_sets(set, &record) {
                        visit(&key).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether the key's head has lost data; `None` while drives that would tell are offline.
    pub async fn has_lost_data(&self, set: SetIndex, key: &Key) -> Option<bool> {
        let this = self.store.for_records().inspector();
        let head = async || match this.store.registers().decide_head(set, key).await {
            Err(Error::BucketClosing) => Some(None),
            head => head.ok(),
        };
        let Some((slot, record)) = head().await? else { return Some(false) };
        let (shards, error) = this.shards_of(key, &record).await;
        let removed = this.store.sets().removed();
        let worst = shards.iter().map(|one| match removed.contains(one.set) {
            true => Redundancy::Unrecoverable,
            false => one.redundancy(),
        });
        match worst.max() {
            // The shards of a record that has just been superseded are freed.
            Some(Redundancy::Unrecoverable) => {
                head().await?.filter(|it| it.0 == slot).map(|_| true)
            }
            Some(Redundancy::Unavailable) => None,
            _ => error.is_none().then_some(false),
        }
    }
}
