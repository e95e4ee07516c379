//! The files of one drive, in memory.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use bytes::Bytes;

use crate::{FileKind, FileSystem, Stat};

/// Clones share their content.
#[derive(Clone, Default)]
pub struct MemoryFiles(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    root: Node,
    revision: u64,
    names_read: u64,
    failing: Option<Vec<u8>>,
}

#[derive(Default)]
struct Node {
    /// `None` for a directory.
    content: Option<Bytes>,
    time_ns: u64,
    children: BTreeMap<Vec<u8>, Node>,
}

fn names(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
}

impl Node {
    fn kind(&self) -> FileKind {
        if self.content.is_some() { FileKind::File } else { FileKind::Directory }
    }

    fn find<'a>(&mut self, mut names: impl Iterator<Item = &'a [u8]>) -> Option<&mut Self> {
        names.try_fold(self, |node, name| node.children.get_mut(name))
    }

    fn files(&self, prefix: &[u8], out: &mut Vec<Bytes>) {
        for (name, node) in &self.children {
            match node.content {
                Some(_) => out.push([prefix, name].concat().into()),
                None => node.files(&[prefix, name, b"/"].concat(), out),
            }
        }
    }

    fn size(&self) -> u64 {
        self.content.as_ref().map_or(0, |content| content.len() as u64)
    }

    fn bytes_used(&self) -> u64 {
        self.size() + self.children.values().map(Self::bytes_used).sum::<u64>()
    }

    fn write_to(&self, path: &Path) -> io::Result<()> {
        match &self.content {
            Some(content) => fs::write(path, content)?,
            None => fs::create_dir_all(path)?,
        }
        for (name, node) in &self.children {
            node.write_to(&path.join(OsStr::from_bytes(name)))?;
        }
        if self.time_ns > 0 {
            fs::File::open(path)?.set_modified(UNIX_EPOCH + Duration::from_nanos(self.time_ns))?;
        }
        Ok(())
    }
}

impl State {
    fn open(&mut self, path: &[u8]) -> io::Result<Option<&mut Node>> {
        if self.failing.as_ref().is_some_and(|prefix| path.starts_with(prefix)) {
            return Err(io::Error::other("injected I/O error"));
        }
        Ok(self.root.find(names(path)))
    }
}

impl MemoryFiles {
    pub fn new() -> Self {
        Self::default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Also creates the directories above the file.
    pub fn write(&self, path: impl AsRef<[u8]>, content: impl Into<Bytes>) {
        self.create(path.as_ref(), Some(content.into()), 0);
    }

    pub fn create_dir(&self, path: impl AsRef<[u8]>) {
        self.create(path.as_ref(), None, 0);
    }

    pub(super) fn create(&self, path: &[u8], content: Option<Bytes>, time_ns: u64) {
        let mut state = self.state();
        state.revision += 1;
        let node = names(path).fold(&mut state.root, |node, name| {
            assert!(node.content.is_none(), "{} is below a file", path.escape_ascii());
            node.children.entry(name.to_vec()).or_default()
        });
        assert!(content.is_none() || node.children.is_empty(), "a directory is in the way");
        (node.content, node.time_ns) = (content, time_ns);
    }

    pub fn content(&self, path: impl AsRef<[u8]>) -> Option<Bytes> {
        self.state().root.find(names(path.as_ref()))?.content.clone()
    }

    /// Like the other removals, returns whether it removed something.
    pub fn remove_file(&self, path: impl AsRef<[u8]>) -> bool {
        self.remove_if(path.as_ref(), |node| node.content.is_some())
    }

    pub fn remove_empty_dir(&self, path: impl AsRef<[u8]>) -> bool {
        self.remove_if(path.as_ref(), |node| node.content.is_none() && node.children.is_empty())
    }

    /// The empty path makes the drive blank.
    pub fn remove_tree(&self, path: impl AsRef<[u8]>) -> bool {
        match path.as_ref() {
            b"" => !std::mem::take(&mut self.state().root.children).is_empty(),
            path => self.remove_if(path, |_| true),
        }
    }

    fn remove_if(&self, path: &[u8], condition: fn(&Node) -> bool) -> bool {
        let (mut state, mut names) = (self.state(), names(path));
        state.revision += 1;
        let (Some(name), Some(parent)) = (names.next_back(), state.root.find(names)) else {
            return false;
        };
        parent.children.get(name).is_some_and(condition) && parent.children.remove(name).is_some()
    }

    /// Flips a bit at `offset` modulo the file's length. Returns whether there was such a byte.
    pub fn corrupt(&self, path: impl AsRef<[u8]>, offset: usize) -> bool {
        let mut state = self.state();
        let content = state.root.find(names(path.as_ref())).and_then(|node| node.content.as_mut());
        let Some(content) = content.filter(|content| !content.is_empty()) else { return false };
        let mut changed = content.to_vec();
        changed[offset % content.len()] ^= 1;
        *content = changed.into();
        true
    }

    /// Makes reads of all paths with this prefix fail.
    pub fn fail_reads(&self, prefix: Option<&[u8]>) {
        self.state().failing = prefix.map(<[u8]>::to_vec);
    }

    /// The paths of all regular files.
    pub fn paths(&self) -> Vec<Bytes> {
        let mut paths = Vec::new();
        self.state().root.files(b"", &mut paths);
        paths
    }

    pub fn bytes_used(&self) -> u64 {
        self.state().root.bytes_used()
    }

    /// How many directory entries have been read so far.
    pub fn names_read(&self) -> u64 {
        self.state().names_read
    }

    pub fn write_to(&self, directory: &Path) -> io::Result<()> {
        self.state().root.write_to(directory)
    }
}

impl FileSystem for MemoryFiles {
    fn stat(&self, path: &[u8]) -> io::Result<Option<Stat>> {
        let mut state = self.state();
        let revision = state.revision;
        let node = state.open(path)?;
        Ok(node.map(|it| Stat { kind: it.kind(), size: it.size(), time_ns: it.time_ns, revision }))
    }

    fn read(&self, path: &[u8], offset: u64, length: usize) -> io::Result<Option<(Bytes, u64)>> {
        let content = self.state().open(path)?.and_then(|node| node.content.clone());
        Ok(content.map(|content| {
            let rest = content.slice(content.len().min(offset as usize)..);
            (rest.slice(..length.min(rest.len())), content.len() as u64)
        }))
    }

    fn read_dir(
        &self,
        path: &[u8],
        visit: &mut dyn FnMut(&[u8], FileKind) -> bool,
    ) -> io::Result<bool> {
        let mut state = self.state();
        let Some(node) = state.open(path)?.filter(|node| node.content.is_none()) else {
            return Ok(false);
        };
        // Unsorted, as on a real file system.
        let all = node.children.iter();
        let mixed = all.clone().step_by(2).rev().chain(all.skip(1).step_by(2));
        let count = mixed.take_while(|(name, node)| visit(name, node.kind())).count();
        state.names_read += count as u64;
        Ok(true)
    }
}
