//! Decides when a core may use a key that a key service has unwrapped, and when it asks again.
//!
//! Invariant: no key is used later than the cache time after the start of the call that returned
//! it. A key in use is refreshed from half that time on, so requests under load never wait.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_sets::error::{Error, Result};
use basalt_sets::wrapping::KEY_BYTES;
use futures_util::future::{LocalBoxFuture, Shared};

use super::wrapped::KekName;

/// Failures in a row that are retried at once, and the pause between later attempts.
const QUICK_ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const FAILURE_REMEMBERED: Duration = Duration::from_secs(30);

/// A load that all waiting requests share.
pub(super) type Load = Shared<LocalBoxFuture<'static, Result<[u8; KEY_BYTES]>>>;

/// Only a write may create a key that does not exist yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Purpose {
    Read,
    Write,
}

pub(super) enum Lookup {
    Cached([u8; KEY_BYTES]),
    /// With the previous load's error, if that failed.
    Loading(Load, Option<Error>),
    Failed(Error),
}

#[derive(Default)]
struct Attempts {
    running: Option<Load>,
    failure: Option<(Error, Moment)>,
    failures: u32,
}

#[derive(Default)]
pub(super) struct KekCache {
    keys: BTreeMap<KekName, ([u8; KEY_BYTES], Moment)>,
    attempts: BTreeMap<(KekName, Purpose), Attempts>,
}

impl KekCache {
    /// Calls `start` if a load is due.
    pub(super) fn look_up(
        &mut self,
        (name, purpose): (&KekName, Purpose),
        (now, cache_time): (Moment, Duration),
        start: impl FnOnce() -> Load,
    ) -> Lookup {
        let cached = self.keys.get(name).map(|(key, asked)| (*key, now.since(*asked)));
        let cached = cached.filter(|(_, age)| *age < cache_time);
        if let Some((key, age)) = cached
            && age < cache_time / 2
        {
            return Lookup::Cached(key);
        }
        let attempts = self.attempts.entry((name.clone(), purpose)).or_default();
        attempts.failure.take_if(|(_, at)| now.since(*at) >= FAILURE_REMEMBERED);
        let is_paused = attempts.failures >= QUICK_ATTEMPTS
            && attempts.failure.as_ref().is_some_and(|(_, at)| now.since(*at) < RETRY_PAUSE);
        if attempts.running.is_none() && !is_paused {
            attempts.running = Some(start());
        }
        let error = attempts.failure.as_ref().map(|(error, _)| error.clone());
        match (cached, attempts.running.clone()) {
            (Some((key, _)), _) => Lookup::Cached(key),
            (None, Some(load)) => Lookup::Loading(load, error),
            (None, None) => Lookup::Failed(error.expect("only a failure pauses the loads")),
        }
    }

    pub(super) fn finish(
        &mut self,
        (name, purpose): (KekName, Purpose),
        result: &Result<[u8; KEY_BYTES]>,
        (began, now): (Moment, Moment),
    ) {
        match result {
            Ok(key) => {
                self.attempts.remove(&(name.clone(), purpose));
                self.keys.insert(name, (*key, began));
            }
            Err(error) => {
                let attempts = self.attempts.entry((name, purpose)).or_default();
                let failures = attempts.failures.saturating_add(1);
                *attempts =
                    Attempts { running: None, failure: Some((error.clone(), now)), failures };
            }
        }
    }

    /// Drops expired keys and old failures. Returns whether anything is left.
    pub(super) fn expire(&mut self, now: Moment, cache_time: Duration) -> bool {
        self.keys.retain(|_, (_, asked)| now.since(*asked) < cache_time);
        self.attempts.retain(|_, attempts| {
            let is_recent = |(_, at): &(Error, Moment)| now.since(*at) < FAILURE_REMEMBERED;
            attempts.running.is_some() || attempts.failure.as_ref().is_some_and(is_recent)
        });
        !(self.keys.is_empty() && self.attempts.is_empty())
    }
}
