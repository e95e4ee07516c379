//! The server's machine loses power under load, and its drives lose their write caches. Everything that
//! the server acknowledged is there afterwards.
//!
//! Each drive is a file system on a loop device, whose file is on an outer file system. That one's page
//! cache is the drives' write cache: only a flush of a loop device writes it back. A cut shuts the outer
//! file system down without flushing, and mounts everything again.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{io, slice};

use anyhow::{Context, Result, ensure};

use super::device::run as run_program;
use super::kill::{READY_LIMIT, kill_under_load};
use crate::command::find_program;
use crate::load::register::{Register, total};
use crate::load::{Target, make_bucket};
use crate::random::Random;
use crate::server::{Launch, Layout};
use crate::verdict::Verdict;

const BUCKET: &str = "power";
const KEYS: usize = 256;
const DRIVE_BYTES: u64 = 4 << 30;
const CHECK: &str = "power cuts with volatile write caches";

pub(crate) fn run(program: &Path, folder: &Path, seed: u64, cycles: u32) -> Verdict {
    let mut verdict = Verdict::default();
    if ["mkfs.xfs", "mkfs.ext4", "xfs_io"].iter().any(|it| find_program(it).is_none()) {
        println!("SKIPPED: {CHECK}. They need xfsprogs and e2fsprogs");
        return verdict;
    }
    let outcome = Launch::new(program, &folder.join("power"), Layout::FOUR).and_then(|launch| {
        match Disks::create(&launch) {
            Ok(disks) => cut_repeatedly(&launch, &disks, seed, cycles).map(Some),
            Err(error) => {
                println!("SKIPPED: {CHECK}. They need root and loop devices: {error:#}");
                Ok(None)
            }
        }
    });
    if let Some(outcome) = outcome.transpose() {
        verdict.check(CHECK, outcome);
    }
    verdict
}

fn cut_repeatedly(launch: &Launch, disks: &Disks, seed: u64, cycles: u32) -> Result<String> {
    disks.check_volatility()?;
    let register = Register::new(seed, KEYS);
    let launches = slice::from_ref(launch);
    let target = Target { launches, bucket: BUCKET, register: &register };
    let mut random = Random::new(seed, 9_000_000);
    let mut server = launch.start()?;
    server.await_ready(6 * READY_LIMIT).context("the first start")?;
    make_bucket(launch, BUCKET)?;
    for cycle in 1..=cycles {
        kill_under_load(&target, &mut server, (seed, cycle), &mut random, || disks.cut())?;
        disks.restore()?;
        server = launch.start()?;
        server.await_ready(6 * READY_LIMIT).with_context(|| format!("after cut {cycle}"))?;
        target.verify_all().with_context(|| format!("after cut {cycle}"))?;
    }
    server.stop()?;
    register.tally.ensure_correct()?;
    Ok(format!("{cycles} times, {} writes acknowledged", total(&register.tally.acknowledged)))
}

struct Disks {
    /// The outer file system's file, and its mount point.
    image: PathBuf,
    outer: PathBuf,
    /// The file and the mount point of each drive.
    drives: Vec<(PathBuf, PathBuf)>,
}

impl Disks {
    fn create(launch: &Launch) -> Result<Self> {
        let (image, outer) = (launch.folder.join("disks.image"), launch.folder.join("disks"));
        let drive = |index: usize| (outer.join(index.to_string()), launch.drive(index));
        let disks = Self { drives: (0..launch.layout.drives).map(drive).collect(), image, outer };
        let make = |program, (file, place): (&Path, &Path), bytes| {
            File::create(file).and_then(|file| file.set_len(bytes))?;
            fs::create_dir_all(place)?;
            run_program(program, &["-q"], &[file])?;
            mount(file, place)
        };
        let outer_bytes = DRIVE_BYTES * (disks.drives.len() as u64 + 1);
        make("mkfs.xfs", (&disks.image, &disks.outer), outer_bytes)?;
        for ((file, place), program) in
            disks.drives.iter().zip(["mkfs.xfs", "mkfs.ext4"].iter().cycle())
        {
            make(program, (file, place), DRIVE_BYTES)?;
        }
        run_program("sync", &["--file-system"], &[&disks.outer])?;
        Ok(disks)
    }

    fn cut(&self) -> Result<()> {
        run_program("xfs_io", &["-x", "-c", "shutdown"], &[&self.outer])
    }

    fn restore(&self) -> Result<()> {
        self.unmount()?;
        mount(&self.image, &self.outer)?;
        self.drives.iter().try_for_each(|(file, place)| mount(file, place))
    }

    /// A loop device is released a moment after its file system, so the outer one may still be busy.
    fn unmount(&self) -> Result<()> {
        let script = "for try in $(seq 100); do umount \"$0\" && exit; sleep 0.1; done; exit 1";
        let places = self.drives.iter().map(|(_, place)| place).chain([&self.outer]);
        places.into_iter().try_for_each(|place| run_program("sh", &["-c", script], &[place]))
    }

    /// Shows that a cut loses a direct write which was not flushed, and keeps one which was.
    fn check_volatility(&self) -> Result<()> {
        let probe = self.drives[0].1.join("probe");
        let commands = ["pwrite -S 1 0 4096", "fsync", "pwrite -S 2 0 4096"];
        let options = commands.iter().flat_map(|command| ["-c", command]);
        run_program("xfs_io", &Vec::from_iter(["-d", "-f"].into_iter().chain(options)), &[&probe])?;
        self.cut()?;
        self.restore()?;
        ensure!(fs::read(&probe)? == [1; 4096], "the disks keep what was not flushed");
        fs::remove_file(probe).map_err(io::Error::into)
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for place in self.drives.iter().map(|(_, place)| place).chain([&self.outer]) {
            // Not all are mounted after a failure.
            let _unmounted = run_program("umount", &["--lazy"], &[place]);
        }
    }
}

fn mount(file: &Path, place: &Path) -> Result<()> {
    run_program("mount", &["-o", "loop"], &[file, place])
}
