//! Scrub of the drive in a place, for as long as the core runs. What it finds to be wrong is given to the
//! one mechanism that rebuilds shards: the drive counts it as missing, and its key is settled anew.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::{Drive, Pace, Unsound};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Runtime;
use basalt_engine::units::{Key, PayloadId};
use basalt_net::mailbox::Mailbox;

use super::{Bay, Host};
use crate::object::Store;
use crate::settings::adjustable::rest_for;

/// Between two looks whether there is a drive to scrub, and whether others tell who needs a shard.
const WAIT: Duration = Duration::from_secs(10);
/// So many wrong shards are no accidents: the drive is going.
const MASSES: u64 = 100;

impl<B: Bay, R: Runtime> Host<B, R> {
    /// Verifies what stands here, again and again, as fast as `pace` says; where it says nothing, not at all.
    pub async fn scrub_forever<M: Mailbox>(
        self: Rc<Self>,
        store: Store<M, R>,
        pace: impl Fn() -> Option<Pace>,
    ) {
        loop {
            let drive = self.drive().filter(|drive| self.is_to_be_scrubbed(drive));
            let present = pace();
            let rest = match drive.zip(present) {
                Some((drive, pace)) => self.scrub_step(&drive, &store, pace).await,
                None => WAIT,
            };
            rest_for(&self.runtime, rest, || pace() != present).await;
        }
    }

    /// A damaged drive changes nothing, and is salvaged in the end; a candidate holds nothing.
    fn is_to_be_scrubbed(&self, drive: &Drive<R, B::Storage>) -> bool {
        drive.damaged().is_none() && !self.is_candidate(drive)
    }

    async fn scrub_step<M: Mailbox>(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store<M, R>,
        pace: Pace,
    ) -> Duration {
        let scrubbed = match drive.scrub(pace).await {
            Ok(scrubbed) => scrubbed,
            Err(error) => {
                tracing::debug!(drive = self.bay.name(), %error, "drive is not scrubbed now");
                return WAIT;
            }
        };
        if scrubbed.is_end {
            tracing::info!(drive = self.bay.name(), "every shard of the drive was verified");
        }
        if let Some(unsound) = scrubbed.unsound {
            self.have_mended(drive, store, unsound).await;
        }
        scrubbed.rest
    }

    async fn have_mended<M: Mailbox>(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store<M, R>,
        unsound: Unsound,
    ) {
        let Unsound { payload, key, is_named, error, count } = unsound;
        tracing::warn!(drive = self.bay.name(), %payload, %error, "scrub found a shard that is wrong");
        if count == MASSES {
            tracing::error!(
                drive = self.bay.name(),
                shards = count,
                "the drive gives back other bytes than it was given, again and again: replace it"
            );
        }
        let key = match is_named {
            true => Some(key),
            false => self.key_that_lists(drive, store, &key, payload).await,
        };
        let Some(key) = key else { return };
        let doubt = || Request::DoubtShard { payload, key: key.clone() };
        // The scrub does not come past again for long: it waits until the drive has taken note.
        while let Reply::Failed(error) = drive.handle(doubt()).await {
            if !self.is_in_use(drive) {
                return;
            }
            tracing::debug!(drive = self.bay.name(), %payload, %error, "not given to repair yet");
            self.runtime.sleep(WAIT).await;
        }
    }

    /// Whether the drive still stands here and works.
    fn is_in_use(&self, drive: &Rc<Drive<R, B::Storage>>) -> bool {
        drive.fenced().is_none() && self.drive().is_some_and(|here| Rc::ptr_eq(&here, drive))
    }

    /// The key whose manifest lists the shard; `None` where nobody needs it. As long as the set cannot say,
    /// the scrub waits: it would not come past again for long.
    async fn key_that_lists<M: Mailbox>(
        &self,
        drive: &Rc<Drive<R, B::Storage>>,
        store: &Store<M, R>,
        staged: &Key,
        payload: PayloadId,
    ) -> Option<Key> {
        while self.is_in_use(drive) {
            match store.key_that_lists(self.set, staged, payload).await {
                Ok(key) => return key,
                Err(error) => {
                    tracing::debug!(%payload, %error, "nobody can say yet who needs a shard");
                    self.runtime.sleep(WAIT).await;
                }
            }
        }
        None
    }
}
