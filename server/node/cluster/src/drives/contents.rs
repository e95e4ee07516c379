//! Classifies a drive directory's contents and checks access to it.
//!
//! A directory with a data file is a drive regardless of its other files. No error here advises
//! emptying a directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use basalt_config::shell::quoted;
use basalt_engine::runtime::files::{PREVIOUS_FOLDER, further_file_start};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use super::folders::{is_empty_folder, is_placeholder};
use super::{
    DATA_FILE, DriveRequirements, Fault, NEW_RESHAPE_FILE, NEW_ROOT_CREDENTIALS_FILE,
    REPLACE_MARKER_FILE, RESHAPE_FILE, ROOT_CREDENTIALS_FILE, State, backup, mounts, notice,
    previous, unreadable,
};
use crate::takeover::fence::{SET_ASIDE_PREFIX, SYSTEM_DIRECTORY as MINIO_DIRECTORY};
use crate::takeover::marker::{MARKER_FILE, NEW_MARKER_FILE};

/// Made by mkfs in the root of an ext4 file system.
pub(super) const LOST_AND_FOUND: &str = "lost+found";

pub(super) struct Contents<'a> {
    directory: &'a Path,
    has_data: bool,
    is_backup: bool,
    /// It has the old drive of a reshape in a folder.
    has_previous: bool,
    is_shared: bool,
    /// MinIO's files, if there are any, are or will be taken over.
    accepts_minio: bool,
    /// The name of one of its further data files.
    further: Option<String>,
    /// Names that are not ours, in order.
    strays: Vec<String>,
    /// The empty folders that stand for buckets, in order.
    pub(super) folders: Vec<String>,
}

impl<'a> Contents<'a> {
    pub(super) fn of(directory: &'a Path) -> Result<Self, Fault> {
        let unreadable = |error| unreadable(directory, &error);
        let mut contents = Self {
            directory,
            has_data: false,
            is_backup: false,
            has_previous: false,
            is_shared: false,
            accepts_minio: false,
            further: None,
            strays: Vec::new(),
            folders: Vec::new(),
        };
        for entry in fs::read_dir(directory).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let kind = entry.file_type().map_err(unreadable)?;
            match name.as_str() {
                DATA_FILE if kind.is_file() => contents.has_data = true,
                REPLACE_MARKER_FILE | notice::FILE | notice::FORMER_FILE if kind.is_file() => {}
                MARKER_FILE if kind.is_file() => contents.accepts_minio = true,
                NEW_MARKER_FILE if kind.is_file() => {}
                backup::FILE if kind.is_file() => contents.is_backup = true,
                backup::COPY_FILE if kind.is_file() => {}
                LOST_AND_FOUND => {}
                RESHAPE_FILE | NEW_RESHAPE_FILE if kind.is_file() => {}
                PREVIOUS_FOLDER if previous::holds_drive(directory) => contents.has_previous = true,
                // Beside MinIO's files, it is a bucket.
                PREVIOUS_FOLDER if kind.is_dir() && !directory.join(MINIO_DIRECTORY).exists() => {}
                ROOT_CREDENTIALS_FILE | NEW_ROOT_CREDENTIALS_FILE if kind.is_file() => {}
                _ if kind.is_file() && name.starts_with(SET_ASIDE_PREFIX) => {}
                _ if kind.is_file() && is_placeholder(&name) => {}
                _ if !kind.is_dir() && further_file_start(DATA_FILE, &name).is_some() => {
                    contents.further = Some(name)
                }
                _ => contents.strays.push(name),
            }
        }
        contents.strays.sort_unstable();
        Ok(contents)
    }

    pub(super) fn on_terms(mut self, terms: DriveRequirements) -> Self {
        self.accepts_minio |= terms.accepts_minio;
        self.is_shared = terms.is_shared;
        if terms.accepts_folders {
            let is_folder = |name: &mut String| is_empty_stray(self.directory, name);
            self.folders = self.strays.extract_if(.., is_folder).collect();
        }
        self
    }

    fn holds_minio(&self) -> bool {
        self.strays.iter().any(|stray| stray == MINIO_DIRECTORY)
    }

    /// The directory's state, requiring read and write access.
    pub(super) fn state(&self) -> Result<State, Fault> {
        self.state_for(Access::READ_OK | Access::WRITE_OK)
    }

    pub(super) fn state_for(&self, access: Access) -> Result<State, Fault> {
        if self.is_backup {
            backup::check(self.directory, self.has_data)?;
        }
        if self.has_data {
            self.check_access(&self.directory.join(DATA_FILE), access)?;
            return Ok(State::Ours);
        }
        if let Some(further) = &self.further {
            return Err(Fault::new(
                format!("it holds {further}, a further data file of a drive, but no {DATA_FILE}"),
                format!(
                    "put {DATA_FILE} back; if it is lost, move the other data files elsewhere, and the \
                     drive is healed from the rest of its set"
                ),
            ));
        }
        if self.has_previous && !self.is_shared {
            return Err(Fault::new(
                format!(
                    "a reshape has moved its drive into {PREVIOUS_FOLDER}, and this node lacks the plan"
                ),
                format!(
                    "put {RESHAPE_FILE} back from any other drive of the deployment, and restart this node"
                ),
            ));
        }
        if let Some(fault) = self.foreign().filter(|_| !self.has_previous) {
            return Err(fault);
        }
        if let Some(fault) = super::missing_mount(self.directory) {
            return Err(fault);
        }
        self.check_access(self.directory, access)?;
        Ok(State::Blank)
    }

    /// A warning about unknown files beside the data file.
    pub(super) fn warning(&self) -> Option<String> {
        if self.accepts_minio && self.holds_minio() {
            return None;
        }
        let (directory, strays) = (self.directory.display(), named(&self.strays)?);
        Some(format!("{directory} holds {strays} beside {DATA_FILE}: not Basalt data, ignored"))
    }

    fn minio_fault(&self) -> Option<Fault> {
        if let Some(name) = self.strays.iter().find(|name| is_reserved(name)) {
            return Some(Fault::new(
                format!("MinIO's bucket {name:?} has the name of one of Basalt's files"),
                "through MinIO, copy its objects to a bucket of another name and delete it",
            ));
        }
        (!self.accepts_minio).then(|| {
            Fault::new(
                format!("it holds a MinIO drive ({MINIO_DIRECTORY}), which is not touched"),
                "to take over the whole deployment in place, run `basalt minio check` with these \
                 arguments, stop MinIO, and start with --confirm minio or BASALT_CONFIRM=minio. \
                 MinIO cannot use the drives then, until `basalt minio revert` returns them. A \
                 drive that was absent during a takeover cannot join later: keep its files. See \
                 docs/getting-started/migration.md",
            )
        })
    }

    fn foreign(&self) -> Option<Fault> {
        if self.holds_minio() {
            return self.minio_fault();
        }
        let first = self.strays.iter().position(|name| !is_empty_stray(self.directory, name))?;
        let holds = |name| self.strays.iter().any(|stray| stray == name);
        Some(if holds(DATA_FILE) {
            Fault::new(
                format!("its {DATA_FILE:?} is a link or a directory, and not a file"),
                "name the directory that contains the file itself",
            )
        } else if let Some(below) = self.drive_below() {
            Fault::new(
                format!("it is not a drive, but its subdirectory {below:?} is"),
                "name the directories of the drives, as at their first start",
            )
        } else {
            Fault::new(
                format!("it holds {}, which is not Basalt data", named(&self.strays[first..])?),
                "name an empty directory, or move this directory's contents elsewhere",
            )
        })
    }

    fn drive_below(&self) -> Option<&String> {
        self.strays.iter().find(|name| self.directory.join(name).join(DATA_FILE).is_file())
    }

    /// Other errors are reported when it is opened.
    fn check_access(&self, path: &Path, access: Access) -> Result<(), Fault> {
        if accessat(CWD, path, access, AtFlags::EACCESS) != Err(Errno::ACCESS) {
            return Ok(());
        }
        let whose = fs::metadata(path).map_or_else(
            |_| String::new(),
            |found| {
                format!(
                    ", which is owned by user {} with mode {:04o}",
                    found.uid(),
                    found.mode() & 0o777
                )
            },
        );
        let cause = format!("user {} may not use {}{whose}", geteuid().as_raw(), path.display());
        Err(Fault::new(cause, permission_remedy(self.directory)))
    }
}

fn named(strays: &[String]) -> Option<String> {
    match strays {
        [] => None,
        [only] => Some(format!("{only:?}")),
        [first, more @ ..] => Some(format!("{first:?} and {} more", more.len())),
    }
}

fn is_empty_stray(directory: &Path, name: &str) -> bool {
    name != MINIO_DIRECTORY && !is_reserved(name) && is_empty_folder(directory, name)
}

/// Whether Basalt may need the name for a file.
fn is_reserved(name: &str) -> bool {
    [
        DATA_FILE,
        REPLACE_MARKER_FILE,
        notice::FILE,
        backup::FILE,
        backup::COPY_FILE,
        MARKER_FILE,
        NEW_MARKER_FILE,
    ]
    .contains(&name)
        || [PREVIOUS_FOLDER, RESHAPE_FILE, NEW_RESHAPE_FILE].contains(&name)
        || further_file_start(DATA_FILE, name).is_some()
}

/// The remedy for a permission error. It uses numeric ids, which unlike names are also valid
/// outside a container.
pub(super) fn permission_remedy(path: &Path) -> String {
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    let shown = quoted(&path.to_string_lossy());
    let is_empty = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    match fs::metadata(path) {
        // Missing write access is what keeps data off the file system below a mount point.
        Ok(found) if found.uid() != user && is_empty && !mounts::is_mounted(path) => format!(
            "mount the drive: {shown} is empty, and nothing is mounted there. If it is not a mount \
             point, make user {user} its owner"
        ),
        Ok(found) if found.uid() == user && found.mode() & 0o700 != 0o700 => {
            format!("give its owner access: chmod -R u+rwX {shown}")
        }
        Ok(_) => {
            format!("if the server is to run as this user: chown -R {user}:{group} {shown}")
        }
        Err(_) => format!(
            "give user {user} search permission on the parent directories with chown or chmod; \
             namei -l {shown} shows them"
        ),
    }
}
