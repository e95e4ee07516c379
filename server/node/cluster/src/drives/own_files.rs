//! Decides by name which files in a drive's directory belong to the drive, for a restore that
//! replaces it.

use super::contents::LOST_AND_FOUND;
use super::folders::is_placeholder;
use super::{
    NEW_RESHAPE_FILE, NEW_ROOT_CREDENTIALS_FILE, REPLACE_MARKER_FILE, RESHAPE_FILE,
    ROOT_CREDENTIALS_FILE, backup, notice,
};
use crate::takeover::marker::{MARKER_FILE, NEW_MARKER_FILE};

/// Precedes the name of a file that a restore has yet to put in its place.
pub const STAGED_PREFIX: &str = "basalt.restore.";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It holds or describes the drive's data, and goes with the drive.
    Drive,
    /// It goes with the drive, but an empty drive may have it too.
    Note,
    Staged,
    /// It stays, and does not count as contents. That includes generated root credentials, which
    /// no backup holds and the restored drives need.
    Ignored,
    /// It stays.
    Foreign,
}

pub fn role_of(name: &str) -> Role {
    let is_restored = |name| backup::is_data_file(name) || name == backup::FILE;
    match name {
        _ if is_restored(name) => Role::Drive,
        backup::COPY_FILE | RESHAPE_FILE | NEW_RESHAPE_FILE => Role::Drive,
        MARKER_FILE | NEW_MARKER_FILE => Role::Drive,
        REPLACE_MARKER_FILE | notice::FILE | notice::FORMER_FILE => Role::Note,
        LOST_AND_FOUND | ROOT_CREDENTIALS_FILE | NEW_ROOT_CREDENTIALS_FILE => Role::Ignored,
        _ if is_placeholder(name) => Role::Ignored,
        _ if name.strip_prefix(STAGED_PREFIX).is_some_and(is_restored) => Role::Staged,
        _ => Role::Foreign,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_only_resembles_one_of_ours_is_foreign() {
        for name in ["basalt.data.old", "basalt.data.from-block-1.bak", "basalt.restore.sh"] {
            assert_eq!(role_of(name), Role::Foreign, "{name}");
        }
        assert_eq!(role_of("basalt.data.from-block-4096"), Role::Drive);
        assert_eq!(role_of("basalt.restore.basalt.data"), Role::Staged);
        assert_eq!(role_of(".basalt-root"), Role::Ignored);
    }
}
