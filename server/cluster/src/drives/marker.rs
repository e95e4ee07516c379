//! The marker by which the operator declares a loss on an empty drive location: a file in a
//! directory, or one block of a device. All calls block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use basalt_engine::runtime::file_system::sync_directory;

use super::device::{Device, is_device_path};
use super::{Fault, REPLACE_MARKER_FILE};
use crate::lost_set::CONSENT_LIFETIME;

/// What is permanently lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    Drive,
    Set,
}

impl Loss {
    /// The marker at `path`, if there is one. The marker of a set expires.
    pub fn marked_at(path: &Path) -> Option<Self> {
        if is_device_path(path) {
            return Device::open(path).ok()?.marked_loss();
        }
        let file = path.join(REPLACE_MARKER_FILE);
        match fs::read(&file) {
            Ok(text) if text == Self::Set.file_text().as_bytes() => {
                let written = fs::metadata(&file).ok()?.modified().ok()?;
                (written.elapsed().unwrap_or_default() <= CONSENT_LIFETIME).then_some(Self::Set)
            }
            _ => file.exists().then_some(Self::Drive),
        }
    }

    /// Durably writes the marker, over any earlier one.
    pub fn mark(self, path: &Path) -> Result<(), Fault> {
        if is_device_path(path) {
            return Device::open(path)?.mark(self);
        }
        self.mark_directory(path).map_err(|error| {
            Fault::new(error.to_string(), "run this as the user that the server runs as")
        })
    }

    fn mark_directory(self, directory: &Path) -> io::Result<()> {
        let mut file = File::create(directory.join(REPLACE_MARKER_FILE))?;
        file.write_all(self.file_text().as_bytes())?;
        file.sync_all()?;
        sync_directory(directory)
    }

    fn file_text(self) -> &'static str {
        match self {
            Self::Drive => {
                "The previous drive is marked as lost. The server may format a replacement here.\n"
            }
            Self::Set => "The erasure set of this drive is given up, with all its objects.\n",
        }
    }
}
