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

use anyhow::{Result, ensure};

pub(crate) use self::background::{StopAtEnd, under_load};
pub(crate) use self::requests::{PART_BYTES, Upload, describe, outcome_of};
pub(crate) use self::stats::{Kind, Stats};
pub(crate) use self::strict::StrictClient;
pub(crate) use self::target::Target;
use crate::s3::Request;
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
    while let Err(error) = client.make_bucket(bucket) {
        ensure!(Instant::now() <= deadline, error);
        back_off();
    }
    Ok(())
}

/// Checks that a PUT gets a 503 that names the erasure set, and returns its body in lower case.
pub(crate) fn refused_put(target: &Target<'_>, node: usize) -> Result<String> {
    let put = Request::new("PUT", target.bucket, "refused").body(b"x");
    let answer = target.connect(node).client.call(&put).map_err(io::Error::from)?;
    let text = String::from_utf8_lossy(&answer.body).to_lowercase();
    ensure!(answer.status == 503, "a PUT was answered {}: {text}", answer.status);
    ensure!(text.contains("set 1"), "the text does not name the set: {text}");
    Ok(text)
}
