//! Simulated drive locations. Their contents outlive the node's process.
//!
//! A location is empty or holds foreign files or a disk, and can be unplugged and reconnected.
//! Replacing a disk removes it permanently and leaves the location empty. An unmounted disk also
//! leaves it empty, but returns later regardless of what was written there meanwhile.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use basalt_engine::Error;
use basalt_engine::seam::Random;
use basalt_engine::seam::Storage;
use basalt_engine::sim::{Latency, SimDisk, SimRuntime, SimStorage};
use basalt_engine::superblock::Copies;
use basalt_engine::units::BlockCount;

use crate::format::{Identity, LocationContents};
use crate::supervisor::DriveLocation;

/// The state of one drive location.
pub struct Place {
    name: String,
    /// Seeds of the disks that are put here, one after the other. With `None`, the runtime draws them.
    seed: Cell<Option<u64>>,
    length_max: BlockCount,
    latency: Latency,
    contents: RefCell<Contents>,
    /// The disk that belongs here and is not mounted.
    unmounted: RefCell<Option<SimDisk>>,
    /// The other drive in its directory, during a reshape.
    twin: RefCell<Weak<Self>>,
    /// Unplugged: its contents are unreachable.
    unplugged: Cell<bool>,
    /// The disk was taken away once, with the files beside its data file.
    has_lost_files: Cell<bool>,
    /// It is the one drive of its set that may lose its data.
    pub may_fail: Cell<bool>,
    /// The end of its journal was lost, and no later write reveals that, so the drive cannot detect it.
    pub forgets: Cell<bool>,
    /// The operator has declared the previous drive at this location permanently lost.
    given_up: Cell<bool>,
    /// The operator has given up the whole erasure set.
    pub set_given_up: Cell<bool>,
    /// The operator declares the drive lost whenever the location is empty.
    pub hasty_operator: Cell<bool>,
    /// The operator has taken the drive offline.
    pub is_held: Cell<bool>,
}

enum Contents {
    Blank,
    Foreign,
    Disk(SimDisk),
}

impl Place {
    pub fn new(name: String, seed: u64, length_max: BlockCount, latency: Latency) -> Self {
        Self {
            name,
            seed: Cell::new(Some(seed)),
            length_max,
            latency,
            contents: RefCell::new(Contents::Blank),
            unmounted: RefCell::default(),
            twin: RefCell::default(),
            unplugged: Cell::new(false),
            has_lost_files: Cell::new(false),
            may_fail: Cell::new(false),
            forgets: Cell::new(false),
            given_up: Cell::new(false),
            set_given_up: Cell::new(false),
            hasty_operator: Cell::new(false),
            is_held: Cell::new(false),
        }
    }

    /// A location whose operator marks it for replacement whenever it is empty.
    pub fn attended(name: String, length_max: BlockCount) -> Self {
        let place = Self::new(name, 0, length_max, Latency::default());
        Self { seed: Cell::new(None), hasty_operator: Cell::new(true), ..place }
    }

    pub fn disk(&self) -> Option<SimDisk> {
        match &*self.contents.borrow() {
            Contents::Disk(disk) => Some(disk.clone()),
            Contents::Blank | Contents::Foreign => None,
        }
    }

    /// Makes the disks of both locations, present and future, files on one file system.
    pub fn share_space_with(self: &Rc<Self>, other: &Rc<Self>) {
        self.twin.replace(Rc::downgrade(other));
        other.twin.replace(Rc::downgrade(self));
        self.link_disks();
    }

    /// The other location's drive is deleted.
    pub fn end_sharing(&self) {
        self.twin.take();
        self.disk().iter().for_each(SimDisk::end_sharing);
    }

    fn link_disks(&self) {
        if let Some((disk, other)) =
            self.disk().zip(self.twin.borrow().upgrade().and_then(|it| it.disk()))
        {
            disk.share_space_with(&other);
        }
    }

    pub fn unplug(&self) {
        self.unplugged.set(true);
        self.disk().iter().for_each(SimDisk::vanish);
    }

    pub fn plug_in(&self) {
        self.unplugged.set(false);
        self.disk().iter().for_each(SimDisk::reappear);
    }

    /// Removes the drive permanently and declares it lost. An empty directory is left.
    pub fn exchange(&self) {
        self.empty();
        self.given_up.set(true);
    }

    /// Removes the drive without declaring it lost. An empty directory is left.
    pub fn empty(&self) {
        self.take_away();
        *self.contents.borrow_mut() = Contents::Blank;
    }

    /// As [`Self::exchange`], but asserts that this drive was meant to lose its data: no other
    /// drive may need to be declared lost.
    pub fn exchange_victim(&self) {
        assert!(self.may_fail.get(), "{} does not come back", self.name);
        self.exchange();
    }

    /// The disk is not mounted: its mount point is an empty directory.
    pub fn unmount(&self) {
        let disk = self.disk().filter(|_| self.unmounted.borrow().is_none());
        if let Some(disk) = disk {
            self.empty();
            *self.unmounted.borrow_mut() = Some(disk);
        }
    }

    /// Mounts the disk again, with all its data. It hides the contents of the directory.
    pub fn mount(&self) {
        if let Some(disk) = self.unmounted.take() {
            self.take_away();
            self.given_up.set(false);
            if !self.unplugged.get() {
                disk.reappear();
            }
            *self.contents.borrow_mut() = Contents::Disk(disk);
        }
    }

    /// Replaces the drive with foreign files.
    pub fn overwrite(&self) {
        self.take_away();
        *self.contents.borrow_mut() = Contents::Foreign;
    }

    pub fn is_unplugged(&self) -> bool {
        self.unplugged.get()
    }

    pub fn has_lost_files(&self) -> bool {
        self.has_lost_files.get()
    }

    pub fn is_foreign(&self) -> bool {
        matches!(&*self.contents.borrow(), Contents::Foreign)
    }

    pub fn is_empty(&self) -> bool {
        matches!(&*self.contents.borrow(), Contents::Blank)
    }

    pub fn power_cut(&self) {
        self.disk().iter().for_each(SimDisk::power_cut);
    }

    fn take_away(&self) {
        self.has_lost_files.set(true);
        if let Some(disk) = self.disk() {
            disk.vanish();
            disk.release();
        }
    }

    fn next_seed(&self, runtime: &SimRuntime) -> u64 {
        let Some(seed) = self.seed.get() else { return runtime.random_u64() };
        self.seed.set(Some(seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1)));
        seed
    }
}

/// A location as one run of the node's process sees it.
pub struct SimDriveLocation {
    place: Rc<Place>,
    runtime: SimRuntime,
}

impl SimDriveLocation {
    pub fn new(place: Rc<Place>, runtime: SimRuntime) -> Self {
        Self { place, runtime }
    }
}

impl DriveLocation for SimDriveLocation {
    type Storage = SimStorage;

    fn name(&self) -> String {
        self.place.name.clone()
    }

    async fn look(&self) -> LocationContents {
        if self.place.unplugged.get() {
            return LocationContents::Unusable("the directory is not there".to_owned());
        }
        let disk = match &*self.place.contents.borrow() {
            Contents::Blank => return LocationContents::Blank,
            Contents::Foreign => {
                return LocationContents::Unusable("it holds foreign files".to_owned());
            }
            Contents::Disk(disk) => disk.clone(),
        };
        let storage = disk.look(&self.runtime);
        let copies = match Copies::read(&storage).await {
            Ok(copies) => copies,
            Err(error) => return LocationContents::Unusable(error.to_string()),
        };
        if self.place.unplugged.get() {
            return LocationContents::Unusable("the directory is not there".to_owned());
        }
        match copies.chosen() {
            Some(superblock) => LocationContents::Ours(Identity::of(superblock)),
            None if copies.is_blank_file(storage.geometry().length) => LocationContents::Blank,
            None => LocationContents::Unusable("it has no valid superblock".to_owned()),
        }
    }

    async fn open(&self) -> Result<SimStorage, Error> {
        if self.place.forgets.replace(false) {
            self.place.exchange();
        }
        match self.place.disk() {
            Some(disk) => {
                self.place.set_given_up.set(false);
                Ok(disk.open(&self.runtime))
            }
            None => Err(Error::Unavailable { reason: "the directory is empty" }),
        }
    }

    fn is_held(&self) -> bool {
        self.place.is_held.get()
    }

    async fn is_given_up(&self) -> bool {
        self.place.given_up.get() || self.place.hasty_operator.get()
    }

    async fn is_set_given_up(&self) -> bool {
        self.place.set_given_up.get()
    }

    async fn create(&self) -> Result<SimStorage, Error> {
        if self.place.unplugged.get() {
            return Err(Error::Unavailable { reason: "the directory is not there" });
        }
        self.place.given_up.set(false);
        let seed = self.place.next_seed(&self.runtime);
        let disk = SimDisk::new(seed, self.place.length_max);
        if seed.is_multiple_of(2) || self.place.twin.borrow().strong_count() > 0 {
            disk.make_sparse();
        }
        disk.set_latency(self.place.latency.clone());
        *self.place.contents.borrow_mut() = Contents::Disk(disk.clone());
        self.place.link_disks();
        Ok(disk.open(&self.runtime))
    }
}
