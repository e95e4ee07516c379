//! Gives a new file or directory the permissions of a model, or fewer.
//!
//! Invariant: no user gains access because the copy has another group, or lacks the model's ACL.
//! A copy begins as private, and stays so on a file system that refuses the change.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::LazyLock;

use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
use rustix::io::Errno;

const ACL: &str = "system.posix_acl_access";
const ACL_BYTES_MAX: usize = 8 << 10;
const SET_GROUP_ID: u32 = 0o2000;

/// Setting the mask to read it would race with other threads.
pub(super) static UMASK: LazyLock<u32> = LazyLock::new(|| {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    mask.and_then(|mask| u32::from_str_radix(mask.trim(), 8).ok()).unwrap_or(0o077)
});

fn acl_of(path: &Path) -> Option<Vec<u8>> {
    let mut acl = [0; ACL_BYTES_MAX];
    match getxattr(path, ACL, &mut acl[..]) {
        Ok(length) => Some(acl[..length].to_vec()),
        Err(Errno::NODATA | Errno::NOTSUP) => None,
        // No file accepts this in place of an ACL that cannot be read.
        Err(_) => Some(vec![0]),
    }
}

/// With another group, the group and the others get only what both had.
pub(super) fn mode_in_group(mode: u32, is_same_group: bool) -> u32 {
    let shared = mode & (mode >> 3) & 0o7;
    if is_same_group { mode & 0o777 } else { mode & 0o700 | shared << 3 | shared }
}

/// The owner, the group, the mode and the ACL, as far as this user may set them.
pub(super) fn take(file: &File, model: &Path) -> io::Result<()> {
    let metadata = fs::metadata(model)?;
    // Only root may give a file away.
    let _ = fchown(file, Some(metadata.uid()), None);
    let is_same_group = fchown(file, None, Some(metadata.gid())).is_ok();
    // The file may have inherited an ACL from its directory.
    let _ = fremovexattr(file, ACL);
    let mode = match acl_of(model) {
        Some(acl) if !is_same_group || fsetxattr(file, ACL, &acl, XattrFlags::empty()).is_err() => {
            metadata.mode() & 0o700
        }
        _ => mode_in_group(metadata.mode(), is_same_group),
    };
    file.set_permissions(Permissions::from_mode(mode))
}

/// Sets those of the permissions `most` that the model and the umask allow. The owner gets all of them.
pub(super) fn limit(file: &File, model: &Path, most: u32) -> io::Result<()> {
    let (metadata, own) = (fs::metadata(model)?, file.metadata()?);
    let mode = match acl_of(model) {
        Some(_) => 0,
        None => mode_in_group(metadata.mode(), metadata.gid() == own.gid()),
    };
    let mode = (mode | 0o700) & most & !*UMASK;
    file.set_permissions(Permissions::from_mode(mode | own.mode() & SET_GROUP_ID))
}

pub(super) fn create_directory(path: &Path, model: Option<&Path>) -> io::Result<()> {
    let Some(model) = model else { return fs::create_dir(path) };
    DirBuilder::new().mode(0o700).create(path)?;
    let _ = File::open(path).and_then(|directory| limit(&directory, model, 0o777));
    Ok(())
}
