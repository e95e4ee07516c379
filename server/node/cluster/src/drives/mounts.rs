//! Detects an empty directory that is an unmounted mount point. Such a directory is not a new drive
//! and must not be written to.
//!
//! There are two sources: the system's list of configured mounts, and a marker that the server
//! leaves beside a mount point when it opens a drive there (`.basalt-mounted-NAME`, after the
//! directory's name). The marker needs a writable parent directory; otherwise only the list is
//! used.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

const LIST: &str = "/etc/fstab";

/// The evidence that a file system should be mounted here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MissingMount {
    Listed { mount_point: PathBuf },
    Noted { note: PathBuf },
}

impl MissingMount {
    pub(crate) fn remedy(&self) -> String {
        match self {
            Self::Listed { mount_point } => format!("mount {}", mount_point.display()),
            Self::Noted { note } => format!(
                "mount it; or remove {}, if the directory itself is to be the drive",
                note.display()
            ),
        }
    }
}

impl fmt::Display for MissingMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed { mount_point } => write!(
                f,
                "it is empty, and the file system that {LIST} has at {} is not mounted",
                mount_point.display()
            ),
            Self::Noted { .. } => {
                f.write_str("it is empty, and the file system that held the drive is not mounted")
            }
        }
    }
}

/// The file system that should be mounted at the directory, or above it, and is not.
pub(crate) fn missing(directory: &Path) -> Option<MissingMount> {
    // A link may lead to the mount point.
    let directory = fs::canonicalize(directory).ok()?;
    let note = note_beside(&directory);
    if note.exists() && !is_mounted(&directory) {
        return Some(MissingMount::Noted { note });
    }
    let list = fs::read(LIST).unwrap_or_default();
    let mut listed = mount_points(&list).into_iter();
    let missing = listed.find(|point| directory.starts_with(point) && !is_mounted(point));
    missing.map(|mount_point| MissingMount::Listed { mount_point })
}

/// Records whether the directory of a drive that is being opened is a mount point.
pub(crate) fn remember(directory: &Path) -> io::Result<()> {
    let directory = fs::canonicalize(directory)?;
    let note = note_beside(&directory);
    if !is_mounted(&directory) {
        return deletion::remove_file(&note, Grounds::OwnFile);
    }
    let mut file = match OpenOptions::new().write(true).create_new(true).open(&note) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        opened => opened?,
    };
    writeln!(
        file,
        "A drive of Basalt is mounted at {}. While it is not, nothing is written there.",
        directory.display()
    )?;
    file.sync_all()?;
    sync_directory(note.parent().unwrap_or(Path::new("/")))
}

fn note_beside(directory: &Path) -> PathBuf {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    directory.with_file_name(format!(".basalt-mounted-{name}"))
}

/// Whether a file system, or a part of one, is mounted at the directory itself. If the kernel does
/// not say, the directory is not taken for a mount point without its mount.
pub fn is_mounted(directory: &Path) -> bool {
    is_mount_root(directory).unwrap_or(true)
}

/// As [`is_mounted`], but `None` if the kernel does not say.
pub(super) fn is_mount_root(directory: &Path) -> Option<bool> {
    let found = statx(CWD, directory, AtFlags::empty(), StatxFlags::empty()).ok()?;
    let root = StatxAttributes::MOUNT_ROOT;
    found.stx_attributes_mask.contains(root).then(|| found.stx_attributes.contains(root))
}

/// Where the list has file systems mounted at the start of the system.
fn mount_points(list: &[u8]) -> Vec<PathBuf> {
    let lines = list.split(|byte| *byte == b'\n');
    let fields = lines.map(|line| {
        let fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.take(4).collect::<Vec<&[u8]>>()
    });
    let mounted = fields.filter_map(|fields| match fields[..] {
        [device, point, _, options] if !device.starts_with(b"#") && point.starts_with(b"/") => {
            let is_mounted = !options.split(|byte| *byte == b',').any(|option| option == b"noauto");
            (is_mounted && point != b"/").then(|| unescape(point))
        }
        _ => None,
    });
    mounted.collect()
}

/// The list escapes spaces and similar characters as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let (mut bytes, mut rest) = (Vec::with_capacity(field.len()), field);
    while let [first, after @ ..] = rest {
        let digits = after.get(..3).and_then(|digits| std::str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match escaped.filter(|_| *first == b'\\') {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    PathBuf::from(std::ffi::OsString::from_vec(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_parsed_from_fstab() {
        let list = b"# a comment /mnt/no xfs defaults\n\
            UUID=1 / ext4 errors=remount-ro 0 1\n\
            UUID=2\t/mnt/drive1 xfs defaults,noatime 0 2\n\
            /dev/sdc  /mnt/my\\040drive  xfs  defaults\n\
            /dev/sdd /mnt/by-hand xfs noauto,noatime 0 0\n\
            /dev/sde none swap sw 0 0\n\nodd\n";
        assert_eq!(mount_points(list), ["/mnt/drive1", "/mnt/my drive"].map(PathBuf::from));
    }

    #[test]
    fn a_mount_marker_reveals_a_missing_mount() {
        let place = tempfile::tempdir().expect("a directory");
        let drive = place.path().join("drive");
        fs::create_dir(&drive).expect("made");
        assert_eq!(missing(&drive), None, "it never was a mount point");
        let note = fs::canonicalize(place.path()).expect("there").join(".basalt-mounted-drive");
        fs::write(&note, "").expect("written");
        assert_eq!(missing(&drive), Some(MissingMount::Noted { note: note.clone() }));
        // A drive that is opened there without the mount has been moved into the directory itself.
        remember(&drive).expect("it may be written to");
        assert!(!note.exists());
    }

    #[test]
    fn a_mount_point_is_distinguished_from_a_directory() {
        assert!(is_mounted(Path::new("/proc")));
        assert!(!is_mounted(Path::new("/proc/self")));
    }
}
