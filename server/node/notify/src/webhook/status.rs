//! Tracks failing webhook targets, so that a lasting failure is logged once per node although each
//! core detects it separately.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The failures that were logged and have not ended.
static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn reported() -> MutexGuard<'static, BTreeSet<String>> {
    REPORTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this node knows of no current failure of the named target.
pub fn is_online(target: &str) -> bool {
    !reported().contains(target)
}

/// The failure state of one endpoint or queue directory, on one core.
pub(super) struct FailureState {
    of: String,
    is_there: Cell<bool>,
}

impl FailureState {
    pub(super) fn new(of: String) -> Self {
        Self { of, is_there: Cell::new(false) }
    }

    pub(super) fn begins(&self, what: &str) {
        if !self.is_there.replace(true) && reported().insert(self.of.clone()) {
            tracing::warn!("{}: {what}", self.of);
        }
    }

    pub(super) fn ends(&self, what: &str) {
        if self.is_there.replace(false) && reported().remove(&self.of) {
            tracing::info!("{}: {what}", self.of);
        }
    }
}

impl Drop for FailureState {
    fn drop(&mut self) {
        if self.is_there.get() {
            reported().remove(&self.of);
        }
    }
}
