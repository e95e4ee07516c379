//! Read-only access to `/sys` and `/proc`, or to a copy of them.

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Paths are relative to a root directory, which only tests change.
pub struct SystemFiles {
    pub(crate) root: PathBuf,
}

impl SystemFiles {
    pub fn of_this_machine() -> Self {
        Self { root: "/".into() }
    }

    /// The trimmed content of a file; empty if it cannot be read.
    pub(crate) fn text(&self, path: impl AsRef<Path>) -> String {
        let bytes = fs::read(self.root.join(path)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).trim().to_owned()
    }

    pub(crate) fn number<T: FromStr>(&self, path: impl AsRef<Path>) -> Option<T> {
        self.text(path).parse().ok()
    }

    /// The sorted names in a directory.
    pub(crate) fn names(&self, path: impl AsRef<Path>) -> Vec<String> {
        let entries = fs::read_dir(self.root.join(path)).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.flat_map(|entry| entry.file_name().into_string()).collect();
        names.sort();
        names
    }

    /// The path without symbolic links, if it exists.
    pub(crate) fn resolve(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        let resolved = self.root.join(path).canonicalize().ok()?;
        Some(resolved.strip_prefix(&self.root).ok()?.to_owned())
    }

    /// The attribute `name` of a device, or of the nearest parent device that has it.
    pub(crate) fn inherited(&self, device: &Path, name: &str) -> Option<PathBuf> {
        self.resolve(device)?.ancestors().find_map(|device| self.resolve(device.join(name)))
    }
}

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
