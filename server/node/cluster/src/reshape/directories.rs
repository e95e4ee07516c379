//! Puts the data files of a starting node's directories where its layout has them. All calls block, and may
//! be repeated after a crash.
//!
//! Invariant: a start has only a copy of the plan, so it deletes no drive that ever held objects
//! ([`super::removal`] does). It deletes those of a new set that was never formed, and blank data files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basalt_config::error::CommandError;
use basalt_config::topology::DriveEndpoint;
use basalt_config::topology::reshape::Layouts;
use basalt_engine::runtime::deletion::Grounds;
use basalt_engine::runtime::file_system::sync_directory;
use basalt_engine::runtime::files::PREVIOUS_FOLDER;
use basalt_jobs::{Reshape, ReshapePhase};

use super::choice::{self, CommandLine};
use crate::drives::{self, hung, previous};
use crate::format::{Identity, LocationContents};

/// The drive in `path`, if it belongs to the plan's deployment.
pub(super) fn drive_in(plan: &Reshape, path: &Path) -> Option<Identity> {
    match previous::look(path)? {
        LocationContents::Ours(drive) if drive.deployment.to_string() == plan.deployment => {
            Some(drive)
        }
        _ => None,
    }
}

/// The deployments of the drives in those of `directories` that respond.
pub(super) fn deployments_in(directories: &[PathBuf]) -> BTreeSet<String> {
    let responding = directories.iter().filter(|directory| !hung::is_hung(directory));
    let deployment = |path: PathBuf| match previous::look(&path)? {
        LocationContents::Ours(drive) => Some(drive.deployment.to_string()),
        _ => None,
    };
    responding
        .flat_map(|it| [it.clone(), it.join(PREVIOUS_FOLDER)])
        .filter_map(deployment)
        .collect()
}

/// Whether one of `directories` may still hold two drives.
pub(super) fn has_previous(directories: &[PathBuf]) -> bool {
    directories.iter().any(|directory| hung::is_hung(directory) || previous::holds_drive(directory))
}

pub(super) fn has_new_drive(plan: &Reshape, directories: &[PathBuf]) -> bool {
    let responding = directories.iter().filter(|directory| !hung::is_hung(directory));
    let mut drives = responding.filter_map(|directory| drive_in(plan, directory));
    drives.any(|drive| plan.new.sets.contains(&drive.set.0) && drive.is_of_formed_set())
}

/// Fails only if another process uses a directory. One that cannot be arranged stays offline.
pub(super) fn arrange(
    plan: &Reshape,
    layouts: &Layouts,
    given: &CommandLine,
    is_combined: bool,
) -> Result<(), CommandError> {
    let combined = &layouts.combined;
    let Some(node) = given.index_in(combined) else { return Ok(()) };
    let mut directories = combined.directories_of(node);
    directories.retain(|directory| !hung::is_hung(directory) && directory.is_dir());
    let places = directories.iter().flat_map(|it| [it.clone(), it.join(PREVIOUS_FOLDER)]);
    let _locks = places.map(|place| drives::lock(&place)).collect::<Result<Vec<_>, _>>()?;
    let shared = combined.shared_directories();
    let staying = given.directories_in(choice::outcome(plan, layouts));
    for path in directories {
        let directory = DriveEndpoint { node, path };
        let arranged = match is_combined {
            true if shared.contains(&directory) => make_room(plan, &directory.path),
            true => Ok(()),
            false => leave_one_drive(plan, &directory.path, staying.contains(&directory.path)),
        };
        arranged.unwrap_or_else(|error| log_failure(&directory.path, &error));
    }
    Ok(())
}

pub(super) fn log_failure(directory: &Path, error: &io::Error) {
    tracing::warn!(drive = %directory.display(), %error, "the reshape cannot move or delete the files of this drive; check the drive, and restart this node");
}

/// Moves the old drive into its folder.
fn make_room(plan: &Reshape, directory: &Path) -> io::Result<()> {
    let folder = directory.join(PREVIOUS_FOLDER);
    if previous::holds_drive(directory) {
        // A start with the old command line may have begun to move the files back.
        let was_interrupted =
            plan.phase == ReshapePhase::Planned && previous::look(directory).is_none();
        return if was_interrupted { previous::move_drive(directory, &folder) } else { Ok(()) };
    }
    let Some(drive) = drive_in(plan, directory) else { return Ok(()) };
    if plan.old.sets.contains(&drive.set.0) {
        previous::create(directory)?;
        previous::move_drive(directory, &folder)
    } else if plan.new.sets.contains(&drive.set.0) {
        previous::create(directory)
    } else {
        Ok(())
    }
}

/// Puts the drive that stays in use in the usual place.
fn leave_one_drive(plan: &Reshape, directory: &Path, stays: bool) -> io::Result<()> {
    if plan.phase == ReshapePhase::Complete {
        return tidy(directory);
    }
    let (folder, is_new) =
        (directory.join(PREVIOUS_FOLDER), |it: &Identity| plan.new.sets.contains(&it.set.0));
    let is_unformed = match drive_in(plan, directory) {
        Some(drive) => is_new(&drive) && !drive.is_of_formed_set(),
        None => previous::look(directory) == Some(LocationContents::Blank),
    };
    if is_unformed {
        previous::delete_drive(directory, Grounds::NeverUsed)?;
    }
    let is_removed = |drive: Identity| plan.removed_sets().contains(&drive.set.0);
    if stays && drive_in(plan, directory).is_some_and(is_removed) {
        let waiting = previous::waiting_folder(directory);
        fs::create_dir_all(&waiting)?;
        [&folder, directory].into_iter().try_for_each(sync_directory)?;
        previous::move_drive(directory, &waiting)?;
    }
    let is_free = match previous::holds_drive(directory) {
        true => previous::look(directory).is_none(),
        // The move into the folder may have been interrupted.
        false => folder.is_dir() && drive_in(plan, directory).is_some_and(|it| !is_new(&it)),
    };
    if is_free {
        previous::move_drive(&folder, directory)?;
    }
    previous::remove_if_empty(directory)
}

/// Removes the old drive's folder after a complete reshape, unless it holds a drive.
pub(super) fn tidy(directory: &Path) -> io::Result<()> {
    let folder = directory.join(PREVIOUS_FOLDER);
    if previous::look(&folder) == Some(LocationContents::Blank) {
        previous::delete_drive(&folder, Grounds::NeverUsed)?;
    }
    previous::remove_if_empty(directory)
}
