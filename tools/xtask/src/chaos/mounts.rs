//! The server starts before some drives are mounted: six of sixteen directories are empty, more
//! than the set's parity. None may be treated as a new drive, and all data must be present once
//! they are mounted.
//!
//! Then the operator marks one drive as lost, its replacement is healed, and the old drive returns
//! anyway.
//!
//! The checks match log lines with the drive's directory and one of these phrases:
//! `basalt replace`, `drive is back`, `drive healed`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::load::register::{Register, total};
use crate::load::{Target, make_bucket};
use crate::random::Random;
use crate::server::{Launch, Layout, Server};
use crate::verdict::Verdict;

const BUCKET: &str = "mounts";
const KEYS: usize = 64;
const READY_LIMIT: Duration = Duration::from_secs(30);
const NOTICE_LIMIT: Duration = Duration::from_secs(30);
const REFILL_LIMIT: Duration = Duration::from_secs(120);

/// `late`: for how long they are not mounted.
pub(crate) fn run(
    program: &Path,
    folder: &Path,
    layout: Layout,
    seed: u64,
    late: Duration,
) -> Verdict {
    let register = Register::new(seed, KEYS);
    let mut verdict = Verdict::default();
    let launch = match Launch::new(program, &folder.join("mounts"), layout) {
        Ok(launch) => launch,
        Err(error) => {
            verdict.check(&format!("{layout} drives mounted late"), Err(error));
            return verdict;
        }
    };
    let launches = slice::from_ref(&launch);
    let race = Race {
        launch: &launch,
        target: Target { launches, bucket: BUCKET, register: &register },
        late,
    };
    let mut drives: Vec<usize> = (0..layout.drives).collect();
    Random::new(seed, 9_000_000).shuffle(&mut drives);
    // With fewer than half of the drives nothing could be decided, and nobody asked for anything.
    let away = &drives[..(layout.parity + layout.parity / 2).min(layout.drives / 2)];
    let many = race.many_are_late(away);
    let is_sound = many.is_ok();
    verdict.check(&format!("{layout} {} drives mounted late", away.len()), many);
    if is_sound {
        let returned = race.one_is_given_up_and_returns(drives[0]);
        verdict.check(&format!("{layout} a drive that was given up returns"), returned);
    }
    verdict
}

struct Race<'a> {
    launch: &'a Launch,
    target: Target<'a>,
    late: Duration,
}

impl Race<'_> {
    fn many_are_late(&self, drives: &[usize]) -> Result<String> {
        let server = self.start()?;
        make_bucket(self.launch, BUCKET)?;
        let (mut client, mut random) = (self.target.connect(0), Random::new(1, 0));
        for key in 0..KEYS {
            self.target.write(&mut client, key, &mut random).map_err(anyhow::Error::msg)?;
        }
        server.stop()?;
        // They come while the server runs, and then while it is stopped.
        for comes_while_it_runs in [true, false] {
            drives.iter().try_for_each(|drive| unmount(&self.launch.drive(*drive)))?;
            let server = self.start()?;
            for drive in drives {
                let path = self.launch.drive(*drive);
                let expected = ["basalt replace", &path.to_string_lossy()];
                server.await_line(0, &expected, NOTICE_LIMIT)?;
            }
            thread::sleep(self.late);
            ensure!(!server.has_line(0, &["healing started"]), "a drive was replaced");
            if comes_while_it_runs {
                drives.iter().try_for_each(|drive| mount(&self.launch.drive(*drive)))?;
                self.await_all_back(&server, drives)?;
                self.target.verify_all().context("when they were mounted")?;
                server.stop()?;
            } else {
                server.stop()?;
                drives.iter().try_for_each(|drive| mount(&self.launch.drive(*drive)))?;
                let server = self.start()?;
                self.target.verify_all().context("after a restart")?;
                server.stop()?;
            }
        }
        self.ensure_sound()
    }

    fn one_is_given_up_and_returns(&self, drive: usize) -> Result<String> {
        let path = self.launch.drive(drive);
        let shown = path.to_string_lossy();
        unmount(&path)?;
        let server = self.start()?;
        server.await_line(0, &["basalt replace", &shown], NOTICE_LIMIT)?;
        let said = Command::new(&self.launch.program).arg("replace").arg(&path).output()?;
        ensure!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
        server.await_line(0, &["drive healed", &shown], REFILL_LIMIT)?;
        self.target.verify_all().context("with the new drive")?;
        let mark = server.log_mark();
        fs::remove_dir_all(&path).context("removing the new drive")?;
        mount(&path)?;
        server.await_line(mark, &["drive healed", &shown], REFILL_LIMIT)?;
        self.target.verify_all().context("with the old drive")?;
        server.stop()?;
        self.ensure_sound()
    }

    fn start(&self) -> Result<Server> {
        let mut server = self.launch.start()?;
        server.await_ready(READY_LIMIT)?;
        Ok(server)
    }

    fn await_all_back(&self, server: &Server, drives: &[usize]) -> Result<()> {
        drives.iter().try_for_each(|drive| {
            let path = self.launch.drive(*drive);
            server.await_line(0, &["drive is back", &path.to_string_lossy()], NOTICE_LIMIT)?;
            Ok(())
        })
    }

    fn ensure_sound(&self) -> Result<String> {
        let tally = &self.target.register.tally;
        tally.ensure_correct()?;
        Ok(format!("{} objects verified, lost = 0, wrong = 0", total(&tally.verified)))
    }
}

/// What the server sees of a drive whose file system is not mounted: an empty directory.
fn unmount(path: &Path) -> Result<()> {
    fs::rename(path, aside(path)).context("taking a drive away")?;
    fs::create_dir(path).context("its mount point")
}

fn mount(path: &Path) -> Result<()> {
    if path.exists() {
        fs::remove_dir(path).context("the mount point should be empty")?;
    }
    fs::rename(aside(path), path).context("putting a drive back")
}

fn aside(path: &Path) -> PathBuf {
    path.with_extension("unmounted")
}
