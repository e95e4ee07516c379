//! Samples the consensus across erasure sets: clients read, change and remove one cluster record
//! while it is copied to added sets. Every history must be linearizable.
//!
//! The decisions are production code (`basalt_net::cross_set`). A set is a register with
//! compare-and-swap, which the other models justify. Any access may fail, before or after it takes
//! effect, and a client may stall between any two accesses.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use basalt_engine::sim::Prng;
use basalt_net::cross_set::{
    Ballot, Change, Copies, CopyState, Expected, History, Members, Verdict,
};
use futures_util::FutureExt;

const WALKS: u64 = 200_000;
const ATTEMPTS: usize = 4;

/// A deliberate mistake that the check must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Canary {
    ReadIgnoresPromises,
    ReadQuorumAcknowledges,
    AdoptsWithoutPromise,
    RemovesAcceptedBallots,
    SkipsMembershipCheck,
}

/// A set's copy, and the number of writes that it has seen.
#[derive(Clone, Default)]
struct SetCopy {
    set: u16,
    slot: u32,
    state: CopyState,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Read(Option<u64>),
    /// A read that only promises to see acknowledged changes.
    WeakRead(Option<u64>),
    Refused(Expected),
    Write(Expected, Option<u64>),
}

#[derive(Clone, Copy, Debug)]
struct Call {
    operation: Operation,
    began: u64,
    /// `None` if the outcome is unknown.
    ended: Option<u64>,
}

struct World {
    copies: RefCell<Vec<SetCopy>>,
    stored_members: RefCell<Vec<Members>>,
    /// Whether each set knows that the first pass of the growth has ended.
    is_copied_once: RefCell<Vec<bool>>,
    prng: RefCell<Prng>,
    failure_ppm: u32,
    time: Cell<u64>,
    /// Writers whose change may be on a set. Production keeps a deletion until they have given up.
    proposers: Cell<usize>,
    calls: RefCell<Vec<Call>>,
    canary: Option<Canary>,
}

fn states(members: Members, copies: &[SetCopy]) -> Copies<'_> {
    Copies { members, states: copies.iter().map(|copy| (copy.set, &copy.state)).collect() }
}

fn sets(copies: &[SetCopy]) -> impl Iterator<Item = u16> + Clone {
    copies.iter().map(|copy| copy.set)
}

impl World {
    fn below(&self, limit: u64) -> u64 {
        self.prng.borrow_mut().below(limit)
    }

    fn now(&self) -> u64 {
        self.time.replace(self.time.get() + 1)
    }

    fn count(&self) -> u16 {
        self.copies.borrow().len() as u16
    }

    /// Lets other clients run, and returns whether the next message arrives.
    async fn deliver(&self) -> bool {
        let mut result = Poll::Pending;
        poll_fn(|_| std::mem::replace(&mut result, Poll::Ready(()))).await;
        !self.prng.borrow_mut().chance(self.failure_ppm)
    }

    async fn read_copies(&self, members: Members) -> Vec<SetCopy> {
        let (mut copies, count) = (Vec::new(), u64::from(members.count()));
        for set in (self.below(count)..).take(count as usize) {
            if self.deliver().await {
                copies.push(self.copies.borrow()[(set % count) as usize].clone());
            }
        }
        copies
    }

    /// Compare-and-swaps each copy. Returns the new copies whose replies reach the caller.
    async fn swap(
        &self,
        before: &[SetCopy],
        next: impl Fn(&CopyState) -> CopyState,
    ) -> Vec<SetCopy> {
        let mut written = Vec::new();
        for copy in before {
            let is_heard = self.deliver().await;
            let stored = &mut self.copies.borrow_mut()[usize::from(copy.set)];
            if stored.slot == copy.slot && (is_heard || self.below(2) == 0) {
                (stored.slot, stored.state) = (copy.slot + 1, next(&copy.state));
                written.extend(is_heard.then(|| stored.clone()));
            }
        }
        written
    }
}

struct Client<'a> {
    world: &'a World,
    members: Members,
    is_proposer: bool,
}

impl Client<'_> {
    fn has(&self, canary: Canary) -> bool {
        self.world.canary == Some(canary)
    }

    fn note_proposal(&mut self) {
        let is_new = !std::mem::replace(&mut self.is_proposer, true);
        self.world.proposers.update(|count| count + usize::from(is_new));
    }

    async fn is_valid(&mut self, copies: &[SetCopy]) -> bool {
        let before = self.members;
        self.members = before.max(states(before, copies).highest_promise().members);
        if !self.has(Canary::SkipsMembershipCheck) || self.world.below(2) == 0 {
            self.world.deliver().await;
            let set = self.world.below(self.world.count().into()) as usize;
            self.members = self.members.max(self.world.stored_members.borrow()[set]);
        }
        self.members == before
    }

    async fn read(&mut self) -> Option<Operation> {
        for _ in 0..ATTEMPTS {
            let mut copies = self.world.read_copies(self.members).await;
            copies.truncate(self.members.read_quorum() + self.world.below(4) as usize);
            if !self.is_valid(&copies).await {
                continue;
            }
            let states = states(self.members, &copies);
            let careless =
                states.acknowledged(false).filter(|_| self.has(Canary::ReadIgnoresPromises));
            if let Some(current) = states.current().or(careless) {
                return Some(Operation::Read(current.history.value_id()));
            }
            if self.world.below(2) == 0 || self.write(&mut None).await.is_none() {
                let set = self.world.below(self.world.count().into()) as usize;
                let is_copied_once = self.world.is_copied_once.borrow()[set];
                return states
                    .acknowledged(is_copied_once)
                    .map(|state| Operation::WeakRead(state.history.value_id()));
            }
        }
        None
    }

    /// Without a change, it writes the current value again.
    async fn write(&mut self, change: &mut Option<Change>) -> Option<Verdict> {
        let world = self.world;
        for _ in 0..ATTEMPTS {
            let members = self.members;
            let copies = world.read_copies(members).await;
            if !self.is_valid(&copies).await || !members.is_write_quorum(sets(&copies)) {
                continue;
            }
            let seen = states(members, &copies);
            change.iter_mut().for_each(|change| change.observe(&seen));
            if let Some(verdict) =
                change.as_ref().and_then(|change| change.verdict_without_ballot(&seen))
            {
                return Some(verdict);
            }
            if members.is_plain() {
                let (change, before) = (change.as_mut()?, &copies[0].state.history);
                let state =
                    if change.is_live { CopyState::plain(change.id) } else { CopyState::default() };
                self.note_proposal();
                change.note_created_plain();
                world.swap(&copies, |_| state.clone()).await.pop()?;
                if before.is_live || self.is_valid(&[]).await {
                    return Some(Verdict::Applied);
                }
                continue;
            }
            let ballot = seen.next_ballot(world.below(u64::MAX), world.below(4));
            let promised = world.swap(&copies, |state| state.promising(ballot)).await;
            if !members.is_write_quorum(sets(&promised)) {
                continue;
            }
            let candidates =
                if self.has(Canary::AdoptsWithoutPromise) { &copies } else { &promised };
            let adopted = &states(members, candidates).newest()?.history;

            let verdict =
                change.as_ref().map_or(Verdict::Applied, |change| change.verdict(adopted));
            let history = match change.as_mut().filter(|_| verdict == Verdict::Apply) {
                Some(change) => {
                    self.note_proposal();
                    change.propose(ballot, adopted)
                }
                None => adopted.clone(),
            };
            let accepted =
                world.swap(&promised, |_| CopyState::accepted(ballot, history.clone())).await;
            let is_stored = members.is_write_quorum(sets(&accepted))
                || self.has(Canary::ReadQuorumAcknowledges)
                    && members.is_read_quorum(sets(&accepted));
            if is_stored && self.is_valid(&[]).await {
                return Some(verdict);
            }
        }
        None
    }

    async fn remove_deleted(&self) {
        let (world, count) = (self.world, self.world.count());
        let mut copies = world.read_copies(self.members).await;
        let is_live = copies.iter().any(|copy| copy.state.history.is_live);
        let is_outdated = states(self.members, &copies).highest_promise().members > self.members;
        if is_live
            || is_outdated
            || self.members != Members::stable(count)
            || world.proposers.get() > 0
        {
            return;
        }
        let ballot =
            states(self.members, &copies).next_ballot(world.below(u64::MAX), world.below(4));
        for step in (0..4).filter(|step| *step != 2 || !self.has(Canary::RemovesAcceptedBallots)) {
            if copies.len() < count.into() {
                return;
            }
            let next = |state: &CopyState| match step {
                0 => state.promising(ballot),
                1 => CopyState::accepted(ballot, History::default()),
                2 => CopyState::default().promising(ballot),
                _ => CopyState::default(),
            };
            copies = world.swap(&copies, next).await;
        }
    }

    async fn resize(mut self, goal: u16) {
        let (world, count) = (self.world, self.world.count());
        while (self.members.target, self.members.source) != (goal, goal) {
            if self.members.is_changing() {
                let copies = world.read_copies(self.members).await;
                let is_listed = copies.iter().any(|copy| copy.state != CopyState::default());
                if !self.members.is_read_quorum(sets(&copies))
                    || is_listed && self.write(&mut None).await.is_none()
                {
                    continue;
                }
                if !world.is_copied_once.borrow()[0] {
                    for set in 0..count.into() {
                        world.deliver().await;
                        world.is_copied_once.borrow_mut()[set] = true;
                    }
                    continue;
                }
            }
            self.members = self.members.towards(goal);
            for set in 0..count.into() {
                world.deliver().await;
                world.stored_members.borrow_mut()[set] = self.members;
            }
        }
    }

    async fn work(mut self) {
        let (world, mut seen) = (self.world, None);
        for _ in 0..4 {
            let began = world.now();
            let record = |operation, is_known: bool| {
                let ended = is_known.then(|| world.now());
                world.calls.borrow_mut().push(Call { operation, began, ended });
            };
            if world.below(3) == 0 {
                if let Some(read @ (Operation::Read(id) | Operation::WeakRead(id))) =
                    self.read().await
                {
                    seen = id;
                    record(read, true);
                }
                continue;
            }
            let expected =
                if world.below(2) == 0 { Expected::Anything } else { Expected::Value(seen) };
            seen = (world.below(5) < 3).then_some(began);
            let mut change = Some(Change::new(began, expected, seen.is_some()));
            let verdict = self.write(&mut change).await;
            let was_proposed = change.is_some_and(|change| change.was_proposed());
            world
                .proposers
                .update(|count| count - usize::from(std::mem::take(&mut self.is_proposer)));
            match verdict {
                Some(Verdict::Apply | Verdict::Applied) => {
                    record(Operation::Write(expected, seen), true)
                }
                Some(Verdict::Refused) => record(Operation::Refused(expected), true),
                _ if was_proposed => record(Operation::Write(expected, seen), false),
                _ => {}
            }
            if seen.is_none() {
                self.remove_deleted().await;
            }
        }
    }
}

/// Whether the calls have an order that respects real time and starts from `value`.
fn is_linearizable(calls: &[Call], value: Option<u64>) -> bool {
    let Some(first_end) = calls.iter().filter_map(|call| call.ended).min() else { return true };
    let holds = |expected| expected == Expected::Anything || expected == Expected::Value(value);
    (0..calls.len()).filter(|at| calls[*at].began < first_end).any(|at| {
        let (is_possible, next) = match calls[at].operation {
            Operation::Read(id) | Operation::WeakRead(id) => (id == value, value),
            Operation::Refused(expected) => (!holds(expected), value),
            Operation::Write(expected, next) => (holds(expected), next),
        };
        is_possible && is_linearizable(&[&calls[..at], &calls[at + 1..]].concat(), next)
    })
}

/// A weak read need only be consistent with the writes.
fn is_correct(calls: &[Call]) -> bool {
    let is_weak = |call: &Call| matches!(call.operation, Operation::WeakRead(_));
    let (weak, strong): (Vec<Call>, Vec<Call>) = calls.iter().copied().partition(is_weak);
    let writes = strong.iter().filter(|call| matches!(call.operation, Operation::Write(..)));
    let fits =
        |read| is_linearizable(&writes.clone().chain([read]).copied().collect::<Vec<_>>(), None);
    is_linearizable(&strong, None) && weak.iter().all(fits)
}

fn walk(seed: u64, canary: Option<Canary>) -> Vec<Call> {
    let mut prng = Prng::new(seed);
    let count = 2 + prng.below(5) as u16;
    let members =
        Members::stable(if prng.coin() { count } else { prng.below(count.into()) as u16 });
    let world = &World {
        copies: RefCell::new((0..count).map(|set| SetCopy { set, ..SetCopy::default() }).collect()),
        stored_members: RefCell::new(vec![members; count.into()]),
        is_copied_once: RefCell::new(vec![false; count.into()]),
        prng: RefCell::new(Prng::new(!seed)),
        failure_ppm: [0, 30_000, 100_000, 200_000][prng.index(4)],
        time: Cell::new(1),
        proposers: Cell::new(0),
        calls: RefCell::default(),
        canary,
    };
    let mut clients: Vec<_> = (0..3)
        .map(|_| Client { world, members, is_proposer: false }.work().boxed_local())
        .collect();
    let shrinks = members.target == count && seed.is_multiple_of(2);
    let goal = if shrinks { 1 + prng.below(u64::from(count) - 1) as u16 } else { count };
    clients.push(Client { world, members, is_proposer: false }.resize(goal).boxed_local());
    let context = &mut Context::from_waker(Waker::noop());
    while !clients.is_empty() {
        let (client, longest) = (prng.index(clients.len()), [2, 10, 100][prng.index(3)]);
        if (0..=prng.below(longest)).any(|_| clients[client].poll_unpin(context).is_ready()) {
            drop(clients.swap_remove(client));
        }
    }
    world.calls.take()
}

#[test]
#[ignore = "slow"]
fn cluster_records_are_linearizable() {
    let mut finished = 0;
    for seed in 0..if super::is_long() { 50 * WALKS } else { WALKS } {
        let calls = walk(seed, None);
        assert!(is_correct(&calls), "seed {seed}: {calls:?}");
        finished += calls.iter().filter(|call| call.ended.is_some()).count() as u64;
    }
    assert!(finished > 8 * WALKS, "only {finished} calls finished");
}

/// Random walks reach this state too rarely to guard it.
#[test]
fn a_ballot_during_an_expansion_is_not_chosen_by_the_previous_members_alone() {
    let members = Members { era: 0, target: 4, source: 1 };
    let value = CopyState::accepted(Ballot { members, round: 1, proposer: 1 }, History::default());
    let absent = CopyState::default();
    let read =
        |other| Copies { members, states: vec![(0, &value), (2, other)] }.acknowledged(false);
    assert_eq!([read(&absent), read(&value)], [None, Some(&value)]);
}

#[test]
fn mistakes_in_cluster_records_are_found() {
    for canary in [
        Canary::ReadIgnoresPromises,
        Canary::ReadQuorumAcknowledges,
        Canary::AdoptsWithoutPromise,
        Canary::RemovesAcceptedBallots,
        Canary::SkipsMembershipCheck,
    ] {
        let seed = (0..WALKS).find(|seed| !is_correct(&walk(*seed, Some(canary))));
        println!("{canary:?}: seed {}", seed.unwrap_or_else(|| panic!("{canary:?} was not found")));
    }
}
