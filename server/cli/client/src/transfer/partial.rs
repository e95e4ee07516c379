//! A download in progress: a hidden file beside its target, which it replaces once it is verified.
//!
//! Behind the data, the file of a large object has a slot with the CRC of each finished part. A
//! later run keeps the parts whose bytes match their slots. The slots are cut off at the end.
//!
//! Invariant: a key never leads out of the target folder, neither by `..` nor by a symbolic link. The
//! hidden file is no more readable than the finished one.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use crc_fast::{CrcAlgorithm, Digest, crc64_nvme};
use rustix::fs::OFlags;

use super::attributes::{self, Stored};
use super::checksum::{self, Crc, Expected};
use super::chunk::read_range;
use super::parts::Parts;
use super::rights;
use super::source::Source;
use crate::deletion;
use crate::error::{Error, Result};
use crate::listing::Entry;
use crate::listing::{PARTIAL_SUFFIX, is_partial};

const SLOT_BYTES: u64 = 8;
const PRIVATE: u32 = 0o600;

/// The local file that is copied.
#[derive(Clone, Copy)]
pub(super) struct Model<'a> {
    pub(super) path: &'a Path,
    /// Whether the copy gets all permissions of this file. Otherwise they are only an upper limit.
    pub(super) is_kept: bool,
}

/// The directory whose permissions limit those of a new one, this many levels above the file.
type Models<'a> = &'a dyn Fn(usize) -> Option<PathBuf>;

pub(super) struct Partial {
    file: File,
    path: PathBuf,
    target: PathBuf,
    /// Only its owner can read it until the commit.
    is_private: bool,
}

/// Creates `root`, and the directories of `name` below it. Returns the last of them.
fn create_parents(root: &str, name: &str, models: Models<'_>) -> Result<PathBuf> {
    let is_plain = |segment| !matches!(segment, "" | "." | "..") && !segment.contains('\0');
    if !name.strip_suffix('/').unwrap_or(name).split('/').all(is_plain) {
        let remedy = "copy this object alone, and name the file";
        return Err(Error::new("its key has an empty segment, `.` or `..`", remedy));
    }
    let mut path = PathBuf::from(if root.is_empty() { "." } else { root });
    let mut levels = name.matches('/').count() + 1;
    if !path.is_dir() {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Another thread may have created it.
        rights::create_directory(&path, models(levels).as_deref())
            .or_else(|_| fs::create_dir_all(&path))?;
    }
    for segment in name.rsplit_once('/').into_iter().flat_map(|(parents, _)| parents.split('/')) {
        path.push(segment);
        levels -= 1;
        let is_directory = || fs::symlink_metadata(&path).is_ok_and(|it| it.is_dir());
        match (!is_directory()).then(|| rights::create_directory(&path, models(levels).as_deref()))
        {
            // Another thread may have created it.
            Some(Err(error)) if error.kind() == io::ErrorKind::AlreadyExists && !is_directory() => {
                let cause = format!("`{}` is a file or a symbolic link", path.display());
                return Err(Error::new(cause, "remove it, or copy into another directory"));
            }
            Some(Err(error)) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(error.into());
            }
            _ => {}
        }
    }
    Ok(path)
}

/// Where the file `name` belongs. Its directories exist afterwards.
pub(super) fn path_of(root: &str, name: &str, models: Models<'_>) -> Result<PathBuf> {
    Ok(create_parents(root, name, models)?.join(name.rsplit('/').next().unwrap_or(name)))
}

pub(super) fn create_folder(root: &str, name: &str) -> Result<()> {
    if name.is_empty() {
        Ok(fs::create_dir_all(root)?)
    } else {
        create_parents(root, name, &|_| None).map(drop)
    }
}

impl Partial {
    /// `target` is from [`path_of`]. `may_be_private` says that the source may
    /// bring its own permissions.
    pub(super) fn open(target: PathBuf, may_be_private: bool) -> Result<Self> {
        let name = target.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if is_partial(name) {
            let cause = format!("the name `{name}` is reserved for unfinished downloads");
            return Err(Error::new(cause, "copy this object alone, and name the file"));
        }
        let path =
            target.with_file_name(format!(".{:016x}{PARTIAL_SUFFIX}", crc64_nvme(name.as_bytes())));
        let mut options = File::options();
        options.read(true).write(true).create(true).custom_flags(OFlags::NOFOLLOW.bits() as i32);
        let is_private = may_be_private || regular_file(&target).is_some();
        let file = options.mode(if is_private { PRIVATE } else { 0o666 }).open(&path)?;
        // Another process may have renamed the file between the opening and the lock.
        let is_locked = !matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if !is_locked || fs::symlink_metadata(&path)?.ino() != file.metadata()?.ino() {
            return Err(Error::new("another download is writing this file", "wait until it ends"));
        }
        if is_private {
            // An earlier run may have created it. Some file systems have no permissions.
            let _ = file.set_permissions(Permissions::from_mode(PRIVATE));
        }
        Ok(Self { file, path, target, is_private })
    }

    pub(super) fn write_whole(&self, source: &Source) -> Result<Stored> {
        self.empty()?;
        source.read_whole(&mut |piece| Ok((&self.file).write_all(piece)?))
    }

    pub(super) fn write_stream(&self, path: &str) -> Result<Stored> {
        self.empty()?;
        io::copy(&mut File::open(path)?, &mut &self.file)?;
        Ok(Stored::default())
    }

    fn empty(&self) -> io::Result<()> {
        if self.file.metadata()?.len() > 0 { self.file.set_len(0) } else { Ok(()) }
    }

    /// Calls `count` with the length of each finished part.
    pub(super) fn write_parts(
        &self,
        source: &Source,
        parts: Parts,
        count: &(dyn Fn(u64) + Sync),
    ) -> Result<Stored> {
        let (expected, identity) = (source.expected(), crc64_nvme(source.identity().as_bytes()));
        let algorithm = match expected {
            Some(Expected::Crc(algorithm, _)) => algorithm,
            _ => CrcAlgorithm::Crc64Nvme,
        };
        let writing = Mutex::new(());
        let crcs = parts.run(|number, range| {
            let slot_at = parts.object_bytes + u64::from(number - 1) * SLOT_BYTES;
            let crc = match self.kept_part(algorithm, range.clone(), slot_at, identity)? {
                Some(crc) => crc,
                None => self.write_part(source, algorithm, range, &writing)?,
            };
            self.file.write_all_at(&(crc.value ^ identity).to_le_bytes(), slot_at)?;
            count(crc.bytes);
            Ok(crc)
        })?;
        source.check_unchanged()?;
        checksum::check(crcs.iter().map(|crc| crc.bytes).sum::<u64>() == parts.object_bytes)?;
        match expected {
            Some(Expected::Crc(_, value)) => {
                checksum::check(Crc::combine(algorithm, crcs.into_iter()) == value)?
            }
            Some(md5 @ Expected::Md5(_)) => {
                checksum::check(md5.matches(read_range(&self.file, 0..parts.object_bytes))?)?;
            }
            None => {}
        }
        self.file.set_len(parts.object_bytes)?;
        self.file.sync_data()?;
        Ok(source.headers())
    }

    /// The CRC of a part that an earlier run has written from the same source.
    fn kept_part(
        &self,
        algorithm: CrcAlgorithm,
        range: Range<u64>,
        slot_at: u64,
        identity: u64,
    ) -> Result<Option<Crc>> {
        let mut slot = [0; SLOT_BYTES as usize];
        if self.file.read_exact_at(&mut slot, slot_at).is_err() || u64::from_le_bytes(slot) == 0 {
            return Ok(None);
        }
        let mut digest = Digest::new(algorithm);
        checksum::for_each_piece(read_range(&self.file, range), |piece| digest.update(piece))?;
        Ok(Some(Crc::of(&digest)).filter(|crc| crc.value ^ identity == u64::from_le_bytes(slot)))
    }

    fn write_part(
        &self,
        source: &Source,
        algorithm: CrcAlgorithm,
        range: Range<u64>,
        writing: &Mutex<()>,
    ) -> Result<Crc> {
        let (mut digest, start) = (Digest::new(algorithm), range.start);
        source.read(range, &mut |piece| {
            // The kernel admits one writer to a file, and the others would spin there.
            let turn = writing.lock().expect("not poisoned");
            self.file.write_all_at(piece, start + digest.get_amount())?;
            drop(turn);
            digest.update(piece);
            Ok(())
        })?;
        Ok(Crc::of(&digest))
    }

    /// Keeps the file only if a later run may continue it.
    pub(super) fn abandon(&self, error: &Error) {
        let is_large = self.file.metadata().is_ok_and(|it| it.len() > super::parts::PART_BYTES);
        if !(error.is_transient() && is_large) {
            // The error that ended the download is the one to report.
            let _ = deletion::remove_own(&self.path);
        }
    }

    /// With the source's time, a later comparison finds any newer version.
    /// Returns the new file, unless another program has already changed it.
    pub(super) fn commit(
        self,
        modified_micros: u64,
        model: Option<Model<'_>>,
        attributes: Option<&str>,
    ) -> Result<Option<Entry>> {
        let commit = || {
            self.file
                .set_modified(SystemTime::UNIX_EPOCH + Duration::from_micros(modified_micros))?;
            let has_mode =
                attributes.and_then(|it| attributes::file_attribute(it, "mode")).is_some();
            // Some file systems have no permissions.
            match model {
                Some(model) if has_mode => rights::take(&self.file, model.path)?,
                _ if has_mode => {}
                _ if regular_file(&self.target).is_some() => {
                    rights::take(&self.file, &self.target)?
                }
                Some(model) if model.is_kept => _ = rights::take(&self.file, model.path),
                Some(model) => _ = rights::limit(&self.file, model.path, 0o666),
                None if self.is_private => {
                    _ = self.file.set_permissions(Permissions::from_mode(0o666 & !*rights::UMASK));
                }
                None => {}
            }
            let restore =
                if model.is_some() { attributes::restore_time } else { attributes::restore };
            attributes.map_or(Ok(()), |attributes| restore(&self.file, attributes))?;
            let modified = self.file.metadata()?.modified()?;
            deletion::replace_requested(&self.path, &self.target)?;
            let named = self.file.metadata().ok().filter(|it| it.modified().ok() == Some(modified));
            Ok::<_, io::Error>(named.map(|it| Entry::of_file(String::new(), &it)))
        };
        commit().map_err(Error::from).inspect_err(|error| self.abandon(error))
    }
}

/// The file that replaces a link gets the rights of the file that was read under its name.
fn regular_file(path: &Path) -> Option<fs::Metadata> {
    fs::metadata(path).ok().filter(fs::Metadata::is_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(root: &str, name: &str) -> Result<Partial> {
        Partial::open(path_of(root, name, &|_| None)?, false)
    }

    #[test]
    fn the_replacement_of_a_private_file_is_private_while_it_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let (root, file) = (format!("{}/", directory.path().display()), directory.path().join("a"));
        File::options().create_new(true).write(true).mode(0o400).open(&file).unwrap();
        let partial = open(&root, "a").unwrap();
        assert_eq!(partial.file.metadata().unwrap().mode() & 0o777, 0o600);
        partial.commit(0, None, None).unwrap();
        assert_eq!(fs::metadata(file).unwrap().mode() & 0o777, 0o400);
    }

    #[test]
    fn a_key_cannot_leave_the_target_folder() {
        let directory = tempfile::tempdir().unwrap();
        let (root, outside) = (directory.path().join("root"), directory.path().join("outside"));
        [&root, &outside].map(fs::create_dir).into_iter().for_each(|made| made.unwrap());
        std::os::unix::fs::symlink(&outside, root.join("link")).unwrap();
        let root = format!("{}/", root.display());
        for key in ["../outside/a", "a/../../outside/a", "/a", "a//b", "./a", "..", "link/a", "a\0"]
        {
            assert!(open(&root, key).is_err(), "{key}");
        }
        assert!(create_folder(&root, "../outside/a/").is_err());
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
        open(&root, "a../..b").unwrap().commit(0, None, None).unwrap();
    }

    #[test]
    fn two_downloads_do_not_share_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let root = format!("{}/", directory.path().display());
        let first = open(&root, "a").unwrap();
        assert!(open(&root, "a").is_err());
        assert!(!directory.path().join("a").exists());
        first.commit(0, None, None).unwrap();
        assert!(open(&root, "a").is_ok());
    }
}
