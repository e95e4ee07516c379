//! Tracks each key's acknowledged writes and writes of unknown outcome, which determine the valid
//! responses.
//!
//! Each key has one writer, so its writes have an order. Invariants checked:
//! - A response shows the last acknowledged write that ended before the request began, or a later
//!   write. Older bytes or "not found" in its place are a **lost** write.
//! - A write of unknown outcome may or may not be visible, but once it was seen it stays.
//! - Bytes that no such write wrote are **wrong**.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use anyhow::{Result, ensure};

use super::content::Version;
use super::lock;

/// How many violations are printed. All are counted.
const PRINTED: u64 = 20;

/// The state in which a write leaves its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Bytes(u64),
    Absent,
}

/// How a write ended, as its client sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Acknowledged,
    /// It certainly had no effect.
    Refused,
    /// The response was an error. The write may have taken effect, but not after a later one.
    Failed,
    /// No response. While its node is alive, the write may take effect even after later ones.
    Unanswered,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    InFlight,
    /// It takes effect before the next write, or never.
    Ordered,
    /// Its node is alive, and may still apply it after later writes.
    Unanswered,
    /// Its node died after a later write was acknowledged. Drives that it reached may still settle it.
    Orphaned,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    number: u64,
    effect: Effect,
    state: State,
    /// The node that the request was sent to.
    node: usize,
}

impl Write {
    /// Whether a read that began at `floor` may show it.
    fn is_visible(&self, floor: u64) -> bool {
        self.number >= floor || matches!(self.state, State::Unanswered | State::Orphaned)
    }
}

/// Writes below `floor` are certainly overwritten, unless they are unanswered or orphaned.
#[derive(Debug)]
struct History {
    floor: u64,
    /// The last acknowledged write. The floor is higher once a read has seen a later one.
    acknowledged: u64,
    next: u64,
    readers: u32,
    writes: Vec<Write>,
}

impl History {
    fn new() -> Self {
        let absent = Write { number: 0, effect: Effect::Absent, state: State::Ordered, node: 0 };
        Self { floor: 0, acknowledged: 0, next: 1, readers: 0, writes: vec![absent] }
    }

    fn prune(&mut self) {
        if self.readers == 0 {
            self.writes.retain(|write| write.is_visible(self.floor));
        }
    }

    fn candidates(&self, floor: u64) -> Vec<(u64, Effect)> {
        let visible = self.writes.iter().filter(|write| write.is_visible(floor));
        visible.map(|write| (write.number, write.effect)).collect()
    }
}

/// Totals of a register's writes, reads and violations.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) acknowledged: AtomicU64,
    pub(crate) unknown: AtomicU64,
    pub(crate) verified: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) wrong: AtomicU64,
    first_violation: OnceLock<String>,
}

impl Tally {
    /// Reports a violation that has been counted as lost or wrong.
    pub(super) fn report(&self, violation: String) {
        if total(&self.lost) + total(&self.wrong) <= PRINTED || self.first_violation.get().is_none()
        {
            println!("  ! {violation}");
        }
        self.first_violation.get_or_init(|| violation);
    }

    pub(crate) fn ensure_correct(&self) -> Result<()> {
        let first = self.first_violation.get().map_or("", String::as_str);
        ensure!(total(&self.lost) + total(&self.wrong) == 0, "{self}; the first: {first}");
        Ok(())
    }

    /// Prints the totals. Fails if there was a violation, or no acknowledged write.
    pub(crate) fn summarise(&self) -> Result<String> {
        println!("{self}");
        ensure!(total(&self.acknowledged) > 0, "no write was acknowledged");
        self.ensure_correct().map(|()| String::new())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, unknown, verified, lost, wrong, .. } = self;
        write!(out, "acknowledged {acknowledged:?}, unknown {unknown:?}, verified {verified:?}, ")?;
        write!(out, "lost = {lost:?}, wrong = {wrong:?}")
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn total(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

#[derive(Debug)]
pub(crate) struct Register {
    seed: u64,
    /// The start of every name, for registers that share a bucket.
    pub(super) prefix: String,
    keys: Vec<Mutex<History>>,
    pub(crate) tally: Tally,
}

/// A read in progress: the key's floor when it began.
#[derive(Debug)]
pub(crate) struct PendingRead {
    key: usize,
    floor: u64,
}

/// What a response showed of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Seen<'a> {
    Bytes(&'a [u8]),
    /// From a listing or a HEAD.
    Length(u64),
    Absent,
    Unlisted,
}

impl Register {
    pub(crate) fn new(seed: u64, keys: usize) -> Self {
        let keys = (0..keys).map(|_| Mutex::new(History::new())).collect();
        Self { seed, prefix: String::new(), keys, tally: Tally::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds absent keys until `key` exists.
    pub(super) fn extend_to(&mut self, key: usize) {
        self.keys.resize_with(self.len().max(key + 1), || Mutex::new(History::new()));
    }

    /// The names are spread over seven folders.
    pub(crate) fn name(&self, key: usize) -> String {
        format!("{}folder-{:02}/key-{key:05}", self.prefix, key % 7)
    }

    /// The key of a name, if it is one of this register's.
    pub(crate) fn key_of(&self, name: &str) -> Option<usize> {
        let key = name.rsplit_once('-')?.1.parse().ok()?;
        (key < self.len() && self.name(key) == name).then_some(key)
    }

    /// Records a write that is about to be sent to `node`, and returns the version that it writes.
    pub(crate) fn begin_write(&self, key: usize, effect: Effect, node: usize) -> Version {
        let mut history = lock(&self.keys[key]);
        let number = history.next;
        history.next += 1;
        history.writes.push(Write { number, effect, state: State::InFlight, node });
        Version { key, number }
    }

    pub(crate) fn bytes(&self, version: Version, length: u64) -> Vec<u8> {
        version.bytes(self.seed, length)
    }

    pub(crate) fn end_write(&self, version: Version, outcome: Outcome) {
        let mut history = lock(&self.keys[version.key]);
        let write = history.writes.iter_mut().find(|write| write.number == version.number);
        write.expect("a write in flight is never pruned").state =
            if outcome == Outcome::Unanswered { State::Unanswered } else { State::Ordered };
        match outcome {
            Outcome::Refused => history.writes.retain(|write| write.number != version.number),
            Outcome::Acknowledged => {
                count(&self.tally.acknowledged);
                history.floor = history.floor.max(version.number);
                history.acknowledged = version.number;
            }
            Outcome::Failed | Outcome::Unanswered => count(&self.tally.unknown),
        }
        history.prune();
    }

    /// The only server has died, so no earlier request can take effect late.
    pub(crate) fn server_died(&self) {
        self.update_states(|_, _| State::Ordered);
    }

    /// One of several nodes has died. Its unanswered writes become ordered, except those that a later
    /// write has overtaken, which may take effect until [`Self::all_settled`].
    pub(crate) fn node_died(&self, node: usize) {
        self.update_states(|write, floor| match write.state {
            State::Unanswered if write.node == node && write.number >= floor => State::Ordered,
            State::Unanswered if write.node == node => State::Orphaned,
            state => state,
        });
    }

    /// Every drive has reported that it has no unsettled records.
    pub(crate) fn all_settled(&self) {
        self.update_states(|write, _| match write.state {
            State::Orphaned => State::Ordered,
            state => state,
        });
    }

    /// `next` gets each write and the floor of its key.
    fn update_states(&self, next: impl Fn(&Write, u64) -> State) {
        for mut history in self.keys.iter().map(lock) {
            let floor = history.floor;
            history.writes.iter_mut().for_each(|write| write.state = next(write, floor));
            history.prune();
        }
    }

    pub(crate) fn begin_read(&self, key: usize) -> PendingRead {
        let mut history = lock(&self.keys[key]);
        history.readers += 1;
        PendingRead { key, floor: history.floor }
    }

    /// Checks a read's result, and counts and reports lost or wrong data.
    pub(crate) fn end_read(&self, read: PendingRead, seen: Seen<'_>) -> Result<(), String> {
        let candidates = self.finish_read(&read);
        count(&self.tally.verified);
        let key = read.key;
        let shows = |number: u64, effect: Effect| match (effect, seen) {
            (Effect::Absent, Seen::Absent | Seen::Unlisted) => true,
            (Effect::Bytes(length), Seen::Length(seen)) => length == seen,
            (Effect::Bytes(length), Seen::Bytes(body)) => {
                length == body.len() as u64
                    && Version { key, number }.bytes(self.seed, length) == body
            }
            _ => false,
        };
        // If several writes match, the read proves only that the oldest took effect.
        let found = candidates.iter().find(|(number, effect)| shows(*number, *effect));
        let (number, _) = found.ok_or_else(|| self.classify(&read, seen, &candidates))?;
        let mut history = lock(&self.keys[key]);
        history.floor = history.floor.max(*number);
        history.prune();
        Ok(())
    }

    /// Ends a read, even a failed one, and returns the writes that it may show.
    pub(super) fn finish_read(&self, read: &PendingRead) -> Vec<(u64, Effect)> {
        let mut history = lock(&self.keys[read.key]);
        let candidates = history.candidates(read.floor);
        history.readers -= 1;
        history.prune();
        candidates
    }

    fn classify(&self, read: &PendingRead, seen: Seen<'_>, candidates: &[(u64, Effect)]) -> String {
        let key = read.key;
        let name = self.name(key);
        let (kind, shown) = match seen {
            Seen::Absent => (&self.tally.lost, "not found".to_owned()),
            Seen::Unlisted => (&self.tally.lost, "not listed".to_owned()),
            Seen::Length(length) => (&self.tally.wrong, format!("shown with {length} bytes")),
            Seen::Bytes(body) => match Version::claimed_by(body) {
                Some(version) if version.key == key && version.number < read.floor => {
                    (&self.tally.lost, format!("the older version {}", version.number))
                }
                claimed => {
                    (&self.tally.wrong, format!("{} bytes that claim {claimed:?}", body.len()))
                }
            },
        };
        count(kind);
        let acknowledged = lock(&self.keys[key]).acknowledged;
        let why = if read.floor > acknowledged { "was seen" } else { "was acknowledged" };
        format!("{name}: {shown}, though {} {why}; allowed are {candidates:?}", read.floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(register: &Register, effect: Effect, outcome: Outcome) -> Vec<u8> {
        let version = register.begin_write(0, effect, 1);
        register.end_write(version, outcome);
        match effect {
            Effect::Bytes(length) => register.bytes(version, length),
            Effect::Absent => Vec::new(),
        }
    }

    fn read(register: &Register, seen: Seen<'_>) -> Result<(), String> {
        register.end_read(register.begin_read(0), seen)
    }

    fn counts(register: &Register) -> (u64, u64) {
        (total(&register.tally.lost), total(&register.tally.wrong))
    }

    #[test]
    fn a_read_must_return_the_last_acknowledged_write() {
        let register = Register::new(1, 1);
        read(&register, Seen::Absent).expect("nothing written yet");
        let one = write(&register, Effect::Bytes(50), Outcome::Acknowledged);
        read(&register, Seen::Bytes(&one)).expect("the only version");
        assert!(read(&register, Seen::Absent).is_err());
        let two = write(&register, Effect::Bytes(50), Outcome::Acknowledged);
        assert!(read(&register, Seen::Bytes(&one)).is_err());
        assert_eq!(counts(&register), (2, 0));
        let mut torn = two.clone();
        torn[40] ^= 1;
        assert!(read(&register, Seen::Bytes(&torn)).is_err());
        assert!(read(&register, Seen::Bytes(&two[..49])).is_err());
        assert_eq!(counts(&register), (2, 2));
        write(&register, Effect::Absent, Outcome::Acknowledged);
        assert!(read(&register, Seen::Bytes(&two)).is_err());
        read(&register, Seen::Absent).expect("deleted");
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_appear_and_must_then_stay() {
        let register = Register::new(1, 1);
        let one = write(&register, Effect::Bytes(50), Outcome::Acknowledged);
        let two = write(&register, Effect::Bytes(60), Outcome::Failed);
        read(&register, Seen::Bytes(&one)).expect("not yet, or never");
        read(&register, Seen::Bytes(&two)).expect("it happened");
        assert!(read(&register, Seen::Bytes(&one)).is_err(), "it went back");
        let three = write(&register, Effect::Bytes(70), Outcome::Refused);
        assert!(read(&register, Seen::Bytes(&three)).is_err(), "it was refused");
    }

    #[test]
    fn an_unanswered_write_may_take_effect_late_until_its_server_dies() {
        let register = Register::new(1, 1);
        let one = write(&register, Effect::Bytes(50), Outcome::Unanswered);
        let two = write(&register, Effect::Bytes(60), Outcome::Acknowledged);
        read(&register, Seen::Bytes(&one)).expect("it may come late");
        read(&register, Seen::Bytes(&two)).expect("or not");
        register.server_died();
        assert!(read(&register, Seen::Bytes(&one)).is_err());
        read(&register, Seen::Bytes(&two)).expect("the last acknowledged");
    }

    #[test]
    fn a_dead_nodes_unanswered_write_may_take_effect_late_until_all_keys_are_settled() {
        let register = Register::new(1, 1);
        let one = write(&register, Effect::Bytes(50), Outcome::Unanswered);
        let two = write(&register, Effect::Bytes(60), Outcome::Acknowledged);
        let three = write(&register, Effect::Bytes(70), Outcome::Unanswered);
        register.node_died(0);
        register.all_settled();
        read(&register, Seen::Bytes(&one)).expect("another node died");
        register.node_died(1);
        read(&register, Seen::Bytes(&one)).expect("drives may settle it late");
        read(&register, Seen::Bytes(&two)).expect("or not");
        register.all_settled();
        assert!(read(&register, Seen::Bytes(&one)).is_err());
        read(&register, Seen::Bytes(&three)).expect("no write followed it");
        assert!(read(&register, Seen::Bytes(&two)).is_err(), "it went back");
    }

    #[test]
    fn a_read_may_return_any_version_that_was_current_while_it_ran() {
        let register = Register::new(1, 1);
        let one = write(&register, Effect::Bytes(50), Outcome::Acknowledged);
        let (early, late) = (register.begin_read(0), register.begin_read(0));
        let two = write(&register, Effect::Bytes(50), Outcome::Acknowledged);
        write(&register, Effect::Absent, Outcome::Acknowledged);
        register.end_read(early, Seen::Bytes(&one)).expect("current when the read began");
        register.end_read(late, Seen::Bytes(&two)).expect("current for a while");
        assert!(read(&register, Seen::Bytes(&two)).is_err());
    }
}
