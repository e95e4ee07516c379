//! The marker by which the operator declares a loss on an empty drive location: a file in a
//! directory, or one block of a device. All calls block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use basalt_engine::runtime::file_system::sync_directory;

use super::device::{Device, is_device_path, now_ms};
use super::{Fault, REPLACE_MARKER_FILE};
use crate::lost_set::CONSENT_LIFETIME;

const DRIVE_TEXT: &str =
    "The previous drive is marked as lost. The server may format a replacement here.\n";
const SET_TEXT: &str = "The erasure set of this drive is given up, with all its objects.\n";
/// Follows [`SET_TEXT`], and is followed by the time. Markers up to release 0.4.0 lack it.
const TIME_LABEL: &str = "Marked at, in milliseconds since 1970: ";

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
        let text = fs::read_to_string(&file).unwrap_or_default();
        let marked_ms: u128 = match text.strip_prefix(SET_TEXT) {
            None => return file.exists().then_some(Self::Drive),
            Some("") => {
                let modified = fs::metadata(&file).ok()?.modified().ok()?;
                modified.duration_since(UNIX_EPOCH).ok()?.as_millis()
            }
            Some(time) => time.strip_prefix(TIME_LABEL)?.trim_end().parse().ok()?,
        };
        let age_ms = marked_ms.abs_diff(now_ms().into());
        (age_ms <= CONSENT_LIFETIME.as_millis()).then_some(Self::Set)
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

    fn file_text(self) -> String {
        match self {
            Self::Drive => DRIVE_TEXT.to_owned(),
            Self::Set => format!("{SET_TEXT}{TIME_LABEL}{}\n", now_ms()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const AGES: [(i64, Option<Loss>); 4] =
        [(-25, None), (-1, Some(Loss::Set)), (23, Some(Loss::Set)), (25, None)];

    fn marked(text: &str, modified_ms: u64) -> Option<Loss> {
        let directory = tempfile::tempdir().unwrap();
        let mut file = File::create(directory.path().join(REPLACE_MARKER_FILE)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_millis(modified_ms)).unwrap();
        Loss::marked_at(directory.path())
    }

    #[test]
    fn a_copy_does_not_renew_the_marker_of_a_set() {
        let directory = tempfile::tempdir().unwrap();
        Loss::Set.mark(directory.path()).unwrap();
        let text = fs::read_to_string(directory.path().join(REPLACE_MARKER_FILE)).unwrap();
        assert_eq!(marked(&text, 0), Some(Loss::Set));
        let untimed = text.trim_end().trim_end_matches(|it: char| it.is_ascii_digit());
        for (hours, loss) in AGES {
            let marked_ms = now_ms().saturating_add_signed(-hours * HOUR_MS);
            assert_eq!(marked(&format!("{untimed}{marked_ms}\n"), now_ms()), loss, "{hours}");
        }
        assert_eq!(marked(untimed, now_ms()), None);
    }

    #[test]
    fn a_marker_without_a_time_counts_within_a_day_of_its_modification() {
        let text = "The erasure set of this drive is given up, with all its objects.\n";
        for (hours, loss) in AGES {
            let modified_ms = now_ms().saturating_add_signed(-hours * HOUR_MS);
            assert_eq!(marked(text, modified_ms), loss, "{hours}");
        }
    }
}
