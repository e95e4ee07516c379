//! An open handle on a simulated disk, implementing [`Storage`].
//!
//! An operation is submitted when called, unless its task group is stopped, and takes effect after
//! a random delay, so completions are reordered. Dropping its future has no effect. `medium`
//! defines the result of concurrent reads and writes of a block.

use std::future::{Future, pending};
use std::ops::Range;
use std::time::Duration;

use futures_channel::oneshot;

use super::disk::{SimDisk, State};
use super::faults::{Bandwidth, Latency};
use super::image::contents;
use super::medium::Write;
use super::runtime::SimRuntime;
use crate::buffer::{Buffer, SharedBuffer};
use crate::checksum::crc64;
use crate::error::Result;
use crate::format::Extent;
use crate::seam::{Clock, Geometry, Storage, WriteSync};
use crate::units::{BlockCount, BlockIndex};

/// Ends with the next opening of the disk, with a power cut, or when the device is exchanged.
pub struct SimStorage {
    disk: SimDisk,
    runtime: SimRuntime,
    opening: u64,
}

impl SimStorage {
    pub(super) fn new(disk: SimDisk, runtime: SimRuntime, opening: u64) -> Self {
        Self { disk, runtime, opening }
    }

    /// Ends an operation after `delay`. `end` learns whether the device is still there, and does
    /// to it what the operation does. Runs whether or not the future is still awaited.
    fn operation<T: 'static>(
        &self,
        delay: Duration,
        end: impl FnOnce(&mut State, Result<()>) -> T + 'static,
    ) -> impl Future<Output = T> {
        let (sender, receiver) = oneshot::channel();
        let opening = self.opening;
        let end = move |disk: &SimDisk| {
            let output = {
                let state = &mut *disk.state.borrow_mut();
                let presence = state.presence(opening);
                end(state, presence)
            };
            // Nobody may be waiting any more.
            let _ = sender.send(output);
        };
        if self.runtime.is_alive() {
            let (disk, runtime) = (self.disk.clone(), self.runtime.clone());
            self.runtime.schedule(delay, move || disk.due(runtime, opening, Box::new(end)));
        }
        async move {
            match receiver.await {
                Ok(output) => output,
                // The power is off, or the process is dead.
                Err(oneshot::Canceled) => pending().await,
            }
        }
    }

    fn delay(&self, range: impl FnOnce(&Latency) -> Range<Duration>) -> Duration {
        self.disk.state.borrow_mut().delay(range)
    }

    fn transfer(&self, length: BlockCount, rate: fn(Bandwidth) -> u64) -> Duration {
        self.disk.state.borrow().transfer(length, rate, self.runtime.now())
    }
}

impl Storage for SimStorage {
    fn geometry(&self) -> Geometry {
        let state = self.disk.state.borrow();
        Geometry {
            length: BlockCount(state.medium.length()),
            length_max: BlockCount(state.length_max),
            unreserved: BlockCount(state.medium.length() - state.taken()),
            discards: state.discards,
        }
    }

    fn first_file_max(&self) -> BlockCount {
        BlockCount(self.disk.state.borrow().first_file_max)
    }

    fn read(
        &self,
        at: BlockIndex,
        mut buffer: Buffer,
    ) -> impl Future<Output = (Buffer, Result<()>)> {
        let delay = self.delay(|latency| latency.read.clone())
            + self.transfer(buffer.length_blocks(), |bandwidth| bandwidth.read);
        let runtime = self.runtime.clone();
        self.operation(delay, move |state, presence| {
            let outcome = presence.and_then(|()| state.end_read(at, &mut buffer));
            // The bytes follow from the writes, which are hashed, and from the seed.
            runtime.note(at.0 ^ u64::from(outcome.is_ok()));
            (buffer, outcome)
        })
    }

    fn write(
        &self,
        at: BlockIndex,
        buffer: impl Into<SharedBuffer>,
        sync: WriteSync,
    ) -> impl Future<Output = Result<()>> {
        let buffer = buffer.into();
        let blocks = at.0..at.0 + buffer.length_blocks().0;
        let is_durable = sync == WriteSync::Durable;
        let mut delay = self.delay(|latency| latency.write.clone())
            + self.transfer(buffer.length_blocks(), |bandwidth| bandwidth.write);
        if is_durable {
            delay += self.delay(|latency| latency.flush.clone());
        }
        let write = Write { at: at.0, blocks: contents(&buffer), is_durable };
        self.runtime.note(at.0 ^ crc64(&buffer));
        let id = match self.runtime.is_alive() {
            true => self.disk.state.borrow_mut().submit_write(self.opening, write),
            false => None,
        };
        self.operation(delay, move |state, presence| match presence {
            Ok(()) => state.end_write(id.expect("an opening that ended stays so"), blocks),
            Err(error) => {
                id.into_iter().for_each(|id| state.abandon_write(id));
                Err(error)
            }
        })
    }

    fn flush(&self) -> impl Future<Output = Result<()>> {
        let delay = self.delay(|latency| latency.flush.clone());
        let covers = self.disk.state.borrow().medium.completed();
        self.operation(delay, move |state, presence| {
            presence.and_then(|()| state.end_flush(covers))
        })
    }

    fn grow(&self, length: BlockCount) -> impl Future<Output = Result<()>> {
        let delay = self.delay(|latency| latency.flush.clone());
        if self.runtime.is_alive() {
            self.disk.state.borrow_mut().submit_grow(self.opening, length.0);
        }
        self.operation(delay, move |state, presence| {
            presence.and_then(|()| state.end_grow(length.0))
        })
    }

    /// A write of zeros into the cache: a power cut may leave any part of what was there.
    fn discard(&self, at: BlockIndex, length: BlockCount) -> impl Future<Output = Result<()>> {
        let delay = self.delay(|latency| latency.flush.clone());
        let write =
            Write { at: at.0, blocks: (0..length.0).map(|_| None).collect(), is_durable: false };
        self.runtime.note(at.0 ^ length.0);
        let id = match self.runtime.is_alive() && (self.geometry().discards || self.is_sparse()) {
            true => self.disk.state.borrow_mut().submit_write(self.opening, write),
            false => None,
        };
        self.operation(delay, move |state, presence| {
            let Some(id) = id else { return presence };
            presence.inspect_err(|_| state.abandon_write(id))?;
            state.unreserved.iter_mut().for_each(|all| all.extend(at.0..at.0 + length.0));
            state.end_discard(id, at)
        })
    }

    fn is_sparse(&self) -> bool {
        self.disk.state.borrow().unreserved.is_some()
    }

    fn unreserve(&self, range: Extent) -> impl Future<Output = Result<()>> {
        self.discard(range.start, range.length)
    }

    fn reserve(&self, range: Extent) -> impl Future<Output = Result<()>> {
        let delay = self.delay(|latency| latency.flush.clone());
        self.operation(delay, move |state, presence| {
            presence.and_then(|()| state.reserve(range.start.0..range.end().0))
        })
    }

    fn unreserved(&self) -> impl Future<Output = Result<Vec<Extent>>> {
        let delay = self.delay(|latency| latency.read.clone());
        let block = |at: &u64| Extent { start: BlockIndex(*at), length: BlockCount(1) };
        self.operation(delay, move |state, presence| {
            presence.map(|()| state.unreserved.iter().flatten().map(block).collect())
        })
    }

    fn twin_blocks(&self) -> Option<BlockCount> {
        self.disk.state.borrow().twin_taken().map(BlockCount)
    }

    fn probe(&self) -> impl Future<Output = Result<()>> {
        let delay = self.delay(|latency| latency.read.clone());
        self.operation(delay, |_, presence| presence)
    }

    fn free(&self) -> impl Future<Output = Result<BlockCount>> {
        let delay = self.delay(|latency| latency.read.clone());
        self.operation(delay, |state, presence| presence.map(|()| BlockCount(state.free())))
    }
}
