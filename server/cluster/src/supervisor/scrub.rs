//! Scrubs one drive while the core runs. Corrupt shards go through normal healing: the drive counts
//! the shard as missing, and its key is settled again.

use std::rc::Rc;
use std::time::Duration;

use basalt_config::pacing::sleep_unless_changed;
use basalt_engine::drive::{CorruptShard, Drive, ScrubRate};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Runtime;
use basalt_store::Store;

use super::{DriveLocation, DriveSupervisor};

/// Between two looks whether there is a drive to scrub, and between two attempts to hand a shard to healing.
const WAIT: Duration = Duration::from_secs(10);
/// So many wrong shards are no accidents: the drive is going.
const MASSES: u64 = 100;

impl<B: DriveLocation, R: Runtime> DriveSupervisor<B, R> {
    /// Scrubs the drive repeatedly at the rate that `pace` returns; `None` disables scrubbing.
    pub async fn scrub_forever(self: Rc<Self>, store: Store, pace: impl Fn() -> Option<ScrubRate>) {
        loop {
            let drive = self.drive().filter(|drive| self.is_to_be_scrubbed(drive));
            let present = pace();
            let rest = match drive.zip(present) {
                Some((drive, pace)) => self.scrub_step(&drive, &store, pace).await,
                None => WAIT,
            };
            sleep_unless_changed(&self.runtime, rest, || pace() != present).await;
        }
    }

    /// Hands corrupt shards to healing that compaction has found, or for which an earlier attempt has failed.
    pub(super) fn report_corrupt_shards(self: &Rc<Self>, store: &Store) {
        let Some(drive) = self.drive().filter(|_| !self.is_reporting.get()) else { return };
        let found = drive.take_corrupt_shards();
        if found.is_empty() {
            return;
        }
        self.is_reporting.set(true);
        let (host, store) = (self.clone(), store.clone());
        self.runtime.spawn(async move {
            let mut all = true;
            for unsound in found.into_iter().take_while(|_| drive.fenced().is_none()) {
                all &= host.hand_to_healing(&drive, &store, unsound).await;
            }
            drop(drive);
            if !all {
                host.runtime.sleep(WAIT).await;
            }
            host.is_reporting.set(false);
        });
    }

    /// A damaged drive changes nothing, and is salvaged in the end; a candidate holds nothing.
    fn is_to_be_scrubbed(&self, drive: &Drive<R, B::Storage>) -> bool {
        drive.damaged().is_none() && !self.is_candidate(drive)
    }

    async fn scrub_step(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        pace: ScrubRate,
    ) -> Duration {
        let scrubbed = match drive.scrub(pace).await {
            Ok(scrubbed) => scrubbed,
            Err(error) => {
                tracing::debug!(drive = self.bay.name(), %error, "scrub of the drive postponed");
                return WAIT;
            }
        };
        if scrubbed.is_end {
            tracing::info!(drive = self.bay.name(), "every shard of the drive was verified");
        }
        if let Some(unsound) = scrubbed.unsound {
            let CorruptShard { payload, key, error, .. } = &unsound;
            let name = self.bay.name();
            tracing::warn!(drive = name, ?key, %payload, %error, "scrub found a corrupt shard");
            self.hand_to_healing(drive, store, unsound).await;
        }
        scrubbed.rest
    }

    /// Marks the shard as missing, so that healing rebuilds it. Where the drive or the set cannot do that now, the shard
    /// is deferred and the result is `false`.
    async fn hand_to_healing(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store,
        unsound: CorruptShard,
    ) -> bool {
        let payload = unsound.payload;
        let key = match unsound.is_named {
            true => Ok(Some(unsound.key.clone())),
            false => store.key_that_lists(self.set, &unsound.key, payload).await,
        };
        let handed = match key {
            // No object needs the shard.
            Ok(None) => Ok(()),
            Ok(Some(key)) => match drive.handle(Request::DoubtShard { payload, key }).await {
                Reply::Failed(error) => Err(error.to_string()),
                _ => Ok(()),
            },
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = handed {
            tracing::debug!(drive = self.bay.name(), %payload, error, "corrupt shard not queued for healing yet");
            drive.defer_corrupt_shard(unsound);
            return false;
        }
        if unsound.count == MASSES {
            tracing::error!(
                drive = self.bay.name(),
                shards = unsound.count,
                "the drive repeatedly returns corrupt data: replace it"
            );
        }
        true
    }
}
