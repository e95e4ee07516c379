//! Deletes the drives of the pool that a reshape has removed, and reports those that it keeps.
//!
//! Invariant: a drive is deleted only by a serving node, if the committed plan requires it, and
//! only if its own superblock shows that it took part in that reshape and in nothing later.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::runtime::deletion::Grounds;
use basalt_engine::runtime::files::PREVIOUS_FOLDER;
use basalt_engine::seam::{Clock, Spawn, SpawnBlocking};
use basalt_jobs::{Reshape, ReshapePhase};
use basalt_sets::warnings::Warning;
use futures_util::future::join_all;

use super::Reshaper;
use super::directories::{self, drive_in};
use crate::drives::{self, DATA_FILE, hung, previous};
use crate::format::Identity;

/// How often a node looks whether a kept drive is still there.
const KEPT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The drives of the plan's deployment in `directory` and its folders. This call blocks.
pub(super) fn drives_in(plan: &Reshape, directory: &Path) -> Vec<(PathBuf, Identity)> {
    let places =
        [previous::waiting_folder(directory), directory.join(PREVIOUS_FOLDER), directory.into()];
    places.into_iter().filter_map(|path| drive_in(plan, &path).map(|it| (path, it))).collect()
}

fn removed_in(plan: &Reshape, directory: &Path) -> Vec<(PathBuf, Identity)> {
    let mut drives = drives_in(plan, directory);
    drives.retain(|(_, drive)| plan.removed_sets().contains(&drive.set.0));
    drives
}

/// Whether one of `directories` has a drive of the pool that the plan has removed. This call blocks.
pub(super) fn is_due(plan: &Reshape, directories: &[PathBuf]) -> bool {
    directories.iter().any(|it| !hung::is_hung(it) && !removed_in(plan, it).is_empty())
}

/// Why a drive that the node's `plan` calls removed may still be needed.
pub(super) fn doubt(
    plan: &Reshape,
    committed: Option<&Reshape>,
    drive: &Identity,
) -> Option<&'static str> {
    let is_confirmed = committed.is_some_and(|it| {
        (&it.deployment, it.id, it.removed_sets())
            == (&plan.deployment, plan.id, plan.removed_sets())
    });
    if !is_confirmed {
        Some("the cluster's records do not say that a reshape has removed its pool")
    } else if drive.sets.formed < plan.new.sets.end {
        Some("it is from before the reshape, so it was restored or was offline throughout")
    } else if drive.sets.formed > plan.new.sets.end {
        Some("it was in use after the reshape")
    } else {
        None
    }
}

/// Returns the drives that stay, with the reasons. This call blocks.
fn delete_in(
    directory: &Path,
    (plan, committed): (&Reshape, Option<&Reshape>),
    is_locked: bool,
) -> io::Result<Vec<(PathBuf, &'static str)>> {
    let mut kept = Vec::new();
    for (path, drive) in removed_in(plan, directory) {
        if let Some(doubt) = doubt(plan, committed, &drive) {
            kept.push((path, doubt));
            continue;
        }
        match (!is_locked).then(|| drives::lock(&path)).transpose() {
            Ok(_lock) => previous::delete_drive(&path, Grounds::Unneeded)?,
            Err(_) => kept.push((path, "another process uses it")),
        }
    }
    if plan.phase == ReshapePhase::Complete {
        directories::tidy(directory)?;
    } else if previous::waiting_folder(directory).is_dir() {
        previous::remove_if_empty(directory)?;
    }
    Ok(kept)
}

impl Reshaper {
    /// Deletes this node's drives of the pool that `plan` has removed, which no core may have open.
    /// `committed` is the plan in the cluster record.
    pub(super) async fn delete_drives(&self, plan: &Reshape, committed: Option<&Reshape>) {
        let (layout, runtime) = (&self.node.layout, self.overview.nodes.runtime());
        // With both pools, the node has locked the drives since its start.
        let is_locked = layout.reshape().is_some();
        let delete = async |directory: &PathBuf| {
            let (path, plan, committed) = (directory.clone(), plan.clone(), committed.cloned());
            let delete = move || delete_in(&path, (&plan, committed.as_ref()), is_locked);
            match runtime.spawn_blocking(delete).await.flatten() {
                Ok(kept) => {
                    kept.iter().for_each(|(path, reason)| self.report_kept(path, reason));
                    kept.is_empty()
                }
                Err(error) => {
                    directories::log_failure(directory, &error);
                    false
                }
            }
        };
        let Ok(layouts) = plan.change.layouts() else { return };
        let mut paths = layout.given.directories_in(&layouts.combined);
        paths.sort_unstable();
        paths.dedup();
        paths.retain(|path| is_locked || !hung::is_hung(path));
        let has_failed = join_all(paths.iter().map(delete)).await.contains(&false);
        self.node.update(|it| (it.has_deleted_drives, it.deletion_failed) = (true, has_failed));
        if !has_failed {
            tracing::info!("the reshape has deleted this node's drives of the removed pool");
        }
    }

    /// The warning lasts until the operator has taken the drive away.
    fn report_kept(&self, path: &Path, reason: &str) {
        let (warnings, drive) = (self.store.sets().warnings(), path.display().to_string());
        let text = format!(
            "A reshape has kept the unused drive in {drive}, because {reason}. Export what you need \
             from it, then move or delete its files {DATA_FILE}*."
        );
        if !warnings.raise(Warning::KeptData, &drive, text) {
            return;
        }
        tracing::warn!(
            drive,
            reason,
            "the reshape keeps this unused drive, which may hold objects; export what you need, then move or delete its data files"
        );
        let (runtime, file) = (self.overview.nodes.runtime().clone(), path.join(DATA_FILE));
        self.overview.nodes.runtime().spawn(async move {
            loop {
                runtime.sleep(KEPT_POLL_INTERVAL).await;
                let file = file.clone();
                if let Ok(Ok(false)) = runtime.spawn_blocking(move || file.try_exists()).await {
                    warnings.clear(Warning::KeptData, &drive);
                    return;
                }
            }
        });
    }
}
