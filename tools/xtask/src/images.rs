//! `cargo xtask images`: creates drive images with a released server, for the compatibility tests
//! of later releases.
//!
//! The run adds a pool and replaces a drive. The server is killed while one drive lags, so the
//! images contain a checkpoint, journal entries and unsettled records. That server's responses are
//! stored with the images as the expected results.
//!
//! The drives are on a small in-memory file system in this tool's namespaces. Their region sizes
//! follow from the available space, and small regions test as much as large ones.

mod answers;
mod story;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::chaos;
use crate::command;
use crate::s3::Credentials;
use crate::server::{self, Launch, Layout, Server};
use crate::verdict::Verdict;

/// Each of the drives needs 35 MiB at least, to which it may grow.
const SPACE: &str = "size=1200m";
const FIRST_POOL: [&str; 4] = ["d1", "d2", "d3", "d4"];
const SECOND_POOL: [&str; 4] = ["e1", "e2", "e3", "e4"];
/// The server's tests have the same.
const MASTER_KEY: &str = "images:BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";
const COMPRESSION: [(&str, &str); 4] = [
    ("MINIO_COMPRESSION_ENABLE", "on"),
    ("MINIO_COMPRESSION_ALLOW_ENCRYPTION", "on"),
    ("MINIO_COMPRESSION_EXTENSIONS", ".compressed"),
    ("MINIO_COMPRESSION_MIME_TYPES", "none"),
];
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Options {
    /// The released server
    #[arg(long, value_name = "PROGRAM")]
    server: PathBuf,
    /// Output folder, such as server/tests/images/format-1
    #[arg(long, value_name = "FOLDER")]
    into: PathBuf,
    /// Maximum size of a data file, such as 16MiB, to create drives with several files
    #[arg(long, value_name = "SIZE")]
    file_size_max: Option<String>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    let program = server::program(Some(&options.server))?;
    if let Some(verdict) = chaos::run_apart()? {
        return Ok(verdict);
    }
    ensure!(chaos::is_apart(), "a small file system needs a namespace for its mount");
    let place = tempfile::tempdir().context("a place for the drives")?;
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", SPACE, "tmpfs"]).arg(place.path());
    command::output(&mut mount, LIMIT)?;
    fs::create_dir_all(&options.into).context("the folder for the images")?;
    let made = make(&program, place.path(), options);
    // It is busy until the last process of the server has gone; what is left of it ends with the namespace.
    let _unmounted = command::output(Command::new("umount").arg("--lazy").arg(place.path()), LIMIT);
    made?;
    let verdict = Verdict::of(true);
    println!("{verdict}");
    Ok(verdict)
}

fn make(program: &Path, place: &Path, options: &Options) -> Result<()> {
    let into = &options.into;
    let mut launch = Launch::new(program, place, Layout::FOUR)?;
    let limit = options.file_size_max.clone();
    launch.environment.extend(limit.map(|limit| ("BASALT_FILE_SIZE_MAX", limit)));
    launch.environment.push(("MINIO_KMS_SECRET_KEY", MASTER_KEY.to_owned()));
    launch.environment.extend(COMPRESSION.map(|(name, value)| (name, value.to_owned())));
    // Answers name the owner: he is the one of the server's tests.
    launch.credentials =
        Credentials { access: "operator".to_owned(), secret: "a good secret".to_owned() };
    let mut server = launch.start()?;
    server.await_ready(LIMIT)?;
    let mut story = story::Story::new(launch.client(LIMIT));
    story.begin()?;
    server.stop()?;

    let drives = [FIRST_POOL, SECOND_POOL].concat();
    let drives: Vec<PathBuf> = drives.iter().map(|name| launch.folder.join(name)).collect();
    for drive in &drives[FIRST_POOL.len()..] {
        fs::create_dir(drive).context("a drive of the second pool")?;
    }
    launch.drives.push(format!("{}/e{{1...4}}", launch.folder.display()));
    let mut server = launch.start()?;
    server.await_ready(LIMIT)?;
    server.await_line(0, &["object data has moved"], LIMIT)?;
    story.client = launch.client(LIMIT);
    replace(&server, &drives[2])?;
    story.go_on()?;

    let behind = &drives[3];
    let away = behind.with_extension("away");
    let mark = server.log_mark();
    fs::rename(behind, &away).context("taking a drive away")?;
    server.await_line(mark, &["drive fenced", &behind.to_string_lossy()], LIMIT)?;
    story.end()?;
    let answers = story.answers()?;
    server.kill()?;
    fs::rename(&away, behind).context("bringing a drive back")?;
    for drive in &drives {
        let said = command::output(Command::new(program).arg("inspect").arg(drive), LIMIT)?;
        println!("{}", String::from_utf8_lossy(&said));
    }
    fs::write(into.join("answers.ndjson"), answers).context("the answers")?;
    pack(&launch.folder, &drives, &into.join("drives.tar.gz"))
}

/// An empty directory takes a drive's place.
fn replace(server: &Server, drive: &Path) -> Result<()> {
    let mark = server.log_mark();
    let shown = drive.to_string_lossy();
    chaos::remove(drive)?;
    server.await_line(mark, &["drive fenced", &shown], LIMIT)?;
    fs::create_dir(drive).context("an empty directory")?;
    server.await_line(mark, &["drive healed", &shown], LIMIT)?;
    Ok(())
}

/// Zeros become holes, which are left out, and come back as holes.
fn pack(place: &Path, drives: &[PathBuf], archive: &Path) -> Result<()> {
    for drive in drives {
        for file in fs::read_dir(drive).context("a drive")? {
            let mut dig = Command::new("fallocate");
            command::output(dig.arg("--dig-holes").arg(file?.path()), LIMIT)?;
        }
    }
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sparse", "--sort=name", "--mtime=@0"]);
    tar.args(["--owner=0", "--group=0", "--numeric-owner", "--use-compress-program=gzip -9n"]);
    tar.arg("--file").arg(archive).arg("--directory").arg(place);
    tar.args([FIRST_POOL, SECOND_POOL].concat());
    command::output(&mut tar, LIMIT)?;
    let bytes = fs::metadata(archive).context("the archive")?.len();
    println!("{}: {} KiB", archive.display(), bytes / 1024);
    Ok(())
}
