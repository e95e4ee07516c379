//! Distinguishes a tier outage from the failure of a single object. A lifecycle pass or sweep skips
//! an offline tier until its next scan, but continues after a single failure.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::TierRequest;
use crate::error::Error;
use crate::payload::PayloadIo;

/// A tier that fails so many items in a row counts as down, even if it passes its check.
const FAILURES_MAX: u32 = 64;

/// What one walk has seen of each tier.
#[derive(Default)]
pub struct Outages(RefCell<BTreeMap<String, TierObservations>>);

#[derive(Default)]
struct TierObservations {
    failures_in_a_row: u32,
    is_down: bool,
}

impl Outages {
    fn with<T>(&self, tier: &str, with: impl FnOnce(&mut TierObservations) -> T) -> T {
        with(self.0.borrow_mut().entry(tier.to_owned()).or_default())
    }

    pub fn is_down(&self, tier: &str) -> bool {
        self.with(tier, |seen| seen.is_down)
    }

    /// Returns whether that is news.
    pub fn note_down(&self, tier: &str) -> bool {
        self.with(tier, |seen| !std::mem::replace(&mut seen.is_down, true))
    }

    pub fn note_success(&self, tier: &str) {
        self.with(tier, |seen| seen.failures_in_a_row = 0);
    }

    /// Whether `error` comes from a tier that works otherwise.
    pub async fn is_of_one_item(&self, payload_io: &PayloadIo, error: &Error) -> bool {
        let Error::Tier { tier, .. } = error else { return false };
        let may_work = self.with(tier, |seen| {
            seen.failures_in_a_row += 1;
            !seen.is_down && seen.failures_in_a_row < FAILURES_MAX
        });
        may_work && payload_io.request_tier(tier, TierRequest::Check).await.is_ok()
    }
}
