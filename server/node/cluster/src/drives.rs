//! Examines drive directories and block devices ([`device`]) before any drive is opened or written.
//!
//! Invariants: this module writes nothing into a directory (a first start creates missing ones,
//! durably). A directory with foreign data and no Basalt drive is rejected and never formatted, as
//! is an unmounted mount point ([`mounts`]).
//!
//! A layout error (a duplicate directory, a drive used by another process) fails every start. A
//! fault of one drive fails only a first start: later, the node decides whether the other drives
//! suffice, and rechecks each drive with [`current_state`] while it runs.

pub mod backup;
mod contents;
pub(crate) mod copy;
pub mod device;
pub mod folders;
pub(crate) mod held;
pub mod hung;
pub(crate) mod label;
pub mod location;
mod marker;
mod mounts;
mod notice;
pub mod own_files;
pub(crate) mod previous;
pub mod restored;
pub mod unmounted;
mod volume;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_engine::drive::announced_bytes;
use basalt_engine::runtime::deletion;
use basalt_engine::runtime::file_system::{Space, sync_directory};
use basalt_engine::runtime::files::{PREVIOUS_FOLDER, capacity_bytes, held_bytes};
use basalt_engine::units::{BLOCK_BYTES, BlockCount};
use rustix::fs::Access;

use contents::{Contents, permission_remedy};
use device::Device;

pub use basalt_engine::runtime::files::DATA_FILE;
pub use label::Label;
pub use marker::Loss;
pub use mounts::is_mounted;
pub(crate) use notice::FILE as NOTICE_FILE;
pub use previous::is_previous;
pub use volume::Volume;

/// The marker file in an empty directory that declares its previous drive permanently lost.
pub const REPLACE_MARKER_FILE: &str = "basalt.replace";
/// Generated root credentials, on a drive that is a container's volume.
pub const ROOT_CREDENTIALS_FILE: &str = ".basalt-root";
/// [`ROOT_CREDENTIALS_FILE`] while it is being written.
pub const NEW_ROOT_CREDENTIALS_FILE: &str = ".basalt-root.new";
/// A node's copy of the plan of a reshape.
pub const RESHAPE_FILE: &str = "basalt.reshape";
/// [`RESHAPE_FILE`] while it is being written.
pub(crate) const NEW_RESHAPE_FILE: &str = "basalt.reshape.new";
/// The least that `BASALT_FILE_SIZE_MAX` may say.
const FILE_BYTES_MIN: u64 = 16 << 20;

/// What is wrong with a drive, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    pub cause: String,
    pub remedy: String,
}

impl Fault {
    fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause, self.remedy)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    /// Empty, or as mkfs leaves it.
    Blank,
    /// It has a data file, or is a device with a superblock. The contents are checked when the drive is opened.
    Ours,
    Refused(Fault),
}

/// A local drive location and its state at start-up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Drive {
    pub path: PathBuf,
    pub state: State,
    /// Device number of the file system or device; drives with the same number share its space.
    pub device: u64,
    /// Usable drives of this node on that file system, this one included.
    pub sharing: usize,
    /// The drive's share of the space: its current size plus the space that it can grow into.
    pub space_bytes: u64,
    /// The operator's limit for each of its data files.
    pub file_max: Option<BlockCount>,
    /// Its directory was missing, and this start created it.
    pub made: bool,
    pub terms: DriveRequirements,
    /// The label of the drive that belongs here, once the node knows its deployment.
    pub label: Option<Label>,
}

/// The requirements on a drive directory, fixed while the node runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DriveRequirements {
    /// An empty directory on an ephemeral [`Volume`] may replace a drive without `basalt replace`.
    pub allow_buffered: bool,
    /// A blank directory on the root file system may become a drive. Where drives have file systems
    /// of their own it is a mount point without its mount, and filling it would put a drive's data
    /// on the root file system.
    pub may_be_on_root: bool,
    /// A directory with MinIO's files counts as blank, although it is not taken over yet.
    pub accepts_minio: bool,
    /// Empty [`folders`] stand for buckets, because this is the deployment's only drive.
    pub accepts_folders: bool,
    /// It is one of the two drives of a directory during a reshape.
    pub is_shared: bool,
}

impl DriveRequirements {
    pub const DEFAULT: Self = Self {
        allow_buffered: false,
        may_be_on_root: true,
        accepts_minio: false,
        accepts_folders: false,
        is_shared: false,
    };
}

/// The operator's limit for each data file.
pub fn file_max(environment: &Environment) -> Result<Option<BlockCount>, CommandError> {
    let Some(variable) = environment.get("FILE_SIZE_MAX") else { return Ok(None) };
    match basalt_config::memory::parse(variable.value).filter(|bytes| *bytes >= FILE_BYTES_MIN) {
        Some(bytes) => Ok(Some(BlockCount(bytes / BLOCK_BYTES as u64))),
        None => Err(CommandError::usage(
            format!("{}={} is not valid", variable.name, variable.value),
            "it is not a size of 16MiB or more",
            "write it as 4TiB, or leave it out to use the limit of the file system",
        )),
    }
}

/// Removes a directory that this start created.
pub fn remove_created_directory(path: &Path) -> io::Result<()> {
    deletion::remove_empty_directory(path)
}

/// The current state of a drive location. Creates nothing.
pub fn current_state(path: &Path, terms: DriveRequirements) -> State {
    let state = || {
        if device::is_device_path(path) {
            return Device::open(path)?.contents();
        }
        let directory = Directory::open(path)?;
        let state = Contents::of(path)?.on_terms(terms).state()?;
        let unmounted = state == State::Blank && !terms.may_be_on_root;
        if unmounted && directory.device == root_device() {
            return Err(not_mounted());
        }
        Ok(state)
    };
    state().unwrap_or_else(State::Refused)
}

impl Drive {
    /// Whether the location already held a drive when the process started.
    pub fn was_formatted(&self) -> bool {
        self.state == State::Ours
    }

    fn new(path: &Path, state: State, device: u64, terms: DriveRequirements) -> Self {
        let path = path.to_path_buf();
        Self {
            path,
            state,
            device,
            sharing: 0,
            space_bytes: 0,
            file_max: None,
            made: false,
            label: None,
            terms,
        }
    }

    fn refuse(&mut self, fault: Fault) {
        self.state = State::Refused(fault);
    }

    pub fn is_usable(&self) -> bool {
        !matches!(self.state, State::Refused(_))
    }
}

/// The examined drives. They stay locked against other processes until this is dropped.
pub struct Examination {
    /// In the order of the given paths.
    pub drives: Vec<Drive>,
    pub warnings: Vec<String>,
    _locks: Vec<File>,
}

/// Examines the drives of this node. Missing directories are created only if no path has a Basalt drive yet.
/// Later, a missing directory means a missing drive, and an empty one would be mistaken for its replacement.
pub fn examine(paths: &[PathBuf], allow_buffered: bool) -> Result<Examination, CommandError> {
    examine_with(paths, DriveRequirements { allow_buffered, ..DriveRequirements::DEFAULT })
}

/// Describes directories that MinIO may be using. Creates and locks nothing.
pub fn describe_in_use(
    paths: &[PathBuf],
    allow_buffered: bool,
) -> Result<Vec<Drive>, CommandError> {
    let opened: Vec<_> =
        paths.iter().map(|path| Directory::open(path).map(Place::Directory)).collect();
    check_distinct(paths, &opened)?;
    let terms =
        DriveRequirements { allow_buffered, accepts_minio: true, ..DriveRequirements::DEFAULT };
    let describe = |path: &PathBuf| {
        let device = fs::metadata(path).map_or(0, |found| found.dev());
        Drive::new(path, current_state(path, terms), device, terms)
    };
    let mut drives: Vec<_> = paths.iter().map(describe).collect();
    share_space(&mut drives);
    Ok(drives)
}

/// As [`examine`].
pub fn examine_with(
    paths: &[PathBuf],
    terms: DriveRequirements,
) -> Result<Examination, CommandError> {
    let first_start = is_first_start(paths);
    let open = |path: &Path| match device::is_device_path(path) {
        true => Device::open(path).map(Place::Device),
        false if first_start && !is_previous(path) => {
            Directory::open_or_make(path).map(Place::Directory)
        }
        false => Directory::open(path).map(Place::Directory),
    };
    let there: Vec<bool> = paths.iter().map(|path| hung::is_hung(path) || path.exists()).collect();
    let opened: Vec<_> = paths
        .iter()
        .map(|path| if hung::is_hung(path) { Err(hung::fault()) } else { open(path) })
        .collect();
    check_distinct(paths, &opened)?;
    let root_device = root_device();

    let mut drives = Vec::new();
    let mut locks = Vec::new();
    let mut warnings = Vec::new();
    for ((path, place), there) in paths.iter().zip(opened).zip(there) {
        let is_shared = is_previous(path) || paths.contains(&path.join(PREVIOUS_FOLDER));
        let terms = DriveRequirements { is_shared, ..terms };
        let mut drive = Drive::new(path, State::Blank, 0, terms);
        drive.made = !there && matches!(place, Ok(Place::Directory(_)));
        let examined = place.and_then(|place| match place {
            Place::Device(device) => {
                drive.state = device.contents()?;
                locks.push(device.claim()?);
                (drive.device, drive.space_bytes) =
                    (device.number, announced_bytes(device.length.bytes()));
                Ok(None)
            }
            Place::Directory(directory) => {
                let volume = Volume::of(path).map_err(|error| unreadable(path, &error))?;
                let contents = Contents::of(path)?.on_terms(terms);
                (drive.state, drive.device) = (contents.state()?, directory.device);
                let of_volume = volume.warning(path).filter(|_| !is_previous(path));
                warnings.extend(of_volume.into_iter().chain(contents.warning()));
                Ok(Some(directory))
            }
        });
        match examined {
            Err(fault) => drive.refuse(fault),
            Ok(Some(directory)) if directory.lock()? => locks.push(directory.file),
            Ok(_) => {}
        }
        drives.push(drive);
    }
    refuse_unmounted(&mut drives, root_device);
    check_first_start(&drives)?;
    share_space(&mut drives);
    set_terms(&mut drives, root_device);
    warnings.extend(root_warning(&drives, root_device));
    Ok(Examination { drives, warnings, _locks: locks })
}

/// None of these paths has a drive yet.
pub fn is_first_start(paths: &[PathBuf]) -> bool {
    !paths.iter().any(|path| hung::is_hung(path) || holds_drive(path))
}

fn holds_drive(path: &Path) -> bool {
    match device::is_device_path(path) {
        true => Device::open(path).and_then(|device| device.contents()) == Ok(State::Ours),
        false => path.join(DATA_FILE).exists() || previous::holds_drive(path),
    }
}

/// Locks a directory against other processes, until the file is dropped. `None` if it cannot be locked.
pub fn lock(path: &Path) -> Result<Option<File>, CommandError> {
    let Ok(directory) = Directory::open(path) else { return Ok(None) };
    Ok(directory.lock()?.then_some(directory.file))
}

/// The data file or block device of the drive at `path`.
pub fn storage_of(path: &Path) -> PathBuf {
    if device::is_device_path(path) { path.to_owned() } else { path.join(DATA_FILE) }
}

enum Place {
    Directory(Directory),
    Device(Device),
}

/// An existing, readable directory.
struct Directory {
    path: PathBuf,
    file: File,
    device: u64,
    inode: u64,
}

impl Directory {
    fn open_or_make(path: &Path) -> Result<Self, Fault> {
        make_durably(path).map_err(|error| {
            Fault::new(
                format!("the directory does not exist and cannot be created: {error}"),
                "mount the drive, or create the directory and chown it to the user that the \
                 server runs as",
            )
        })?;
        Self::open(path)
    }

    fn open(path: &Path) -> Result<Self, Fault> {
        let metadata = fs::metadata(path).map_err(|error| unreadable(path, &error))?;
        if !metadata.is_dir() {
            return Err(Fault::new("it is not a directory", "name a directory or a block device"));
        }
        let file = File::open(path).map_err(|error| unreadable(path, &error))?;
        let metadata = file.metadata().map_err(|error| unreadable(path, &error))?;
        let (device, inode) = (metadata.dev(), metadata.ino());
        if fs::metadata("/").is_ok_and(|root| (root.dev(), root.ino()) == (device, inode)) {
            return Err(Fault::new("it is the root directory", "use a dedicated directory"));
        }
        Ok(Self { path: path.to_path_buf(), file, device, inode })
    }

    /// False where the file system knows no such lock; the data file is locked as well.
    fn lock(&self) -> Result<bool, CommandError> {
        match self.file.try_lock() {
            Ok(()) => Ok(true),
            Err(fs::TryLockError::Error(_)) => Ok(false),
            Err(fs::TryLockError::WouldBlock) => {
                let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
                let who = match lock_holder(&locks, self.device, self.inode) {
                    Some(pid) => format!("process {pid}"),
                    None => "another process".to_owned(),
                };
                Err(in_use(&self.path, &who))
            }
        }
    }
}

/// Refuses unless this is a drive that no process has open. For tools that read stopped drives.
pub fn check_stopped(path: &Path) -> Result<(), CommandError> {
    let refused = |fault: Fault| {
        let what = format!("{} cannot be read as a drive", path.display());
        CommandError::machine(what, fault.cause, fault.remedy)
    };
    if device::is_device_path(path) {
        let device = Device::open(path).map_err(refused)?;
        return match device.contents().map_err(refused)? {
            // The read-only opening that follows claims it, also if it is write-protected.
            State::Ours => Ok(()),
            _ => Err(refused(Fault::new("it is empty", "name the device of a drive"))),
        };
    }
    let directory = Directory::open(path).map_err(refused)?;
    directory.lock()?;
    let contents = Contents::of(path).map_err(refused)?;
    match contents.state_for(Access::READ_OK).map_err(refused)? {
        State::Ours => Ok(()),
        _ => Err(refused(Fault::new(
            format!("it has no {DATA_FILE}"),
            "name the directory of a drive, as on the server's command line",
        ))),
    }
}

/// Refuses unless a new drive may be put into the directory, or on the device.
pub fn check_vacant(path: &Path) -> Result<(), CommandError> {
    let refused = |fault: Fault| {
        let what = format!("{} cannot be used for a replacement drive", path.display());
        CommandError::machine(what, fault.cause, fault.remedy)
    };
    let state = match device::is_device_path(path) {
        true => Device::open(path).and_then(|device| device.contents()),
        false => Directory::open(path).and_then(|_| Contents::of(path)?.state()),
    };
    match state.map_err(refused)? {
        State::Blank => Ok(()),
        _ => Err(refused(Fault::new(
            "it already contains a drive",
            "leave it as it is: the server uses the drive if it can. If you marked it earlier, \
             name only the other drives. To replace the drive, put an empty disk in its place first",
        ))),
    }
}

/// Why nothing may be written to a directory without a drive: its file system is not mounted.
pub fn missing_mount(path: &Path) -> Option<Fault> {
    mounts::missing(path).map(|missing| Fault::new(missing.to_string(), missing.remedy()))
}

fn in_use(path: &Path, who: &str) -> CommandError {
    CommandError::machine(
        format!("drive {} is in use", path.display()),
        format!("{who} has it open"),
        "stop that process, or name other directories",
    )
}

fn unreadable(path: &Path, error: &io::Error) -> Fault {
    let remedy = match error.kind() {
        ErrorKind::NotFound => {
            "mount the drive or put the directory back; an empty directory in its place is \
             healed from the other drives of its set, if at least half remain"
        }
        ErrorKind::PermissionDenied => &permission_remedy(path),
        _ => "check the drive and its file system; see dmesg for device errors",
    };
    Fault::new(format!("the directory cannot be read: {error}"), remedy)
}

fn not_mounted() -> Fault {
    Fault::new(
        "it is empty and on the root file system, while other drives have their own file \
         systems: it is probably not mounted",
        "mount its file system",
    )
}

fn root_device() -> u64 {
    fs::metadata("/").map_or(0, |root| root.dev())
}

/// Creates the directory and its missing parents. Each new directory is durable before the next is created.
fn make_durably(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        // The caller handles every other case.
        _ => return Ok(()),
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    make_durably(parent)?;
    match fs::create_dir(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    sync_directory(parent)
}

/// The process that holds a flock on the file, from the text of /proc/locks.
fn lock_holder(locks: &str, device: u64, inode: u64) -> Option<u32> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let file = format!("{major:02x}:{minor:02x}:{inode}");
    locks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match fields[..] {
            [_, "FLOCK", _, _, pid, place, ..] if place == file => pid.parse().ok(),
            _ => None,
        }
    })
}

fn check_distinct(paths: &[PathBuf], opened: &[Result<Place, Fault>]) -> Result<(), CommandError> {
    let mut seen = BTreeMap::new();
    for (path, place) in paths.iter().zip(opened) {
        let (kind, which) = match place {
            Ok(Place::Directory(found)) => ("directory", (found.device, Some(found.inode))),
            Ok(Place::Device(found)) => ("device", (found.number, None)),
            Err(_) => continue,
        };
        if let Some(other) = seen.insert(which, path) {
            return Err(CommandError::machine(
                format!("{} and {} are the same {kind}", other.display(), path.display()),
                format!(
                    "a link or a mount makes one {kind} appear twice; a single failure would \
                     lose two shards"
                ),
                format!("name each {kind} once"),
            ));
        }
    }
    Ok(())
}

/// Where formatted drives have file systems of their own, an empty directory on the root file
/// system is a mount point without its mount.
fn refuse_unmounted(drives: &mut [Drive], root_device: u64) {
    let mounted = |drive: &Drive| drive.state == State::Ours && drive.device != root_device;
    if !drives.iter().any(mounted) {
        return;
    }
    for drive in drives {
        if drive.state == State::Blank && drive.device == root_device {
            drive.refuse(not_mounted());
        }
    }
}

/// Allows a drive on the root file system later if it is there now. An unusable drive is allowed
/// there if any usable drive is.
fn set_terms(drives: &mut [Drive], root_device: u64) {
    let on_root = |drive: &Drive| drive.is_usable() && drive.device == root_device;
    let any_on_root = drives.iter().any(on_root);
    for drive in drives {
        drive.terms.may_be_on_root = if drive.is_usable() { on_root(drive) } else { any_on_root };
    }
}

/// If no path has a Basalt drive yet, every drive must be usable: a deployment is formatted on all of them.
fn check_first_start(drives: &[Drive]) -> Result<(), CommandError> {
    if drives.iter().any(|drive| drive.state == State::Ours || hung::was_hung(drive)) {
        return Ok(());
    }
    let mut refused = drives.iter().filter_map(|drive| match &drive.state {
        State::Refused(fault) if !is_previous(&drive.path) => Some((drive, fault)),
        _ => None,
    });
    let Some((drive, fault)) = refused.next() else { return Ok(()) };
    let what = match refused.count() {
        0 => format!("{} cannot be a drive", drive.path.display()),
        more => format!("{} and {more} more cannot be drives", drive.path.display()),
    };
    Err(CommandError::machine(what, fault.cause.clone(), fault.remedy.clone()))
}

fn share_space(drives: &mut [Drive]) {
    let mut sharing: BTreeMap<u64, usize> = BTreeMap::new();
    // The two drives of a directory have one share.
    for drive in drives.iter().filter(|drive| drive.is_usable() && !is_previous(&drive.path)) {
        *sharing.entry(drive.device).or_default() += 1;
    }
    for drive in drives.iter_mut().filter(|drive| drive.is_usable()) {
        drive.sharing = sharing.get(&drive.device).copied().unwrap_or(1);
        if device::is_device_path(&drive.path) {
            continue;
        }
        let held = held_bytes(&drive.path.join(DATA_FILE)).unwrap_or(0);
        let space = File::open(&drive.path).and_then(|directory| Space::of(&directory));
        let free = space.ok().filter(|_| !is_previous(&drive.path)).map_or(0, |it| it.free_bytes);
        drive.space_bytes = announced_bytes(capacity_bytes(held, free, drive.sharing));
    }
}

fn root_warning(drives: &[Drive], root_device: u64) -> Option<String> {
    let on_root: Vec<String> = drives
        .iter()
        .filter(|drive| drive.is_usable() && drive.device == root_device)
        .filter(|drive| !is_previous(&drive.path))
        .map(|drive| drive.path.display().to_string())
        .collect();
    (!on_root.is_empty()).then(|| {
        format!(
            "these drives are on the root file system: {}. When they fill up, so does the system; give drives file \
             systems of their own",
            on_root.join(", ")
        )
    })
}

#[cfg(test)]
mod tests;
