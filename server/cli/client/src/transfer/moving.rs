//! The deletion of a source after its copy, for `mv`.
//!
//! Invariant: a source is deleted only if it is what was copied, and the copy is durable and another
//! file or object.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use super::spelling::{is_merged, plain_spelling};
use super::{Job, special};
use crate::deletion;
use crate::error::{Error, Result};
use crate::listing::{Entry, Listing};
use crate::location::{Location, RemotePath};

/// The resolution of the times that a store lists.
const TIME_RESOLUTION: Duration = Duration::from_secs(1);

fn onto_itself() -> Error {
    Error::new("the source and the target are the same", "name another target")
}

pub(super) fn run(job: &Job, copy: &dyn Fn() -> Result<()>) -> Result<()> {
    check(job)?;
    copy()?;
    match (job.source_path(), job.target_path()) {
        (_, Location::Local(path)) => flush(Path::new(&path))?,
        (Location::Remote(from), Location::Remote(to)) if may_be_one(&from, &to)? => {
            // The source may have been written in the same second. A later copy changes only one time.
            std::thread::sleep(TIME_RESOLUTION);
            copy()?;
            if may_be_one(&from, &to)? {
                return Err(onto_itself());
            }
        }
        _ => {}
    }
    remove_source(job)
}

fn check(job: &Job) -> Result<()> {
    let (source, target) = (job.source_path(), job.target_path());
    let id = |path: &str| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    if [&source, &target].iter().any(|it| it.is_local() && special::is_stream(it.path())) {
        return Err(Error::new("nothing is moved from or to a pipe or a device", "use `cp`"));
    }
    let is_same = match (&source, &target) {
        (Location::Local(from), Location::Local(to)) => id(from) == id(to),
        // The target's spelling is checked with the copy.
        (Location::Remote(from), Location::Remote(to)) if plain(from) == plain(to) => {
            from.url() == to.url() || (plain(from) != from.path() && is_merged(from)?)
        }
        _ => false,
    };
    if is_same { Err(onto_itself()) } else { Ok(()) }
}

fn check_unchanged(job: &Job) -> Result<()> {
    let (source, listed) = (job.source_path(), &job.entry);
    let is_same = |now: Entry| match source.is_local() {
        true => {
            (now.inode, now.size, now.modified_ms)
                == (listed.inode, listed.size, listed.modified_ms)
        }
        false => (&now.etag, now.size) == (&listed.etag, listed.size),
    };
    // MinIO lists an encrypted folder object with another ETag than it has.
    let is_listed_alike = || {
        let own = |it: &Result<Entry>| it.as_ref().map_or(true, |it| it.name.is_empty());
        Listing::default().of(&source).find(own).transpose().map(|it| it.is_some_and(is_same))
    };
    let is_unchanged =
        source.file(None)?.is_some_and(is_same) || listed.is_folder() && is_listed_alike()?;
    if !is_unchanged {
        let cause = "the source changed while it was copied, and is kept";
        return Err(Error::new(cause, "run the command again once it is complete"));
    }
    Ok(())
}

fn remove_source(job: &Job) -> Result<()> {
    check_unchanged(job)?;
    let path = match job.source_path() {
        Location::Local(path) => return Ok(deletion::remove_moved(Path::new(&path))?),
        Location::Remote(path) => path,
    };
    if !job.entry.etag.is_empty() {
        let call = path.call("DELETE").header("if-match", format!("\"{}\"", job.entry.etag));
        match path.remote.send(&call) {
            // The object has changed, or the store cannot judge the condition.
            Err(error) if matches!(error.status(), Some(400 | 412 | 501)) => check_unchanged(job)?,
            // The response to an earlier attempt was lost.
            Err(error) if error.status() == Some(404) => return Ok(()),
            deleted => return deleted.map(drop),
        }
    }
    path.remote.send(&path.call("DELETE")).map(drop)
}

fn plain(object: &RemotePath) -> String {
    plain_spelling(object.path()).unwrap_or_else(|| object.path().to_owned())
}

/// Two URLs may lead to one store, and two spellings to one object. A copy is otherwise newer than its
/// source.
fn may_be_one(source: &RemotePath, copy: &RemotePath) -> Result<bool> {
    if plain(source) != plain(copy) {
        return Ok(false);
    }
    let written = |it: &RemotePath| {
        let listed =
            it.listed()?.map_or_else(|| it.with_path(plain(it)).listed(), |it| Ok(Some(it)));
        listed.map(|listed| listed.map(|it| it.modified_ms))
    };
    Ok(written(source)? == written(copy)?)
}

/// Makes a file durable, and its name in each directory that the copy may have created.
fn flush(file: &Path) -> Result<()> {
    File::open(file)?.sync_all()?;
    let parents = file.ancestors().skip(1).map(|it| Path::new(".").join(it));
    // A directory that cannot be read is older than the copy.
    parents.map_while(|it| File::open(it).ok()).try_for_each(|it| match it.sync_all() {
        Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => Ok(()),
        flushed => Ok(flushed?),
    })
}
