//! Refuses a start whose drives contradict the node's copy of the plan, as they do after a restore from
//! another moment. It changes nothing. All calls block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use basalt_config::error::CommandError;
use basalt_config::topology::reshape::Layouts;
use basalt_engine::runtime::files::PREVIOUS_FOLDER;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Reshape, ReshapePhase};

use super::choice::{self, CommandLine};
use super::directories::drive_in;
use super::removal;
use crate::drives::{DATA_FILE, RESHAPE_FILE, copy, hung, previous};
use crate::format::Identity;

pub(super) fn check(
    plan: &Reshape,
    layouts: &Layouts,
    given: &CommandLine,
) -> Result<(), CommandError> {
    let mut own = given.directories_in(&layouts.combined);
    own.sort_unstable();
    own.dedup();
    own.retain(|directory| !hung::is_hung(directory));
    let drives = Vec::from_iter(own.iter().flat_map(|it| removal::drives_in(plan, it)));
    let drives = Vec::from_iter(drives.iter().filter(|(_, drive)| drive.is_of_formed_set()));
    // Other nodes may have the drives that agree with the plan.
    let is_alone = layouts.combined.nodes.len() < 2;
    let (listed, staying) =
        (given.directories(), given.directories_in(choice::outcome(plan, layouts)));

    let is_in_the_way = |directory: &&PathBuf| {
        drive_in(plan, directory).is_some_and(|drive| match plan.phase {
            _ if !plan.old.sets.contains(&drive.set.0) => false,
            ReshapePhase::Complete if staying.contains(directory) => true,
            ReshapePhase::Complete => listed.contains(directory) && predates(plan, &drive),
            _ => previous::holds_drive(directory),
        })
    };
    if let Some(directory) = own.iter().find(is_in_the_way) {
        return Err(from_before(plan, directory, &own));
    }
    let old = Vec::from_iter(drives.iter().filter(|(_, it)| plan.old.sets.contains(&it.set.0)));
    let is_moving = matches!(plan.phase, ReshapePhase::Started | ReshapePhase::Reverting);
    if let Some((path, _)) = old.first()
        && is_alone
        && is_moving
        && old.iter().all(|(_, drive)| predates(plan, drive))
    {
        return Err(from_before(plan, path, &own));
    }
    if !plan.phase.is_finished() && old.iter().all(|(_, drive)| predates(plan, drive)) {
        let new = drives.iter().filter(|(_, it)| plan.new.sets.contains(&it.set.0));
        let has_removal =
            new.clone().any(|(_, it)| it.sets.removed.contains(SetIndex(plan.old.sets.start)));
        // A start moves the old drive out of a shared directory before any new drive is formed.
        let (shared, node) =
            (layouts.combined.shared_directories(), given.index_in(&layouts.combined));
        let is_shared = |path| shared.iter().any(|it| (Some(it.node), &it.path) == (node, path));
        let is_restored = |path| has_removal || is_shared(path) || copy::is_marked(path);
        let later = Vec::from_iter(new.map(|(path, _)| path.clone()));
        if let Some((path, _)) = old.iter().find(|(path, _)| is_restored(path))
            && !later.is_empty()
        {
            return Err(before_later_drives(plan, path, &later));
        }
    }
    let removed = drives.iter().find(|(_, drive)| plan.removed_sets().contains(&drive.set.0));
    match removed {
        Some((path, _))
            if is_alone && !is_removal_recorded(plan, drives.iter().map(|it| &it.1)) =>
        {
            Err(from_during(path, &own))
        }
        _ => Ok(()),
    }
}

/// Whether an old drive has never been opened together with the new pool.
fn predates(plan: &Reshape, drive: &Identity) -> bool {
    drive.sets.formed < plan.new.sets.end
}

/// A plan ends only after a write quorum of every set that stays has recorded the removal.
fn is_removal_recorded<'a>(plan: &Reshape, drives: impl Iterator<Item = &'a Identity>) -> bool {
    let (removed, staying) = (SetIndex(plan.removed_sets().start), &plan.direction().1.sets);
    let mut balances = BTreeMap::<SetIndex, i32>::new();
    for drive in drives.filter(|drive| staying.contains(&drive.set.0)) {
        let vote = if drive.sets.removed.contains(removed) { 1 } else { -1 };
        *balances.entry(drive.set).or_default() += vote;
    }
    balances.values().all(|balance| *balance >= 0)
}

fn from_before(plan: &Reshape, drive: &Path, own: &[PathBuf]) -> CommandError {
    refusal(
        format!(
            "{} is a drive of the layout before the reshape, probably restored from a backup. It may \
             hold objects, and is not deleted",
            drive.join(DATA_FILE).display()
        ),
        format!(
            "to run on restored drives, move {RESHAPE_FILE} and {PREVIOUS_FOLDER} out of {}, do the \
             same on any other node, and start with `{}`. To go on with the reshaped pool instead, \
             move {DATA_FILE}* out of {}",
            names(own),
            plan.change.former_command_line(),
            drive.display()
        ),
    )
}

fn before_later_drives(plan: &Reshape, drive: &Path, later: &[PathBuf]) -> CommandError {
    refusal(
        format!(
            "{} is from before the reshape, probably restored from a backup, but the reshape has since \
             used {}. Both may hold objects, and neither is deleted",
            drive.join(DATA_FILE).display(),
            names(later)
        ),
        format!(
            "to run on restored drives, move {DATA_FILE}* and {RESHAPE_FILE} out of {}, do the same with the \
             new pool's drives on any other node, and start with `{}`. To go on with the reshaped pool \
             instead, move those files out of the restored drives",
            names(later),
            plan.change.former_command_line(),
        ),
    )
}

fn from_during(drive: &Path, own: &[PathBuf]) -> CommandError {
    refusal(
        format!(
            "{RESHAPE_FILE} says that the reshape has ended, but most drives do not, so they were \
             probably restored. {} may hold objects, and is not deleted",
            drive.join(DATA_FILE).display()
        ),
        format!(
            "restore {} from one moment, with or without {RESHAPE_FILE} as they were then. Move all \
             files out of a directory that the backup lacks, and run `basalt replace` on it",
            names(own)
        ),
    )
}

fn refusal(cause: String, remedy: String) -> CommandError {
    let what = format!("the drives do not match the plan of a reshape in {RESHAPE_FILE}");
    CommandError::machine(what, cause, remedy)
}

fn names(directories: &[PathBuf]) -> String {
    Vec::from_iter(directories.iter().map(|it| it.display().to_string())).join(", ")
}
