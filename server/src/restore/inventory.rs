//! Decides from the markers, lengths and checksums that a reading found whether a backup is whole.

use std::collections::{BTreeMap, BTreeSet};

use basalt_cluster::drives::DATA_FILE;
use basalt_cluster::drives::backup::{COPY_FILE, Complete, FILE, FileRecord, Marker, Record};
use basalt_config::error::CommandError;
use basalt_engine::superblock::Superblock;

const OTHER_BACKUP: &str = "use another backup. Without one, `basalt export` reads what is left \
    in the backup's drives (docs/operating/rescue.md)";

/// The remedy for a backup that is in [doubt](Whole::doubt).
pub(super) const TRY_ELSEWHERE: &str = "add the missing drives if the backup had them. Otherwise \
    restore it to empty directories, start a server on them, and read its objects";

/// The fields of a superblock. They replace the record that a backup of release 0.4.0 lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Label {
    deployment: u128,
    set: u16,
    position: u8,
    set_drives: usize,
    length: u64,
}

impl Label {
    pub(super) fn of(superblock: &Superblock) -> Self {
        Self {
            deployment: superblock.deployment.0,
            set: superblock.set.0,
            position: superblock.position,
            set_drives: superblock.map.drive_count(),
            length: superblock.files.length.bytes(),
        }
    }
}

#[derive(Default)]
pub(super) struct FoundDrive {
    pub(super) marker: Option<Marker>,
    /// Whether the drive has the marker that a server leaves when it starts on it.
    pub(super) was_started: bool,
    pub(super) files: Vec<FileRecord>,
    pub(super) label: Option<Label>,
}

pub(super) struct Inventory {
    /// The drives, by number.
    drives: BTreeMap<usize, FoundDrive>,
    has_checksums: bool,
}

/// A backup in which no fault was found.
pub(super) struct Whole {
    /// The marker of each drive and the space that it needs. `None` for one that is left out.
    pub(super) drives: Vec<Option<(Complete, u64)>>,
}

/// A cause and its remedy.
type Flaw = (String, &'static str);

impl Inventory {
    pub(super) fn new(has_checksums: bool) -> Self {
        Self { drives: BTreeMap::new(), has_checksums }
    }

    pub(super) fn drive(&mut self, number: usize) -> &mut FoundDrive {
        self.drives.entry(number).or_default()
    }

    pub(super) fn judge(&self, name: &str) -> Result<Whole, CommandError> {
        self.find_flaw().map_err(|(cause, remedy)| {
            CommandError::machine(format!("{name} does not hold a whole backup"), cause, remedy)
        })
    }

    fn find_flaw(&self) -> Result<Whole, Flaw> {
        let marked = self.drives.iter().map(|(&at, found)| Ok((at, found, marker_of(at, found)?)));
        let marked = marked.collect::<Result<Vec<_>, Flaw>>()?;
        let Some(&(first, _, reference)) = marked.first() else {
            let remedy = "name what `basalt backup` wrote, and check that it succeeded";
            return Err(("it has no drive1, drive2 and so on with Basalt's files".into(), remedy));
        };
        let mut drives = vec![None; reference.drive_count()];
        for &(number, found, marker) in &marked {
            if marker.identity() != reference.identity() {
                let (one, other) = (marker.identity(), reference.identity());
                let cause = format!("drive{number} is from {one}, but drive{first} from {other}");
                return Err((cause, "put the drives of one backup together"));
            }
            let flaw = match &marker.record {
                Some(record) => self.compare(number, found, record),
                None => compare_with_label(number, found),
            };
            let place = drives.get_mut(number - 1).ok_or_else(|| {
                (format!("drive{number} is not one of its drives"), "move that directory away")
            })?;
            flaw.map_err(|cause| (cause, OTHER_BACKUP))?;
            let files = marker.record.as_ref().map_or(&found.files, |record| &record.files);
            *place = Some((marker.clone(), files.iter().map(|file| file.data_bytes).sum()));
        }
        let whole = Whole { drives };
        let missing = match &reference.record {
            Some(record) => whole.left_out().find(|it| !record.left_out.contains(it)),
            None => {
                let labels = Vec::from_iter(self.drives.values().filter_map(|it| it.label));
                check_labels(&labels).map_err(|cause| (cause, OTHER_BACKUP))?;
                whole.left_out().next().filter(|_| !may_cover_all_sets(&labels, whole.drives.len()))
            }
        };
        match missing {
            Some(number) => Err((format!("drive{number} is missing"), OTHER_BACKUP)),
            None => Ok(whole),
        }
    }

    fn compare(&self, number: usize, found: &FoundDrive, record: &Record) -> Result<(), String> {
        if record.drive != number {
            return Err(format!("drive{number} holds the files of drive{}", record.drive));
        }
        for recorded @ FileRecord { name, length, .. } in &record.files {
            let flaw = match found.files.iter().find(|file| file.name == *name) {
                None => "is missing".to_owned(),
                Some(file) if file.length != *length => {
                    format!("has {} bytes instead of {length}", file.length)
                }
                Some(file) if self.has_checksums && file != recorded => {
                    "does not match its checksum".to_owned()
                }
                Some(_) => continue,
            };
            return Err(format!("drive{number}/{name} {flaw}"));
        }
        match found.files.iter().find(|file| record.files.iter().all(|it| it.name != file.name)) {
            Some(file) => Err(format!("drive{number}/{} is not part of the backup", file.name)),
            None => Ok(()),
        }
    }
}

fn marker_of(number: usize, found: &FoundDrive) -> Result<&Complete, Flaw> {
    const STARTED: &str = "use another backup. This one can no longer be verified, because a \
        server changes the drives that it starts on. They still work as drives";
    let (cause, remedy) = match &found.marker {
        Some(Marker::Complete(complete)) => return Ok(complete),
        Some(Marker::Incomplete(_)) => (
            "is incomplete: `basalt backup`, or the copying of its archive, was interrupted".into(),
            "use another backup",
        ),
        Some(Marker::Restoring(_)) => {
            ("is the target of an unfinished restore".into(), "use the backup of that restore")
        }
        Some(Marker::Damaged) => (format!("has a damaged {FILE}"), OTHER_BACKUP),
        None if found.was_started => {
            (format!("has {COPY_FILE} in place of {FILE}: a server has started on it"), STARTED)
        }
        None => (
            format!(
                "has no {FILE}: a server has started on it, or `basalt backup` did not write it"
            ),
            STARTED,
        ),
    };
    Err((format!("drive{number} {cause}"), remedy))
}

fn compare_with_label(number: usize, found: &FoundDrive) -> Result<(), String> {
    let present: u64 = found.files.iter().map(|file| file.length).sum();
    match found.label {
        None => Err(format!("drive{number}/{DATA_FILE} is missing, or has no valid superblock")),
        Some(Label { length, .. }) if present != length => {
            Err(format!("the data files of drive{number} have {present} bytes instead of {length}"))
        }
        Some(_) => Ok(()),
    }
}

fn check_labels(labels: &[Label]) -> Result<(), String> {
    let places = BTreeSet::from_iter(labels.iter().map(|it| (it.set, it.position)));
    if labels.iter().any(|it| it.deployment != labels[0].deployment) {
        Err("its drives belong to several deployments".to_owned())
    } else if places.len() < labels.len() {
        Err("it holds one drive twice".to_owned())
    } else {
        Ok(())
    }
}

/// Whether the highest parity would make up for the drives that are absent. Without a record, the
/// actual one is [not known](Whole::doubt).
fn may_cover_all_sets(labels: &[Label], drive_count: usize) -> bool {
    let sets = BTreeMap::from_iter(labels.iter().map(|it| (it.set, it.set_drives)));
    let is_covered = |(set, drives): (&u16, &usize)| {
        let present = labels.iter().filter(|it| it.set == *set).count();
        present + drives / 2 >= *drives
    };
    sets.values().sum::<usize>() == drive_count && sets.iter().all(is_covered)
}

pub(super) fn check_count(in_backup: usize, named: usize) -> Result<(), CommandError> {
    if in_backup == named {
        return Ok(());
    }
    Err(CommandError::usage(
        "the number of drives is wrong",
        format!("the backup has {in_backup}, and the command names {named}"),
        "name a directory for each drive of the original, also for any that the backup left out",
    ))
}

impl Whole {
    /// The marker of any one drive.
    pub(super) fn marker(&self) -> &Complete {
        &self.drives.iter().flatten().next().expect("a backup has a drive").0
    }

    pub(super) fn bytes(&self) -> Vec<u64> {
        self.drives.iter().map(|drive| drive.as_ref().map_or(0, |(_, bytes)| *bytes)).collect()
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.bytes().iter().sum()
    }

    pub(super) fn left_out(&self) -> impl Iterator<Item = usize> {
        (1..).zip(&self.drives).filter(|(_, drive)| drive.is_none()).map(|(number, _)| number)
    }

    pub(super) fn unreadable_versions(&self) -> Option<u64> {
        self.marker().record.as_ref()?.unreadable_versions
    }

    pub(super) fn doubtful_versions(&self) -> u64 {
        self.marker().record.as_ref().map_or(0, |record| record.doubtful_versions)
    }

    /// Why the backup may be unable to give back any object.
    pub(super) fn doubt(&self) -> Option<String> {
        let absent = Vec::from_iter(self.left_out().map(|number| format!("drive{number}")));
        (self.marker().record.is_none() && !absent.is_empty()).then(|| {
            format!(
                "it lacks {}, and a backup of release 0.4.0 records neither which drives it left \
                 out nor whether its parity replaces them",
                absent.join(", ")
            )
        })
    }

    /// What the backup lacks, and what could not be checked.
    pub(super) fn notes(&self) -> Vec<String> {
        let left_out = self.left_out().map(|it| match self.unreadable_versions() {
            Some(0) => format!("The backup lacks drive{it}, which parity replaces."),
            _ => format!(
                "The backup lacks drive{it}. Objects with too little parity cannot be read."
            ),
        });
        let doubtful = Some(self.doubtful_versions()).filter(|count| *count > 0).map(|count| {
            format!("{count} versions in this backup have damage that parity may not cover.")
        });
        let unchecked = match (&self.marker().record, self.unreadable_versions()) {
            (None, _) => Some(
                "This backup is from release 0.4.0 and records no checksums. Its markers, superblocks \
                 and lengths were checked, but not its data or whether its objects can be read. \
                 `basalt inspect --verify DRIVE` reads all data of a drive."
                    .to_owned(),
            ),
            (_, None) => Some("Not all objects were checked when this backup was taken.".to_owned()),
            (_, Some(0)) => None,
            (_, Some(count)) => Some(format!(
                "{count} versions in this backup cannot be read; see docs/runbooks/unrecoverable-object.md."
            )),
        };
        left_out.chain(unchecked).chain(doubtful).collect()
    }
}

#[cfg(test)]
mod tests;
