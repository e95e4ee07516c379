//! Copies one file or object, and chooses how: in one request, in parts, or within a store.
//!
//! Invariants: a target gets its name only when it is complete and its checksum matches, and memory
//! does not grow with the size or the number of objects.

pub(crate) mod attributes;
pub(crate) mod checksum;
mod chunk;
mod download;
mod multipart;
mod partial;
mod parts;
pub(crate) mod queue;
mod source;
mod upload;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use indicatif::ProgressBar;

use crate::aliases::Aliases;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::location::{Location, RemotePath};
use attributes::Attributes;
use partial::Partial;
use source::Source;

pub(crate) use download::{Range, download};
pub(crate) use upload::upload_stream;

pub(crate) struct Job {
    /// The folder that `entry` is relative to.
    pub(crate) source: Location,
    pub(crate) entry: Entry,
    /// The folder that `name` is relative to, and that the copy stays in.
    pub(crate) target: Location,
    pub(crate) name: String,
    /// Whether the user has given `name`, so that it may be that of a device.
    pub(crate) is_named: bool,
}

impl Job {
    pub(crate) fn source_path(&self) -> Location {
        self.source.join(&self.entry.name)
    }

    pub(crate) fn target_path(&self) -> Location {
        self.target.join(&self.name)
    }
}

/// One job in progress.
struct Transfer<'a> {
    job: &'a Job,
    attributes: &'a Attributes,
    aliases: &'a Aliases,
    bar: &'a ProgressBar,
    /// The bytes that this job has added to the bar.
    counted: AtomicU64,
}

impl Transfer<'_> {
    fn count(&self, bytes: u64) {
        self.counted.fetch_add(bytes, Ordering::Relaxed);
        self.bar.inc(bytes);
    }

    fn run(&self) -> Result<()> {
        let Job { entry, target, name, .. } = self.job;
        match (self.job.target_path(), self.job.source_path()) {
            (Location::Local(_), _) if entry.is_folder() => {
                partial::create_folder(target.path(), name)
            }
            (Location::Local(path), source) if self.job.is_named && is_stream(&path) => {
                write_to_device(&path, &source, entry)
            }
            (Location::Local(_), source) => self.to_file(&Source::open(&source, entry)?),
            (Location::Remote(target), _) if target.key().is_empty() => {
                let remedy = "name a bucket as the target, or move the file into a directory";
                Err(Error::new("only buckets can be at the top of a store", remedy))
            }
            (Location::Remote(target), Location::Local(path)) if is_stream(&path) => {
                upload_stream(&mut File::open(path)?, &target, self.attributes, None).map(drop)
            }
            (Location::Remote(target), source) => self.to_object(&source, &target),
        }
    }

    fn to_file(&self, source: &Source) -> Result<()> {
        let partial = Partial::open(self.job.target.path(), &self.job.name)?;
        let headers = match source.parts()? {
            None => partial.write_whole(source),
            Some(parts) => partial.write_parts(source, parts, &|bytes| self.count(bytes)),
        };
        let headers = headers.inspect_err(|error| partial.abandon(error))?;
        partial.commit(self.job.entry.modified_ms, self.attributes.to_restore(&headers))
    }

    fn to_object(&self, from: &Location, target: &RemotePath) -> Result<()> {
        let source = Source::open(from, &self.job.entry)?;
        let within_store =
            source.object_in(&target.remote).filter(|_| !self.attributes.has_metadata());
        let headers = |stored| {
            source.tags(self.attributes).map(|tags| self.attributes.headers(target, stored, tags))
        };
        let Some(parts) = source.parts()? else {
            if let Some(object) = within_store {
                return upload::copy(object, target, &self.attributes.storage_headers());
            }
            let (chunk, stored) = source.whole()?;
            return upload::put(target, &headers(stored)?, &chunk, &|| source.check_unchanged());
        };
        let headers = headers(source.headers())?;
        let resumable = Some((self.aliases, parts));
        let upload = multipart::Upload::begin(target, &headers, resumable, within_store.is_none())?;
        let sent = parts.run(|number, range| {
            let part = match within_store {
                Some(object) => upload.copy_part(number, object, &range)?,
                None => upload.put_part(number, &source.chunk(range.clone())?)?,
            };
            self.count(range.end - range.start);
            Ok(part)
        });
        upload.finish(sent.and_then(|parts| {
            source.verify(parts.iter().map(|part| part.crc))?;
            Ok(parts)
        }))
    }
}

/// Whether `path` is a pipe or a device, such as /dev/stdout.
fn is_stream(path: &str) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

fn write_to_device(path: &str, source: &Location, entry: &Entry) -> Result<()> {
    let mut device = File::options().write(true).open(path)?;
    read(source, entry.version.as_deref(), Range::All, &mut |piece| Ok(device.write_all(piece)?))
}

/// Passes the bytes of a file or an object to `sink`, in order.
pub(crate) fn read(
    source: &Location,
    version: Option<&str>,
    range: Range,
    sink: &mut dyn FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let path = match source {
        Location::Remote(path) => return download(path, version, None, range, sink).map(drop),
        Location::Local(path) => path,
    };
    let (mut file, mut buffer) = (File::open(path)?, vec![0; chunk::READ_BYTES]);
    if let Range::Of(range) = range {
        std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(range.start))?;
    }
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            length => sink(&buffer[..length])?,
        }
    }
}
