//! A node's copies of the plan, one in each drive directory. A start needs the plan before it can read the
//! cluster record.
//!
//! Invariants: a copy is replaced atomically, and only by a later revision. An empty directory, which may be
//! a mount point without its mount, gets a copy only if the node has no other place for one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use basalt_config::error::CommandError;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::file_system::sync_directory;
use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_jobs::{Reshape, ReshapePhase};
use futures_util::future::join_all;

use super::Reshaper;
use crate::drives::{
    self, DATA_FILE, DriveRequirements, NEW_RESHAPE_FILE, RESHAPE_FILE, State, hung, previous,
};

/// How long a directory may take to store a copy.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Copies {
    /// The newest plan that the node has stored.
    latest: Mutex<Option<Reshape>>,
    /// The directories that a thread is writing to. One that hangs gets no second thread.
    busy: Mutex<BTreeSet<PathBuf>>,
}

impl Copies {
    pub(super) fn new(latest: Option<Reshape>) -> Self {
        Self { latest: Mutex::new(latest), busy: Mutex::default() }
    }

    pub(super) fn latest(&self) -> Option<Reshape> {
        self.latest.lock().expect("no core panicked here").clone()
    }

    fn set_busy(&self, directory: &Path, is_busy: bool) -> bool {
        let mut busy = self.busy.lock().expect("no thread panics with this lock");
        if is_busy { busy.insert(directory.to_owned()) } else { busy.remove(directory) }
    }
}

impl Reshaper {
    /// Stores the plan, unless it has ended and the node has no copy to correct. Fails if no directory takes it.
    pub(super) async fn store_copies(&self, plan: Option<Reshape>) -> Result<(), String> {
        let (node, given) = (&self.node, &self.node.layout.given);
        let is_needed =
            |plan: &Reshape| !plan.phase.is_finished() || node.copies.latest().is_some();
        let Some(plan) = plan.filter(is_needed) else { return Ok(()) };
        let layouts = plan.change.layouts().map_err(|error| error.one_line())?;
        if given.is_foreign_to(&layouts) {
            let obstacle = "it runs in other directories than those for which the reshape was \
                            planned; end the reshape with `basalt admin reshape cancel`";
            return if plan.phase.is_finished() { Ok(()) } else { Err(obstacle.to_owned()) };
        }
        let [old, new] = [&layouts.before, &layouts.after].map(|it| given.directories_in(it));
        let keeps_none = !new.iter().any(|directory| old.contains(directory));
        let directories = BTreeSet::from_iter(old.iter().chain(&new));
        let store = async |directory: &PathBuf| {
            let writing = self.store_copy(directory, &plan, keeps_none && new.contains(directory));
            let written =
                self.overview.nodes.runtime().timeout(STORE_TIMEOUT, Box::pin(writing)).await;
            let written = written.unwrap_or(Err(io::ErrorKind::TimedOut.into()));
            written.map_err(|error| format!("{}: {error}", directory.display()))
        };
        let outcomes = join_all(directories.into_iter().map(store)).await;
        if !outcomes.contains(&Ok(true)) && !plan.phase.is_finished() {
            let cause =
                outcomes.into_iter().find_map(Result::err).unwrap_or("it has no drive".into());
            return Err(format!("it cannot store the plan of the reshape: {cause}"));
        }
        let mut latest = node.copies.latest.lock().expect("no core panicked here");
        if latest.as_ref().is_none_or(|known| known.revision < plan.revision) {
            *latest = Some(plan);
        }
        Ok(())
    }

    /// Returns whether the directory has a copy afterwards.
    async fn store_copy(
        &self,
        directory: &Path,
        plan: &Reshape,
        may_be_empty: bool,
    ) -> io::Result<bool> {
        let runtime = self.overview.nodes.runtime();
        while !self.node.copies.set_busy(directory, true) {
            runtime.sleep(TURN_POLL_INTERVAL).await;
        }
        let (node, path, plan) = (Arc::clone(&self.node), directory.to_owned(), plan.clone());
        let written = runtime.spawn_blocking(move || {
            let is_listed = node.layout.topology.directories_of(node.layout.this).contains(&path);
            let is_open = is_listed || !is_used_without(&path, &plan);
            let written = match is_open && takes_copy(&path, may_be_empty) {
                true => write(&path, &plan).map(|()| true),
                false => Ok(false),
            };
            node.copies.set_busy(&path, false);
            written
        });
        written.await.inspect_err(|_| _ = self.node.copies.set_busy(directory, false))?
    }
}

/// Whether a directory has a drive and no copy of this plan. A server that was restored to the time
/// of the plan finds the original's new drives so.
fn is_used_without(directory: &Path, plan: &Reshape) -> bool {
    directory.join(DATA_FILE).is_file() && read(directory).is_none_or(|known| known.id != plan.id)
}

fn takes_copy(directory: &Path, may_be_empty: bool) -> bool {
    [DATA_FILE, RESHAPE_FILE].iter().any(|name| directory.join(name).is_file())
        || previous::holds_drive(directory)
        || may_be_empty
            && drives::current_state(directory, DriveRequirements::DEFAULT) == State::Blank
}

/// Ignores a copy that cannot be read. This call blocks, as do those below.
pub(super) fn read_all(directories: &[PathBuf]) -> Vec<Reshape> {
    directories.iter().filter_map(|directory| read(directory)).collect()
}

fn read(directory: &Path) -> Option<Reshape> {
    serde_json::from_slice(&fs::read(directory.join(RESHAPE_FILE)).ok()?).ok()
}

pub(super) fn write(directory: &Path, plan: &Reshape) -> io::Result<()> {
    let is_current =
        |known: Reshape| known.deployment == plan.deployment && known.revision >= plan.revision;
    if read(directory).is_some_and(is_current) {
        return Ok(());
    }
    let temporary = directory.join(NEW_RESHAPE_FILE);
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec_pretty(plan)?)?;
    file.sync_all()?;
    deletion::replace(temporary, directory.join(RESHAPE_FILE), Grounds::OwnFile)?;
    sync_directory(directory)
}

/// Stores a peer's plan on a starting node. Once the new pool may be formed, a directory that the start has
/// `created` stands for a missing drive, and is removed again.
pub(super) fn adopt(
    plan: &Reshape,
    directories: &[PathBuf],
    created: &[PathBuf],
) -> Result<(), CommandError> {
    let (mut is_stored, mut cause) = (false, "this node's directories do not exist".to_owned());
    for directory in directories.iter().filter(|directory| !hung::is_hung(directory)) {
        let outcome = if created.contains(directory) && plan.phase != ReshapePhase::Planned {
            drives::remove_created_directory(directory)
        } else if takes_copy(directory, true) {
            write(directory, plan).inspect(|()| is_stored = true)
        } else {
            Ok(())
        };
        if let Err(error) = outcome {
            cause = format!("{}: {error}", directory.display());
        }
    }
    let remedy =
        "mount the drives; empty directories in their place are healed from the other nodes";
    let refusal =
        || CommandError::machine("the plan of the reshape cannot be stored", cause, remedy);
    is_stored.then_some(()).ok_or_else(refusal)
}

/// A copy that stays is removed at a later start.
pub(super) fn remove<'a>(directories: impl Iterator<Item = &'a PathBuf>) {
    for directory in directories.filter(|directory| !hung::is_hung(directory) && directory.is_dir())
    {
        if let Err(error) = previous::remove_files(directory, &[RESHAPE_FILE, NEW_RESHAPE_FILE]) {
            tracing::debug!(drive = %directory.display(), %error, "cannot remove {RESHAPE_FILE}");
        }
    }
}
