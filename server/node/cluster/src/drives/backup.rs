//! The marker file of a backup's drive. It tells a complete copy from an interrupted one, and
//! records the length and checksum of each data file.
//!
//! `basalt backup` and `basalt restore` write it into every drive's directory first, and replace it
//! last. A server renames it when it opens the drive. Every release takes a marker for complete by
//! its first line alone.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use basalt_engine::runtime::files::{further_file_start, further_files};
use basalt_engine::superblock::{Copies, REGION_END};
use basalt_engine::units::BLOCK_BYTES;
use serde::{Deserialize, Serialize};

use super::{DATA_FILE, Fault};

pub const FILE: &str = "basalt.backup";
/// The name of [`FILE`] once a server has started on the drive.
pub const COPY_FILE: &str = "basalt.copy";
const INCOMPLETE: &str = "This backup is incomplete. No server starts on it.\n";
const RESTORING: &str = "A restore to this drive has not finished. Repeat `basalt restore`.\n";
const COMPLETE: &str = "This backup is complete.\n";
const DRIVES_LABEL: &str = ". Drives: ";
/// The remedy for a drive that holds part of a backup.
pub(super) const RESTORE_AGAIN: &str =
    "restore all drives with `basalt restore` (docs/runbooks/backup-and-restore.md)";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Marker {
    /// With the bytes that each drive is going to have, unless release 0.4.0 wrote it.
    Incomplete(Option<Vec<u64>>),
    /// With the [`Complete::identity`] of the backup, or an empty text.
    Restoring(String),
    Complete(Complete),
    /// It was changed after it was written.
    Damaged,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Complete {
    /// The moment of the backup, in RFC 3339.
    pub taken: String,
    /// The server's arguments for the drives, such as `drive{1...4} drive{5...8}`.
    pub arguments: String,
    /// Release 0.4.0 wrote none.
    pub record: Option<Record>,
}

/// Drives are numbered from 1.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    pub id: u64,
    pub drive: usize,
    pub left_out: Vec<usize>,
    /// `None` if the server did not read all versions.
    pub unreadable_versions: Option<u64>,
    /// Versions with a damaged shard that were gone from the server before they could be read.
    #[serde(default)]
    pub doubtful_versions: u64,
    /// The server's check of shards or versions began, and did not finish.
    #[serde(default)]
    pub check_failed: bool,
    pub files: Vec<FileRecord>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FileRecord {
    pub name: String,
    pub length: u64,
    /// The bytes in blocks that are not all zeros.
    pub data_bytes: u64,
    /// Where the last of those blocks ends.
    pub data_end: u64,
    /// Of those blocks and their positions, so it does not depend on which zeros are holes.
    pub checksum: u64,
}

impl Marker {
    /// The marker called `name` in `directory`, if it can be read.
    pub fn read(directory: &Path, name: &str) -> Option<Self> {
        fs::read(directory.join(name)).ok().map(|bytes| Self::parse(&bytes))
    }

    pub fn parse(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        if let Some(rest) = text.strip_prefix(COMPLETE) {
            return Complete::parse(rest).map_or(Self::Damaged, Self::Complete);
        }
        if let Some(identity) = text.strip_prefix(RESTORING) {
            return Self::Restoring(identity.trim().to_owned());
        }
        if let Some(rest) = text.strip_prefix(INCOMPLETE) {
            return Self::Incomplete(serde_json::from_str(rest).ok());
        }
        // A crash while it was written leaves its start, or zeros.
        let written = text.trim_end_matches('\0');
        match INCOMPLETE.starts_with(written) || COMPLETE.starts_with(written) {
            true => Self::Incomplete(None),
            false => Self::Damaged,
        }
    }

    pub fn text(&self) -> String {
        fn line(value: Option<&impl Serialize>) -> String {
            let json = value.map(|it| serde_json::to_string(it).expect("it has no map"));
            json.map_or_else(String::new, |json| json + "\n")
        }
        match self {
            Self::Incomplete(bytes) => format!("{INCOMPLETE}{}", line(bytes.as_ref())),
            Self::Restoring(identity) => format!("{RESTORING}{identity}\n"),
            Self::Complete(Complete { taken, arguments, record }) => format!(
                "{COMPLETE}Taken at {taken}{DRIVES_LABEL}{arguments}\n{}",
                line(record.as_ref())
            ),
            Self::Damaged => COMPLETE.to_owned(),
        }
    }
}

impl Complete {
    fn parse(text: &str) -> Option<Self> {
        let (details, rest) = text.split_once('\n')?;
        let (taken, arguments) = details.strip_prefix("Taken at ")?.split_once(DRIVES_LABEL)?;
        // Later releases may add lines.
        let record = match rest.lines().find(|line| !line.trim().is_empty()) {
            Some(line) => Some(serde_json::from_str::<Record>(line).ok()?),
            None => None,
        };
        let mut files = record.iter().flat_map(|it| &it.files);
        let are_names_valid = files.all(|file| is_data_file(&file.name));
        let complete = Self { taken: taken.into(), arguments: arguments.into(), record };
        (are_names_valid && complete.drive_count() > 0).then_some(complete)
    }

    /// Including the drives that were left out.
    pub fn drive_count(&self) -> usize {
        let last = self.arguments.rsplit(|it: char| !it.is_ascii_digit()).find(|it| !it.is_empty());
        last.and_then(|number| number.parse::<u16>().ok()).map_or(0, usize::from)
    }

    /// What all drives of one backup have in common, for comparisons and messages.
    pub fn identity(&self) -> String {
        match &self.record {
            Some(record) => format!("backup {:016x} of {}", record.id, self.taken),
            None => format!("the backup of {}", self.taken),
        }
    }
}

pub fn is_data_file(name: &str) -> bool {
    name == DATA_FILE || further_file_start(DATA_FILE, name).is_some()
}

/// Whether `directory` has a marker that does not show a complete copy.
pub fn is_incomplete(directory: &Path) -> bool {
    !matches!(Marker::read(directory, FILE), None | Some(Marker::Complete(_)))
}

/// Whether `directory` holds only the remains of an interrupted backup. A truncated marker may have
/// said "complete", so a data file beside it does not count as such remains.
pub fn is_interrupted(directory: &Path) -> bool {
    let Ok(text) = fs::read(directory.join(FILE)) else { return false };
    text.starts_with(INCOMPLETE.as_bytes())
        || matches!(Marker::parse(&text), Marker::Incomplete(_))
            && !directory.join(DATA_FILE).exists()
}

/// Refuses a directory with the marker, unless it holds the whole copy of a drive. It reads little:
/// `basalt restore` compares the checksums.
pub(super) fn check(directory: &Path, has_data: bool) -> Result<(), Fault> {
    let record = match Marker::read(directory, FILE) {
        Some(Marker::Incomplete(_)) => {
            return Err(Fault::new(
                "it holds an incomplete backup: `basalt backup` or the unpacking of its archive was interrupted",
                "unpack the archive again, or use another backup",
            ));
        }
        Some(Marker::Restoring(_)) => {
            return Err(Fault::new(
                "it holds an unfinished restore: `basalt restore` was interrupted",
                "repeat that command",
            ));
        }
        Some(Marker::Damaged) => {
            return Err(Fault::new(
                format!("its backup marker is damaged: {FILE} was cut or edited"),
                RESTORE_AGAIN,
            ));
        }
        Some(Marker::Complete(complete)) => complete.record,
        None => None,
    };
    if !has_data {
        return Err(Fault::new(
            format!("it holds a backup without {DATA_FILE}"),
            "unpack the archive with GNU tar or bsdtar, which support sparse files",
        ));
    }
    let gap = match record {
        Some(record) => record.files.iter().find_map(|file| gap_in(directory, file).transpose()),
        None => gap_by_superblock(directory).transpose(),
    };
    match gap {
        Some(Ok(gap)) => {
            Err(Fault::new(format!("it holds a partial copy of a backup: {gap}"), RESTORE_AGAIN))
        }
        // An error is reported when the drive is opened.
        Some(Err(_)) | None => Ok(()),
    }
}

/// A longer file is accepted, because a server may have crashed before it renamed the marker.
fn gap_in(directory: &Path, recorded: &FileRecord) -> io::Result<Option<String>> {
    let FileRecord { name, length, data_end, .. } = recorded;
    let file = match File::open(directory.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(Some(format!("{name} is missing")));
        }
        opened => opened?,
    };
    let present = file.metadata()?.len();
    if present < *length {
        return Ok(Some(format!("{name} has {present} of {length} bytes")));
    }
    // Some programs give the copy its length first.
    let Some(last) = data_end.checked_sub(BLOCK_BYTES as u64) else { return Ok(None) };
    let mut block = [0; BLOCK_BYTES];
    file.read_exact_at(&mut block, last)?;
    Ok((block == [0; BLOCK_BYTES]).then(|| format!("{name} lacks the end of its data")))
}

/// Without a record, the superblock of the copy still has its length.
fn gap_by_superblock(directory: &Path) -> io::Result<Option<String>> {
    let first = directory.join(DATA_FILE);
    let (file, mut region) = (File::open(&first)?, vec![0; REGION_END.0 as usize * BLOCK_BYTES]);
    let mut present = file.metadata()?.len();
    if present < region.len() as u64 {
        return Ok(Some(format!("{DATA_FILE} has only {present} bytes")));
    }
    file.read_exact_at(&mut region, 0)?;
    for (_, further) in further_files(&first)? {
        present += fs::metadata(further)?.len();
    }
    let length = Copies::in_region(&region).chosen().map_or(0, |it| it.files.length.bytes());
    Ok((present < length).then(|| format!("its data files have {present} of {length} bytes")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_0_4_0: &str = "This backup is complete.\n\
        Taken at 2026-05-04T03:02:01Z. Drives: drive1 drive{2...13}\n";

    fn with_file(file: FileRecord) -> Marker {
        let record =
            Some(Record { id: u64::MAX, drive: 1, files: vec![file], ..Record::default() });
        Marker::Complete(Complete { taken: "noon".into(), arguments: "drive1".into(), record })
    }

    #[test]
    fn a_marker_of_0_4_0_is_complete_and_is_written_back_unchanged() {
        let marker = Marker::parse(OF_0_4_0.as_bytes());
        let Marker::Complete(complete) = &marker else { panic!("{marker:?}") };
        assert_eq!((complete.drive_count(), &complete.record), (13, &None));
        assert_eq!(marker.text(), OF_0_4_0);
        assert_eq!(Marker::parse(INCOMPLETE.as_bytes()), Marker::Incomplete(None));
    }

    #[test]
    fn only_a_complete_marker_has_the_first_line_that_0_4_0_accepts() {
        let complete = with_file(FileRecord { name: DATA_FILE.into(), ..FileRecord::default() });
        let others = [Marker::Incomplete(Some(vec![5, 0])), Marker::Restoring("it".into())];
        for marker in others.iter().chain([&complete]) {
            assert_eq!(Marker::parse(marker.text().as_bytes()), *marker);
            let is_accepted = marker.text().starts_with("This backup is complete.\n");
            assert_eq!(is_accepted, *marker == complete);
        }
    }

    #[test]
    fn a_marker_is_damaged_if_truncated_edited_or_naming_a_foreign_file() {
        let text = with_file(FileRecord { name: DATA_FILE.into(), ..FileRecord::default() }).text();
        let (edited, foreign) = (text.replace('\n', "\r\n"), text.replace(DATA_FILE, "../x"));
        assert_eq!(Marker::parse(b""), Marker::Incomplete(None));
        for damaged in [&text[..text.len() - 9], &text[..40], &edited, &foreign] {
            assert_eq!(Marker::parse(damaged.as_bytes()), Marker::Damaged, "{damaged}");
        }
    }

    #[test]
    fn a_data_file_beside_a_truncated_marker_is_not_an_interrupted_backup() {
        let directory = tempfile::tempdir().unwrap();
        let is_interrupted_with = |text: &str| {
            fs::write(directory.path().join(FILE), text).unwrap();
            is_interrupted(directory.path())
        };
        let texts = [INCOMPLETE, "", "This backup is ", OF_0_4_0];
        assert_eq!(texts.map(is_interrupted_with), [true, true, true, false]);
        fs::write(directory.path().join(DATA_FILE), "objects").unwrap();
        assert_eq!(texts.map(is_interrupted_with), [true, false, false, false]);
    }

    #[test]
    fn a_file_needs_its_length_and_the_end_of_its_data() {
        let directory = tempfile::tempdir().unwrap();
        let (name, block) = (DATA_FILE.to_owned(), BLOCK_BYTES as u64);
        let file =
            FileRecord { name, length: 3 * block, data_end: 2 * block, ..Default::default() };
        fs::write(directory.path().join(FILE), with_file(file).text()).unwrap();
        for (blocks, gap) in [
            (&[1, 1, 0][..], None),
            (&[1, 1, 0, 1], None),
            (&[1, 1], Some("has 8192 of 12288 bytes")),
            (&[1, 0, 0], Some("lacks the end of its data")),
        ] {
            let bytes = Vec::from_iter(blocks.iter().flat_map(|byte| [*byte; BLOCK_BYTES]));
            fs::write(directory.path().join(DATA_FILE), bytes).unwrap();
            match (check(directory.path(), true), gap) {
                (Ok(()), None) => {}
                (Err(fault), Some(gap)) if fault.cause.contains(gap) => {}
                other => panic!("{blocks:?}: {other:?}"),
            }
        }
    }
}
