//! Recognises a deployment that runs on a backup, and ends that state on the operator's command.
//!
//! Such a *copy* has the original's tiers, replication targets, sites and event targets. Until it is
//! activated it changes none of them, and runs no lifecycle rule
//! ([`basalt_store::ErasureSets::is_copy`]). Its own queues keep that work.
//!
//! A file on a drive [marks](crate::drives::copy) the copy. The node that finds it stores a cluster
//! record, so that replaced nodes and added pools belong to the copy too.
//!
//! Invariant: a node starts no work outside the deployment before it has read that record.

use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_jobs::Jobs;
use basalt_sets::warnings::{Warning, Warnings};
use basalt_store::{Error, Result, Store};
use bytes::Bytes;

use futures_util::future::join_all;

use crate::drives::backup::COPY_FILE;
use crate::drives::copy;
use crate::health::Overview;

const SUBJECT: &str = "deployment";
/// The name of the cluster record, which exists while the deployment is a copy.
const RECORD: &str = "copy/inactive";
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The name under which a peer asks this node to activate itself.
pub const CALL: &str = "activate";
/// The name under which a peer that is a copy asks this node to read the record again.
pub const RECHECK_CALL: &str = "recheck-copy";
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether `drive` is marked as a copy. It blocks.
pub fn is_marked(drive: &Path) -> bool {
    copy::is_marked(drive)
}

/// Makes the node a copy.
pub fn hold(warnings: &Warnings) {
    let text = "This server runs on a backup. It changes nothing on tiers, replication targets or \
                sites, sends no events, and applies no lifecycle rules. If it replaces the original, \
                run `basalt admin activate ALIAS`.";
    if warnings.raise(Warning::Copy, SUBJECT, text.to_owned()) {
        tracing::warn!(
            "this server runs on a backup, so it changes nothing outside itself and applies no \
             lifecycle rules; if it replaces the original, run `basalt admin activate ALIAS`"
        );
    }
}

/// Returns once the node knows whether it is a copy, and a copy has the record.
pub async fn establish(store: &Store) {
    let (store, warnings) = (store.for_records(), store.sets().warnings());
    let attempt = async || {
        let before = store.values().get_for_update(RECORD).await?;
        match (&before.bytes, store.sets().is_copy()) {
            (Some(_), _) => hold(&warnings),
            (None, true) => store.values().update(before, Some(Bytes::new())).await?,
            (None, false) => {}
        }
        // An activation may have overtaken this attempt.
        if warnings.is_dismissed(Warning::Copy) {
            remove_record(&store).await?;
        }
        Ok::<(), Error>(())
    };
    while let Err(error) = attempt().await {
        tracing::debug!(%error, "could not read or store whether this deployment is a copy");
        store.runtime().sleep(RETRY_INTERVAL).await;
    }
}

/// Tells each peer that this node is a copy, if it is, and however long the peer is unreachable.
pub async fn announce(store: Store, overview: Overview) {
    let Overview { nodes, places, .. } = &overview;
    let tell = async |node| {
        while store.sets().is_copy()
            && nodes.report_within(CALL_TIMEOUT, node, RECHECK_CALL).await.is_err()
        {
            store.runtime().sleep(ANNOUNCE_INTERVAL).await;
        }
    };
    join_all(places.all_nodes().filter(|node| *node != places.this).map(tell)).await;
}

/// Makes a running node a copy if the record exists.
pub async fn recheck(store: &Store) -> Result<()> {
    let (values, warnings) = (store.for_records().values(), store.sets().warnings());
    let exists = async || values.get_for_update(RECORD).await.map(|it| it.bytes.is_some());
    if !store.sets().is_copy() && exists().await? {
        warnings.readmit(Warning::Copy);
        hold(&warnings);
        // An activation may have overtaken the read.
        if !exists().await? {
            warnings.dismiss(Warning::Copy);
        }
    }
    Ok(())
}

/// Activates every node. Returns whether any was a copy.
pub async fn activate_all(store: &Store, overview: &Overview) -> Result<bool> {
    let was_copy = activate_each(store, overview).await?;
    if was_copy {
        // A node that was starting may have announced itself to those before it.
        activate_each(store, overview).await?;
    }
    Ok(Box::pin(accept_older_sets(store)).await? | was_copy)
}

/// Returns whether any set was copied before a move to it. Sets that are offline stay as they are.
async fn accept_older_sets(store: &Store) -> Result<bool> {
    let mut has_accepted = false;
    for set in store.sets().indexes() {
        has_accepted |= match store.rebalancer().accept_older_set(set).await {
            Err(Error::Unavailable { .. }) => false,
            accepted => accepted?,
        };
    }
    Ok(has_accepted)
}

async fn activate_each(store: &Store, overview: &Overview) -> Result<bool> {
    let Overview { nodes, places, .. } = overview;
    let on_node = async |node| {
        if node == places.this {
            let own = places.drives.iter().flatten().filter(|drive| drive.node == node);
            return activate(store, own.map(|drive| drive.path.clone().into()).collect()).await;
        }
        let answer = nodes.report_within(CALL_TIMEOUT, node, CALL).await;
        answer.map(|was_copy| was_copy == "true").map_err(|cause| Error::Backup {
            reason: format!(
                "node {} is not activated: {cause}. The nodes that responded are active now. That \
                 node can make them a copy again when it starts, so repeat the command then",
                places.endpoint(node)
            ),
            is_temporary: false,
        })
    };
    // In turn, because each node removes the record.
    let mut outcomes = Vec::new();
    for node in places.all_nodes() {
        outcomes.push(on_node(node).await);
    }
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
            "{COPY_FILE} cannot be removed from {cause}. Make the directory writable, and repeat \
             the command"
        ),
        is_temporary: false,
    })?;
    remove_record(store).await?;
    let was_copy = store.sets().warnings().dismiss(Warning::Copy);
    // A node that has just started may have stored it meanwhile.
    remove_record(store).await?;
    if was_copy {
        tracing::info!(
            "an administrator has activated this server, which now replaces the original"
        );
    }
    Ok(was_copy)
}

async fn remove_record(store: &Store) -> Result<()> {
    let values = store.for_records().values();
    values.update(values.get_for_update(RECORD).await?, None).await
}
