//! One drive of four hangs under load, each on a file system of its own: the file system is frozen, so
//! that every write to it waits in the kernel, as on a device whose firmware hangs.
//!
//! Checks: only that drive is fenced, and it returns automatically when thawed. The other drives
//! and all connections keep working. No read fails, no write that begins after the fence fails, and
//! no request outlasts the drive timeout.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::slice;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::device::{mount_new, run as run_program};
use crate::command::find_program;
use crate::load::register::{Register, total};
use crate::load::{Kind, READERS, Stats, Target, WRITERS, make_bucket, under_load};
use crate::random::Random;
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;

const BUCKET: &str = "hang";
const KEYS: usize = 128;
/// A drive is looked at once a second, and may take three seconds to answer. A request that needs it, because
/// another drive is late as well, waits until it is fenced and no longer.
const FENCE_LIMIT: Duration = Duration::from_secs(8);
const RETURN_LIMIT: Duration = Duration::from_secs(30);
const START_LIMIT: Duration = Duration::from_secs(30);
/// Load before the fault, and while the drive is fenced.
const BEFORE: Duration = Duration::from_secs(3);

/// File systems that drives are on, and how an empty one is made.
const FILE_SYSTEMS: [(&str, &[&str]); 2] =
    [("ext4", &["mkfs.ext4", "-q"]), ("XFS", &["mkfs.xfs", "-q"])];

pub(crate) fn run(program: &Path, folder: &Path, seed: u64, short: bool) -> Verdict {
    let mut verdict = Verdict::default();
    for (name, make) in FILE_SYSTEMS {
        if find_program(make[0]).is_none() {
            println!("SKIPPED: a drive on {name} that hangs. There is no {}", make[0]);
            continue;
        }
        let folder = folder.join(make[0]);
        let launch = match Launch::new(program, &folder, Layout::FOUR).map(Launch::divided) {
            Ok(launch) => launch,
            Err(error) => {
                verdict.check(&format!("a drive on {name} hangs"), Err(error));
                continue;
            }
        };
        let places = (0..launch.layout.drives).map(|drive| launch.drive(drive));
        match places.map(|place| Volume::mount(place, make)).collect::<Result<Vec<_>>>() {
            Ok(volumes) => {
                let outcome = hang(&launch, &volumes, seed, short);
                verdict.check(&format!("a drive on {name} hangs"), outcome);
            }
            Err(error) => println!(
                "SKIPPED: a drive on {name} that hangs. It needs root, loop devices and fsfreeze: \
                 {error:#}"
            ),
        }
    }
    verdict
}

fn hang(launch: &Launch, volumes: &[Volume], seed: u64, short: bool) -> Result<String> {
    let register = Register::new(seed, KEYS);
    let mut server = launch.start()?;
    server.await_ready(START_LIMIT)?;
    make_bucket(launch, BUCKET)?;
    let launches = slice::from_ref(launch);
    let target = Target { launches, bucket: BUCKET, register: &register };
    let hanging = Random::new(seed, 7_000_000).index(volumes.len());
    let shown = launch.drive(hanging).to_string_lossy().into_owned();
    let dwell = Duration::from_secs(if short { 3 } else { 30 });

    let mark = server.log_mark();
    let stats = Stats::default();
    let (frozen_at, fenced_at) = under_load(&target, WRITERS, READERS, seed, &stats, || {
        thread::sleep(BEFORE);
        let frozen = volumes[hanging].freeze()?;
        let begun = Instant::now();
        let at = server.await_line(mark, &["drive fenced", &shown], FENCE_LIMIT)?;
        thread::sleep(dwell);
        drop(frozen);
        server.await_line(mark, &["drive is back", &shown], RETURN_LIMIT)?;
        Ok::<_, anyhow::Error>((begun, at))
    })?;
    for other in (0..volumes.len()).filter(|other| *other != hanging) {
        let other = launch.drive(other).to_string_lossy().into_owned();
        ensure!(!server.has_line(mark, &["drive fenced", &other]), "{other} was fenced as well");
    }
    stats.ensure_none_failed(Kind::Read)?;
    stats.ensure_no_write_failed_since(fenced_at)?;
    let slowest = stats.slowest();
    ensure!(slowest <= FENCE_LIMIT, "a request took {} ms", slowest.as_millis());
    target.verify_all()?;
    register.tally.ensure_correct()?;
    server.stop()?;
    Ok(format!(
        "fenced alone after {} ms, and back; {} written, the slowest request took {} ms",
        fenced_at.saturating_duration_since(frozen_at).as_millis(),
        total(&stats.writes),
        slowest.as_millis()
    ))
}

/// A mounted file system that can be frozen. A process of its own thaws and unmounts it when this tool
/// ends, however that ends: what is frozen could not be unmounted, nor its users be killed.
struct Volume {
    place: PathBuf,
    keeper: Child,
}

impl Volume {
    fn mount(place: PathBuf, make: &[&str]) -> Result<Self> {
        ensure!(find_program("fsfreeze").is_some(), "there is no fsfreeze");
        mount_new(&place, make)?;
        let mut keeper = Command::new("setsid");
        // `cat` ends when the other end of its pipe is closed.
        keeper.args(["sh", "-c", "cat; fsfreeze -u \"$0\"; umount --lazy \"$0\""]).arg(&place);
        keeper.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let keeper = keeper.spawn().context("who unmounts the volume")?;
        Ok(Self { place, keeper })
    }

    /// No write to it ends until what this returns is dropped.
    fn freeze(&self) -> Result<Frozen<'_>> {
        run_program("fsfreeze", &["-f"], &[&self.place])?;
        Ok(Frozen(self))
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        drop(self.keeper.stdin.take());
        let _ended = self.keeper.wait();
    }
}

struct Frozen<'a>(&'a Volume);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        if let Err(error) = run_program("fsfreeze", &["-u"], &[&self.0.place]) {
            println!("  ! a file system stays frozen until this ends: {error:#}");
        }
    }
}
