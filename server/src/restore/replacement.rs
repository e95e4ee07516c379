//! Replaces a set of drives with those of a backup, as one step.
//!
//! Every drive gets the marker of an unfinished restore before any file is removed, and no drive
//! loses that marker before all have their new files. A server refuses to start while any drive has
//! it. An interruption therefore leaves the old drives, the new ones, or drives that a repeated
//! restore may replace without asking again.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use basalt_cluster::drives::backup::Marker;
use basalt_cluster::drives::device;
use basalt_cluster::drives::own_files::Role;
use basalt_config::error::{CommandError, Kind};
use basalt_config::topology::capacity;

use super::drive::{Drive, refusal};
use super::input::Entry;
use super::inventory::{self, Whole};
use super::space::{self, Fit, Shortage};

pub(super) struct Replacement {
    drives: Vec<Drive>,
    /// An interrupted restore has already abandoned the drives' contents.
    is_resumed: bool,
    has_begun: bool,
    /// The first directory with a drive that is not given up.
    occupied: Option<PathBuf>,
    /// The index of the drive whose file is being written.
    current: usize,
}

impl Replacement {
    /// Checks and locks the drives. `backup` has the directories that hold the backup.
    pub(super) fn prepare(
        paths: &[PathBuf],
        backup: &[PathBuf],
        is_confirmed: bool,
    ) -> Result<Self, CommandError> {
        paths.iter().try_for_each(|path| check_place(path, backup))?;
        let mut made = Made(Vec::new());
        for path in paths {
            made.0.push(Drive::make(path)?);
        }
        check_distinct(paths)?;
        made.0.iter_mut().try_for_each(Drive::claim)?;
        let markers = Vec::from_iter(made.0.iter().map(Drive::marker));
        let mut is_resumed = markers.iter().any(|it| matches!(it, Some(Marker::Restoring(_))));
        let mut occupied = None;
        for (drive, marker) in made.0.iter().zip(&markers) {
            let list = |roles: &[Role]| drive.list(roles).map_err(|error| drive.failed(&error));
            if is_given_up(marker.as_ref(), &markers) {
                continue;
            }
            let (own, foreign) = (list(&[Role::Drive])?, list(&[Role::Foreign])?);
            is_resumed &= own.is_empty();
            occupied = occupied.or_else(|| own.first().map(|_| drive.path.clone()));
            if let Some(held) = own.first().or(foreign.first()).filter(|_| !is_confirmed) {
                return Err(CommandError::usage(
                    format!("{} is not empty", drive.path.display()),
                    format!("it holds {}", held.display()),
                    "check the path. To replace its drive and lose the objects on it, add --confirm \
                     data-loss. Files that are not Basalt's stay",
                ));
            }
        }
        let drives = std::mem::take(&mut made.0);
        let replacement = Self { drives, is_resumed, has_begun: false, occupied, current: 0 };
        replacement.each(Drive::remove_staged).map(|()| replacement)
    }

    pub(super) fn count(&self) -> usize {
        self.drives.len()
    }

    /// Whether the old drives are no longer usable.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun || self.is_resumed
    }

    /// Refuses to replace any drive with a backup that may be incomplete, even with confirmation.
    pub(super) fn check_trust(&self, whole: &Whole) -> Result<(), CommandError> {
        let Some((path, doubt)) = self.occupied.as_ref().zip(whole.doubt()) else { return Ok(()) };
        Err(CommandError::machine(
            format!(
                "the drive {} is not replaced by a backup that may not be whole",
                path.display()
            ),
            doubt,
            inventory::TRY_ELSEWHERE,
        ))
    }

    /// Notes what each drive is to get, for the message about a full file system.
    pub(super) fn note_sizes(&mut self, bytes: &[u64]) {
        for (drive, bytes) in self.drives.iter_mut().zip(bytes) {
            drive.needed_bytes = Some(space::with_spare(*bytes));
        }
    }

    pub(super) fn fit(&self, bytes: &[u64]) -> Result<Fit, CommandError> {
        let rooms = self.drives.iter().map(|it| it.room().map_err(|error| it.failed(&error)));
        Ok(space::fit(&rooms.collect::<Result<Vec<_>, _>>()?, bytes))
    }

    /// Whether `bytes` fit only in place of the old drives. Fails if they do not fit at all.
    pub(super) fn needs_removal(&self, bytes: &[u64]) -> Result<bool, CommandError> {
        match self.fit(bytes)? {
            Fit::Never(shortage) => {
                // Rounded up, so that the amount is enough as it is shown.
                let lacking = (shortage.needed_bytes - shortage.available_bytes).div_ceil(1 << 20);
                let remedy = format!("free {lacking} MiB, or name larger drives");
                Err(self.too_small(shortage, "", &remedy))
            }
            fit => Ok(fit != Fit::Beside),
        }
    }

    /// A pipe cannot be checked first, so it may take the place only of drives that are given up.
    pub(super) fn make_room_for_pipe(&mut self, bytes: &[u64]) -> Result<(), CommandError> {
        match self.fit(bytes)? {
            Fit::InPlace(_) if self.is_resumed => self.remove_old(""),
            Fit::InPlace(shortage) => Err(self.too_small(
                shortage,
                " beside the old drive",
                "save the archive to a file on other storage, and restore from that file: it is \
                 verified first, and then takes the space of the old drives",
            )),
            _ => self.needs_removal(bytes).map(drop),
        }
    }

    fn too_small(&self, shortage: Shortage, beside: &str, remedy: &str) -> CommandError {
        let [needed, available] =
            [shortage.needed_bytes, shortage.available_bytes].map(capacity::text);
        CommandError::machine(
            format!(
                "the backup does not fit onto {}{beside}",
                self.drives[shortage.drive].path.display()
            ),
            format!("it needs {needed} on that file system, which has {available} for it"),
            remedy,
        )
    }

    pub(super) fn begin_file(&mut self, entry: &Entry) -> Result<(), CommandError> {
        self.current = entry.drive - 1;
        let drive = &mut self.drives[self.current];
        drive.stage(&entry.name, entry.length).map_err(|error| drive.failed(&error))
    }

    pub(super) fn write(&self, at: u64, blocks: &[u8]) -> Result<(), CommandError> {
        let drive = &self.drives[self.current];
        drive.staged_file().write_all_at(blocks, at).map_err(|error| drive.failed(&error))
    }

    /// The point of no return. `identity` is that of the backup, if it is known yet.
    pub(super) fn remove_old(&mut self, identity: &str) -> Result<(), CommandError> {
        // A drive that cannot be written is found while the old ones still work.
        let marker = Marker::Restoring(identity.to_owned());
        for drive in &self.drives {
            drive.stage_marker(&marker).map_err(|error| drive.failed_to_mark(&error))?;
        }
        self.has_begun = true;
        self.each(Drive::place_marker)?;
        self.each(Drive::remove_old)
    }

    /// Puts the staged files of a backup in place, once they are known to be `whole`.
    pub(super) fn commit(&mut self, whole: &Whole) -> Result<(), CommandError> {
        inventory::check_count(whole.drives.len(), self.count())?;
        self.check_trust(whole)?;
        self.each(Drive::sync_staged)?;
        self.remove_old(&whole.marker().identity())?;
        for drive in &mut self.drives {
            drive.place_staged().map_err(|error| drive.failed(&error))?;
        }
        for drive in whole.left_out().map(|number| &self.drives[number - 1]) {
            drive.leave_for_healing().map_err(|error| drive.failed(&error))?;
        }
        for (drive, restored) in self.drives.iter().zip(&whole.drives) {
            let Some((marker, _)) = restored else { continue };
            let staged = drive.stage_marker(&Marker::Complete(marker.clone()));
            staged.and_then(|()| drive.place_marker()).map_err(|error| drive.failed(&error))?;
        }
        Ok(())
    }

    /// Describes what happens to the drives that the backup left out.
    pub(super) fn notes(&self, whole: &Whole) -> Vec<String> {
        let note = |drive: &Drive| {
            let (path, foreign) = (drive.path.display(), drive.list(&[Role::Foreign]));
            match foreign.unwrap_or_default().first() {
                None => format!("{path} is left empty, and the server heals what parity covers."),
                Some(other) => format!(
                    "{path} has no drive. The server heals it once you have moved {} and any other files of yours elsewhere.",
                    other.display()
                ),
            }
        };
        whole.left_out().map(|number| note(&self.drives[number - 1])).collect()
    }

    fn each(&self, step: impl Fn(&Drive) -> io::Result<()>) -> Result<(), CommandError> {
        self.drives.iter().try_for_each(|drive| step(drive).map_err(|error| drive.failed(&error)))
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        for drive in &self.drives {
            // The next restore removes what is left.
            let _ = drive.remove_staged();
        }
        drop(Made(std::mem::take(&mut self.drives)));
    }
}

/// Drops its drives in reverse, because the first one may have made the parent of the others.
struct Made(Vec<Drive>);

impl Drop for Made {
    fn drop(&mut self) {
        self.0.reverse();
    }
}

/// Whether the drive with this `marker` holds only what an interrupted restore left there.
fn is_given_up(marker: Option<&Marker>, all: &[Option<Marker>]) -> bool {
    match marker {
        Some(Marker::Restoring(_)) => true,
        Some(Marker::Complete(it)) => all.contains(&Some(Marker::Restoring(it.identity()))),
        _ => false,
    }
}

fn identity_of(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

/// The identities of `path` and of the directories above it, as far as they exist.
fn lineage(path: &Path) -> Vec<(u64, u64)> {
    let absolute = std::path::absolute(path).unwrap_or_default();
    let nearest = absolute.ancestors().find_map(|it| fs::canonicalize(it).ok()).unwrap_or_default();
    nearest.ancestors().filter_map(identity_of).collect()
}

fn check_place(path: &Path, backup: &[PathBuf]) -> Result<(), CommandError> {
    let refused =
        |cause, remedy| Err(CommandError { kind: Kind::Usage, ..refusal(path, cause, remedy) });
    if device::is_device_path(path) {
        return refused(
            "it is a block device, and a backup is restored only to directories",
            "make a file system on the device, mount it, and name that directory",
        );
    }
    let lineage = lineage(path);
    if backup.iter().filter_map(|place| identity_of(place)).any(|it| lineage.contains(&it)) {
        return refused(
            "it is the backup, or lies inside it",
            "name a directory outside the backup",
        );
    }
    Ok(())
}

fn check_distinct(paths: &[PathBuf]) -> Result<(), CommandError> {
    let mut seen = BTreeMap::new();
    for path in paths {
        if let Some(other) = identity_of(path).and_then(|it| seen.insert(it, path)) {
            return Err(CommandError::usage(
                format!("{} and {} are the same directory", other.display(), path.display()),
                "each drive needs its own",
                "name each directory once",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use basalt_cluster::drives::backup::Complete;

    use super::*;

    #[test]
    fn only_drives_of_an_interrupted_restore_are_replaced_without_confirmation() {
        let of =
            |taken: &str| Complete { taken: taken.into(), arguments: String::new(), record: None };
        let all = [
            Some(Marker::Restoring(of("noon").identity())),
            Some(Marker::Complete(of("noon"))),
            Some(Marker::Complete(of("dawn"))),
            Some(Marker::Incomplete(None)),
            None,
        ];
        let given_up = all.each_ref().map(|marker| is_given_up(marker.as_ref(), &all));
        assert_eq!(given_up, [true, true, false, false, false]);
        assert!(!is_given_up(all[1].as_ref(), &all[1..]));
    }
}
