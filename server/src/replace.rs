//! `basalt replace`: marks the previous drives at the given locations as permanently lost.
//!
//! The marker is a file in the empty directory. It therefore applies to that drive only, works
//! whether or not the server runs or can serve, needs only the directory's permissions, and is
//! hidden if the drive's file system is mounted after all. The server removes it when it opens a
//! drive there. On an empty block device the marker is one block, which formatting erases.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use basalt_cluster::drives::device::{self, Device};
use basalt_cluster::drives::{self, Fault, REPLACE_MARKER_FILE};
use basalt_config::error::CommandError;

use crate::cli::Replace;

pub fn run(replace: &Replace) -> Result<(), CommandError> {
    // All or none: the operator sees what is wrong before anything is filled.
    for place in &replace.drives {
        drives::check_vacant(place)?;
    }
    for place in &replace.drives {
        let given_up = match device::is_device_path(place) {
            true => Device::open(place).and_then(|device| device.give_up()),
            false => give_up(place).map_err(|error| Fault {
                cause: error.to_string(),
                remedy: "run this as the user that the server runs as".to_owned(),
            }),
        };
        given_up.map_err(|fault| {
            let what = format!("{} cannot be used for a replacement drive", place.display());
            CommandError::machine(what, fault.cause, fault.remedy)
        })?;
        // Who reads no more has seen enough.
        let _ = writeln!(
            io::stdout().lock(),
            "{}: the previous drive is marked as lost; the server heals its replacement from \
             the other drives of its set, if at least half remain",
            place.display()
        );
    }
    Ok(())
}

fn give_up(directory: &Path) -> io::Result<()> {
    let mut file = File::create(directory.join(REPLACE_MARKER_FILE))?;
    writeln!(
        file,
        "The previous drive is marked as lost. The server may format a replacement here."
    )?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}
