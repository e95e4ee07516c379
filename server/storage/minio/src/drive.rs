//! Serves requests from the files of one drive. Every call blocks.

mod names;
mod walk;

use std::io::{self, ErrorKind};
use std::sync::OnceLock;

use bytes::Bytes;

use self::names::NameCache;
use crate::message::{DirectoryEntry, Found, PAGE_BYTES, READ_BYTES_MAX, Style};
use crate::metadata::container;
use crate::path::{self, FOLDER_SUFFIX, FS_JSON, SYSTEM_BUCKET, XL_JSON, XL_META};
use crate::{DriveError, Error, FileKind, FileSystem, Reply, Request, format};

/// Covers the metadata of most keys.
const FIRST_READ_BYTES: usize = 4096;
/// Also covers the largest shard that MinIO inlines by default.
const FIRST_READ_BYTES_WITH_INLINE: usize = 160 << 10;

pub struct Drive<F> {
    files: F,
    names: NameCache,
    is_healing: OnceLock<bool>,
}

impl<F: FileSystem> Drive<F> {
    pub fn new(files: F) -> Self {
        Self::with_cache(files, names::CACHE_BYTES)
    }

    /// A drive that caches up to `cache_bytes` of directory entries.
    pub fn with_cache(files: F, cache_bytes: usize) -> Self {
        Self { files, names: NameCache::new(cache_bytes), is_healing: OnceLock::new() }
    }

    pub fn files(&self) -> &F {
        &self.files
    }

    /// A directory without `format.json` is blank. A missing directory is offline.
    pub fn serve(&self, request: Request) -> Result<Reply, DriveError> {
        let view = View { files: &self.files, names: &self.names, is_healing: &self.is_healing };
        view.serve(request)
    }
}

/// A drive without its type parameter, so that this code is compiled only once.
struct View<'a> {
    files: &'a dyn FileSystem,
    names: &'a NameCache,
    is_healing: &'a OnceLock<bool>,
}

impl View<'_> {
    fn serve(&self, request: Request) -> Result<Reply, DriveError> {
        let offline = |error: io::Error| DriveError::Offline(error.to_string());
        let reply = self.reply(request).map_err(offline)?;
        let has_file = matches!(
            reply,
            Reply::Read(Some(_))
                | Reply::Key { found: Found::Metadata { .. } | Found::Plain { .. }, .. }
        );
        // Absence counts only if the drive is still there afterwards.
        if has_file || self.files.stat(format::PATH.as_bytes()).map_err(offline)?.is_some() {
            return Ok(reply);
        }
        match self.files.stat(b"").map_err(offline)? {
            Some(_) => Err(DriveError::Blank),
            None => Err(DriveError::Offline("its directory does not exist".into())),
        }
    }

    fn reply(&self, request: Request) -> io::Result<Reply> {
        match request {
            Request::Key { style, bucket, key } => {
                let found = self.find(style, &bucket, &key, true);
                Ok(Reply::Key { found, is_healing: self.is_healing()? })
            }
            Request::Walk(query) => walk::walk(self, &query).map(Reply::Walk),
            Request::Read { path, inline, offset, length }
                if path::is_valid(&path) && length as usize <= READ_BYTES_MAX =>
            {
                let bytes = match inline {
                    Some(name) => self.read_inline(&path, &name, offset, length.into()),
                    None => self.read(&path, offset, length as usize),
                };
                bytes.map(Reply::Read)
            }
            Request::Directory { path, after } if path.is_empty() || path::is_valid(&path) => {
                self.directory(&path, &after)
            }
            _ => Err(io::Error::other("the request has an invalid path or length")),
        }
    }

    fn is_healing(&self) -> io::Result<bool> {
        if let Some(known) = self.is_healing.get() {
            return Ok(*known);
        }
        let is_mounted = self.files.stat(format::PATH.as_bytes())?.is_some();
        let is_healing = self.files.stat(format::HEALING_PATH.as_bytes())?.is_some();
        Ok(!is_mounted || *self.is_healing.get_or_init(|| is_healing))
    }

    fn read(&self, path: &[u8], offset: u64, length: usize) -> io::Result<Option<Bytes>> {
        Ok(self.files.read(path, offset, length)?.map(|(bytes, _)| bytes))
    }

    fn find(&self, style: Style, bucket: &str, key: &[u8], with_inline: bool) -> Found {
        if !path::is_valid_bucket(bucket) || !path::is_valid(path::without_slash(key)) {
            return Found::Nothing;
        }
        let found = match style {
            Style::Plain => self.find_plain(bucket, key),
            // These files belong to the key that ends in a slash.
            _ if key.ends_with(FOLDER_SUFFIX) => Ok(Found::Nothing),
            _ => self.find_metadata(style, &path::key_directory(bucket, key), with_inline),
        };
        found.unwrap_or_else(|error| {
            Found::Failed(match error.kind() {
                ErrorKind::Unsupported => Error::Unsupported(error.to_string()),
                _ => Error::Unavailable(error.to_string()),
            })
        })
    }

    fn find_metadata(
        &self,
        style: Style,
        directory: &[u8],
        with_inline: bool,
    ) -> io::Result<Found> {
        let names = if style == Style::XlMeta { &[XL_META][..] } else { &[XL_META, XL_JSON] };
        let first = if with_inline { FIRST_READ_BYTES_WITH_INLINE } else { FIRST_READ_BYTES };
        for name in names {
            let path = path::join(directory, name);
            let Some((mut bytes, size)) = self.files.read(&path, 0, first)? else { continue };
            let needed = container::metadata_length(&bytes, size).min(READ_BYTES_MAX as u64);
            if needed > bytes.len() as u64 {
                let Some(all) = self.read(&path, 0, needed as usize)? else { continue };
                bytes = all;
            } else if size > needed && (!with_inline || size > bytes.len() as u64) {
                bytes = Bytes::copy_from_slice(&bytes[..needed as usize]);
            }
            return Ok(Found::Metadata { bytes, size, is_xl_json: *name == XL_JSON });
        }
        Ok(Found::Nothing)
    }

    fn find_plain(&self, bucket: &str, key: &[u8]) -> io::Result<Found> {
        let path = path::join(bucket, path::without_slash(key));
        let is_folder = key.ends_with(b"/");
        // Conversion removes fs.json last. Reading it first never shows a file without it.
        let mut fs_json = Bytes::new();
        if !is_folder && bucket != SYSTEM_BUCKET {
            let read = self.read(&path::fs_json(bucket, key), 0, READ_BYTES_MAX)?;
            fs_json = read.unwrap_or_default();
        }
        let Some(stat) = self.files.stat(&path)? else { return Ok(Found::Nothing) };
        let size = match (stat.kind, is_folder) {
            (FileKind::File, false) => stat.size,
            (FileKind::Directory, true) if self.is_empty_directory(&path)? => 0,
            (FileKind::Other, false) => {
                return Err(io::Error::new(ErrorKind::Unsupported, "it is not a regular file"));
            }
            _ => return Ok(Found::Nothing),
        };
        Ok(Found::Plain { size, time_ns: stat.time_ns, fs_json })
    }

    fn is_empty_directory(&self, path: &[u8]) -> io::Result<bool> {
        let mut is_empty = true;
        let exists = self.files.read_dir(path, &mut |_, _| {
            is_empty = false;
            false
        })?;
        Ok(exists && is_empty)
    }

    fn read_inline(
        &self,
        path: &[u8],
        name: &str,
        offset: u64,
        length: u64,
    ) -> io::Result<Option<Bytes>> {
        let Some((mut window, size)) = self.files.read(path, 0, FIRST_READ_BYTES)? else {
            return Ok(None);
        };
        let (mut start, mut failure) = (0, None);
        let shard = container::find_inline(name, size, |at| {
            if size.min(at + container::INLINE_HEADER_BYTES) > start + window.len() as u64 {
                let read = self.read(path, at, FIRST_READ_BYTES);
                (start, window) = (at, read.map_err(|error| failure = Some(error)).ok()??);
            }
            Some(window.slice((at - start) as usize..))
        });
        let Some(shard) = shard else { return failure.map_or(Ok(None), Err) };
        let start = shard.start.saturating_add(offset).min(shard.end);
        self.read(path, start, length.min(shard.end - start) as usize)
    }

    fn directory(&self, directory: &[u8], after: &[u8]) -> io::Result<Reply> {
        let mut names = Vec::new();
        self.files.read_dir(directory, &mut |name, kind| {
            if name > after {
                names.push((Bytes::copy_from_slice(name), kind));
            }
            true
        })?;
        names.sort_unstable_by(|a, b| b.0.cmp(&a.0));
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some((name, kind)) = names.pop()
        {
            let is_top = directory.is_empty();
            let path = if is_top { name.clone() } else { path::join(directory, &name) };
            let stat = if kind == FileKind::Other { None } else { self.files.stat(&path)? };
            let (size, time_ns) = stat.map_or((0, 0), |stat| (stat.size, stat.time_ns));
            let is_file = kind == FileKind::File;
            let mut content = Bytes::new();
            if is_file && !is_top && (name.ends_with(b".meta") || name == FS_JSON) {
                content = self.read(&path, 0, READ_BYTES_MAX)?.unwrap_or_default();
            }
            bytes += 32 + name.len() + content.len();
            entries.push(DirectoryEntry { name, is_file, size, time_ns, content });
        }
        let is_truncated = !names.is_empty();
        Ok(Reply::Directory { entries, is_truncated, is_healing: self.is_healing()? })
    }
}
