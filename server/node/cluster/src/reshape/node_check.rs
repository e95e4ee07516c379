//! Checks whether a node could restart for a reshape, and measures its drives. It leaves no file behind.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_config::memory::Budget;
use basalt_config::topology::Pool;
use basalt_config::topology::reshape::{LayoutChange, Layouts};
use basalt_engine::drive::{announced_bytes, can_be_formatted};
use basalt_engine::runtime::file_system::Space;
use basalt_engine::runtime::files::{
    PREVIOUS_FOLDER, capacity_bytes, first_capacity_bytes, held_bytes,
};
use basalt_engine::seam::{Clock, SpawnBlocking};
use basalt_engine::units::BLOCK_BYTES;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::{NodeReshape, REPORT_TIMEOUT, Reshaper};
use crate::drives::{self, DATA_FILE, DriveRequirements, State, Volume, device, previous};
use crate::format::LocationContents;

/// The part of its file system that a new drive needs for the first copies, as a divisor.
const FIRST_ROOM_DIVISOR: u64 = 64;

#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct NodeCheck {
    pub(super) obstacles: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The capacity of the node's smallest drive in the new pool, once the old pool is gone.
    pub(super) drive_bytes: Option<u64>,
    /// Whether each new drive in an old drive's directory can begin in the space that even a full drive leaves
    /// to its file system.
    #[serde(default)]
    pub(super) can_begin_beside_full_drives: bool,
}

impl Reshaper {
    pub(super) async fn check_node(
        &self,
        change: LayoutChange,
        old_sets: Range<u16>,
    ) -> Result<NodeCheck, String> {
        let (node, runtime) = (Arc::clone(&self.node), self.overview.nodes.runtime());
        let layouts = change.layouts().map_err(|error| error.one_line())?;
        let checking = runtime.spawn_blocking(move || node.check(&change, &layouts, &old_sets));
        let checked =
            runtime.timeout(REPORT_TIMEOUT, checking).await.ok_or("one of its drives hangs")?;
        checked.map_err(|error| format!("it cannot start a thread: {error}"))
    }
}

impl NodeReshape {
    /// This call blocks.
    fn check(&self, change: &LayoutChange, layouts: &Layouts, old_sets: &Range<u16>) -> NodeCheck {
        let (mut check, given, combined) =
            (NodeCheck::default(), &self.layout.given, &layouts.combined);
        let Some(this) = given.index_in(combined).filter(|_| self.is_settled(layouts)) else {
            let cause = "an earlier change of the pools is not finished; see `basalt admin reshape status`, or restart it with";
            check.obstacles.push(format!("{cause} `{}`", change.former_command_line()));
            return check;
        };
        let own = |pool: &Pool| {
            Vec::from_iter(
                pool.drives.iter().filter(|it| it.node == this).map(|it| it.path.clone()),
            )
        };
        let (old, new) =
            (own(&combined.pools[change.pool]), own(&combined.pools[change.before.len()]));
        let keeps_none =
            !given.directories_in(&layouts.after).iter().any(|it| given.directories().contains(it));
        for path in &old {
            if matches!(previous::look(path), Some(LocationContents::Ours(it)) if !old_sets.contains(&it.set.0))
            {
                let cause =
                    "it holds a drive of another pool; mount the drives at their own pool's paths";
                check.obstacles.push(format!("{}: {cause}", path.display()));
            }
        }
        for path in &new {
            let obstacle = match old.contains(path) {
                true => shared_obstacle(path),
                false if !path.exists() && !keeps_none => {
                    check
                        .notes
                        .push(format!("mount or create {} before the restart", path.display()));
                    None
                }
                false => self.added_obstacle(path),
            };
            check.obstacles.extend(obstacle.map(|cause| format!("{}: {cause}", path.display())));
        }
        let drives = combined.drives().filter(|it| it.node == this).count();
        if let Err(error) = Budget::of(self.settings.memory_bytes, None, 1, drives) {
            check
                .obstacles
                .push(format!("it has both pools during the reshape. {}", error.one_line()));
        }
        self.check_credentials(layouts, &mut check);
        check.drive_bytes = drive_bytes(&old, &new, &given.directories_in(&layouts.after));
        check.can_begin_beside_full_drives =
            new.iter().filter(|it| old.contains(it)).all(|it| can_begin_in(it));
        check.notes.extend(shared_file_systems(&new));
        check
    }

    /// Whether the node has the command line of the pools in use, and nothing left of an earlier reshape.
    fn is_settled(&self, layouts: &Layouts) -> bool {
        let is_clean = !self.prevents_backup() && self.update(|it| it.has_deleted_drives);
        self.layout.given.topology.has_layout_of(&layouts.before)
            && (self.layout.reshape().is_none() || is_clean)
    }

    fn added_obstacle(&self, path: &Path) -> Option<String> {
        let is_ephemeral = || path.is_dir() && Volume::of(path).is_ok_and(Volume::is_ephemeral);
        match drives::current_state(path, DriveRequirements::DEFAULT) {
            State::Refused(_) if !path.exists() => {
                Some("it does not exist; mount or create it".to_owned())
            }
            State::Refused(fault) => Some(fault.to_string()),
            State::Ours if !is_unformed(path) => {
                Some("it holds a drive; name an empty directory".to_owned())
            }
            _ if is_ephemeral() && !self.settings.allow_buffered => {
                Some("it is on a temporary file system; mount its volume".to_owned())
            }
            _ => None,
        }
    }

    fn check_credentials(&self, layouts: &Layouts, check: &mut NodeCheck) {
        let Some((file, drives)) = &self.settings.generated_credentials else { return };
        let remedy = format!(
            "set BASALT_ROOT_USER and BASALT_ROOT_PASSWORD to the values in {}",
            file.display()
        );
        if layouts.after.nodes.len() > 1 {
            check.notes.push(format!(
                "several nodes cannot use generated credentials; on every node, {remedy}"
            ));
        } else if !layouts.after.drives().any(|drive| drives.contains(&drive.path)) {
            let cause = "the generated root credentials belong to a drive that leaves";
            check.obstacles.push(format!("{cause}; {remedy}, and restart"));
        }
    }
}

fn is_unformed(path: &Path) -> bool {
    match previous::look(path) {
        Some(LocationContents::Ours(drive)) => !drive.is_of_formed_set(),
        other => other == Some(LocationContents::Blank),
    }
}

/// Why a directory cannot hold a drive of each pool.
fn shared_obstacle(path: &Path) -> Option<String> {
    let remedy = "add the new drives as a pool, and decommission this one";
    if device::is_device_path(path) {
        Some(format!("a block device cannot hold two drives; {remedy}"))
    } else if previous::holds_drive(path) {
        Some(format!(
            "{PREVIOUS_FOLDER} holds a drive that is not in use; move that folder to another disk, or delete it"
        ))
    } else if !path.join(DATA_FILE).is_file() {
        Some("it holds no drive; mount or replace the drive first".to_owned())
    } else if first_room(path).is_some_and(|(room, _)| !can_be_formatted(room)) {
        Some(format!(
            "its file system has no room for a second drive; enlarge it, free some space, or {remedy}"
        ))
    } else {
        cannot_punch(path).then(|| format!("its file system cannot free parts of a file; {remedy}"))
    }
}

/// A file system that lacks unnamed files gets the benefit of the doubt.
fn cannot_punch(directory: &Path) -> bool {
    let file = rustix::fs::open(
        directory,
        OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC,
        Mode::RUSR | Mode::WUSR,
    );
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    file.is_ok_and(|file| fallocate(&file, punch, 0, BLOCK_BYTES as u64) == Err(Errno::OPNOTSUPP))
}

fn device_of(path: &PathBuf) -> Option<u64> {
    fs::metadata(path).ok().filter(|it| it.is_dir()).map(|it| it.dev())
}

/// A note for each file system that has several of these directories.
fn shared_file_systems(directories: &[PathBuf]) -> impl Iterator<Item = String> {
    let mut by_device = BTreeMap::<_, Vec<_>>::new();
    for (device, path) in directories.iter().filter_map(|path| Some((device_of(path)?, path))) {
        by_device.entry(device).or_default().push(path.display().to_string());
    }
    by_device.into_values().filter(|paths| paths.len() > 1).map(|paths| {
        format!(
            "{} share one file system: they divide its space, and its loss counts as {} drive losses; \
             mount a drive at each",
            paths.join(", "),
            paths.len()
        )
    })
}

/// What a new drive can take beside the old one in `directory`, and the space of both.
fn first_room(directory: &Path) -> Option<(u64, u64)> {
    let free = Space::of(&File::open(directory).ok()?).ok()?.free_bytes;
    let held = held_bytes(&directory.join(DATA_FILE))?;
    Some((first_capacity_bytes(free, held), free + held))
}

fn can_begin_in(directory: &Path) -> bool {
    first_room(directory)
        .is_some_and(|(room, all)| announced_bytes(room) >= all / FIRST_ROOM_DIVISOR)
}

/// Each file system divides its free space among `all` directories on it. The space of the `old` drives goes to the `new` ones.
fn drive_bytes(old: &[PathBuf], new: &[PathBuf], all: &[PathBuf]) -> Option<u64> {
    let sum_by_device = |paths: &[PathBuf], figure: fn(&Path) -> u64| {
        let mut sums = BTreeMap::new();
        for (device, path) in paths.iter().filter_map(|path| Some((device_of(path)?, path))) {
            *sums.entry(device).or_insert(0) += figure(path);
        }
        sums
    };
    let freed = sum_by_device(old, |path| held_bytes(&path.join(DATA_FILE)).unwrap_or(0));
    let (heirs, sharing) = (sum_by_device(new, |_| 1), sum_by_device(all, |_| 1));
    let capacity = |path: &PathBuf| {
        let device = device_of(path)?;
        let free = Space::of(&File::open(path).ok()?).ok()?.free_bytes;
        let own =
            free / sharing.get(&device)? + freed.get(&device).unwrap_or(&0) / heirs.get(&device)?;
        Some(announced_bytes(capacity_bytes(0, own, 1)))
    };
    new.iter().filter_map(capacity).min()
}
