//! Takes over MinIO's drives with real processes, over HTTPS and as a user other than root.
//!
//! `BASALT_MINIO_IMAGES` names a directory with drives that MinIO wrote and their `check.py`. The
//! other tests generate their drives. `BASALT_TEST_SEED` repeats the delays before each kill.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

mod cluster;
mod empty_drives;
mod format;
mod generated;
mod images;
mod kes;
mod kes_server;
mod refusals;
mod repaired;
mod status;
mod steps;
mod stored_state;

use std::io::Write;

/// Bypasses the capture of a passing test's output.
fn skip(reason: &str) {
    let _ = writeln!(std::io::stdout(), "SKIPPED: {reason}");
}
