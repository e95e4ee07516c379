//! Copies one file or object, and chooses how: in one request, in parts, or within a store.
//!
//! Invariants: a target gets its name only when it is complete and its checksum matches, and memory
//! does not grow with the size or the number of objects.

pub(crate) mod attributes;
pub(crate) mod checksum;
mod chunk;
mod download;
mod encryption;
pub(crate) mod links;
mod lock;
mod moving;
mod multipart;
pub(crate) mod outdated;
pub(crate) mod overlap;
mod partial;
mod parts;
mod protection;
pub(crate) mod queue;
mod rights;
mod source;
pub(crate) mod special;
pub(crate) mod spelling;
mod upload;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use indicatif::ProgressBar;

use crate::aliases::Aliases;
use crate::error::{Error, Kind, Result};
use crate::listing::Entry;
use crate::location::{Location, RemotePath};
use crate::verified::{Verdict, Verified, is_settled};
use attributes::{Attributes, Headers, Stored, Strictness};
use partial::{Model, Partial};
use parts::Parts;
use source::{Object, Route, Source};
use special::is_stream;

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
    /// The source is deleted after the copy.
    pub(crate) is_move: bool,
    /// A later run would take the copy for complete, even if it lacks an attribute that it needs.
    pub(crate) is_trusted_later: bool,
    /// Where the copy is recorded, so that a later run need not read it.
    pub(crate) verified: Option<Arc<Verified>>,
}

impl Job {
    pub(crate) fn new(source: Location, entry: Entry, target: Location, name: String) -> Self {
        Self {
            source,
            entry,
            target,
            name,
            is_named: false,
            is_move: false,
            is_trusted_later: false,
            verified: None,
        }
    }

    pub(crate) fn source_path(&self) -> Location {
        self.source.join(&self.entry.name)
    }

    pub(crate) fn target_path(&self) -> Location {
        self.target.join(&self.name)
    }

    fn failure(&self) -> String {
        let verb = if self.is_move { "move" } else { "copy" };
        format!("cannot {verb} `{}` to `{}`", self.source_path(), self.target_path())
    }

    /// The local directory whose copy is `levels` above the job's target.
    fn model_directory(&self, levels: usize) -> Option<PathBuf> {
        // The target folder itself is a copy only if it takes the contents of the source.
        let is_copy = levels <= self.name.matches('/').count() || self.name == self.entry.name;
        let Location::Local(file) = self.source_path() else { return None };
        let file = Path::new(".").join(file);
        file.ancestors().nth(levels).filter(|_| is_copy && !self.is_named).map(Path::to_owned)
    }
}

/// What the jobs of a run find out about its target.
#[derive(Default)]
struct Findings {
    buckets: protection::Buckets,
    spellings: spelling::Spellings,
    /// The store has no request that copies an object or a part with the requested metadata.
    lacks_copy: AtomicBool,
    /// The store can itself check that the source of a copy is plain.
    checks_source: AtomicBool,
    /// Sources need a HEAD: one was not plain, or a node of the store ignored that condition.
    needs_heads: AtomicBool,
    has_unreadable_tags: AtomicBool,
}

/// One job in progress.
struct Transfer<'a> {
    job: &'a Job,
    attributes: &'a Attributes,
    strictness: Strictness,
    aliases: &'a Aliases,
    findings: &'a Findings,
    warn: &'a (dyn Fn(&Error) + Sync),
    bar: &'a ProgressBar,
    /// The bytes that this job has added to the bar.
    counted: AtomicU64,
    /// The file or object that this job has written last.
    written: Mutex<Option<Entry>>,
}

impl Transfer<'_> {
    fn count(&self, bytes: u64) {
        self.counted.fetch_add(bytes, Ordering::Relaxed);
        self.bar.inc(bytes);
    }

    fn run(&self) -> Result<()> {
        let Job { source, entry, target, name, is_move, verified, .. } = self.job;
        if *is_move {
            return moving::run(self.job, &|| self.copy());
        }
        let was_settled = is_settled((source, entry));
        let outcome = self.copy();
        let verdict = if outcome.is_ok() { Verdict::Equal } else { Verdict::Faulty };
        if let Some((verified, copy)) = verified.as_ref().zip(self.written().take())
            && (was_settled || outcome.is_err())
        {
            verified.add((source, entry), (target, &Entry { name: name.clone(), ..copy }), verdict);
        }
        outcome
    }

    fn written(&self) -> MutexGuard<'_, Option<Entry>> {
        self.written.lock().expect("not poisoned")
    }

    fn copy(&self) -> Result<()> {
        let Job { entry, target, name, .. } = self.job;
        match (self.job.target_path(), self.job.source_path()) {
            (Location::Local(_), _) if entry.is_folder() && entry.size > 0 => {
                let remedy = "save it with `cat`, or exclude it";
                Err(Error::new("its key ends with a slash, but it has content", remedy))
            }
            (Location::Local(_), _) if entry.is_folder() => {
                partial::create_folder(target.path(), name)
            }
            (Location::Local(path), source) if self.job.is_named && is_stream(&path) => {
                special::write(&path, &source, entry)
            }
            (Location::Local(path), source) => match partial::path_of(target.path(), name, &|it| {
                self.job.model_directory(it)
            })? {
                file if special::is_special_file(&file) => special::write(&path, &source, entry),
                file => self.to_file(&source, file),
            },
            (Location::Remote(target), _) if target.key().is_empty() => {
                let remedy = "name a bucket as the target, or move the file into a directory";
                Err(Error::new("only buckets can be at the top of a store", remedy))
            }
            (Location::Remote(target), source) if self.is_stream(&source) => {
                upload_stream(&mut File::open(source.path())?, &target, self.attributes, None)
                    .map(drop)
            }
            (Location::Remote(target), source) => {
                self.findings
                    .spellings
                    .guard(self.job, &target, || self.to_object(&source, &target))
            }
        }
    }

    fn is_stream(&self, source: &Location) -> bool {
        source.is_local() && !self.job.entry.is_regular_file
    }

    fn to_file(&self, from: &Location, target: PathBuf) -> Result<()> {
        let source =
            (!self.is_stream(from)).then(|| Source::open(from, &self.job.entry, Route::Read));
        let source = source.transpose()?;
        let parts = source.as_ref().map(Source::parts).transpose()?.flatten();
        let partial = Partial::open(target, self.attributes.preserve || from.is_local())?;
        let stored = match (&source, parts) {
            (None, _) => partial.write_stream(from.path()),
            (Some(source), None) => partial.write_whole(source),
            (Some(source), Some(parts)) => partial.write_parts(source, parts, &|it| self.count(it)),
        };
        let stored = stored.inspect_err(|error| partial.abandon(error))?;
        let is_kept = self.job.is_move || self.attributes.preserve;
        let model = stored.mode.map(|_| Model { path: Path::new(from.path()), is_kept });
        let (time, restored) = (self.job.entry.time_of_copy(), self.attributes.to_restore(&stored));
        *self.written() = partial.commit(time, model, restored)?;
        Ok(())
    }

    fn to_object(&self, from: &Location, target: &RemotePath) -> Result<()> {
        // Some stores cannot copy a folder's object.
        let is_within_store = !self.job.entry.is_folder() && from.is_same_account(&self.job.target);
        if is_within_store && !self.findings.lacks_copy.load(Ordering::Relaxed) {
            match self.copy_within_store(from, target) {
                Err(error) if error.status() == Some(501) => {}
                Err(error) if error.kind == Kind::IgnoredMetadata => {
                    return self.upload(from, target, true).map_err(|error| {
                        if !error.what.is_empty() {
                            return error;
                        }
                        let what = format!(
                            "`{target}` is stored without the requested metadata, and may lack its \
                             retention or encryption too. Its replacement failed"
                        );
                        Error { what, ..error }
                    });
                }
                copied => return copied,
            }
        }
        self.upload(from, target, is_within_store)
    }

    fn upload(&self, from: &Location, target: &RemotePath, is_within_store: bool) -> Result<()> {
        let is_empty_folder = self.job.entry.is_folder() && self.job.entry.size == 0;
        match self.send(from, target, Route::Read) {
            // In a versioned bucket, SeaweedFS lists empty directories that are no objects.
            Err(error) if is_empty_folder && error.code() == "NoSuchKey" => {
                upload_stream(&mut std::io::empty(), target, self.attributes, None)?;
            }
            sent => sent?,
        }
        self.findings.lacks_copy.fetch_or(is_within_store, Ordering::Relaxed);
        Ok(())
    }

    fn copy_within_store(&self, from: &Location, target: &RemotePath) -> Result<()> {
        let Findings { checks_source, needs_heads, .. } = self.findings;
        if checks_source.load(Ordering::Relaxed)
            && !needs_heads.load(Ordering::Relaxed)
            && !self.job.is_move
            && !self.attributes.has_metadata()
        {
            match self.send(from, target, Route::CopyIfPlain) {
                Err(error) if error.status() == Some(412) => {}
                Err(error) if error.kind == Kind::IgnoredCondition => {
                    let what = format!("`{target}` may lack its encryption, and is copied again");
                    let remedy = "if its bucket keeps versions, remove the first copy";
                    (self.warn)(&Error { what, remedy, ..error });
                }
                copied => return copied,
            }
            needs_heads.store(true, Ordering::Relaxed);
        }
        self.send(from, target, Route::Copy)
    }

    fn send(&self, from: &Location, target: &RemotePath, route: Route) -> Result<()> {
        let source = Source::open(from, &self.job.entry, route)?;
        let object = match &source {
            Source::Object(object) if route != Route::Read => Some(object),
            _ => None,
        };
        let write = |stored, write: &dyn Fn(&Headers) -> Result<String>| {
            let stored = self.complete(&source, stored, target)?;
            let wanted = self.attributes.of_copy(target, stored, self.strictness);
            self.findings.buckets.write(
                target,
                wanted,
                self.job.is_trusted_later,
                self.warn,
                |it| {
                    let etag = write(it)?.trim_matches('"').to_owned();
                    *self.written() =
                        (!etag.is_empty()).then(|| Entry { etag, ..Entry::default() });
                    match object.is_none() || outdated::ensure_requested(self.attributes, target) {
                        true => Ok(()),
                        false => Err(ignored_metadata()),
                    }
                },
            )
        };
        match (source.parts()?, object) {
            (Some(parts), _) => {
                write(source.headers(), &|it| self.send_parts((&source, object), parts, target, it))
            }
            (None, Some(object)) => write(source.headers(), &|it| {
                let (etag, is_checked) = upload::copy(object, target, it, self.attributes)?;
                self.findings.checks_source.fetch_or(is_checked, Ordering::Relaxed);
                let is_complete = is_checked || object.has_known_attributes();
                is_complete.then_some(etag).ok_or_else(ignored_condition)
            }),
            (None, None) => {
                let (chunk, stored) = source.whole()?;
                write(stored, &|it| upload::put(target, it, &chunk, &|| source.check_unchanged()))
            }
        }
    }

    /// Adds an object's tags to its attributes. Some stores do not say whether it has any.
    fn complete(&self, source: &Source, mut stored: Stored, target: &RemotePath) -> Result<Stored> {
        let Location::Remote(from) = self.job.source_path() else { return Ok(stored) };
        if from.remote.url() != target.remote.url() {
            stored.for_other_store();
        }
        let is_strict = self.attributes.preserve || self.job.is_move;
        if (stored.has_tags || is_strict) && !self.attributes.replaces_tags() {
            match source.tags() {
                Err(error)
                    if error.status() == Some(403)
                        && !self.attributes.preserve
                        && !stored.has_tags => {}
                Err(error) if error.status() == Some(403) && !(is_strict && stored.has_tags) => {
                    if !self.findings.has_unreadable_tags.swap(true, Ordering::Relaxed) {
                        let what = format!(
                            "the tags of `{from}`, and of any further object, are not read"
                        );
                        (self.warn)(&Error { what, ..error });
                    }
                }
                tags => stored.tags = tags?,
            }
        }
        Ok(stored)
    }

    /// The store copies the parts of `object`. Returns the ETag.
    fn send_parts(
        &self,
        (source, object): (&Source, Option<&Object>),
        parts: Parts,
        target: &RemotePath,
        headers: &Headers,
    ) -> Result<String> {
        let resumable = Some((self.aliases, parts));
        let upload = multipart::Upload::begin(target, headers, resumable, object.is_none())?;
        let sent = parts.run(|number, range| {
            let part = match object {
                Some(object) => upload.copy_part(number, object, &range)?,
                None => upload.put_part(number, &source.chunk(range.clone())?)?,
            };
            self.count(range.end - range.start);
            Ok(part)
        });
        upload.finish(sent.and_then(|parts| {
            source.verify(parts.iter().map(|part| part.crc))?;
            object.map_or(Ok(()), Object::check_unchanged)?;
            Ok(parts)
        }))
    }
}

fn ignored_metadata() -> Error {
    let cause = "the store has ignored the requested metadata";
    Error { kind: Kind::IgnoredMetadata, ..Error::new(cause, "") }
}

fn ignored_condition() -> Error {
    let cause = "a node of an earlier release has not checked its source";
    Error { kind: Kind::IgnoredCondition, ..Error::new(cause, "") }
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
