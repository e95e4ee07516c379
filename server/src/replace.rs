//! `basalt replace` and `basalt give-up-set`: mark the previous drives at the given locations, or
//! their whole erasure set, as permanently lost.
//!
//! The marker is a file in the empty directory. It therefore applies to that drive only, works
//! whether or not the server runs or can serve, needs only the directory's permissions, and is
//! hidden if the drive's file system is mounted after all. The server removes it when it opens a
//! drive there. On an empty block device the marker is one block, which formatting erases.

use std::io::{self, Write};
use std::path::PathBuf;

use basalt_cluster::drives::{self, Loss};
use basalt_config::error::CommandError;

use crate::cli::{GiveUpSet, Replace};

const WHAT_IS_LOST: &str = "all objects, versions and uploads of the set are lost, in every bucket, \
    and its old drives can never be used again. This includes objects that a rebalance was moving \
    to or from it; their data on other sets is kept, but cannot be read. Buckets, users and keys are kept";

pub fn run(replace: &Replace) -> Result<(), CommandError> {
    let outcome = "the previous drive is marked as lost; the server heals its replacement from \
                   the other drives of its set, if at least half remain";
    mark(&replace.drives, Loss::Drive, outcome)
}

pub fn give_up_set(command: &GiveUpSet) -> Result<(), CommandError> {
    if command.confirm.is_none() {
        return Err(CommandError::usage(
            "giving up an erasure set needs confirmation",
            WHAT_IS_LOST,
            "read docs/operating/lost-set.md. If the drives cannot be recovered, add --confirm data-loss",
        ));
    }
    mark(&command.drives, Loss::Set, "its erasure set is marked as lost")?;
    let _ = writeln!(
        io::stdout().lock(),
        "The server gives the set up once all its drives are marked, on all nodes, within a day. Then \
         {WHAT_IS_LOST}. The log shows the share of object names that the set held."
    );
    Ok(())
}

fn mark(places: &[PathBuf], loss: Loss, outcome: &str) -> Result<(), CommandError> {
    // All or none: the operator sees what is wrong before anything is filled.
    for place in places {
        drives::check_vacant(place)?;
    }
    for place in places {
        loss.mark(place).map_err(|fault| {
            let what = format!("{} cannot be used for a replacement drive", place.display());
            CommandError::machine(what, fault.cause, fault.remedy)
        })?;
        // A closed standard output does not undo the marker.
        let _ = writeln!(io::stdout().lock(), "{}: {outcome}", place.display());
    }
    Ok(())
}
