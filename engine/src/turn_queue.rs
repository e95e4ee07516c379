//! The queue in which the writers of contended keys wait for their turn. Pure state, no I/O.
//!
//! Turns are advisory: consensus stays safe if two writers have the turn, or if a writer takes none.
//!
//! Unconditional writes may also share a commit. A writer that got a [`Grant`], then read the key
//! and committed, hands the grant back. The writes that had arrived before the grant were under way
//! throughout that commit, so each counts as written and replaced just before it. That holds however
//! messages are delayed, repeated or lost, because it relies only on the order of arrival and grant.

use std::time::Duration;

use crate::seam::Moment;
use crate::units::Key;

/// A ticket expires this long after its last request, so those of a dead node expire together.
pub const LEASE: Duration = Duration::from_millis(700);
/// Further writers get the turn at once, and race.
const TICKETS_MAX: usize = 1024;

/// The moment in the life of one queue at which a writer was given the turn.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Grant {
    /// Random, so that a grant from before a restart or from another drive is recognised.
    pub queue: u64,
    /// The number of tickets that had arrived.
    pub arrivals: u64,
}

/// How the wait of a ticket has ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TurnOutcome {
    /// It has the turn. The grant is for a write that may share its commit.
    Turn(Option<Grant>),
    Replaced,
}

/// The tickets of all keys, in order of arrival.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TurnQueue {
    next: Grant,
    tickets: Vec<Ticket>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Ticket {
    key: Key,
    number: u64,
    arrival: u64,
    may_share: bool,
    is_replaced: bool,
    asked_at: Moment,
}

impl TurnQueue {
    pub fn new(id: u64) -> Self {
        Self { next: Grant { queue: id, arrivals: 0 }, tickets: Vec::new() }
    }

    /// Adds a ticket, or renews its lease. Returns false if the queue is full.
    pub fn enter(&mut self, key: &Key, number: u64, may_share: bool, now: Moment) -> bool {
        self.tickets.retain(|ticket| now.since(ticket.asked_at) < LEASE);
        let mut tickets = self.tickets.iter_mut();
        if let Some(known) = tickets.find(|known| known.number == number && known.key == *key) {
            known.asked_at = now;
            return true;
        }
        let has_room = self.tickets.len() < TICKETS_MAX;
        if has_room {
            let (key, arrival, is_replaced) = (key.clone(), self.next.arrivals, false);
            self.tickets.push(Ticket {
                key,
                number,
                arrival,
                may_share,
                is_replaced,
                asked_at: now,
            });
            self.next.arrivals += 1;
        }
        has_room
    }

    /// Removes a ticket. `committed` is the grant after which its writer has committed.
    pub fn leave(&mut self, key: &Key, number: u64, committed: Option<Grant>) {
        self.tickets.retain(|ticket| ticket.number != number);
        let Some(grant) = committed.filter(|grant| grant.queue == self.next.queue) else { return };
        for ticket in self.tickets.iter_mut().filter(|ticket| ticket.key == *key) {
            ticket.is_replaced |= ticket.may_share && ticket.arrival < grant.arrivals;
        }
    }

    /// The tickets of `key` that need not wait: the replaced ones, and the first of the others.
    pub fn outcomes(&self, key: &Key) -> impl Iterator<Item = (u64, TurnOutcome)> {
        let mut is_taken = false;
        self.tickets.iter().filter(move |ticket| ticket.key == *key).filter_map(move |ticket| {
            let outcome = match ticket.is_replaced {
                true => TurnOutcome::Replaced,
                false if std::mem::replace(&mut is_taken, true) => return None,
                false => TurnOutcome::Turn(ticket.may_share.then_some(self.next)),
            };
            Some((ticket.number, outcome))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{Incarnation, Keyspace};

    fn key(name: &str) -> Key {
        Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes())
    }

    fn has_turn(queue: &mut TurnQueue, name: &str, number: u64, after: Duration) -> bool {
        !queue.enter(&key(name), number, false, Moment(0).plus(after))
            || queue.outcomes(&key(name)).eq([(number, TurnOutcome::Turn(None))])
    }

    #[test]
    fn the_writers_of_each_key_get_their_turns_in_order() {
        let mut queue = TurnQueue::new(1);
        let asked = [("a", 1), ("a", 2), ("a", 3), ("b", 4)];
        let turns = asked.map(|(name, number)| has_turn(&mut queue, name, number, Duration::ZERO));
        assert_eq!(turns, [true, false, false, true]);
        queue.leave(&key("a"), 1, None);
        assert_eq!([3, 2].map(|it| has_turn(&mut queue, "a", it, Duration::ZERO)), [false, true]);
    }

    #[test]
    fn many_dead_writers_delay_the_next_by_one_lease() {
        let mut queue = TurnQueue::new(1);
        (0..50).for_each(|number| _ = has_turn(&mut queue, "a", number, Duration::ZERO));
        assert!(!has_turn(&mut queue, "a", 50, LEASE / 2));
        assert!(has_turn(&mut queue, "a", 50, LEASE));
    }

    #[test]
    fn a_commit_replaces_only_the_sharing_writes_that_came_before_its_grant() {
        let (mut queue, a, b) = (TurnQueue::new(1), key("a"), key("b"));
        for (key, number, may_share) in
            [(&a, 1, true), (&a, 2, false), (&a, 3, true), (&b, 4, true)]
        {
            queue.enter(key, number, may_share, Moment(0));
        }
        let Some((1, TurnOutcome::Turn(grant))) = queue.outcomes(&a).next() else { panic!() };
        queue.enter(&a, 5, true, Moment(0));
        queue.leave(&a, 9, grant.map(|grant| Grant { queue: 2, ..grant }));
        assert_eq!(queue.outcomes(&a).count(), 1, "the grant is that of another queue");
        queue.leave(&a, 1, grant);
        let outcomes = Vec::from_iter(queue.outcomes(&a));
        assert_eq!(outcomes, [(2, TurnOutcome::Turn(None)), (3, TurnOutcome::Replaced)]);
        assert!(matches!(queue.outcomes(&b).next(), Some((4, TurnOutcome::Turn(Some(_))))));
    }
}
