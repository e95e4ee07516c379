//! Removes converted files from one of MinIO's drives. All functions that touch the drive block.
//!
//! Only files inside a bucket and their fs.json can be named, and no symbolic link is followed.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use basalt_minio::KeyFiles;
use bytes::{Buf, BufMut, Bytes};
use rustix::fs::{Mode, OFlags, ResolveFlags, fsync, openat2, syncfs};
use rustix::io::Errno;

use super::marker::if_present;

/// With more changed directories, flushing the whole file system is cheaper than flushing each.
const FLUSHED_DIRECTORIES_MAX: usize = 64;
/// A batch takes no further key once its encoding is this long.
const BATCH_BYTES: usize = 1 << 20;

/// Removes each key's data files and then its metadata, and finally the directories that are left
/// empty. A key that fails keeps its metadata, and does not stop the others.
pub(super) fn remove_keys(directory: &Path, keys: &[KeyFiles]) -> io::Result<()> {
    let root = File::open(directory)?;
    let (mut emptied, mut changed) = (BTreeSet::new(), BTreeSet::new());
    let mut outcome = Ok(());
    for key in keys {
        let removed = key.data.iter().chain(&key.metadata).try_for_each(|path| {
            let named = |error| io::Error::other(format!("{}: {error}", path.escape_ascii()));
            check_path(path).map_err(named)?;
            emptied.insert(split(path).0);
            match (!path.ends_with(b"/")).then(|| unlink(&root, path, remove_converted)) {
                // A directory with the file's name belongs to another key.
                None | Some(Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::ISDIR)) => Ok(()),
                Some(Err(error)) => Err(named(error.into())),
            }
        });
        outcome = outcome.and(removed);
    }
    // A directory sorts before its contents.
    while let Some(path) = emptied.pop_last() {
        let removed = is_in_bucket(path).then(|| unlink(&root, path, remove_emptied));
        match removed {
            Some(Ok(()) | Err(Errno::NOENT | Errno::NOTDIR)) => drop(emptied.insert(split(path).0)),
            None | Some(Err(Errno::NOTEMPTY | Errno::EXIST)) => drop(changed.insert(path)),
            Some(Err(error)) => outcome = outcome.and(Err(error.into())),
        }
    }
    if changed.len() > FLUSHED_DIRECTORIES_MAX {
        syncfs(&root)?;
    } else {
        for path in changed {
            if_present(open_directory(&root, path).and_then(fsync))?;
        }
    }
    outcome
}

pub(super) fn remove_uploads(directory: &Path) -> io::Result<()> {
    let system = directory.join(super::fence::SYSTEM_DIRECTORY);
    for name in ["multipart", "tmp"] {
        if_present(deletion::remove_tree(system.join(name), Grounds::Unneeded))?;
    }
    sync_directory(&system)
}

/// A directory that cannot be read or removed stays: it holds nothing that conversion has to free.
pub(super) fn remove_empty_directories(directory: &Path, bucket: &[u8]) -> io::Result<()> {
    fn prune(directory: &Path) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                prune(&entry.path());
                _ = deletion::remove_empty_directory(entry.path());
            }
        }
    }
    check_path(&[bucket, b"/key"].concat())?;
    if open_directory(&File::open(directory)?, bucket).is_ok() {
        prune(&directory.join(OsStr::from_bytes(bucket)));
    }
    Ok(())
}

fn check_path(path: &[u8]) -> io::Result<()> {
    let path = path.strip_suffix(b"/").unwrap_or(path);
    let is_plain = path.split(|byte| *byte == b'/').all(|it| !matches!(it, b"" | b"." | b".."));
    let is_system = path.starts_with(b".minio.sys/") && !path.ends_with(b"/fs.json");
    match is_plain && !is_system && is_in_bucket(path) {
        true => Ok(()),
        false => Err(io::Error::other("it is not a file of an object")),
    }
}

/// Whether the path is below a bucket's directory, or below that of the bucket's fs.json files.
fn is_in_bucket(path: &[u8]) -> bool {
    let path = path.strip_prefix(b".minio.sys/buckets/").unwrap_or(path);
    !path.starts_with(b".") && path.contains(&b'/')
}

fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let slash = path.iter().rposition(|byte| *byte == b'/').expect("the path is in a bucket");
    (&path[..slash], &path[slash + 1..])
}

fn unlink(
    root: &File,
    path: &[u8],
    remove: fn(OwnedFd, &OsStr) -> io::Result<()>,
) -> Result<(), Errno> {
    let (parent, name) = split(path);
    let removed = remove(open_directory(root, parent)?, OsStr::from_bytes(name));
    removed.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::INVAL))
}

fn remove_converted(directory: OwnedFd, name: &OsStr) -> io::Result<()> {
    deletion::remove_file_at(directory, name, Grounds::Unneeded)
}

fn remove_emptied(directory: OwnedFd, name: &OsStr) -> io::Result<()> {
    deletion::remove_empty_directory_at(directory, name)
}

fn open_directory(root: &File, path: &[u8]) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    openat2(root, path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty(), resolve)
}

/// Encodes keys in batches that each fit a message: docs/internals/wire.md.
pub(super) fn encode(keys: &[KeyFiles]) -> Vec<Bytes> {
    let mut batches: Vec<Vec<u8>> = Vec::new();
    for key in keys {
        let mut batch = batches.pop_if(|it| it.len() < BATCH_BYTES).unwrap_or_default();
        for paths in [&key.data, &key.metadata] {
            batch.put_u32_le(paths.len() as u32);
            for path in paths {
                batch.put_u32_le(path.len() as u32);
                batch.put_slice(path);
            }
        }
        batches.push(batch);
    }
    batches.into_iter().map(Bytes::from).collect()
}

pub(super) fn decode(mut batch: Bytes) -> Option<Vec<KeyFiles>> {
    fn path(batch: &mut Bytes) -> Option<Bytes> {
        let length = batch.try_get_u32_le().ok()? as usize;
        (length <= batch.len()).then(|| batch.split_to(length))
    }
    fn paths(batch: &mut Bytes) -> Option<Vec<Bytes>> {
        (0..batch.try_get_u32_le().ok()?).map(|_| path(batch)).collect()
    }
    let mut keys = Vec::new();
    while !batch.is_empty() {
        keys.push(KeyFiles { data: paths(&mut batch)?, metadata: paths(&mut batch)? });
    }
    Some(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drive(files: &[&str]) -> tempfile::TempDir {
        let drive = tempfile::tempdir().unwrap();
        for file in files.iter().map(|file| drive.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "content").unwrap();
        }
        drive
    }

    fn key(data: &'static str, metadata: &'static str) -> KeyFiles {
        KeyFiles { data: vec![data.into()], metadata: vec![metadata.into()] }
    }

    #[test]
    fn emptied_directories_go_and_nested_keys_and_buckets_stay() {
        let json = ".minio.sys/buckets/plain/x/y/fs.json";
        let drive =
            drive(&["b/a/u/part.1", "b/a/xl.meta", "b/a/nested/xl.meta", "plain/x/y", json]);
        fs::create_dir_all(drive.path().join("plain/empty/folder")).unwrap();
        let keys = [
            key("b/a/u/part.1", "b/a/xl.meta"),
            key("plain/x/y", json),
            key("plain/empty/folder/", ".minio.sys/buckets/plain/empty/folder/fs.json"),
        ];
        for _ in 0..2 {
            remove_keys(drive.path(), &decode(encode(&keys).remove(0)).unwrap()).unwrap();
            let entries = |path| fs::read_dir(drive.path().join(path)).unwrap().count();
            assert_eq!(
                ["b/a", "b/a/nested", "plain", ".minio.sys/buckets/plain"].map(entries),
                [1, 1, 0, 0]
            );
        }
    }

    #[test]
    fn directories_that_an_interrupted_removal_has_left_are_pruned() {
        let drive = drive(&["b/kept/xl.meta"]);
        fs::create_dir_all(drive.path().join("b/key/data")).unwrap();
        remove_empty_directories(drive.path(), b"b").unwrap();
        assert_eq!(
            ["b/key", "b/kept/xl.meta"].map(|path| drive.path().join(path).exists()),
            [false, true]
        );
        assert!(remove_empty_directories(drive.path(), b"..").is_err());
    }

    #[test]
    fn only_files_of_objects_are_removed() {
        let kept = ["basalt.data", ".minio.sys/format.json", ".minio.sys/buckets/b/.metadata.bin"];
        for path in kept.into_iter().chain(["b/../basalt.data", "b/link/basalt.data", "b/", ""]) {
            let drive = drive(&[&kept[..], &["b/bad/xl.meta", "b/good/xl.meta"]].concat());
            std::os::unix::fs::symlink(drive.path(), drive.path().join("b/link")).unwrap();
            let keys = [key(path, "b/bad/xl.meta"), key("b/good/part.1", "b/good/xl.meta")];
            assert!(remove_keys(drive.path(), &keys).is_err(), "{path}");
            let exists = |path| drive.path().join(path).exists();
            assert!(kept.into_iter().all(exists) && exists("b/bad/xl.meta") && !exists("b/good"));
        }
    }
}
