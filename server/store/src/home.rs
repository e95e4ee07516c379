//! Routes keys to erasure sets, using this core's cached partition assignment
//! (`docs/operating/pools.md`).
//!
//! Rebalancing relies on one rule: a core that has learned a newer map of any set rereads the
//! assignment before it serves another request or treats a key as absent. Once a set's map is
//! renewed after an assignment change, every core that serves requests there knows of the change.
//! [`Store::ground`], which precedes every protocol step, enforces this: a request holds the key's
//! [`RoutedKey`] and is rejected once the partition has moved.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use ahash::AHashMap;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_net::mailbox::Mailbox;
use basalt_net::proposer::ProposalContext;

use crate::bucket::SYSTEM_SET;
use crate::error::{Error, Result};
use crate::key::head::KeyRead;
use crate::placement::assignment::Assignment;
use crate::placement::{self, Partition};
use crate::repair::membership::{MAPS, proposer_of_map};
use crate::store::{KeyLocation, Store};
use crate::upload::object_key;
use crate::version::archived_in;

/// Times that the assignment is read again because maps changed meanwhile.
const READS_MAX: usize = 16;
/// How long a write waits for a move to open, and how often it looks.
const OPENING_MAX: Duration = Duration::from_secs(5);
const OPENING_LOOK: Duration = Duration::from_millis(10);
/// Times that a client's request begins anew because the key's partition has moved.
const MOVES_MAX: usize = 4;
const BUCKETS_REMEMBERED_MAX: usize = 10_000;

/// The keys on which a store may run protocol steps. A new store covers only system keys, which
/// never move; callers choose a scope for other keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyScope {
    System,
    /// It serves a request, and is refused once the key's partition is elsewhere.
    Request {
        partition: Partition,
        home: SetIndex,
    },
    /// It looks after the records that a set has, or lists them, wherever their partitions are by now.
    Records,
}

/// A store bound to one key and its set for one request. Every step fails once the key has moved.
/// Only [`Store::at_home`] creates it, from the assignment, so a request's operations on its key
/// are methods of this type.
pub(crate) struct RoutedKey {
    store: Store,
    pub place: KeyLocation,
}

impl Deref for RoutedKey {
    type Target = Store;
    fn deref(&self) -> &Store {
        &self.store
    }
}

/// A core's cached partition assignment.
pub(crate) struct AssignmentCache {
    founded_sets: u16,
    assignment: RefCell<Rc<Assignment>>,
    /// Counts the newer maps that were learned, and how many of them were when the assignment was read.
    maps: Cell<u64>,
    maps_then: Cell<Option<u64>>,
    /// The names of the buckets whose keys were placed by what drives call them; `None`: gone for good.
    buckets: RefCell<AHashMap<Incarnation, Option<String>>>,
}

impl AssignmentCache {
    pub(crate) fn new(founded_sets: u16) -> Self {
        let assignment = RefCell::new(Rc::new(Assignment::founded(founded_sets)));
        let (maps, maps_then) = (Cell::new(0), Cell::new(None));
        Self { founded_sets, assignment, maps, maps_then, buckets: RefCell::default() }
    }

    pub(crate) fn founded_sets(&self) -> usize {
        usize::from(self.founded_sets)
    }

    pub(crate) fn note_map(&self) {
        self.maps.set(self.maps.get() + 1);
    }

    /// What was read last.
    pub(crate) fn known(&self) -> Rc<Assignment> {
        self.assignment.borrow().clone()
    }

    pub(crate) fn learn(&self, assignment: Assignment) {
        let mut known = self.assignment.borrow_mut();
        if assignment.number > known.number {
            *known = Rc::new(assignment);
        }
    }

    fn remember(&self, incarnation: Incarnation, name: Option<String>) {
        let mut buckets = self.buckets.borrow_mut();
        if buckets.len() >= BUCKETS_REMEMBERED_MAX {
            buckets.clear();
        }
        buckets.insert(incarnation, name);
    }

    fn is_due(&self) -> bool {
        self.maps_then.get() != Some(self.maps.get())
    }
}

/// The register that holds the assignment.
pub(crate) fn assignment_key() -> Key {
    Key::new(Keyspace::System, Incarnation::default(), b"assignment")
}

impl Store {
    /// The key's location according to the cached assignment.
    pub fn place(&self, bucket: &str, key: &[u8]) -> KeyLocation {
        self.place_on(self.homes().known().set(self.partition(bucket, key)), bucket, key)
    }

    fn partition(&self, bucket: &str, key: &[u8]) -> Partition {
        placement::partition(self.deployment(), bucket, key)
    }

    fn place_on(&self, set: SetIndex, bucket: &str, key: &[u8]) -> KeyLocation {
        let drives = self.drive_count(set);
        let first_drive = placement::first_drive(self.deployment(), bucket, key, drives);
        KeyLocation { set, first_drive }
    }

    /// Reads a key on the set where it lives, and again where it moves meanwhile.
    pub(crate) async fn at_home<T>(
        &self,
        bucket: &str,
        key: &[u8],
        read: impl AsyncFn(RoutedKey) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..MOVES_MAX {
            match read(self.home(bucket, key).await?).await {
                Err(Error::Moved) => {}
                done => return done,
            }
        }
        Err(Error::Moved)
    }

    /// As [`Self::at_home`], for who may write. Nothing that cannot be repeated may be in `write`.
    pub(crate) async fn at_home_to_write<T>(
        &self,
        bucket: &str,
        key: &[u8],
        write: impl AsyncFn(RoutedKey) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..MOVES_MAX {
            match write(self.home_to_write(bucket, key).await?).await {
                Err(Error::Moved) => {}
                done => return done,
            }
        }
        Err(Error::Moved)
    }

    async fn home(&self, bucket: &str, key: &[u8]) -> Result<RoutedKey> {
        let assignment = self.assignment().await?;
        let partition = self.partition(bucket, key);
        let home = assignment.set(partition);
        let store = self.by_right(KeyScope::Request { partition, home });
        Ok(RoutedKey { store, place: self.place_on(home, bucket, key) })
    }

    /// The home of a key that may be written: not before a move of its partition is open.
    pub(crate) async fn home_to_write(&self, bucket: &str, key: &[u8]) -> Result<RoutedKey> {
        loop {
            let home = self.home(bucket, key).await?;
            if !self.wait_for_opening(home.place.set).await? {
                return Ok(home);
            }
        }
    }

    /// A store for work on the records that a set holds, even if their partitions have moved.
    /// Listings are the only client requests that use it.
    pub fn for_records(&self) -> Self {
        self.by_right(KeyScope::Records)
    }

    /// Waits while a move to `set` is being opened. Answers whether there was one: it may have been taken
    /// back.
    pub(crate) async fn wait_for_opening(&self, set: SetIndex) -> Result<bool> {
        let give_up = self.runtime().now().plus(OPENING_MAX);
        let mut has_waited = false;
        while self.homes().known().move_to(set).is_some_and(|one| !one.is_open) {
            if self.runtime().now() >= give_up {
                return Err(Error::Moved);
            }
            has_waited = true;
            self.runtime().clone().sleep(OPENING_LOOK).await;
            self.read_assignment().await?;
        }
        Ok(has_waited)
    }

    /// The set where a key lives that is known by what drives call it; `None` where its bucket is gone.
    pub(crate) async fn home_of(&self, key: &Key) -> Result<Option<SetIndex>> {
        let Some(partition) = self.partition_of_key(key).await? else { return Ok(None) };
        Ok(Some(self.assignment().await?.set(partition)))
    }

    /// As [`Self::partition_of`], for who does not know the bucket's name; `None` where that is gone.
    pub(crate) async fn partition_of_key(&self, key: &Key) -> Result<Option<Partition>> {
        let bucket = self.remembered_name_of(key.bucket()).await?;
        Ok(bucket.and_then(|bucket| self.partition_of(&bucket, key)))
    }

    /// The name of a bucket; `None` where it is gone.
    pub(crate) async fn remembered_name_of(&self, bucket: Incarnation) -> Result<Option<String>> {
        if let Some(known) = self.homes().buckets.borrow().get(&bucket) {
            return Ok(known.clone());
        }
        let found = self.name_of_bucket(bucket).await?;
        self.homes().remember(bucket, found.clone());
        Ok(found)
    }

    /// The partition of a key by what drives call it, or of the object that it belongs to.
    pub(crate) fn partition_of(&self, bucket: &str, key: &Key) -> Option<Partition> {
        let object = match key.space() {
            Keyspace::System => None,
            Keyspace::Objects => Some(key.clone()),
            Keyspace::Versions => archived_in(key).map(|(object, _)| object),
            Keyspace::Uploads | Keyspace::Parts => object_key(key),
        };
        object.map(|object| self.partition(bucket, object.name()))
    }

    /// The set where a key lives that `set` has records of, if that is another one. What belongs to the system
    /// stays where it is; each set has its own map.
    pub(crate) async fn moved_to(&self, set: SetIndex, key: &Key) -> Result<Option<SetIndex>> {
        if key.space() == Keyspace::System || self.assignment().await?.number == 0 {
            return Ok(None);
        }
        Ok(self.home_of(key).await?.filter(|home| *home != set))
    }

    /// The assignment, no older than the maps that this core goes by.
    pub(crate) async fn assignment(&self) -> Result<Rc<Assignment>> {
        if self.has_grown() && self.homes().is_due() {
            self.read_assignment().await?;
        }
        Ok(self.homes().known())
    }

    /// Reads the register. Maps may be learned with it.
    pub(crate) async fn read_assignment(&self) -> Result<()> {
        for _ in 0..READS_MAX {
            let homes = self.homes();
            let maps = homes.maps.get();
            let (reader, key) = (self.for_records(), assignment_key());
            // Every read of a key may come here.
            let read = Box::pin(reader.read_key(SYSTEM_SET, &key)).await?;
            self.learn_assignment(&read)?;
            homes.maps_then.set(homes.maps_then.get().max(Some(maps)));
            if !homes.is_due() {
                return Ok(());
            }
        }
        Err(Error::Busy)
    }

    /// Takes note of what the register held when it was `read`.
    pub(crate) fn learn_assignment(&self, read: &KeyRead) -> Result<()> {
        let Some(record) = read.live() else { return Ok(()) };
        let assignment = Assignment::decode(record.metadata());
        let unreadable = Error::Unreadable { set: SYSTEM_SET, short_by: 1 };
        self.homes().learn(assignment.ok_or(unreadable)?);
        Ok(())
    }

    /// What a step of the protocol on a key stands on, if whoever takes it still has to do with the set.
    pub(crate) async fn ground(&self, set: SetIndex, key: &Key) -> Result<ProposalContext> {
        match self.right() {
            KeyScope::System => {
                let is_systems = key.space() == Keyspace::System;
                assert!(is_systems, "a step on {key:?} needs a request's right, or that of upkeep");
            }
            KeyScope::Request { partition, home } => {
                if self.assignment().await?.set(partition) != home {
                    return Err(Error::Moved);
                }
            }
            KeyScope::Records => {}
        }
        let (voting, random) = (self.voting_drives(set), self.runtime().random_u64());
        let is_map = key.space() == Keyspace::System && key.name().starts_with(MAPS.as_bytes());
        Ok(ProposalContext {
            set,
            quorums: self.quorums(set),
            voting,
            epoch: self.epoch(set),
            generation: self.generation(set).max(1),
            proposer: if is_map { proposer_of_map(random, voting) } else { random },
        })
    }
}
