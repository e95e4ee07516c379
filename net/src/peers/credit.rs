//! Flow control: limits the bytes of unanswered requests on one channel to a budget, the credit,
//! and queues the requests that exceed it.
//!
//! Each drive has its own queue, and may hold only as much of the credit as is still free. One hung
//! drive therefore leaves enough for any request to another drive of its node. Only requests that
//! are larger than a third of the credit can exceed it, three at a time.
//!
//! Background work reads pages of a drive's tables, and each such request reserves space for a full
//! page. These requests have a credit of their own, so that no protocol step waits for them.

use std::collections::{BTreeMap, VecDeque};

use basalt_engine::request::Request;
use basalt_engine::units::{DriveIndex, SetIndex};

use super::{QueuedBatch, WAITING_MAX, cost};

type Drive = (SetIndex, DriveIndex);

/// What one request holds until it is answered.
#[derive(Clone, Copy)]
pub(super) struct Charge {
    is_page: bool,
    bytes: u64,
}

impl Charge {
    pub(super) fn of(request: &Request) -> Self {
        let is_page = matches!(
            request,
            Request::Unsettled { .. }
                | Request::Pending { .. }
                | Request::Usage { .. }
                | Request::Relocated { .. }
                | Request::Orphans { .. }
        );
        Self { is_page, bytes: cost(request) }
    }
}

pub(super) struct Credit {
    /// Indexed by [`Charge::is_page`].
    windows: Box<[Window; 2]>,
}

impl Credit {
    /// Page requests get an additional credit of half of `granted_bytes`.
    pub(super) fn new(granted_bytes: u64) -> Self {
        Self { windows: Box::new([granted_bytes, granted_bytes / 2].map(Window::new)) }
    }

    /// Returns the requests that may be sent now. The others are queued or refused.
    pub(super) fn admit(&mut self, mut batch: QueuedBatch) -> Option<QueuedBatch> {
        let (set, mut at) = (batch.set, 0);
        while let Some((position, request)) = batch.requests.get(at) {
            let (drive, charge) = ((set, *position), Charge::of(request));
            let window = &mut self.windows[usize::from(charge.is_page)];
            if window.may_overtake(drive) && window.reserve(drive, charge.bytes) {
                at += 1;
            } else {
                let (requests, answers) = (vec![batch.requests.remove(at)], batch.answers.clone());
                window.enqueue(drive, QueuedBatch { set, requests, answers });
            }
        }
        (at > 0).then_some(batch)
    }

    /// A queued request that may be sent now.
    pub(super) fn next_admitted(&mut self) -> Option<QueuedBatch> {
        self.windows.iter_mut().find_map(Window::next_admitted)
    }

    pub(super) fn release(&mut self, drive: Drive, charge: Charge) {
        let window = &mut self.windows[usize::from(charge.is_page)];
        let bytes = charge.bytes.min(window.charge_max);
        window.free_bytes += bytes;
        window.share(drive).held_bytes -= bytes;
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<QueuedBatch> {
        self.windows.iter_mut().for_each(|window| window.heads.clear());
        let shares = self.windows.iter_mut().flat_map(|window| window.shares.values_mut());
        let mut waiting = Vec::from_iter(shares.flat_map(|share| share.waiting.drain(..)));
        waiting.sort_by_key(|(arrival, _)| *arrival);
        waiting.into_iter().map(|(_, request)| request).collect()
    }
}

#[derive(Default)]
struct Window {
    free_bytes: u64,
    /// A larger request counts as this size, so that it fits beside what a hung drive holds.
    charge_max: u64,
    shares: BTreeMap<Drive, Share>,
    /// The drives with queued requests, by the arrival number of their oldest one.
    heads: BTreeMap<u64, Drive>,
    arrivals: u64,
}

#[derive(Default)]
struct Share {
    held_bytes: u64,
    /// Single requests with their arrival numbers.
    waiting: VecDeque<(u64, QueuedBatch)>,
}

impl Window {
    fn new(bytes: u64) -> Self {
        Self { free_bytes: bytes, charge_max: bytes / 3, ..Self::default() }
    }

    fn share(&mut self, drive: Drive) -> &mut Share {
        self.shares.entry(drive).or_default()
    }

    /// No later request passes that of an idle drive, or small requests could starve a large one.
    fn is_idle(&self, drive: Drive) -> bool {
        self.shares[&drive].held_bytes == 0
    }

    fn may_overtake(&self, drive: Drive) -> bool {
        self.heads.values().all(|waiting| *waiting != drive && !self.is_idle(*waiting))
    }

    fn reserve(&mut self, drive: Drive, bytes: u64) -> bool {
        let (bytes, share) = (bytes.min(self.charge_max), self.shares.entry(drive).or_default());
        let fits = share.held_bytes + bytes <= self.free_bytes;
        if fits {
            share.held_bytes += bytes;
            self.free_bytes -= bytes;
        }
        fits
    }

    fn enqueue(&mut self, drive: Drive, request: QueuedBatch) {
        let waiting = &mut self.shares.entry(drive).or_default().waiting;
        if waiting.len() == WAITING_MAX {
            return request.refuse("the request queue to its node is full");
        }
        self.arrivals += 1;
        self.heads.extend(waiting.is_empty().then_some((self.arrivals, drive)));
        waiting.push_back((self.arrivals, request));
    }

    fn next_admitted(&mut self) -> Option<QueuedBatch> {
        let mut from = 0;
        loop {
            let (&arrival, &drive) = self.heads.range(from..).next()?;
            if self.reserve(drive, self.shares[&drive].waiting[0].1.cost()) {
                let waiting = &mut self.shares.get_mut(&drive)?.waiting;
                self.heads.remove(&arrival);
                self.heads.extend(waiting.get(1).map(|(next, _)| (*next, drive)));
                return waiting.pop_front().map(|(_, request)| request);
            }
            if self.is_idle(drive) {
                return None;
            }
            from = arrival + 1;
        }
    }
}
