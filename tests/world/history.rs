//! The history of client operations on one register, and its linearizability check.
//!
//! A register is a key (its value an ETag, or absent) or a bucket (there, or not). Operations whose
//! outcome is unknown may take effect at any time after they began, once, or never. Reads that saw a
//! missing bucket saw every key in it absent.
//!
//! The check is exact: it explores every order that real time allows. Its search state is only the
//! register's value, and which pending operations took effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use basalt_engine::seam::Moment;

/// A value of a register: an interned ETag. `None` is absent.
pub type Value = Option<u16>;

/// What must hold of the register for an operation to take effect as reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    Anything,
    Is(Value),
    Present,
    /// The register is present, with any value other than this one.
    Differs(u16),
}

impl Need {
    fn holds(self, value: Value) -> bool {
        match self {
            Self::Anything => true,
            Self::Is(expected) => value == expected,
            Self::Present => value.is_some(),
            Self::Differs(other) => value.is_some_and(|value| value != other),
        }
    }
}

#[derive(Clone, Debug)]
struct Operation {
    start: Moment,
    /// When the operation returned. `None` if its outcome is unknown.
    end: Option<Moment>,
    need: Need,
    write: Option<Value>,
    client: String,
}

/// The history of one register.
#[derive(Clone, Default, Debug)]
pub struct Register {
    operations: Vec<Operation>,
}

/// The check gives up above this many search states, or this many concurrent operations.
const CONFIGURATIONS_MAX: usize = 200_000;
const OPEN_MAX: usize = 120;

/// How a check ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Checked {
    Explained,
    /// Too many operations were concurrent to explore every order.
    GaveUp,
    /// No order explains what this operation reported.
    Violation(String),
}

impl Register {
    pub fn read(&mut self, start: Moment, end: Moment, need: Need, client: String) {
        self.operations.push(Operation { start, end: Some(end), need, write: None, client });
    }

    pub fn write(
        &mut self,
        start: Moment,
        end: Option<Moment>,
        need: Need,
        value: Value,
        client: String,
    ) {
        self.operations.push(Operation { start, end, need, write: Some(value), client });
    }

    pub fn len(&self) -> usize {
        self.operations.len()
    }

    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// The history for a register that promises only acknowledged writes. While a write is pending, a
    /// read may miss it although an earlier read saw it. Reads that may have done so are left out,
    /// unless an acknowledged write had replaced their value.
    pub fn without_reads_that_miss_pending_writes(&self) -> Self {
        let writes = Vec::from_iter(self.operations.iter().filter(|one| one.write.is_some()));
        let first_acknowledged_after = |moment: Moment| {
            let later = writes.iter().filter(|later| later.start > moment);
            later.filter_map(|later| later.end).min()
        };
        let is_excused = |read: &Operation| {
            let is_open = |until: Option<Moment>| until.is_none_or(|until| read.start <= until);
            let begun = writes.iter().filter(|write| Some(write.start) <= read.end);
            let (same, other): (Vec<&Operation>, Vec<&Operation>) =
                begun.partition(|write| write.write.map(Need::Is) == Some(read.need));
            let pending_until =
                |write: &Operation| write.end.or_else(|| first_acknowledged_after(write.start));
            other.into_iter().any(|write| is_open(pending_until(write)))
                && same.iter().any(|write| is_open(write.end.and_then(first_acknowledged_after)))
        };
        let kept = self.operations.iter().filter(|one| one.write.is_some() || !is_excused(one));
        Self { operations: kept.cloned().collect() }
    }

    pub fn check(&self) -> Checked {
        // Starts sort before ends at the same moment, so that operations that touch count as
        // concurrent.
        let mut events: Vec<(Moment, bool, usize)> = Vec::new();
        for (index, operation) in self.operations.iter().enumerate() {
            events.push((operation.start, false, index));
            events.extend(operation.end.map(|end| (end, true, index)));
        }
        events.sort_unstable();
        let mut search = Search::default();
        search.ways.insert((None, 0));
        for (_, is_end, index) in events {
            if !is_end {
                if !search.begin(index) {
                    return Checked::GaveUp;
                }
                continue;
            }
            match search.end(&self.operations, index) {
                Some(true) => {}
                Some(false) => return Checked::Violation(self.tell(index)),
                None => return Checked::GaveUp,
            }
        }
        Checked::Explained
    }

    fn tell(&self, failed: usize) -> String {
        let mut order: Vec<usize> = (0..self.operations.len()).collect();
        order.sort_by_key(|index| self.operations[*index].start);
        let lines = order.into_iter().map(|index| {
            let mark = if index == failed { "=>" } else { "  " };
            format!("{mark} {}", self.operations[index])
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.end.map_or("?".to_owned(), |end| (end.0 / 1000).to_string());
        write!(f, "{:>12} .. {end:>12} us  needs {:?}", self.start.0 / 1000, self.need)?;
        if let Some(value) = self.write {
            write!(f, ", writes {value:?}")?;
        }
        write!(f, "  [{}]", self.client)
    }
}

/// All search states that are consistent with the history so far.
#[derive(Default)]
struct Search {
    /// The register's value, and one bit for each open operation that took effect.
    ways: BTreeSet<(Value, u128)>,
    open: BTreeMap<usize, usize>,
}

impl Search {
    fn begin(&mut self, index: usize) -> bool {
        let free = (0..OPEN_MAX).find(|slot| !self.open.contains_key(slot));
        free.is_some_and(|slot| self.open.insert(slot, index).is_none())
    }

    /// Ends an operation, keeping the states in which it took effect. Returns whether any remain,
    /// or `None` if there are too many.
    fn end(&mut self, operations: &[Operation], index: usize) -> Option<bool> {
        let (&slot, _) = self.open.iter().find(|(_, open)| **open == index).expect("it began");
        let mut seen = std::mem::take(&mut self.ways);
        let mut frontier: Vec<(Value, u128)> = seen.iter().copied().collect();
        while let Some((value, done)) = frontier.pop() {
            if done & 1 << slot != 0 {
                self.ways.insert((value, done & !(1 << slot)));
                continue;
            }
            let mut tried = Vec::new();
            for (&other, &open) in &self.open {
                if done & 1 << other != 0 || !operations[open].need.holds(value) {
                    continue;
                }
                let next = (operations[open].write.unwrap_or(value), done | 1 << other);
                // An operation of unknown outcome need never take effect. It is of use only if it
                // changes the value, and equal ones are interchangeable.
                let Operation { end, need, write, .. } = operations[open];
                if end.is_none() {
                    if next.0 == value || tried.contains(&(need, write)) {
                        continue;
                    }
                    tried.push((need, write));
                }
                if seen.insert(next) {
                    frontier.push(next);
                }
            }
            if seen.len() > CONFIGURATIONS_MAX {
                return None;
            }
        }
        self.open.remove(&slot);
        Some(!self.ways.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(moment: u64) -> Moment {
        Moment(moment)
    }
    fn name() -> String {
        "client".to_owned()
    }

    #[test]
    fn a_lost_write_is_noticed() {
        let mut register = Register::default();
        register.write(at(1), Some(at(2)), Need::Anything, Some(1), name());
        register.read(at(3), at(4), Need::Is(None), name());
        assert!(matches!(register.check(), Checked::Violation(_)));
    }

    #[test]
    fn an_unknown_write_may_happen_late_but_only_once() {
        let mut register = Register::default();
        register.write(at(1), None, Need::Anything, Some(1), name());
        register.read(at(3), at(4), Need::Is(None), name());
        register.read(at(5), at(6), Need::Is(Some(1)), name());
        assert_eq!(register.check(), Checked::Explained);
        register.write(at(7), Some(at(8)), Need::Anything, Some(2), name());
        register.read(at(9), at(10), Need::Is(Some(1)), name());
        assert!(matches!(register.check(), Checked::Violation(_)));
    }

    #[test]
    fn a_pending_write_may_be_seen_and_missed_until_a_later_one_is_acknowledged() {
        let mut register = Register::default();
        register.write(at(1), Some(at(2)), Need::Anything, Some(1), name());
        register.write(at(3), None, Need::Anything, Some(0), name());
        for (start, value) in [(4, 0), (6, 1), (8, 0)] {
            register.read(at(start), at(start + 1), Need::Is(Some(value)), name());
        }
        assert!(matches!(register.check(), Checked::Violation(_)));
        assert_eq!(register.without_reads_that_miss_pending_writes().check(), Checked::Explained);
        register.write(at(10), Some(at(11)), Need::Anything, Some(1), name());
        register.read(at(12), at(13), Need::Is(Some(0)), name());
        let checked = register.without_reads_that_miss_pending_writes().check();
        assert!(matches!(checked, Checked::Violation(_)));
    }

    #[test]
    fn a_pending_write_does_not_excuse_a_value_that_was_replaced() {
        let mut register = Register::default();
        register.write(at(1), Some(at(2)), Need::Anything, Some(1), name());
        register.write(at(3), Some(at(4)), Need::Anything, Some(0), name());
        register.write(at(5), None, Need::Anything, Some(0), name());
        register.read(at(6), at(7), Need::Is(Some(1)), name());
        let checked = register.without_reads_that_miss_pending_writes().check();
        assert!(matches!(checked, Checked::Violation(_)));
    }

    #[test]
    fn two_conditional_writes_on_one_base_are_noticed() {
        let mut register = Register::default();
        register.write(at(1), Some(at(9)), Need::Is(None), Some(1), name());
        register.write(at(2), Some(at(8)), Need::Is(None), Some(2), name());
        assert!(matches!(register.check(), Checked::Violation(_)));
    }

    #[test]
    fn many_equal_unknown_writes_are_followed_and_counted() {
        let mut register = Register::default();
        (0..30).for_each(|_| register.write(at(0), None, Need::Anything, None, name()));
        for start in (1..=31).map(|round| 4 * round) {
            assert_eq!(register.check(), Checked::Explained);
            register.write(at(start), Some(at(start + 1)), Need::Anything, Some(1), name());
            register.read(at(start + 2), at(start + 3), Need::Is(None), name());
        }
        assert!(matches!(register.check(), Checked::Violation(_)));
    }
}
