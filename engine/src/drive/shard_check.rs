//! Verifies the shards of a drive that may have lost some while it was closed, in the background,
//! and hands the corrupt ones to healing. The drive was [truncated](super::truncation), or is a
//! [torn copy](super::torn_copy).
//!
//! Corrupt shards are marked only in memory. The superblock therefore keeps the reason for the check
//! until all of them are healed or deleted, and every start until then repeats it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::torn_copy::LastStop;
use super::verify::verify_payload;
use super::{CorruptShard, Drive, State, torn_copy};
use crate::error::{Class, Result};
use crate::index::rows::{payload_of, segment_name};
use crate::seam::{Runtime, Storage};
use crate::tree::Table;
use crate::tree::scan::Scan;
use crate::units::{BlockIndex, PayloadId};

/// The number of payloads that are looked up per batch.
const PAYLOADS_AT_ONCE: usize = 256;
/// Pause after a segment could not be checked.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct ShardCheck {
    is_checked: Cell<bool>,
    was_torn: Cell<bool>,
    is_comparing: Cell<bool>,
    is_live_copy: Cell<bool>,
    /// Whether the drive is a live copy, and its set is not yet confirmed to have lost nothing.
    awaits_verdict: Cell<bool>,
    /// Corrupt shards that may not be healed yet.
    corrupt: RefCell<Vec<PayloadId>>,
    /// Corrupt shards that no local record references. They are reported as scrub results, and the
    /// scrub's caller finds the multipart object that lists them.
    parts: RefCell<VecDeque<CorruptShard>>,
}

impl ShardCheck {
    /// Starts the check, if the superblock records a truncation or the drive may be torn.
    pub(super) fn start(drive: &Rc<Drive<impl Runtime, impl Storage>>, stop: LastStop) {
        let is_lone = drive.map().drive_count() == 1;
        let may_be_torn = stop == LastStop::Copied || (stop == LastStop::Abrupt && is_lone);
        drive.shard_check.is_live_copy.set(stop == LastStop::Copied);
        drive.shard_check.awaits_verdict.set(stop == LastStop::Copied);
        let truncated_at = drive.state.borrow().superblock.files.truncated_at;
        let all = drive.state.borrow().live_segments_from(BlockIndex(0));
        let cut = truncated_at.map(|at| drive.state.borrow().live_segments_from(at));
        if cut.is_none() && (all.is_empty() || !may_be_torn) {
            return drive.shard_check.is_checked.set(true);
        }
        // No other drive can heal what a partial copy of a lone drive lacks.
        let is_partial = is_lone && cut.as_ref().is_some_and(|cut| !cut.is_empty());
        drive.shard_check.was_torn.set(is_partial);
        drive.shard_check.is_comparing.set(may_be_torn);
        let weak = Rc::downgrade(drive);
        drive.spawn_contained(async move {
            let is_torn = match may_be_torn {
                true => torn_copy::is_torn(&weak, &all, truncated_at).await,
                false => Some(false),
            };
            let Some(is_torn) = is_torn else { return };
            if let Some(drive) = weak.upgrade() {
                drive.shard_check.was_torn.set(is_torn || is_partial);
                drive.shard_check.is_comparing.set(false);
            }
            let suspect = if is_torn { Some(all) } else { cut };
            let is_needed = suspect.is_some();
            if let Some(segments) = suspect {
                Self::check_segments(&weak, segments.into()).await;
            }
            let Some(drive) = in_use(&weak) else { return };
            drive.shard_check.is_checked.set(true);
            let state = drive.state.borrow();
            let (set, position) = (state.superblock.set.0, state.superblock.position);
            let shards = drive.shard_check.corrupt.borrow().len();
            if is_torn {
                tracing::error!(
                    set,
                    position,
                    shards,
                    "the torn drive was checked: the objects of its lost shards cannot be read, unless other \
                     drives can heal them"
                );
            } else if is_needed {
                tracing::info!(
                    set,
                    position,
                    shards,
                    "truncated drive was checked: its lost shards are queued for healing"
                );
            }
        });
    }

    async fn check_segments(
        drive: &Weak<Drive<impl Runtime, impl Storage>>,
        mut segments: VecDeque<u32>,
    ) {
        if let Some(drive) = in_use(drive)
            && let Err(error) = drive.verify_index().await
        {
            tracing::warn!(%error, "the index of a truncated or torn drive cannot be read completely");
        }
        while let Some(segment) = segments.pop_front() {
            let Some(drive) = in_use(drive) else { return };
            let (runtime, began) = (drive.runtime.clone(), drive.runtime.now());
            let pause = match drive.shard_check.check_segment(&drive, segment).await {
                // Pause as long as the check took, so that clients get at least half of the drive's
                // time.
                Ok(()) => runtime.now().since(began),
                Err(error) => {
                    tracing::warn!(segment, %error, "a segment of a truncated or torn drive is checked later");
                    segments.push_back(segment);
                    RETRY
                }
            };
            drop(drive);
            runtime.sleep(pause).await;
        }
    }

    async fn check_segment(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        segment: u32,
    ) -> Result<()> {
        let name = segment_name(segment);
        let mut places = Scan::of(&[Table::Places], &name).within(&name).skipping_deleted();
        while let payloads = drive.reader().next(&mut places, PAYLOADS_AT_ONCE, payload_of).await?
            && !payloads.is_empty()
        {
            for payload in payloads {
                self.check_shard(drive, payload).await?;
            }
        }
        Ok(())
    }

    async fn check_shard(
        &self,
        drive: &Rc<Drive<impl Runtime, impl Storage>>,
        payload: PayloadId,
    ) -> Result<()> {
        drive.check_writable()?;
        drive.load_payload_row(payload).await?;
        let Some(held) = drive.state.borrow().index.sound(payload).cloned() else { return Ok(()) };
        let error = match verify_payload(&*drive.storage, payload, &held.place).await {
            Err(error) if error.class() == Class::Drive => error,
            other => return other.map(drop),
        };
        drive.load_payload_row(payload).await?;
        let key = held.origin.key;
        {
            let index = &drive.state.borrow().index;
            // If the shard was freed or moved meanwhile, the read was of an outdated location.
            if index.sound(payload).is_none_or(|now| now.place != held.place) {
                return Ok(());
            }
            self.corrupt.borrow_mut().push(payload);
            if !index.is_named(payload) {
                let count = self.corrupt.borrow().len() as u64;
                let part = CorruptShard { payload, key, is_named: false, error, count };
                self.parts.borrow_mut().push_back(part);
                return Ok(());
            }
        }
        drive.mark_shard_corrupt(payload, key).await.map(drop)
    }

    /// The next lost shard that no local record references, for the scrub to report.
    pub(super) fn next_part(&self) -> Option<CorruptShard> {
        self.parts.borrow_mut().pop_front()
    }

    pub(super) fn is_live_copy(&self) -> bool {
        self.is_live_copy.get()
    }

    pub(super) fn awaits_verdict(&self) -> bool {
        self.awaits_verdict.get()
    }

    pub(super) fn accept_copy(&self) {
        self.awaits_verdict.set(false);
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.is_comparing.get()
    }

    pub(super) fn is_torn(&self, state: &State) -> bool {
        self.was_torn.get() && !self.is_resolved(state)
    }

    /// Whether the check has ended or was not needed, and every shard that it found is healed or deleted.
    pub(super) fn is_resolved(&self, state: &State) -> bool {
        if !self.is_checked.get() || !self.parts.borrow().is_empty() {
            return false;
        }
        let mut corrupt = self.corrupt.borrow_mut();
        while corrupt.pop_if(|payload| !state.index.is_marked_corrupt(*payload)).is_some() {}
        corrupt.is_empty()
    }
}

/// The drive, unless it was closed or is damaged.
pub(super) fn in_use<R: Runtime, S: Storage>(drive: &Weak<Drive<R, S>>) -> Option<Rc<Drive<R, S>>> {
    drive.upgrade().filter(|drive| drive.check_writable().is_ok())
}

impl State {
    /// The numbers of the segments that hold data and end after block `at`.
    fn live_segments_from(&self, at: BlockIndex) -> Vec<u32> {
        let (length, segments) = (self.segments.segment_length(), (0..).zip(self.segments.each()));
        let live = segments.filter(|(_, (start, _, live))| *live > 0 && start.plus(length) > at);
        live.map(|(number, _)| number).collect()
    }
}
