//! `basalt replace`: the operator's word that the drives are gone for good that stood in these places.
//!
//! The word is a file in the empty directory. So it holds for this drive alone, reaches the server whether or
//! not that runs or can serve, needs no more rights than the directory itself, and is hidden as soon as the
//! drive's own file system is mounted there after all. The server removes it when a drive is opened there.
//! On an empty block device the word is one block, which goes when the device is formatted.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use crate::cli::Replace;
use crate::node::drives::device::{self, Device};
use crate::node::drives::{self, Fault, GIVEN_UP_FILE};
use crate::refusal::Refusal;

pub fn run(replace: &Replace) -> Result<(), Refusal> {
    // All or none: the operator sees what is wrong before anything is filled.
    for place in &replace.drives {
        drives::check_vacant(place)?;
    }
    for place in &replace.drives {
        let given_up = match device::is_meant(place) {
            true => Device::open(place).and_then(|device| device.give_up()),
            false => give_up(place).map_err(|error| Fault {
                cause: error.to_string(),
                remedy: "run this as the user that the server runs as".to_owned(),
            }),
        };
        given_up.map_err(|fault| {
            let what = format!("{} cannot be given to a new drive", place.display());
            Refusal::machine(what, fault.cause, fault.remedy)
        })?;
        // Who reads no more has seen enough.
        let _ = writeln!(
            io::stdout().lock(),
            "{}: the drive that stood here is given up; the server fills a new one from the others",
            place.display()
        );
    }
    Ok(())
}

fn give_up(directory: &Path) -> io::Result<()> {
    let mut file = File::create(directory.join(GIVEN_UP_FILE))?;
    writeln!(
        file,
        "The drive that stood here is gone for good. The server may put a new one here."
    )?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}
