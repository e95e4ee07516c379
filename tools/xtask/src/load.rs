//! A load that writes objects and verifies every response.
//!
//! A version's bytes follow from its key and number ([`content`]), so a [`register`] of each key's
//! writes is enough to check the [`requests`]. The chaos phases send them from [`background`] threads,
//! which continue after a failure. The upgrade and the soak use a [`StrictClient`], which allows none.

mod background;
mod content;
pub(crate) mod register;
mod requests;
mod stats;
mod strict;
mod target;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

pub(crate) use self::background::{StopAtEnd, under_load};
pub(crate) use self::requests::{PART_BYTES, describe, outcome_of};
pub(crate) use self::stats::Stats;
pub(crate) use self::strict::StrictClient;
pub(crate) use self::target::Target;
use crate::s3::{Client, Request};
use crate::server::Launch;

pub(crate) const WRITERS: usize = 16;
pub(crate) const READERS: usize = 16;
/// The timeout of a request to a [`Target`].
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits after a failed request, to avoid a busy loop.
pub(crate) fn back_off() {
    thread::sleep(Duration::from_millis(20));
}

/// Creates a bucket, and retries while the server is still opening its drives.
pub(crate) fn make_bucket(launch: &Launch, bucket: &str) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(10);
    let mut client = launch.client(TIMEOUT);
    loop {
        match client.make_bucket(bucket) {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => back_off(),
        }
    }
}

/// The status and body of the response to a request that is expected to be refused.
pub(crate) fn refusal(client: &mut Client, request: &Request<'_>) -> Result<(u16, String)> {
    let answer = client.call(request).map_err(io::Error::from)?;
    Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
}
