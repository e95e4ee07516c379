//! The drive locations of this process that an operator has taken offline. Nothing opens such a location
//! until the operator brings it back or the node restarts.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use basalt_engine::abort_guard::AbortGuard;

/// For each location, whether its files are closed.
static HELD: Mutex<BTreeMap<PathBuf, bool>> = Mutex::new(BTreeMap::new());

/// The locations for which a command is checking whether they may go offline, once for each command.
static CHECKED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Counts the location as [`leaving`] until the result is dropped.
pub(crate) fn announce(path: &Path) -> impl Sized {
    lock(&CHECKED).push(path.to_owned());
    AbortGuard::new(move || {
        let mut checked = lock(&CHECKED);
        let at = checked.iter().position(|it| it == path).expect("it was announced");
        checked.swap_remove(at);
    })
}

/// The locations that are held, or may be in a moment.
pub(crate) fn leaving() -> Vec<PathBuf> {
    // In this order, because a location is held before its announcement ends.
    let mut leaving = lock(&CHECKED).clone();
    leaving.extend(all().keys().cloned());
    leaving
}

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
    lock(&HELD)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
