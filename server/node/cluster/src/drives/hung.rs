//! Finds drive paths whose reads hang, so that a start can leave them out.
//!
//! A blocked read cannot be cancelled. Each probe therefore has its own thread, and its path counts as hung until
//! that thread's reads return. Like the threads, that list belongs to the process.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::Duration;

use super::{Drive, DriveRequirements, Fault, State, current_state, is_previous, label};
use crate::takeover::marker::Marker;

/// How long a start waits for a drive after the others have responded.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a cluster node waits while none of its formatted drives responds.
const TIMEOUT_WITHOUT_DRIVE: Duration = Duration::from_secs(30);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

fn probing() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    static PATHS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    PATHS.lock().expect("no thread panics with this lock")
}

pub fn is_hung(path: &Path) -> bool {
    let probing = probing();
    probing.contains(path)
        || is_previous(path) && path.parent().is_some_and(|it| probing.contains(it))
}

pub(super) fn fault() -> Fault {
    Fault::new("its reads hang", "it is opened when they complete. Check dmesg for device errors")
}

/// Whether the start has left this drive out.
pub(super) fn was_hung(drive: &Drive) -> bool {
    drive.state == State::Refused(fault())
}

/// Probes all `paths`, and returns those that respond. A node without peers has nothing to serve until one of them
/// has shown a drive, and waits for that without a timeout. Returns `None` if `must_stop` ends the wait.
pub fn responding(
    paths: &[PathBuf],
    has_peers: bool,
    must_stop: impl Fn() -> bool,
) -> Option<Vec<PathBuf>> {
    let without_drive = if has_peers { TIMEOUT_WITHOUT_DRIVE } else { Duration::MAX };
    responding_within(paths, (TIMEOUT, without_drive), must_stop)
}

pub(super) fn responding_within(
    paths: &[PathBuf],
    (with_drive, without_drive): (Duration, Duration),
    must_stop: impl Fn() -> bool,
) -> Option<Vec<PathBuf>> {
    let (sender, states) = mpsc::channel();
    for path in paths {
        let sender = sender.clone();
        probe(path, move |state| drop(sender.send(state)));
    }
    drop(sender);
    let (mut has_drive, mut waited) = (false, Duration::ZERO);
    while waited <= if has_drive { with_drive } else { without_drive } {
        match states.recv_timeout(STOP_CHECK_INTERVAL) {
            Ok(state) => (has_drive, waited) = (has_drive || state == State::Ours, Duration::ZERO),
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
            Err(mpsc::RecvTimeoutError::Timeout) if must_stop() => return None,
            Err(mpsc::RecvTimeoutError::Timeout) => waited += STOP_CHECK_INTERVAL,
        }
    }
    Some(paths.iter().filter(|path| !is_hung(path)).cloned().collect())
}

/// Reads what a start reads first, unless an earlier probe is still blocked. The start itself reports any errors.
pub(super) fn probe(path: &Path, report: impl FnOnce(State) + Send + 'static) {
    if !probing().insert(path.to_owned()) {
        return;
    }
    let probed = path.to_owned();
    let read = move || {
        let terms = DriveRequirements { accepts_minio: true, ..DriveRequirements::DEFAULT };
        let state = current_state(&probed, terms);
        drop(Marker::read(&probed));
        if state == State::Ours {
            drop(label::read_superblocks(&probed));
        }
        probing().remove(&probed);
        report(state);
    };
    if thread::Builder::new().name("drive-probe".to_owned()).spawn(read).is_err() {
        probing().remove(path);
    }
}
