//! Queues the writers of contended keys, so that they propose one at a time.
//!
//! Turns are advisory and kept only in memory. Consensus stays safe if two writers have the turn,
//! or if a writer takes none.

use std::cell::RefCell;
use std::time::Duration;

use futures_channel::oneshot;

use crate::request::Reply;
use crate::seam::{Clock, Moment};
use crate::units::Key;

/// The drive replies `Queued` after this time, and the writer renews its lease by asking again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// A ticket expires this long after its last request, so those of a dead node expire together.
const LEASE: Duration = Duration::from_millis(700);
/// Further writers get the turn at once, and race.
const TICKETS_MAX: usize = 1024;

/// The tickets of all keys, in order of arrival. A key's first ticket has the turn.
#[derive(Default)]
pub(super) struct Turns(RefCell<Vec<Ticket>>);

struct Ticket {
    key: Key,
    number: u64,
    asked_at: Moment,
    grant: Option<oneshot::Sender<()>>,
}

impl Turns {
    pub(super) async fn take(&self, clock: &impl Clock, key: Key, number: u64) -> Reply {
        let Some(granted) = self.enqueue(key, number, clock.now()) else { return Reply::Done };
        match clock.timeout(ASK_AGAIN_AFTER, granted).await {
            Some(Ok(())) => Reply::Done,
            _ => Reply::Queued,
        }
    }

    pub(super) fn end(&self, key: &Key, number: u64) {
        let mut tickets = self.0.borrow_mut();
        tickets.retain(|ticket| ticket.number != number);
        grant_first(&mut tickets, key);
    }

    /// Returns `None` if the queue is full.
    fn enqueue(&self, key: Key, number: u64, now: Moment) -> Option<oneshot::Receiver<()>> {
        let mut tickets = self.0.borrow_mut();
        tickets.retain(|ticket| now.since(ticket.asked_at) < LEASE);
        let (grant, granted) = oneshot::channel();
        let ticket = Ticket { key: key.clone(), number, asked_at: now, grant: Some(grant) };
        match tickets.iter().position(|known| known.number == number) {
            Some(place) => tickets[place] = ticket,
            None if tickets.len() < TICKETS_MAX => tickets.push(ticket),
            None => return None,
        }
        grant_first(&mut tickets, &key);
        Some(granted)
    }
}

fn grant_first(tickets: &mut [Ticket], key: &Key) {
    let first = tickets.iter_mut().find(|ticket| ticket.key == *key);
    if let Some(grant) = first.and_then(|ticket| ticket.grant.take()) {
        // A writer between two requests gets the turn with its next one.
        let _ = grant.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{Incarnation, Keyspace};

    fn key(name: &str) -> Key {
        Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes())
    }

    fn has_turn(turns: &Turns, name: &str, number: u64, after: Duration) -> bool {
        let granted = turns.enqueue(key(name), number, Moment(0).plus(after));
        granted.is_none_or(|mut granted| granted.try_recv() == Ok(Some(())))
    }

    #[test]
    fn the_writers_of_each_key_get_their_turns_in_order() {
        let turns = Turns::default();
        let ask = |(name, number)| has_turn(&turns, name, number, Duration::ZERO);
        assert_eq!([("a", 1), ("a", 2), ("a", 3), ("b", 4)].map(ask), [true, false, false, true]);
        turns.end(&key("a"), 1);
        assert_eq!([("a", 3), ("a", 2)].map(ask), [false, true]);
    }

    #[test]
    fn many_dead_writers_delay_the_next_by_one_lease() {
        let turns = Turns::default();
        (0..50).for_each(|number| _ = has_turn(&turns, "a", number, Duration::ZERO));
        assert!(!has_turn(&turns, "a", 50, LEASE / 2));
        assert!(has_turn(&turns, "a", 50, LEASE));
    }
}
