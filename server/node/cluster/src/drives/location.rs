//! A drive location backed by a directory or a block device. Only Basalt's own files are written to
//! a directory, and a location with other contents is never formatted. The kind of location is
//! checked on each use, because a replacement drive may be of the other kind.

use std::cell::{Cell, RefCell};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::Error;
use basalt_engine::buffer::Buffer;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::deletion::{self, Grounds};
use basalt_engine::runtime::files::{DriveStorage, Growth, further_files};
use basalt_engine::seam::{Clock, Spawn, SpawnBlocking, Storage, WriteSync};
use basalt_engine::superblock::Copies;
use basalt_engine::units::BlockCount;
use futures_util::future::join_all;

use super::device::{self, Device};
use super::volume::{Volume, probably_unmounted};
use super::{
    DATA_FILE, Drive, Fault, Loss, REPLACE_MARKER_FILE, State, held, hung, mounts, notice, previous,
};
use crate::format::{Identity, LocationContents};
use crate::supervisor::{DriveLocation, HELD};
use crate::takeover::fence::SYSTEM_DIRECTORY;
use crate::takeover::marker::MARKER_FILE;
use crate::takeover::space::FileSystemShare;
use crate::{LAST_RESORT, drives};

/// How long a killed process may take to release its files.
pub(crate) const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(4);
pub(crate) const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A path that does not respond within this time counts as having no usable drive.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for the contents of a location.
const LOOK_TIMEOUT: Duration = Duration::from_secs(30);

pub struct LocalDriveLocation {
    runtime: CoreRuntime,
    place: Drive,
    /// Held while the drive is open, against a second process.
    lock: RefCell<Option<File>>,
    /// The drive that was opened here last had a file system of its own.
    was_mounted: Cell<bool>,
    /// That drive was on an ephemeral volume.
    was_ephemeral: Cell<bool>,
    /// The other path at which this position's drive was last found.
    moved_to: RefCell<Option<PathBuf>>,
    is_takeover: Cell<bool>,
}

impl LocalDriveLocation {
    pub fn new(runtime: CoreRuntime, place: Drive) -> Self {
        Self {
            runtime,
            place,
            lock: RefCell::new(None),
            was_mounted: Cell::new(false),
            was_ephemeral: Cell::new(false),
            moved_to: RefCell::new(None),
            is_takeover: Cell::new(false),
        }
    }

    /// The contents for the planning of a start. A location that hangs is unusable. So is an empty one that
    /// hung at the start: it has missed the checks that precede the formatting of a new set.
    pub async fn look_with_timeout(&self) -> LocationContents {
        if let Some(contents) = self.runtime.timeout(LOOK_TIMEOUT, Box::pin(self.contents())).await
        {
            return match contents {
                LocationContents::Blank if hung::was_hung(&self.place) => {
                    LocationContents::Unusable(
                        "it did not respond when its node started; restart that node".to_owned(),
                    )
                }
                contents => contents,
            };
        }
        hung::probe(&self.place.path, drop);
        LocationContents::Unusable(hung::fault().to_string())
    }

    async fn contents(&self) -> LocationContents {
        if self.is_held() {
            return LocationContents::Unusable(HELD.to_owned());
        }
        if hung::is_hung(&self.place.path) {
            return LocationContents::Unusable(hung::fault().to_string());
        }
        let (terms, was_mounted) = (self.place.terms, self.was_mounted.get());
        let look = move |path: &Path| {
            let state = drives::current_state(path, terms);
            Ok((state, was_mounted && path.is_dir() && !mounts::is_mounted(path)))
        };
        match self.ask(look).await {
            Err(error) => return LocationContents::Unusable(error.to_string()),
            Ok((State::Refused(fault), _)) => return LocationContents::Unusable(fault.to_string()),
            Ok((State::Blank, true)) => {
                return LocationContents::Unusable(
                    "it is not mounted any more; mount it".to_owned(),
                );
            }
            Ok((State::Blank, false)) => return LocationContents::Blank,
            Ok((State::Ours, _)) => {}
        }
        let is_device = self.is_device().await;
        let opened = match is_device.clone() {
            Ok(true) => self.open_device().await,
            Ok(false) => self.open_file().await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(storage) => self.contents_of(&storage, is_device == Ok(true)).await,
            Err(error) => LocationContents::Unusable(error.to_string()),
        }
    }

    async fn contents_of(&self, storage: &DriveStorage, is_device: bool) -> LocationContents {
        let copies = match Copies::read(storage).await {
            Ok(copies) => copies,
            Err(error) => return LocationContents::Unusable(error.to_string()),
        };
        match copies.chosen() {
            Some(superblock) => LocationContents::Ours(Identity::of(superblock)),
            None if let Some(error) = copies.read_error() => LocationContents::Unusable(format!(
                "its superblock cannot be read: {error}. Check the device and the kernel's log. \
                 Keep the device. {LAST_RESORT}. If the rest of its erasure set is healthy, a new \
                 drive at this path is healed from the others (docs/runbooks/replace-a-drive.md)"
            )),
            None if is_device => match self.ask_device(Device::check_unused).await {
                Ok(()) if copies.is_blank() => LocationContents::Blank,
                _ => LocationContents::Unusable(format!(
                    "the device has no valid superblock. {LAST_RESORT}. If the rest of its erasure set is \
                     healthy, empty it to have the drive healed from the others: {}",
                    device::wipe_command(&self.place.path)
                )),
            },
            // A power cut interrupted the formatting, before the drive held any data.
            None if copies.is_blank_file(storage.geometry().length)
                && storage.file_count() == 1 =>
            {
                LocationContents::Blank
            }
            None => LocationContents::Unusable(format!(
                "{DATA_FILE} has no valid superblock: it is not a drive, or was overwritten. \
                 Keep that file. {LAST_RESORT}. If the rest of its erasure set is healthy, a new \
                 drive at this path is healed from the others (docs/runbooks/replace-a-drive.md)"
            )),
        }
    }

    /// The last check before formatting, under the lock: a drive may have been mounted or restored
    /// here since the location was examined.
    async fn check_holds_nothing(
        &self,
        storage: &DriveStorage,
        is_device: bool,
    ) -> Result<(), Error> {
        let reason = match self.contents_of(storage, is_device).await {
            LocationContents::Unusable(reason) => reason,
            LocationContents::Ours(identity) if identity.is_of_formed_set() => {
                "it is not formatted, because it holds a drive now".to_owned()
            }
            _ => return Ok(()),
        };
        Err(refused(&self.place.path, reason, "Check what is mounted there"))
    }

    fn growth(&self) -> Growth {
        Growth {
            sharing: self.place.sharing,
            file_max: self.place.file_max,
            is_takeover: self.is_takeover.get(),
            may_have_twin: self.place.terms.is_shared,
        }
    }

    async fn is_device(&self) -> Result<bool, Error> {
        self.ask(|path| Ok(device::is_device_path(path))).await
    }

    async fn ask_device<T: Send + 'static>(
        &self,
        question: fn(&Device) -> Result<T, Fault>,
    ) -> Result<T, Error> {
        let ask = move |path: &Path| {
            let answer = Device::open(path).and_then(|device| question(&device));
            answer.map_err(|fault| refused(path, fault.cause, &fault.remedy))
        };
        self.ask(ask).await
    }

    /// Asks the file system on a thread of its own: one that hangs must not hold up the core.
    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.place.path.clone();
        let answer = self.runtime.spawn_blocking(move || question(&path)).await;
        answer.unwrap_or_else(|error| {
            let reason = format!("cannot start a thread to examine the drive: {error}");
            Err(refused(&self.place.path, reason, "Check the limits of this process"))
        })
    }

    /// Refuses to format this place for a drive that has moved to another path since the node started.
    async fn check_not_moved(&self) -> Result<(), Error> {
        let Some(label) = &self.place.label else { return Ok(()) };
        let find_at = async |path: &PathBuf| {
            let (label, at) = (label.clone(), path.clone());
            let read = self.runtime.spawn_blocking(move || label.is_at(&at));
            matches!(self.runtime.timeout(SEARCH_TIMEOUT, read).await, Some(Ok(true)))
                .then(|| path.clone())
        };
        // This is asked every second while the drive is elsewhere: the other paths are not read each time.
        let mut found = match self.moved_to.take() {
            Some(known) => find_at(&known).await,
            None => None,
        };
        if found.is_none() {
            let others = label.paths.iter().filter(|path| **path != self.place.path);
            found = join_all(others.map(find_at)).await.into_iter().flatten().next();
        }
        let Some(path) = found else { return Ok(()) };
        let reason =
            format!("it is empty, and is not formatted: its drive is at {} now", path.display());
        self.moved_to.replace(Some(path));
        Err(refused(
            &self.place.path,
            reason,
            "Restart this node to use the drive there, or move it back",
        ))
    }

    async fn take_lock(&self) -> Result<(), Error> {
        self.lock.borrow_mut().take();
        let directory = self.ask(lock_directory).await?;
        *self.lock.borrow_mut() = Some(directory);
        Ok(())
    }

    /// Records that a drive is in use here, so a replacement marker has been acted on or is wrong.
    /// Does not wait for the file system.
    fn note_use(&self) {
        let (runtime, path) = (self.runtime.clone(), self.place.path.clone());
        self.runtime.spawn(async move {
            if let Err(error) = runtime.spawn_blocking(move || note_use(&path)).await {
                tracing::warn!(%error, "cannot start a thread to record that a drive is in use");
            }
        });
    }

    /// Opens the data file. After a process was killed or the drive was fenced, the kernel holds
    /// the file while operations on it are in flight. The directory's lock is free at once, which
    /// distinguishes that case from another running process.
    async fn open_file(&self) -> Result<DriveStorage, Error> {
        self.take_lock().await?;
        let hangs = Fault {
            cause: "the drive hangs: earlier I/O has not completed".to_owned(),
            remedy: "The drive is opened when that I/O completes; check dmesg for device errors"
                .to_owned(),
        };
        self.open_once_free(&self.place.path.join(DATA_FILE), hangs).await
    }

    /// The device is examined again once it is locked.
    async fn open_device(&self) -> Result<DriveStorage, Error> {
        self.lock.borrow_mut().take();
        let storage = self.open_once_free(&self.place.path, device::in_use()).await?;
        self.ask_device(Device::contents).await?;
        storage.probe().await?;
        Ok(storage)
    }

    async fn open_once_free(&self, path: &Path, in_use: Fault) -> Result<DriveStorage, Error> {
        let give_up = self.runtime.now().plus(LOCK_RELEASE_TIMEOUT);
        loop {
            match DriveStorage::open(&self.runtime, path, self.growth()).await {
                Err(Error::InUse { .. }) if self.runtime.now() < give_up => {
                    self.runtime.sleep(LOCK_POLL_INTERVAL).await;
                }
                Err(Error::InUse { .. }) => {
                    return Err(refused(path, in_use.cause, &in_use.remedy));
                }
                result => return result,
            }
        }
    }
}

impl DriveLocation for LocalDriveLocation {
    type Storage = DriveStorage;

    fn name(&self) -> String {
        self.place.path.display().to_string()
    }

    fn is_held(&self) -> bool {
        held::is_held(&self.place.path)
    }

    async fn release(&self) {
        // The last close of a file system that was unmounted lazily may block.
        if let Some(lock) = self.lock.take() {
            let _ = self.runtime.spawn_blocking(move || drop(lock)).await;
        }
    }

    fn note_closed(&self) {
        held::note_closed(&self.place.path);
    }

    fn note_takeover(&self) {
        self.is_takeover.set(true);
    }

    async fn eventual_bytes(&self) -> Option<u64> {
        let (sharing, is_shared) = (self.place.sharing, self.place.terms.is_shared);
        let measure = move |path: &Path| {
            let has_files = is_shared || path.join(SYSTEM_DIRECTORY).exists();
            Ok(FileSystemShare::of(path, sharing).ok().filter(|_| has_files))
        };
        Some(self.ask(measure).await.ok()??.total_bytes)
    }

    async fn check_for_added_pool(&self) -> Result<(), Error> {
        if self.place.terms.allow_buffered || !self.ask(|path| Ok(is_ephemeral(path))).await? {
            return Ok(());
        }
        let remedy =
            "Mount it. If the new pool is meant to be temporary, start with --allow-buffered";
        Err(refused(&self.place.path, probably_unmounted().cause, remedy))
    }

    async fn is_in_memory(&self) -> bool {
        self.ask(|path| Ok(volume_at(path))).await == Ok(Some(Volume::Memory))
    }

    fn write_format_notice(&self) {
        let (runtime, path) = (self.runtime.clone(), self.place.path.clone());
        let drive = self.name();
        self.runtime.spawn(async move {
            if let Ok(Err(error)) = runtime.spawn_blocking(move || notice::ensure_notice(&path)).await {
                tracing::warn!(drive, %error, "cannot update the notice file that keeps format 1 builds off this drive; check \
                 that the directory is writable");
            }
        });
    }

    /// An empty directory on an ephemeral volume can start a deployment, but it replaces
    /// a drive only with the operator's consent, or if that drive was ephemeral too.
    async fn look(&self) -> LocationContents {
        let contents = self.contents().await;
        let may_be_ephemeral = self.place.terms.allow_buffered || self.was_ephemeral.get();
        if contents != LocationContents::Blank || may_be_ephemeral {
            return contents;
        }
        match self.ask(|path| Ok(is_ephemeral(path) && Loss::marked_at(path).is_none())).await {
            Ok(false) => contents,
            Ok(true) => LocationContents::Unusable(probably_unmounted().to_string()),
            Err(error) => LocationContents::Unusable(error.to_string()),
        }
    }

    async fn open(&self) -> Result<DriveStorage, Error> {
        if self.is_device().await? {
            return self.open_device().await;
        }
        let storage = self.open_file().await?;
        self.was_mounted.set(self.ask(|path| Ok(mounts::is_mounted(path))).await?);
        self.was_ephemeral.set(self.ask(|path| Ok(is_ephemeral(path))).await?);
        self.note_use();
        Ok(storage)
    }

    async fn is_given_up(&self) -> bool {
        self.ask(|path| Ok(Loss::marked_at(path))).await == Ok(Some(Loss::Drive))
    }

    async fn is_set_given_up(&self) -> bool {
        self.ask(|path| Ok(Loss::marked_at(path))).await == Ok(Some(Loss::Set))
    }

    async fn create(&self) -> Result<DriveStorage, Error> {
        self.check_not_moved().await?;
        if self.is_device().await? {
            let storage = self.open_device().await?;
            self.check_holds_nothing(&storage, true).await?;
            storage
                .write(
                    device::REPLACE_MARKER_BLOCK,
                    Buffer::zeroed(BlockCount(1)),
                    WriteSync::Cached,
                )
                .await?;
            return Ok(storage);
        }
        self.ask(check_fenced).await?;
        if self.ask(has_data_file).await? {
            self.check_holds_nothing(&self.open_file().await?, false).await?;
            self.ask(remove_data_file).await?;
        } else {
            self.take_lock().await?;
        }
        // The old drive of a replaced disk has no other way to tell it from one that is not mounted.
        if self.place.terms.is_shared && !drives::is_previous(&self.place.path) {
            self.ask(create_previous).await?;
        }
        DriveStorage::create(&self.runtime, &self.place.path.join(DATA_FILE), self.growth()).await
    }
}

fn refused(path: &Path, reason: String, remedy: &str) -> Error {
    Error::Refused { path: path.to_path_buf(), reason, remedy: remedy.to_owned() }
}

fn note_use(path: &Path) {
    if let Err(error) = deletion::remove_file(path.join(REPLACE_MARKER_FILE), Grounds::OwnFile) {
        tracing::warn!(drive = %path.display(), %error, "cannot remove {REPLACE_MARKER_FILE}");
    }
    if let Err(error) = super::copy::note_use(path) {
        tracing::debug!(drive = %path.display(), %error, "cannot rename the file that marks a backup");
    }
    if let Err(error) = mounts::remember(path) {
        tracing::debug!(drive = %path.display(), %error, "cannot record whether the drive is a mount point");
    }
}

fn create_previous(path: &Path) -> Result<(), Error> {
    previous::create(path).map_err(|error| {
        refused(
            path,
            format!("the folder for its old drive cannot be created: {error}"),
            "Check the drive",
        )
    })
}

fn lock_directory(path: &Path) -> Result<File, Error> {
    let directory = File::open(path)
        .map_err(|error| refused(path, format!("cannot be opened: {error}"), "Check the drive"))?;
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => Err(Error::InUse { path: path.to_path_buf() }),
        // Some file systems cannot lock a directory. The data file is locked as well.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(directory),
    }
}

/// `None` for a block device, whose node is on a tmpfs.
fn volume_at(path: &Path) -> Option<Volume> {
    path.is_dir().then(|| Volume::of(path).ok()).flatten()
}

fn is_ephemeral(path: &Path) -> bool {
    volume_at(path).is_some_and(Volume::is_ephemeral)
}

/// Only a takeover formats a directory with MinIO's files, and not, for example, an added pool.
fn check_fenced(path: &Path) -> Result<(), Error> {
    if path.join(SYSTEM_DIRECTORY).exists() && !path.join(MARKER_FILE).exists() {
        let reason = "it holds a MinIO drive that this deployment has not taken over".to_owned();
        return Err(refused(path, reason, "Name an empty directory"));
    }
    Ok(())
}

/// An interrupted format may have left the first data file, but never further ones.
fn has_data_file(path: &Path) -> Result<bool, Error> {
    let data_file = path.join(DATA_FILE);
    if !further_files(&data_file).is_ok_and(|further| further.is_empty()) {
        let reason = "its directory may hold further data files of a drive".to_owned();
        return Err(refused(&data_file, reason, "Check the drive"));
    }
    Ok(data_file.exists())
}

fn remove_data_file(path: &Path) -> Result<(), Error> {
    let data_file = path.join(DATA_FILE);
    deletion::remove_file(&data_file, Grounds::NeverUsed).map_err(|error| {
        refused(&data_file, format!("cannot be replaced: {error}"), "Check the drive")
    })
}
