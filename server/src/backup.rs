//! `basalt backup`: copies the drives of a running one-node deployment, as of one moment, to a
//! directory or as a tar archive to standard output. [`source`] reads the server's snapshots,
//! [`shards`] verifies them, [`target`] writes them, and [`readability`] finds the objects that they
//! cannot give back.

pub(crate) mod digest;
mod readability;
mod shards;
mod source;
mod target;
pub(crate) mod unnamed;

use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use basalt_admin::status::backup::{Blocks, Plan};
use basalt_cluster::drives::backup::{Complete, FileRecord, Marker, Record};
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
use digest::Digest;
use source::Source;
use target::{Archive, DataFile, Directory, Target};

const NOTES: &str = "\
The backup holds every version, user and setting; `basalt restore` puts it back. Clients pause for
less than a second. Keep the root credentials and any master key with it: they are not part of it.
The server verifies all data before the copy and reads every version and record after it. The
command names the unreadable ones.

The root credentials come from BASALT_ROOT_USER and BASALT_ROOT_PASSWORD, or from AWS_ACCESS_KEY_ID
and AWS_SECRET_ACCESS_KEY. While root's access is off, use those of a user with the policy
consoleAdmin. For HTTPS, the system's CAs and those in CAs/ under --certs-dir are trusted.

Exit codes: 0 the backup is whole, 1 it failed, or is written but lacks something, 2 invalid arguments.

Examples:
  basalt backup http://127.0.0.1:9000 --to /backup/monday
  basalt backup http://127.0.0.1:9000 --to - | zstd > monday.tar.zst";

/// The last step of a restore.
pub(crate) const ACTIVATION: &str = "\
A server on a backup writes nothing to tiers, replication targets, sites or event targets. Once it
replaces the original, run:
  basalt admin activate ALIAS
";
const FAILED: &str = "the backup failed";
/// A copy continues in a further data file after this many blocks, because ext4 allows 16 TiB.
const FILE_BLOCKS_MAX: u64 = 8 << 40 >> 12;
/// The extents of one read must fit into a URL.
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
    let names = Vec::from_iter((1..=plan.drives.len()).map(|number| format!("drive{number}")));
    let (copied, files, findings) =
        copy(&mut source, (&plan, &names), &mut *target, !global.quiet)?;
    source.end();
    // A copy whose check fails is still worth having.
    let checked = readability::check(&mut source, findings, copied, !global.quiet);
    target.finish(&markers((&plan, &names), files, checked.as_ref().ok())).map_err(unwritable)?;
    if !global.quiet {
        let name = basalt_config::shell::quoted(&backup.to.to_string_lossy());
        progress::show(&format!(
            "Backed up {} as of {}. Its drives are {}. To restore it:\n  basalt restore {} DRIVES...\n\
             {ACTIVATION}",
            capacity::text(copied),
            moment(&plan),
            Vec::from_iter(arguments(&plan)).join(" "),
            if is_archive { "ARCHIVE" } else { &name },
        ));
    }
    verdict(&plan, source.unreadable(), checked)
}

/// Fails unless the written backup is whole.
fn verdict(
    plan: &Plan,
    unreadable_blocks: u64,
    checked: Result<readability::Outcome, CommandError>,
) -> Result<(), CommandError> {
    let missing = plan.drives.iter().filter_map(|it| Some(&it.path).zip(it.missing.as_ref()));
    let mut gaps =
        Vec::from_iter(missing.map(|(path, why)| format!("drive {path} is left out ({why})")));
    if unreadable_blocks > 0 {
        gaps.push(format!("{unreadable_blocks} unreadable blocks are zeros in the copy"));
    }
    let (summary, doubtful, failure) = match checked {
        Ok(outcome) => (outcome.summary(), outcome.doubtful, outcome.failure),
        Err(error) => (None, 0, Some(error.cause)),
    };
    let doubt = (doubtful > 0).then(|| {
        format!("{doubtful} damaged versions, listed above, were deleted before they could be read")
    });
    let (what, remedy) = if summary.is_some() {
        (
            "holds objects that cannot be read",
            "write them again or delete them (docs/runbooks/unrecoverable-object.md)",
        )
    } else if failure.is_some() {
        ("its objects could not all be checked", "check `mc admin info` and the server's log")
    } else if doubt.is_some() {
        ("holds damage that parity may not cover", "take another once the server has freed them")
    } else if !gaps.is_empty() {
        ("lacks data that only parity can replace", "check the drives")
    } else {
        return Ok(());
    };
    Err(CommandError::machine(
        format!("the backup is written, but {what}"),
        Vec::from_iter([summary, failure, doubt].into_iter().flatten().chain(gaps)).join("; "),
        format!("keep the previous backup too, and {remedy}"),
    ))
}

/// Returns the number of bytes, the files of each drive that is not left out, and their damage.
fn copy(
    source: &mut Source,
    (plan, names): (&Plan, &[String]),
    target: &mut dyn Target,
    shows_progress: bool,
) -> Result<(u64, Vec<Vec<FileRecord>>, shards::Findings), CommandError> {
    shards::start(source, plan)?;
    let (mut drives, mut sizes) = (Vec::new(), Vec::new());
    // The server keeps the heads in memory until the other extents are listed.
    for (drive, name) in plan.drives.iter().zip(names) {
        if drive.missing.is_some() {
            sizes.push(0);
            continue;
        }
        let head = reads_of(&drive.head).into_iter().map(|extents| source.read(drive, &extents));
        let head = head.collect::<Result<Vec<_>, _>>()?.concat();
        let extents = [&drive.head[..], &source.extents(drive)?].concat();
        sizes.push(extents.iter().map(|(_, blocks)| blocks * BLOCK_BYTES as u64).sum());
        drives.push((drive, name.as_str(), head, extents));
    }
    let (total, marker) = (sizes.iter().sum(), Marker::Incomplete(Some(sizes)));
    let markers = Vec::from_iter(drives.iter().map(|(_, name, ..)| (*name, marker.clone())));
    target.begin(&markers, plan.taken_ms / 1000).map_err(unwritable)?;
    let findings = shards::finish(source, plan, Progress::new("verifying", total, shows_progress))?;
    let (mut progress, mut all) = (Progress::new("backing up", total, shows_progress), Vec::new());
    for (drive, name, head, extents) in &drives {
        let mut records = Vec::new();
        for file in data_files(drive.length_blocks, extents) {
            target.begin_file(name, &file).map_err(unwritable)?;
            let (mut digest, mut ranges) = (Digest::default(), VecDeque::from_iter(file.ranges()));
            let mut write = |bytes: &[u8]| {
                progress.advance(bytes.len() as u64);
                digest.add_along(&mut ranges, bytes);
                target.write(bytes).map_err(unwritable)
            };
            let in_head = if file.start == 0 { drive.head.len() } else { 0 };
            write(if in_head > 0 { head } else { &[] })?;
            source.read_ahead(drive, reads_of(&file.extents[in_head..]), &mut write)?;
            records.push(digest.finish(file.name(), file.blocks * BLOCK_BYTES as u64));
        }
        all.push(records);
    }
    Ok((total, all, findings))
}

/// The final markers of the drives that were copied, which have these `files`.
fn markers<'a>(
    (plan, names): (&Plan, &'a [String]),
    files: Vec<Vec<FileRecord>>,
    checked: Option<&readability::Outcome>,
) -> Vec<(&'a str, Marker)> {
    let unreadable_versions = checked.and_then(readability::Outcome::recorded);
    let doubtful_versions = checked.map_or(0, |it| it.doubtful);
    let (left_out, copied): (Vec<usize>, Vec<usize>) =
        (1..=names.len()).partition(|number| plan.drives[number - 1].missing.is_some());
    let (taken, arguments) = (moment(plan), Vec::from_iter(arguments(plan)).join(" "));
    let marker = |(drive, files): (usize, _)| {
        let left_out = left_out.clone();
        let record = Some(Record {
            id: plan.id,
            drive,
            left_out,
            unreadable_versions,
            doubtful_versions,
            check_failed: checked.is_none_or(|it| it.failure.is_some()),
            files,
        });
        let complete = Complete { taken: taken.clone(), arguments: arguments.clone(), record };
        (names[drive - 1].as_str(), Marker::Complete(complete))
    };
    copied.into_iter().zip(files).map(marker).collect()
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
