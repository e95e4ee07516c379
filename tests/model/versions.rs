//! Samples the steps that replication adds to the versions of one key: naming a noncurrent version as
//! current, and updating a delete marker. Replicas arrive in any order while others are deleted.
//!
//! The key and each version key are registers with compare-and-swap, which the other models
//! justify. A client may stall or stop between any two accesses.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use basalt_engine::sim::Prng;
use futures_util::FutureExt;

const WALKS: u64 = 100_000;
const VERSIONS: u64 = 4;

/// A deliberate mistake that the check must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Canary {
    ServesLateReplica,
    NamesWithoutArchiving,
    NamesInAnySlot,
    UpdatesInAnySlot,
}

/// A version or delete marker. Its position also identifies it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Version {
    position: u64,
    is_late: bool,
    updates: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Record {
    Version(Version),
    Removed { which: Option<u64>, current: Option<u64> },
}

type Head = (u32, Record);
/// The slot of the key that was archived, the number of later writes, and the content.
type Archive = ((u32, u32), Option<Version>);

struct World {
    head: Cell<Head>,
    archives: RefCell<BTreeMap<u64, Archive>>,
    /// The versions that must exist, and the number of updates of each.
    expected: RefCell<BTreeMap<u64, u32>>,
    canary: Option<Canary>,
}

async fn stall() {
    let mut result = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut result, Poll::Ready(()))).await;
}

impl World {
    fn has(&self, canary: Canary) -> bool {
        self.canary == Some(canary)
    }

    fn versions(&self, (slot, record): Head) -> BTreeMap<u64, u32> {
        let archives = self.archives.borrow();
        let older = archives.values().filter(|(at, _)| at.0 < slot).filter_map(|(_, one)| *one);
        let mut all: BTreeMap<_, _> = older.map(|one| (one.position, one.updates)).collect();
        match record {
            Record::Version(head) => all.extend([(head.position, head.updates)]),
            Record::Removed { which, .. } => all.retain(|position, _| Some(*position) != which),
        }
        all
    }

    fn highest(&self, head: Head, except: Option<u64>) -> Option<u64> {
        self.versions(head).into_keys().rfind(|position| Some(*position) != except)
    }

    fn current(&self, head: Head) -> Option<u64> {
        match head.1 {
            Record::Version(one) if !one.is_late || self.has(Canary::ServesLateReplica) => {
                Some(one.position)
            }
            Record::Removed { current, .. }
                if current.is_none_or(|one| self.versions(head).contains_key(&one)) =>
            {
                current
            }
            _ => self.highest(head, None),
        }
    }

    async fn read(&self) -> Head {
        stall().await;
        let head = self.head.get();
        stall().await;
        head
    }

    /// Copies the head to its version key, or carries out the deletion that it records.
    async fn preserve(&self, (slot, record): Head) {
        stall().await;
        match record {
            Record::Version(one) => {
                let mut archives = self.archives.borrow_mut();
                let archive = archives.entry(one.position).or_default();
                if archive.0 < (slot, 0) {
                    *archive = ((slot, 0), Some(one));
                }
            }
            Record::Removed { which, .. } => {
                which.into_iter().for_each(|one| self.rewrite_archive(one, |_| None))
            }
        }
    }

    fn rewrite_archive(&self, position: u64, change: impl Fn(Version) -> Option<Version>) {
        self.archives
            .borrow_mut()
            .entry(position)
            .and_modify(|(at, one)| (at.1, *one) = (at.1 + 1, one.and_then(change)));
    }

    async fn decide(&self, after: Head, record: Record, in_any_slot: bool) -> bool {
        stall().await;
        let wins = in_any_slot || self.head.get() == after;
        if wins {
            self.head.update(|(slot, _)| (slot + 1, record));
        }
        wins
    }

    async fn receive(&self, position: u64) {
        loop {
            let head = self.read().await;
            let is_late = Some(position) < self.current(head);
            self.preserve(head).await;
            if self
                .decide(head, Record::Version(Version { position, is_late, updates: 0 }), false)
                .await
            {
                break;
            }
        }
        self.expected.borrow_mut().insert(position, 0);
        while let head @ (_, Record::Version(one)) = self.read().await {
            let current = self.highest(head, None);
            if current == Some(one.position) {
                return;
            }
            if !self.has(Canary::NamesWithoutArchiving) {
                self.preserve(head).await;
            }
            self.decide(
                head,
                Record::Removed { which: None, current },
                self.has(Canary::NamesInAnySlot),
            )
            .await;
        }
    }

    async fn update(&self, position: u64) {
        let updated = |one: Version| Version { updates: one.updates + 1, ..one };
        loop {
            match self.read().await {
                head @ (_, Record::Version(one)) if one.position == position => {
                    if self
                        .decide(
                            head,
                            Record::Version(updated(one)),
                            self.has(Canary::UpdatesInAnySlot),
                        )
                        .await
                    {
                        break;
                    }
                }
                head if self.versions(head).contains_key(&position) => {
                    stall().await;
                    break self.rewrite_archive(position, |one| Some(updated(one)));
                }
                _ => return,
            }
        }
        self.expected.borrow_mut().entry(position).and_modify(|updates| *updates += 1);
    }

    async fn delete(&self, position: u64) {
        loop {
            let head = self.read().await;
            if !self.versions(head).contains_key(&position) {
                return;
            }
            let takes_slot = match head.1 {
                Record::Version(one) => one.position == position,
                Record::Removed { .. } => self.current(head) == Some(position),
            };
            if !takes_slot {
                stall().await;
                break self.rewrite_archive(position, |_| None);
            }
            let which = Some(position);
            let removal = Record::Removed { which, current: self.highest(head, which) };
            self.preserve(head).await;
            if self.decide(head, removal, false).await {
                break;
            }
        }
        self.expected.borrow_mut().remove(&position);
    }
}

/// Whether, after every step, the key has exactly the expected versions and the highest is current.
fn walk(seed: u64, canary: Option<Canary>) -> bool {
    let mut prng = Prng::new(seed);
    let head = Cell::new((0, Record::Removed { which: None, current: None }));
    let world = &World { head, archives: RefCell::default(), expected: RefCell::default(), canary };
    let client = |position| {
        let [first, second, third] = [(); 3].map(|()| prng.below(VERSIONS));
        async move {
            world.receive(position).await;
            world.update(first).await;
            world.delete(second).await;
            world.update(third).await;
        }
        .boxed_local()
    };
    let mut clients: Vec<_> = (0..VERSIONS).map(client).collect();
    let (context, mut running) = (&mut Context::from_waker(Waker::noop()), 0);
    while !clients.is_empty() {
        if running >= clients.len() || prng.below(4) == 0 {
            running = prng.index(clients.len());
        }
        if prng.below(200) == 0 || clients[running].poll_unpin(context).is_ready() {
            drop(clients.swap_remove(running));
        }
        let (head, expected) = (world.head.get(), world.expected.borrow());
        if world.versions(head) != *expected
            || world.current(head) != expected.keys().last().copied()
        {
            return false;
        }
    }
    true
}

#[test]
fn the_highest_version_is_current_and_no_update_is_lost() {
    assert_eq!((0..WALKS).find(|seed| !walk(*seed, None)), None);
}

#[test]
fn mistakes_in_versions_are_found() {
    use Canary::{NamesInAnySlot, NamesWithoutArchiving, ServesLateReplica, UpdatesInAnySlot};
    for canary in [ServesLateReplica, NamesWithoutArchiving, NamesInAnySlot, UpdatesInAnySlot] {
        assert!((0..WALKS).any(|seed| !walk(seed, Some(canary))), "{canary:?} was not found");
    }
}
