//! The drive locations of this process that an operator has taken offline. Nothing opens such a location
//! until the operator brings it back or the node restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// For each location, whether its files are closed.
static HELD: Mutex<BTreeMap<PathBuf, bool>> = Mutex::new(BTreeMap::new());

pub(crate) fn hold(path: &Path) {
    all().entry(path.to_owned()).or_default();
}

/// Returns whether the location was held.
pub(crate) fn end_hold(path: &Path) -> bool {
    all().remove(path).is_some()
}

pub(crate) fn is_held(path: &Path) -> bool {
    all().contains_key(path)
}

pub(super) fn note_closed(path: &Path) {
    all().entry(path.to_owned()).and_modify(|is_closed| *is_closed = true);
}

pub(crate) fn is_closed(path: &Path) -> bool {
    all().get(path) == Some(&true)
}

fn all() -> MutexGuard<'static, BTreeMap<PathBuf, bool>> {
    HELD.lock().unwrap_or_else(PoisonError::into_inner)
}
