//! `basalt restore`: the order of its steps. [`input`] reads a backup, [`inventory`] decides whether
//! it is whole, [`space`] whether it fits, and [`replacement`] puts it onto the drives.
//!
//! The new files are written beside the old ones and checked before anything is removed. If both do
//! not fit, the backup is read twice: first to check it, and then to write it.

mod archive;
mod directory;
mod drive;
mod input;
mod inventory;
mod replacement;
mod space;

use std::path::{Path, PathBuf};

use basalt_cluster::drives::backup::Marker;
use basalt_config::error::CommandError;
use basalt_config::topology::capacity;
use basalt_config::topology::ellipses::{Pattern, is_pattern};
use clap::Args;

use crate::backup::ACTIVATION;
use crate::cli::GlobalFlags;
use crate::progress::{self, Progress};
use input::{Depth, Entry, Input, Sink};
use inventory::Whole;
use replacement::Replacement;
use space::Fit;

const NOTES: &str = "\
Stop the server first. The drives must be directories, as many as the backup has and in the same
order. Nothing is removed before the whole backup has been checked, and only Basalt's own files are.
If the command is interrupted, repeat it. See docs/runbooks/backup-and-restore.md.

Exit codes: 0 restored or whole, 1 problem with the backup or a drive, 2 invalid arguments.

Examples:
  basalt restore --verify /backup/monday
  basalt restore /backup/monday /mnt/drive{1...4} --confirm data-loss
  zstd -dc monday.tar.zst | basalt restore - /mnt/drive{1...4}";

#[derive(Args, Debug)]
#[command(after_help = NOTES)]
pub struct Restore {
    /// The directory or tar archive that `basalt backup` wrote, or - for an archive on standard input
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
    /// The directories of the drives, as given to the server. {1...4} expands to 1 to 4
    #[arg(value_name = "DRIVE", required_unless_present = "verify")]
    drives: Vec<String>,
    /// Check the backup against its lengths and checksums, and write nothing
    #[arg(long)]
    verify: bool,
    /// Replace drives that are not empty, and accept that their objects are lost
    #[arg(long, value_name = "WORD", value_parser = ["data-loss"])]
    confirm: Option<String>,
}

pub fn run(restore: &Restore, global: &GlobalFlags) -> Result<(), CommandError> {
    let (paths, is_shown) = (expand(&restore.drives)?, !global.quiet);
    let mut input = Input::open(&restore.backup)?;
    if restore.verify {
        return verify(&mut input, &paths, is_shown);
    }
    let surveyed = input.can_rewind().then(|| survey(&mut input, &paths)).transpose()?;
    let mut replacement = Replacement::prepare(&paths, &input.places(), restore.confirm.is_some())?;
    let whole = put(&mut input, surveyed, &mut replacement, is_shown).map_err(|error| {
        let state = match replacement.has_begun() {
            true => "No server starts on the drives until a restore has finished",
            false => "The drives are unchanged",
        };
        CommandError { remedy: format!("{}. {state}", error.remedy), ..error }
    })?;
    whole.notes().iter().chain(&replacement.notes(&whole)).for_each(|it| progress::show_line(it));
    if let Some(doubt) = whole.doubt() {
        progress::show_line(&format!(
            "This restore may have no readable objects: {doubt}. Read them before you rely on it."
        ));
    }
    if is_shown {
        let pools = &whole.marker().arguments;
        progress::show(&format!(
            "Restored {} as of {}. Start the server with the root credentials and master key of the\n\
             original, and with pools like {pools}.\n{ACTIVATION}",
            capacity::text(whole.total_bytes()),
            whole.marker().taken,
        ));
    }
    Ok(())
}

fn verify(input: &mut Input, paths: &[PathBuf], is_shown: bool) -> Result<(), CommandError> {
    let surveyed = input.can_rewind().then(|| survey(input, paths)).transpose()?;
    let whole = read(input, &mut Meter::new("verifying", surveyed.as_ref(), None, is_shown))?;
    if !paths.is_empty() {
        inventory::check_count(whole.drives.len(), paths.len())?;
    }
    whole.notes().iter().for_each(|note| progress::show_line(note));
    if let Some(doubt) = whole.doubt() {
        return Err(CommandError::machine(
            "it cannot be known whether the backup is whole",
            doubt,
            inventory::TRY_ELSEWHERE,
        ));
    }
    if let Some(count @ 1..) = whole.unreadable_versions() {
        return Err(CommandError::machine(
            "the backup's files are intact, but it holds objects that cannot be read",
            format!("{count} versions were damaged on the server, and `basalt backup` named them"),
            "keep an earlier backup too. This one restores all other objects",
        ));
    }
    if let count @ 1.. = whole.doubtful_versions() {
        return Err(CommandError::machine(
            "the backup's files are intact, but it holds damage that parity may not cover",
            format!("{count} versions had a damaged shard, and `basalt backup` named them"),
            "keep another backup too. This one restores all other objects",
        ));
    }
    if whole.marker().record.as_ref().is_some_and(|record| record.check_failed) {
        return Err(CommandError::machine(
            "the backup's files are intact, but its objects were not all checked",
            "the server's check failed when the backup was taken, and `basalt backup` said why",
            "keep another backup too, or restore this one elsewhere and read its objects",
        ));
    }
    if is_shown {
        let verdict = match whole.marker().record {
            Some(_) => "Every file matches its recorded length and checksum",
            None => "It is complete, as far as that can be checked",
        };
        let Whole { drives, .. } = &whole;
        progress::show_line(&format!(
            "The backup of {} has {} on {} of {} drives. {verdict}.",
            whole.marker().taken,
            capacity::text(whole.total_bytes()),
            drives.iter().flatten().count(),
            drives.len(),
        ));
    }
    Ok(())
}

/// Checks everything but the checksums, which takes no time.
fn survey(input: &mut Input, paths: &[PathBuf]) -> Result<Whole, CommandError> {
    let mut meter = Meter::new("", None, None, false);
    let whole = input.read(Depth::Superblocks, &mut meter)?.judge(input.name())?;
    if !paths.is_empty() {
        inventory::check_count(whole.drives.len(), paths.len())?;
    }
    Ok(whole)
}

fn read(input: &mut Input, meter: &mut Meter) -> Result<Whole, CommandError> {
    input.read(Depth::Everything, meter)?.judge(input.name())
}

/// `surveyed` is `None` for a pipe.
fn put(
    input: &mut Input,
    mut surveyed: Option<Whole>,
    replacement: &mut Replacement,
    is_shown: bool,
) -> Result<Whole, CommandError> {
    if let Some(estimate) = &surveyed {
        replacement.check_trust(estimate)?;
        replacement.note_sizes(&estimate.bytes());
    }
    if let Some(estimate) = &surveyed
        && replacement.fit(&estimate.bytes())? != Fit::Beside
    {
        // A backup with a record needs no reading to show that it is too large.
        if estimate.marker().record.is_some() {
            replacement.needs_removal(&estimate.bytes())?;
        }
        let whole = read(input, &mut Meter::new("verifying", Some(estimate), None, is_shown))?;
        replacement.check_trust(&whole)?;
        if replacement.needs_removal(&whole.bytes())? {
            replacement.remove_old(&whole.marker().identity())?;
        }
        surveyed = Some(whole);
    }
    let mut meter = Meter::new("restoring", surveyed.as_ref(), Some(replacement), is_shown);
    let whole = read(input, &mut meter)?;
    drop(meter);
    replacement.commit(&whole).map(|()| whole)
}

/// Shows the progress of one reading, and passes the data on to any drives. For a pipe, it learns
/// the sizes on the way, and checks them against the drives as early as it can.
struct Meter<'a> {
    progress: Progress,
    replacement: Option<&'a mut Replacement>,
    is_sized: bool,
    /// For a pipe that announces no sizes: its number of drives, and the bytes of its files so far.
    seen: (usize, u64),
}

impl<'a> Meter<'a> {
    fn new(
        title: &'static str,
        surveyed: Option<&Whole>,
        replacement: Option<&'a mut Replacement>,
        is_shown: bool,
    ) -> Self {
        let progress = Progress::new(title, surveyed.map_or(0, Whole::total_bytes), is_shown);
        Self { progress, replacement, is_sized: surveyed.is_some(), seen: (0, 0) }
    }
}

impl Sink for Meter<'_> {
    fn marker(&mut self, drive: usize, marker: &Marker) -> Result<(), CommandError> {
        self.seen.0 = self.seen.0.max(drive);
        if let (Marker::Incomplete(Some(bytes)), false) = (marker, self.is_sized) {
            self.is_sized = true;
            self.progress.set_total(bytes.iter().fold(0, |sum, it| it.saturating_add(sum)));
            if let Some(replacement) = &mut self.replacement {
                inventory::check_count(bytes.len(), replacement.count())?;
                replacement.make_room_for_pipe(bytes)?;
            }
        }
        Ok(())
    }

    fn begin_file(&mut self, entry: &Entry) -> Result<(), CommandError> {
        let (drives, bytes) = (self.seen.0.max(entry.drive), entry.stored_bytes());
        if !self.is_sized {
            // The drives of a backup are about equally full.
            self.seen.1 = self.seen.1.saturating_add(bytes);
            self.progress
                .set_total((self.seen.1 / entry.drive as u64).saturating_mul(drives as u64));
        }
        let Some(replacement) = &mut self.replacement else { return Ok(()) };
        if drives > replacement.count() {
            inventory::check_count(drives, replacement.count())?;
        }
        // An entry without holes does not show how much of it is zeros.
        if !self.is_sized && bytes < entry.length {
            let of_drive = |number| if number == entry.drive { bytes } else { 0 };
            replacement.make_room_for_pipe(&Vec::from_iter((1..=drives).map(of_drive)))?;
        }
        replacement.begin_file(entry)
    }

    fn data(&mut self, at: u64, blocks: &[u8]) -> Result<(), CommandError> {
        self.progress.advance(blocks.len() as u64);
        self.replacement.as_mut().map_or(Ok(()), |replacement| replacement.write(at, blocks))
    }
}

fn expand(words: &[String]) -> Result<Vec<PathBuf>, CommandError> {
    let mut paths = Vec::new();
    for word in words {
        if word.contains("://") {
            let remedy = "name the directories of the drives on this machine";
            return Err(CommandError::usage(
                format!("{word} is not a drive"),
                "it is a URL",
                remedy,
            ));
        }
        if !is_pattern(word) || Path::new(word).exists() {
            paths.push(word.into());
            continue;
        }
        let pattern = Pattern::parse(word).map_err(|error| {
            let remedy = "write a range as {1...4}, or name each drive";
            CommandError::usage(format!("`{word}` cannot be expanded"), error.to_string(), remedy)
        })?;
        paths.extend(pattern.expand().into_iter().map(PathBuf::from));
    }
    Ok(paths)
}
