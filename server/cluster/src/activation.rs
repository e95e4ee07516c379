//! Recognises a server that starts on a backup, and ends that state on the operator's word.
//!
//! Such a *copy* has the original's tiers, replication targets, sites and event targets. Until it is
//! activated it changes none of them, and runs no lifecycle rule
//! ([`basalt_store::ErasureSets::is_copy`]). Its own queues keep that work.

use std::path::{Path, PathBuf};

use basalt_engine::seam::SpawnBlocking;
use basalt_store::warnings::{Warning, Warnings};
use basalt_store::{Error, Result, Store};

use crate::drives::copy;

const SUBJECT: &str = "deployment";

/// The first of the `drives` that comes from a backup. It blocks.
pub fn restored_drive<'a>(drives: impl IntoIterator<Item = &'a Path>) -> Option<&'a Path> {
    drives.into_iter().find(|drive| copy::is_marked(drive))
}

/// Makes the node a copy. It must precede the start of all workers.
pub fn hold(warnings: &Warnings) {
    let text = "This server runs on a backup. It changes nothing on tiers, replication targets or \
                sites, sends no events, and applies no lifecycle rules. If it replaces the original, \
                run `basalt admin activate ALIAS`.";
    warnings.raise(Warning::Copy, SUBJECT, text.to_owned());
    tracing::warn!(
        "this server runs on a backup, so it changes nothing outside itself and applies no lifecycle \
         rules; if it replaces the original, run `basalt admin activate ALIAS`"
    );
}

/// Lets the copy on these `drives` act as the original. Returns whether it was a copy.
pub async fn activate(store: &Store, drives: Vec<PathBuf>) -> Result<bool> {
    let unmark = move || {
        drives.iter().try_for_each(|drive| {
            copy::unmark(drive).map_err(|error| format!("drive {}: {error}", drive.display()))
        })
    };
    let unmarked = store.runtime().spawn_blocking(unmark).await;
    unmarked.unwrap_or_else(|error| Err(error.to_string())).map_err(|cause| Error::Backup {
        reason: format!(
            "{} cannot be removed from {cause}. Make the directory writable, and repeat the command",
            copy::FILE
        ),
        is_temporary: false,
    })?;
    let was_copy = store.sets().warnings().clear(Warning::Copy, SUBJECT);
    if was_copy {
        tracing::info!(
            "an administrator has activated this server, which now replaces the original"
        );
    }
    Ok(was_copy)
}
