//! `basalt backup`: copies the drives of a running one-node deployment, as of one moment, to a
//! directory or as a tar archive to standard output. [`source`] reads the server's snapshots, and
//! [`target`] writes them.

mod source;
mod target;

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use basalt_admin::status::backup::{Blocks, Plan};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::topology::capacity;
use basalt_engine::snapshot::READ_BLOCKS_MAX;
use basalt_engine::units::BLOCK_BYTES;
use clap::Args;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cli::GlobalFlags;
use crate::progress::{self, Progress};
use source::Source;
use target::{Archive, DataFile, Directory, Target};

const NOTES: &str = "\
The backup holds every version, user and setting, and a server starts on it. Clients pause for less
than a second. Keep the root credentials and any master key with it: they are not part of it.

The root credentials come from BASALT_ROOT_USER and BASALT_ROOT_PASSWORD, or from AWS_ACCESS_KEY_ID
and AWS_SECRET_ACCESS_KEY. For HTTPS, the system's CAs and those in CAs/ under --certs-dir are trusted.

Examples:
  basalt backup http://127.0.0.1:9000 --to /backup/monday
  basalt backup http://127.0.0.1:9000 --to - | zstd > monday.tar.zst";

const FAILED: &str = "the backup failed";
/// A copy continues in a further data file after this many blocks, because ext4 allows 16 TiB.
const FILE_BLOCKS_MAX: u64 = 8 << 40 >> 12;
/// They must fit into a URL.
const EXTENTS_PER_READ_MAX: usize = 128;

#[derive(Args, Debug)]
#[command(after_help = NOTES)]
pub struct Backup {
    /// The server
    #[arg(value_name = "URL")]
    url: String,
    /// A new or empty directory, or - for a tar archive on standard output
    #[arg(long, value_name = "DIRECTORY")]
    to: PathBuf,
}

pub fn run(
    backup: &Backup,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let is_archive = backup.to.as_os_str() == "-";
    if is_archive && io::stdout().is_terminal() {
        let remedy = "redirect it to a file or a pipe, or name a directory";
        return Err(CommandError::usage(
            "the archive is not written",
            "standard output is a terminal",
            remedy,
        ));
    }
    let cluster = crate::bench::cluster(std::slice::from_ref(&backup.url), global, environment)?;
    let mut target: Box<dyn Target> = match is_archive {
        true => Box::new(Archive::to_standard_output().map_err(unwritable)?),
        false => Box::new(Directory::prepare(&backup.to)?),
    };
    let (mut source, plan) = Source::begin(&cluster)?;
    let copied = copy(&mut source, &plan, &mut *target, !global.quiet)?;
    if !global.quiet {
        let directory = if is_archive { PathBuf::new() } else { backup.to.clone() };
        let arguments = arguments(&plan)
            .map(|it| basalt_config::shell::quoted(&directory.join(it).to_string_lossy()));
        progress::show(&format!(
            "Backed up {} as of {}. To restore it, start on a copy of it:\n  basalt server {}\n",
            capacity::text(copied),
            moment(&plan),
            Vec::from_iter(arguments).join(" ")
        ));
    }
    let missing = plan.drives.iter().filter_map(|it| Some(&it.path).zip(it.missing.as_ref()));
    let mut gaps =
        Vec::from_iter(missing.map(|(path, why)| format!("drive {path} is left out ({why})")));
    if let blocks @ 1.. = source.unreadable() {
        gaps.push(format!("{blocks} unreadable blocks are zeros in the copy"));
    }
    if gaps.is_empty() {
        return Ok(());
    }
    Err(CommandError::machine(
        "the backup is written, but lacks data that only parity can replace",
        gaps.join("; "),
        "keep the previous backup too, and check the drives",
    ))
}

/// Returns the number of bytes.
fn copy(
    source: &mut Source,
    plan: &Plan,
    target: &mut dyn Target,
    shows_progress: bool,
) -> Result<u64, CommandError> {
    let named =
        plan.drives.iter().zip(1..).map(|(drive, number)| (drive, format!("drive{number}")));
    let mut drives = Vec::new();
    // The server keeps the heads in memory until the other extents are listed.
    for (drive, name) in named.filter(|(drive, _)| drive.missing.is_none()) {
        let head = reads_of(&drive.head).into_iter().map(|extents| source.read(drive, &extents));
        drives.push((
            drive,
            name,
            head.collect::<Result<Vec<_>, _>>()?.concat(),
            source.extents(drive)?,
        ));
    }
    let names = Vec::from_iter(drives.iter().map(|(_, name, ..)| name.as_str()));
    target.begin(&names, plan.taken_ms / 1000).map_err(unwritable)?;
    let all = drives.iter().flat_map(|(drive, .., extents)| drive.head.iter().chain(extents));
    let total = all.map(|(_, blocks)| blocks * BLOCK_BYTES as u64).sum();
    let mut progress = Progress::new("backing up", total, shows_progress);
    for (drive, name, head, extents) in &drives {
        for file in data_files(drive.length_blocks, &[&drive.head[..], extents].concat()) {
            target.begin_file(name, &file).map_err(unwritable)?;
            let mut write = |bytes: &[u8]| {
                progress.advance(bytes.len() as u64);
                target.write(bytes).map_err(unwritable)
            };
            let in_head = if file.start == 0 { drive.head.len() } else { 0 };
            write(if in_head > 0 { head } else { &[] })?;
            source.read_ahead(drive, reads_of(&file.extents[in_head..]), &mut write)?;
        }
    }
    let details =
        format!("Taken at {}. Drives: {}", moment(plan), Vec::from_iter(arguments(plan)).join(" "));
    target.finish(&names, &details).map_err(unwritable)?;
    Ok(total)
}

/// Divides a drive of `length` blocks and its ascending `extents` into data files.
fn data_files(length: u64, extents: &[Blocks]) -> impl Iterator<Item = DataFile> + use<> {
    let file = |start: u64| {
        let end = length.min(start + FILE_BLOCKS_MAX);
        let clipped = extents.iter().map(|(at, blocks)| (start.max(*at), end.min(at + blocks)));
        let extents = clipped.filter(|(from, to)| from < to).map(|(from, to)| (from, to - from));
        DataFile { start, blocks: end - start, extents: extents.collect() }
    };
    Vec::from_iter((0..length).step_by(FILE_BLOCKS_MAX as usize).map(file)).into_iter()
}

/// Groups and splits `extents` into reads that the server accepts.
fn reads_of(extents: &[Blocks]) -> Vec<Vec<Blocks>> {
    let (mut reads, mut room) = (Vec::<Vec<Blocks>>::new(), 0);
    for &(mut start, mut blocks) in extents {
        while blocks > 0 {
            if room == 0 || reads.last().is_some_and(|read| read.len() == EXTENTS_PER_READ_MAX) {
                reads.push(Vec::new());
                room = READ_BLOCKS_MAX.0;
            }
            let taken = blocks.min(room);
            reads.last_mut().expect("it was pushed above").push((start, taken));
            (start, blocks, room) = (start + taken, blocks - taken, room - taken);
        }
    }
    reads
}

/// The server's argument for each pool of the copy.
fn arguments(plan: &Plan) -> impl Iterator<Item = String> {
    plan.drives.chunk_by(|one, next| one.pool == next.pool).scan(0, |before, pool| {
        let (first, last) = (*before + 1, *before + pool.len());
        *before = last;
        Some(if first == last {
            format!("drive{first}")
        } else {
            format!("drive{{{first}...{last}}}")
        })
    })
}

fn moment(plan: &Plan) -> String {
    let moment = OffsetDateTime::from_unix_timestamp((plan.taken_ms / 1000).cast_signed()).ok();
    moment.and_then(|it| it.format(&Rfc3339).ok()).unwrap_or_default()
}

fn unwritable(error: io::Error) -> CommandError {
    let remedy = "check the target and its free space, and repeat the command";
    CommandError::machine(FAILED, format!("the copy cannot be written: {error}"), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_longer_than_a_file_is_divided_within_an_extent() {
        let limit = FILE_BLOCKS_MAX;
        let files = data_files(limit + 100, &[(0, 1), (limit - 3, 10)]);
        let files = Vec::from_iter(files.map(|it| (it.start, it.blocks, it.extents)));
        assert_eq!(
            files,
            [(0, limit, vec![(0, 1), (limit - 3, 3)]), (limit, 100, vec![(limit, 7)])]
        );
    }

    #[test]
    fn reads_cover_the_extents_within_the_limits() {
        let most = READ_BLOCKS_MAX.0;
        assert_eq!(
            reads_of(&[(5, 1), (10, most)]),
            [vec![(5, 1), (10, most - 1)], vec![(9 + most, 1)]]
        );
        let many = Vec::from_iter((0..200).map(|number| (10 * number, 1)));
        assert_eq!(reads_of(&many), [&many[..128], &many[128..]]);
    }
}
