//! Keeps two copies of the system keys' small payloads on a drive without peers. They hold bucket
//! settings and policies, on which other objects depend.
//!
//! A payload is packed twice when it is written. A read or the scrub queues one that has a single
//! intact copy, and this job packs it again in another place.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use super::job::Job;
use super::segment_drain::{PayloadCopy, switch_place};
use super::segment_writer::{Packing, SegmentWriter};
use super::{Drive, State};
use crate::error::Result;
use crate::format::StoredLocation;
use crate::index::Index;
use crate::seam::{Runtime, Storage};
use crate::segment::Stream;
use crate::tree::scan::{Scan, Step};
use crate::tree::{Row, Table};
use crate::units::{Keyspace, PayloadId};

pub(super) struct MirrorWriter<R> {
    job: Rc<Job<R>>,
    /// A payload stays here while it is written, so that reading it queues nothing new.
    queued: RefCell<BTreeSet<PayloadId>>,
}

impl<R: Runtime> MirrorWriter<R> {
    pub(super) fn new(job: Rc<Job<R>>) -> Self {
        Self { job, queued: RefCell::default() }
    }

    pub(super) fn queue(&self, drive: &Rc<Drive<R, impl Storage>>, payload: PayloadId) {
        if drive.check_writable().is_ok() {
            self.queued.borrow_mut().insert(payload);
            self.job.start(drive, async |drive| drive.mirror_writer.write_queued(drive).await);
        }
    }

    /// Mirrors the payloads that an earlier release wrote. The scrub finishes an interrupted run.
    pub(super) fn mirror_all(&self, drive: &Rc<Drive<R, impl Storage>>) {
        self.job.start(drive, async |drive| {
            let prefix = [Keyspace::System as u8];
            let mut keys = Scan::of(&[Table::Keys], &prefix).within(&prefix).lenient();
            let mut payloads = Vec::new();
            let mut visit = |index: &Index, row: Row<'_>| {
                let found = index.state_in(row)?.filter(|(key, _)| index.mirrors_payloads_of(key));
                payloads.extend(found.iter().flat_map(|(_, state)| index.named_by(state)));
                Ok(Step::Next)
            };
            drive.reader().walk(&mut keys, &mut visit).await?;
            for payload in payloads {
                drive.check_writable()?;
                // The read queues the payload if it needs a second copy.
                if let Err(error) = drive.read_small(payload).await {
                    tracing::debug!(%payload, %error, "a system payload was not mirrored");
                }
            }
            drive.mirror_writer.write_queued(drive).await
        });
    }

    async fn write_queued(&self, drive: &Rc<Drive<R, impl Storage>>) -> Result<()> {
        while let Some(payload) = { self.queued.borrow().first().copied() } {
            drive.check_writable()?;
            if let Err(error) = Self::write(drive, payload).await {
                tracing::debug!(%payload, %error, "a system payload was not mirrored");
            }
            self.queued.borrow_mut().remove(&payload);
        }
        Ok(())
    }

    async fn write(drive: &Rc<Drive<R, impl Storage>>, payload: PayloadId) -> Result<()> {
        drive.load_payload_row(payload).await?;
        let stored = drive.state.borrow().stored(payload);
        let Some(token @ StoredLocation::Packed { is_mirrored: was_mirrored, .. }) = stored else {
            return Ok(());
        };
        let shard = drive.read_verified(payload).await?;
        let writer = SegmentWriter::new(drive, Stream::Packed).leaving(State::room_to_grow);
        let written =
            writer.write_packs(vec![Packing { payload, token, shard, is_mirrored: true }]);
        let (_, from, to) = written.await?.pop().expect("one shard was written");
        drive.flush().await?;
        switch_place(drive, PayloadCopy { payload, from, to }).await?;
        if was_mirrored {
            tracing::warn!(%payload, "one copy of a setting was corrupt, and both were written again. Check the health of the device");
        }
        Ok(())
    }
}

impl State {
    /// Whether a stored payload is one to mirror. Its row must be cached.
    pub(super) fn wants_mirror(&self, payload: PayloadId) -> bool {
        self.index.has_mirrors()
            && self
                .index
                .held(payload)
                .is_some_and(|it| self.index.mirrors_payloads_of(&it.origin.key))
    }
}
