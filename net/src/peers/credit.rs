//! Flow control: limits the bytes of unanswered requests on one channel to a budget, the credit,
//! and queues the requests that exceed it.
//!
//! Background work reads pages of a drive's tables, and each such request reserves space for a full
//! page. These requests have a credit and a queue of their own, so that no protocol step waits for
//! them.

use std::collections::VecDeque;

use basalt_engine::request::Request;

use super::{QueuedBatch, WAITING_MAX};

/// The credit that a batch counts against.
#[derive(Clone, Copy)]
pub(super) enum Account {
    Main,
    Pages,
}

impl Account {
    pub(super) fn of(batch: &QueuedBatch) -> Self {
        let is_page = batch.requests.iter().any(|(_, request)| {
            matches!(
                request,
                Request::Unsettled { .. }
                    | Request::Pending { .. }
                    | Request::Usage { .. }
                    | Request::Relocated { .. }
                    | Request::Orphans { .. }
            )
        });
        if is_page { Self::Pages } else { Self::Main }
    }
}

pub(super) struct Credit {
    /// Indexed by [`Account`].
    windows: [Window; 2],
}

struct Window {
    outstanding_bytes_max: u64,
    outstanding_bytes: u64,
    waiting: VecDeque<QueuedBatch>,
}

impl Window {
    /// Reserves the batch's cost if it fits. A batch larger than the whole credit is sent alone.
    fn reserve(&mut self, cost: u64) -> bool {
        let fits = self.outstanding_bytes == 0
            || self.outstanding_bytes + cost <= self.outstanding_bytes_max;
        if fits {
            self.outstanding_bytes += cost;
        }
        fits
    }
}

impl Credit {
    /// Page requests get an additional credit of half of `granted_bytes`.
    pub(super) fn new(granted_bytes: u64) -> Self {
        let window = |outstanding_bytes_max| Window {
            outstanding_bytes_max,
            outstanding_bytes: 0,
            waiting: VecDeque::new(),
        };
        Self { windows: [granted_bytes, granted_bytes / 2].map(window) }
    }

    /// Returns the batch if it may be sent now. Otherwise it is queued or refused.
    pub(super) fn admit(&mut self, batch: QueuedBatch) -> Option<QueuedBatch> {
        let window = &mut self.windows[Account::of(&batch) as usize];
        if window.waiting.is_empty() && window.reserve(batch.cost()) {
            return Some(batch);
        }
        match window.waiting.len() < WAITING_MAX {
            true => window.waiting.push_back(batch),
            false => batch.refuse("the request queue to its node is full"),
        }
        None
    }

    /// A queued batch that may be sent now.
    pub(super) fn next_admitted(&mut self) -> Option<QueuedBatch> {
        self.windows.iter_mut().find_map(|window| {
            let cost = window.waiting.front()?.cost();
            if window.reserve(cost) { window.waiting.pop_front() } else { None }
        })
    }

    pub(super) fn release(&mut self, account: Account, cost: u64) {
        self.windows[account as usize].outstanding_bytes -= cost;
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<QueuedBatch> {
        self.windows.iter_mut().flat_map(|window| std::mem::take(&mut window.waiting)).collect()
    }
}
