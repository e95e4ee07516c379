//! The on-disk queue of a webhook target. Each file holds the entries that arrived while the
//! previous file was being written. All functions block on the file system, so they must not run on
//! a core thread.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use bytes::Bytes;

use super::CoreShare;

const EXTENSION: &str = "ndjson";

/// A file, and how many documents are in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct QueueFile {
    /// The order in which they were written.
    number: u64,
    pub(super) documents: usize,
    /// The size of the documents, without their line endings.
    pub(super) bytes: usize,
    path: PathBuf,
}

/// The folder of one target of this node. Several nodes may have the same directory.
pub(super) fn folder(directory: &Path, part: &CoreShare, target: &str) -> PathBuf {
    let plain = |text: &str| text.replace(['/', ':'], "_");
    directory.join(plain(&part.node)).join(plain(target))
}

/// Makes the folder, and fails unless files can be made in it.
pub(super) fn check_queue_dir(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let path = folder.join("trial");
    File::create(&path)?;
    // Another core may have tried it at the same time.
    let _ = deletion::remove_file(path, Grounds::OwnFile);
    Ok(())
}

/// Writes a queue file, which is durable on return.
pub(super) fn write_queue_file(
    folder: &Path,
    core: u16,
    number: u64,
    documents: &[Bytes],
) -> io::Result<QueueFile> {
    fs::create_dir_all(folder)?;
    let documents_count = documents.len();
    let path = folder.join(format!("{core}-{number}-{documents_count}.{EXTENSION}"));
    let unfinished = folder.join(format!("{core}.new"));
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
    let mut lines = Vec::with_capacity(documents.iter().map(|one| one.len() + 1).sum());
    for document in documents {
        lines.extend_from_slice(document);
        lines.push(b'\n');
    }
    file.write_all(&lines)?;
    file.sync_all()?;
    deletion::replace(&unfinished, &path, Grounds::OwnFile)?;
    sync_directory(folder)?;
    Ok(QueueFile { number, documents: documents_count, bytes: lines.len() - documents_count, path })
}

/// This core's share of the files left by an earlier process, oldest first. That process may have
/// had a different number of cores.
pub(super) fn recover_queue_files(folder: &Path, part: &CoreShare) -> io::Result<Vec<QueueFile>> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut left = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if let Some((core, kept)) = parse(path)
            && core % part.cores == part.core
        {
            // An error with the file is reported when it is read.
            let length = fs::metadata(&kept.path).map_or(0, |file| file.len() as usize);
            left.push(QueueFile { bytes: length.saturating_sub(kept.documents), ..kept });
        }
    }
    left.sort_unstable();
    Ok(left)
}

fn parse(path: PathBuf) -> Option<(u16, QueueFile)> {
    if path.extension()? != EXTENSION {
        return None;
    }
    let mut fields = path.file_stem()?.to_str()?.split('-');
    let core = fields.next()?.parse().ok()?;
    let (number, documents) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some((core, QueueFile { number, documents, bytes: 0, path }))
}

impl QueueFile {
    pub(super) fn next_number(&self) -> u64 {
        self.number + 1
    }

    pub(super) fn read(&self) -> io::Result<Vec<Bytes>> {
        let text = Bytes::from(fs::read(&self.path)?);
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        Ok(lines.map(|line| text.slice_ref(line)).collect())
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        deletion::remove_file(&self.path, Grounds::OwnFile)
    }
}
