//! Recognises a server that starts on a backup, and ends that state on the operator's word.
//!
//! Such a *copy* has the original's tiers, replication targets, sites and event targets. Until it is
//! activated it changes none of them, and runs no lifecycle rule
//! ([`basalt_store::ErasureSets::is_copy`]). Its own queues keep that work.

use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::seam::SpawnBlocking;
use basalt_store::warnings::{Warning, Warnings};
use basalt_store::{Error, Result, Store};
use futures_util::future::join_all;

use crate::drives::backup::COPY_FILE;
use crate::drives::copy;
use crate::health::Overview;

const SUBJECT: &str = "deployment";
/// The name under which a peer asks this node to activate itself.
pub const CALL: &str = "activate";
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes the node a copy if one of its `drives` is marked as one. It blocks.
pub fn hold_if_restored<'a>(drives: impl IntoIterator<Item = &'a Path>, warnings: &Warnings) {
    if drives.into_iter().any(copy::follow) {
        hold(warnings);
    }
}

/// Whether `drive` comes from the backup of a single node. Nodes that were added to it would not know
/// that they belong to a copy. It blocks.
pub fn must_stay_alone(drive: &Path) -> bool {
    copy::is_of_one_node(drive)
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

/// Activates every node. Returns whether any was a copy.
pub async fn activate_all(
    store: &Store,
    Overview { nodes, places, .. }: &Overview,
) -> Result<bool> {
    let on_node = async |node| {
        if node == places.this {
            let own = places.drives.iter().flatten().filter(|drive| drive.node == node);
            return activate(store, own.map(|drive| drive.path.clone().into()).collect()).await;
        }
        let answer = nodes.report_within(CALL_TIMEOUT, node, CALL).await;
        answer.map(|was_copy| was_copy == "true").map_err(|cause| Error::Backup {
            reason: format!(
                "node {} is not activated: {cause}. Repeat the command when it runs this release",
                places.endpoint(node)
            ),
            is_temporary: false,
        })
    };
    let outcomes = join_all(places.all_nodes().map(&on_node)).await;
    outcomes.into_iter().try_fold(false, |any, was_copy| Ok(any | was_copy?))
}

/// Lets the node on these `drives` act as the original. Returns whether it was a copy.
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
            COPY_FILE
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
