//! Examines the directories before a takeover, and decides whether they are one complete MinIO
//! deployment that matches the command line. Nothing is written.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use basalt_config::error::CommandError;
use basalt_minio::format::Format;
use basalt_minio::{DriveId, Kind, Layout, Pool};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use serde::{Deserialize, Serialize};

use super::description::{Description, KeyFingerprint, SetDescription, Slot};
use super::fence::{self, FORMAT_FILE, SYSTEM_DIRECTORY};
use super::marker::{Marker, if_present};
use super::space::FileSystemShare;
use crate::drives::{self, Drive, Fault, State, device};

/// Basalt's smallest drive, and room for the import.
const FREE_BYTES_MIN: u64 = 48 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub struct NodeSurvey {
    pub drives: Vec<(Slot, Found)>,
    pub master_keys: Vec<KeyFingerprint>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Found {
    Blank,
    /// The sizes are this drive's share of its file system.
    Minio {
        drive: MinioDrive,
        total_bytes: u64,
        free_bytes: u64,
    },
    Unusable {
        cause: String,
        remedy: String,
    },
}

/// What a drive's format.json says.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MinioDrive {
    pub deployment: [u8; 16],
    pub kind: Kind,
    pub pool: Pool,
    /// The ids of the first drives of its pool and of its set.
    pub pool_id: [u8; 16],
    pub set_id: [u8; 16],
    pub set_in_pool: u16,
    pub position: u8,
}

impl MinioDrive {
    pub(super) fn of(format: &Format) -> Self {
        let first_of = |set: u16| {
            format
                .sets
                .get(usize::from(set))
                .and_then(|set| set.first())
                .copied()
                .unwrap_or_default()
        };
        Self {
            deployment: format.deployment,
            kind: format.kind,
            pool: format.pool,
            pool_id: first_of(0),
            set_id: first_of(format.set),
            set_in_pool: format.set,
            position: format.position,
        }
    }
}

impl Found {
    fn unusable(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Unusable { cause: cause.into(), remedy: remedy.into() }
    }

    pub(super) fn unreadable(error: &impl ToString) -> Self {
        let remedy = "check the drive. If it is damaged, put an empty one in its place. If MinIO \
                      uses it as it is, copy the objects instead: docs/getting-started/migration.md";
        Self::unusable(error.to_string(), remedy)
    }
}

/// This call blocks. With `is_takeover`, MinIO must have stopped.
pub(super) fn examine(drive: &Drive, is_takeover: bool) -> Found {
    match drives::current_state(&drive.path, drive.terms) {
        State::Refused(Fault { cause, remedy }) => Found::Unusable { cause, remedy },
        _ if device::is_device_path(&drive.path) => Found::Blank,
        _ if is_takeover && fence::is_locked(&drive.path) => {
            Found::unusable("MinIO is still running on it", "stop MinIO")
        }
        _ => examine_directory(drive).unwrap_or_else(|error| Found::unreadable(&error)),
    }
}

fn examine_directory(drive @ Drive { path, sharing, .. }: &Drive) -> io::Result<Found> {
    if Marker::read(path)?.is_some_and(|marker| marker.stage.is_irreversible()) {
        return Ok(Found::unusable(
            "it was taken over before and conversion has started, so MinIO's files are incomplete",
            "run the server with the basalt.data files of that takeover in place",
        ));
    }
    let buckets = buckets(path)?;
    let Some(format) = fence::read_format(path)? else {
        let folders = drives::folders::list(drive);
        let has_buckets = buckets.iter().any(|name| folders.binary_search(name).is_err());
        return Ok(match !has_buckets && !fence::has_system_objects(path) {
            true => Found::Blank,
            false => Found::unreadable(&format!("it has data, but no {FORMAT_FILE}")),
        });
    };
    for name in buckets.iter().map(String::as_str).chain([SYSTEM_DIRECTORY]) {
        let access = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
        if let Some(error) =
            if_present(accessat(CWD, path.join(name), access, AtFlags::EACCESS)).err()
        {
            let cause = format!("its directory {name} cannot be read and written: {error}");
            return Ok(Found::unusable(cause, "run Basalt as the user that MinIO runs as"));
        }
    }
    let FileSystemShare { total_bytes, free_bytes } = FileSystemShare::of(path, *sharing)?;
    if free_bytes < FREE_BYTES_MIN {
        let cause = format!(
            "it has only {} MiB of free space, and the start needs {} MiB",
            free_bytes >> 20,
            FREE_BYTES_MIN >> 20
        );
        return Ok(Found::unusable(cause, "delete objects through MinIO, or grow the file system"));
    }
    Ok(Found::Minio { drive: MinioDrive::of(&format), total_bytes, free_bytes })
}

fn buckets(directory: &Path) -> io::Result<Vec<String>> {
    let mut buckets = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() && !name.starts_with('.') && name != "lost+found" {
            buckets.push(name);
        }
    }
    Ok(buckets)
}

/// The layout that the command line describes.
pub struct CommandLine<'a> {
    /// Of the drives, by set and position.
    pub names: &'a [Vec<String>],
    /// The number of sets of each pool.
    pub pool_sets: &'a [usize],
    /// The STANDARD parity of each set.
    pub parity: Vec<u8>,
}

#[derive(Debug)]
pub struct Survey {
    pub minio: Description,
    /// The names of the empty drives, whose shards count as lost.
    pub blank: BTreeMap<Slot, String>,
    pub space: Vec<(DriveId, FileSystemShare)>,
}

/// `None` if no drive is MinIO's.
pub fn decide(
    given: &CommandLine<'_>,
    nodes: &[NodeSurvey],
) -> Result<Option<Survey>, CommandError> {
    let found: BTreeMap<Slot, &Found> =
        nodes.iter().flat_map(|node| &node.drives).map(|(slot, found)| (*slot, found)).collect();
    let mut drives = Vec::new();
    for (slot, found) in &found {
        let name = given.name(*slot);
        match found {
            Found::Blank => {}
            Found::Minio { drive, total_bytes, free_bytes } => {
                let (total_bytes, free_bytes) = (*total_bytes, *free_bytes);
                drives.push(Located { slot: *slot, name, drive, total_bytes, free_bytes });
            }
            Found::Unusable { cause, remedy } => {
                return Err(refused(format!("{name}: {cause}"), remedy));
            }
        }
    }
    let Some(first) = drives.first() else { return Ok(None) };
    let (deployment, kind) = (first.drive.deployment, first.drive.kind);
    if let Some(other) = drives.iter().find(|it| it.drive.deployment != deployment) {
        let cause = format!("{} and {} belong to different deployments", first.name, other.name);
        return Err(refused(cause, SAME_ARGUMENTS));
    }
    if found.len() != given.names.iter().map(Vec::len).sum::<usize>() {
        return Err(refused("a node runs an older release", "install this release on every node"));
    }
    let master_keys = nodes[0].master_keys.clone();
    if nodes.iter().any(|node| node.master_keys != master_keys) {
        let remedy = "set the same MINIO_KMS_SECRET_KEY on every node";
        return Err(refused("the nodes have different master keys", remedy));
    }
    let (mut pools, mut sets) = (Vec::new(), Vec::new());
    for count in given.pool_sets {
        let range = sets.len()..sets.len() + count;
        let (inside, outside): (Vec<_>, Vec<_>) =
            drives.iter().partition(|it| range.contains(&it.slot.set.into()));
        pools.push(check_pool(&given.names[range.clone()], &inside, &outside)?);
        for (set_in_pool, set) in (0..).zip(range) {
            let members = inside.iter().copied().filter(|it| usize::from(it.slot.set) == set);
            let members: Vec<_> = members.collect();
            sets.push(describe_set(&given.names[set], given.parity[set], set_in_pool, &members)?);
        }
    }
    let blank = found.iter().filter(|(_, found)| matches!(found, Found::Blank));
    let id = |it: &Located<'_>| DriveId { set: it.slot.set, position: it.drive.position };
    let share = |&Located { total_bytes, free_bytes, .. }: &Located<'_>| FileSystemShare {
        total_bytes,
        free_bytes,
    };
    Ok(Some(Survey {
        minio: Description { layout: Layout { deployment, kind, pools }, sets, master_keys },
        blank: blank.map(|(slot, _)| (*slot, given.name(*slot).to_owned())).collect(),
        space: drives.iter().map(|it| (id(it), share(it))).collect(),
    }))
}

const SAME_ARGUMENTS: &str = "name exactly the drives that MinIO runs with, in the same order";

struct Located<'a> {
    slot: Slot,
    name: &'a str,
    drive: &'a MinioDrive,
    total_bytes: u64,
    free_bytes: u64,
}

impl CommandLine<'_> {
    fn name(&self, slot: Slot) -> &str {
        let set = self.names.get(usize::from(slot.set));
        set.and_then(|set| set.get(usize::from(slot.position))).map_or("an unknown drive", |it| it)
    }
}

fn check_pool(
    names: &[Vec<String>],
    inside: &[&Located<'_>],
    outside: &[&Located<'_>],
) -> Result<Pool, CommandError> {
    let Some(first) = inside.first() else {
        return Err(refused(
            format!("all drives in the pool of {} are empty", names[0][0]),
            "if the pool is MinIO's, mount its drives. If it is new, add it after the takeover",
        ));
    };
    let Pool { sets, drives_per_set, .. } = first.drive.pool;
    if (usize::from(sets), usize::from(drives_per_set)) != (names.len(), names[0].len()) {
        return Err(refused(
            format!(
                "the pool of {} has {sets} × {drives_per_set} drives in its erasure sets, but the \
                 command line gives it {} × {}",
                first.name,
                names.len(),
                names[0].len()
            ),
            format!(
                "{SAME_ARGUMENTS}; if you did, set MINIO_ERASURE_SET_DRIVE_COUNT={drives_per_set}"
            ),
        ));
    }
    let pool = |it: &Located<'_>| (it.drive.pool_id, it.drive.pool);
    let stranger = inside.iter().find(|it| pool(it) != pool(first));
    match stranger.or(outside.iter().find(|it| pool(it) == pool(first))) {
        None => Ok(first.drive.pool),
        Some(other) => {
            let cause = format!("{} or {} is in the wrong pool", first.name, other.name);
            Err(refused(cause, SAME_ARGUMENTS))
        }
    }
}

fn describe_set(
    names: &[String],
    parity: u8,
    set_in_pool: u16,
    members: &[&Located<'_>],
) -> Result<SetDescription, CommandError> {
    let is_blank = |position: u8| members.iter().all(|it| it.slot.position != position);
    let (mut blank, blank_names): (Vec<u8>, Vec<&str>) =
        (0..).zip(names.iter().map(String::as_str)).filter(|(at, _)| is_blank(*at)).unzip();
    if blank.len() > usize::from(parity) {
        let cause = format!(
            "more drives of one erasure set are empty than its parity of {parity}: {}",
            blank_names.join(", ")
        );
        return Err(refused(cause, "mount them"));
    }
    let mut placed = BTreeMap::new();
    for member @ Located { name, drive, .. } in members {
        if drive.set_in_pool != set_in_pool {
            let [own, given] = [drive.set_in_pool, set_in_pool].map(|set| u32::from(set) + 1);
            let cause =
                format!("{name} belongs to erasure set {own} of its pool, not to set {given}");
            return Err(refused(cause, "mount each drive at a path of its own erasure set"));
        }
        if let Some(other) = placed.insert(drive.position, member) {
            let cause = format!("{} and {name} are copies of the same drive", other.name);
            return Err(refused(cause, "put an empty drive in the place of the outdated copy"));
        }
    }
    let positions = (0..).take(names.len()).map(|position: u8| match placed.get(&position) {
        Some(member) => member.slot.position,
        None => blank.remove(0),
    });
    Ok(SetDescription {
        id: members[0].drive.set_id,
        positions: positions.collect(),
        drive_bytes: members.iter().map(|it| it.total_bytes).min().unwrap_or_default(),
    })
}

pub fn refused(cause: impl Into<String>, remedy: impl Into<String>) -> CommandError {
    CommandError::machine("MinIO's drives cannot be taken over", cause, remedy)
}
