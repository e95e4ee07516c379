//! The names of a directory in sorted order, in bounded memory.
//!
//! A file system returns names in any order, so even the first name costs a scan of the whole
//! directory. One scan keeps a window of the least names, from which later pages are served.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::message::Style;
use crate::path::{self, FOLDER_SUFFIX};
use crate::{FileKind, FileSystem};

/// Two windows of some 200,000 names of 30 bytes. Unit tests use small windows, to cross their ends.
pub(super) const CACHE_BYTES: usize = if cfg!(test) { 32 << 10 } else { 16 << 20 };
const CACHED_WINDOWS: usize = 64;
/// Smaller directories are scanned each time.
const CACHED_NAMES_MIN: usize = 256;

#[derive(Clone, Copy)]
struct Name {
    start: u32,
    length: u16,
    is_directory: bool,
}

impl Name {
    fn of(self, text: &[u8]) -> &[u8] {
        &text[self.start as usize..][..self.length.into()]
    }
}

/// All names in a range. The directory `a__XLDIR__` also appears as the key `a/`.
#[derive(Default)]
pub(super) struct Window {
    text: Vec<u8>,
    names: Vec<Name>,
    /// The first name after the window.
    pub(super) end: Option<Vec<u8>>,
}

impl Window {
    /// Each name, and whether it is a directory.
    pub(super) fn starting_at(&self, from: &[u8]) -> impl Iterator<Item = (&[u8], bool)> + use<'_> {
        let first = self.names.partition_point(|name| name.of(&self.text) < from);
        self.names[first..].iter().map(|name| (name.of(&self.text), name.is_directory))
    }

    fn bytes(&self) -> usize {
        self.text.len() + size_of_val(&self.names[..])
    }

    fn reaches(&self, name: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| name < end)
    }

    fn add(&mut self, name: &[u8], is_directory: bool, bytes_max: usize) {
        let (start, length) = (self.text.len() as u32, name.len() as u16);
        self.names.push(Name { start, length, is_directory });
        self.text.extend_from_slice(name);
        if self.bytes() > bytes_max {
            self.drop_last_quarter();
        }
    }

    fn drop_last_quarter(&mut self) {
        let text = std::mem::take(&mut self.text);
        let kept = self.names.len() * 3 / 4;
        let (_, end, _) = self.names.select_nth_unstable_by_key(kept, |name| name.of(&text));
        self.end = Some(end.of(&text).to_vec());
        self.names.truncate(kept);
        for name in &mut self.names {
            let start = self.text.len() as u32;
            self.text.extend_from_slice(name.of(&text));
            name.start = start;
        }
    }
}

struct Cached {
    /// Ends in a slash.
    directory: Vec<u8>,
    prefix: Vec<u8>,
    from: Vec<u8>,
    revision: u64,
    /// A listing has started since the scan, so the window is used only if `revision` is current.
    /// Otherwise changes are ignored: conversion removes files all the time, which hides nothing.
    must_validate: bool,
    window: Arc<Window>,
}

/// The least recently used window comes first. The lock is never held during I/O.
pub(super) struct NameCache {
    windows: Mutex<Vec<Cached>>,
    bytes_max: usize,
}

impl NameCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { windows: Mutex::default(), bytes_max }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Cached>> {
        self.windows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes sure that a listing that starts now sees all files that exist now.
    pub(super) fn start_listing(&self, directory: &[u8], prefix: &[u8]) {
        for cached in self.lock().iter_mut() {
            let below = cached.directory.strip_prefix(directory);
            cached.must_validate |= below.is_some_and(|it| it.is_empty() || it.starts_with(prefix));
        }
    }

    /// A window that has the first names with `prefix` at or after `from`, and maybe others.
    pub(super) fn window(
        &self,
        files: &dyn FileSystem,
        style: Style,
        directory: &[u8],
        prefix: &[u8],
        from: &[u8],
    ) -> io::Result<Arc<Window>> {
        let path = path::without_slash(directory);
        let revision = || Ok::<_, io::Error>(files.stat(path)?.map(|stat| stat.revision));
        let fits = |cached: &Cached| {
            cached.directory == directory
                && prefix.starts_with(&cached.prefix)
                && &cached.from[..] <= from
                && cached.window.reaches(from)
        };
        if let Some(window) = self.find(|cached| fits(cached) && !cached.must_validate) {
            return Ok(window);
        }
        let scan = |limit| scan(files, style, path, prefix, from, limit, self.bytes_max / 2);
        if let Some(small) = scan(CACHED_NAMES_MIN)? {
            return Ok(small);
        }
        let Some(revision) = revision()? else { return Ok(Arc::default()) };
        if let Some(window) = self.find(|cached| fits(cached) && cached.revision == revision) {
            return Ok(window);
        }
        let window = scan(usize::MAX)?.unwrap_or_default();
        let mut all = self.lock();
        all.retain(|cached| !fits(cached));
        all.push(Cached {
            directory: directory.to_vec(),
            prefix: prefix.to_vec(),
            from: from.to_vec(),
            revision,
            must_validate: false,
            window: window.clone(),
        });
        while all.len() > CACHED_WINDOWS
            || all.iter().map(|cached| cached.window.bytes()).sum::<usize>() > self.bytes_max
        {
            all.remove(0);
        }
        Ok(window)
    }

    fn find(&self, is_usable: impl Fn(&Cached) -> bool) -> Option<Arc<Window>> {
        let mut all = self.lock();
        let index = all.iter().rposition(is_usable)?;
        all[index].must_validate = false;
        all[index..].rotate_left(1);
        all.last().map(|cached| cached.window.clone())
    }
}

/// `None` if the directory has more than `limit` entries.
fn scan(
    files: &dyn FileSystem,
    style: Style,
    path: &[u8],
    prefix: &[u8],
    from: &[u8],
    limit: usize,
    window_bytes: usize,
) -> io::Result<Option<Arc<Window>>> {
    let (mut window, mut seen) = (Window::default(), 0);
    let mut add = |name: &[u8], is_directory| {
        if name >= from && name.starts_with(prefix) && window.reaches(name) {
            window.add(name, is_directory, window_bytes);
        }
    };
    files.read_dir(path, &mut |name, kind| {
        if style == Style::Plain || kind != FileKind::File {
            add(name, kind == FileKind::Directory);
        }
        if style != Style::Plain
            && let Some(folder) = name.strip_suffix(FOLDER_SUFFIX)
        {
            add(&[folder, b"/"].concat(), false);
        }
        seen += 1;
        seen <= limit
    })?;
    if seen > limit {
        return Ok(None);
    }
    window.names.sort_unstable_by_key(|name| name.of(&window.text));
    window.names.shrink_to_fit();
    window.text.shrink_to_fit();
    Ok(Some(Arc::new(window)))
}
