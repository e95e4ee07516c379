//! What clients may see of a key that MinIO wrote. Each version, its tags and the choice of the current
//! version are registers: a read must return a value that no acknowledged write had replaced.

use std::collections::BTreeMap;

use basalt_engine::seam::Moment;

/// A version's value is its ETag, or one of these two placeholders.
pub(super) const ABSENT: &str = "absent";
pub(super) const MARKER: &str = "marker";
/// The initial value of a tags register, and of `Register::Current`, where it means that the newest
/// of MinIO's remaining versions is current.
const OLD: &str = "old";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Register {
    Current,
    Version(String),
    Tags(String),
}

#[derive(Debug)]
struct Write {
    value: String,
    start: Moment,
    /// When the write was acknowledged. With `None` it may take effect at any time.
    end: Option<Moment>,
}

#[derive(Debug, Default)]
pub(super) struct KeyModel {
    /// The names of MinIO's versions and their values, newest first.
    pub old: Vec<(String, String)>,
    registers: BTreeMap<Register, Vec<Write>>,
}

impl KeyModel {
    pub(super) fn new(old: Vec<(String, String)>) -> Self {
        let mut initial = BTreeMap::from([
            (Register::Current, OLD),
            (Register::Version("null".to_owned()), ABSENT),
        ]);
        for (name, value) in &old {
            initial.insert(Register::Version(name.clone()), value);
            initial.insert(Register::Tags(name.clone()), OLD);
        }
        let first = |value: &str| {
            vec![Write { value: value.to_owned(), start: Moment(0), end: Some(Moment(0)) }]
        };
        let registers =
            initial.into_iter().map(|(register, value)| (register, first(value))).collect();
        Self { old, registers }
    }

    pub(super) fn begin(&mut self, register: &Register, value: &str, start: Moment) -> usize {
        let writes = self.registers.entry(register.clone()).or_default();
        writes.push(Write { value: value.to_owned(), start, end: None });
        writes.len() - 1
    }

    pub(super) fn acknowledge(&mut self, register: &Register, write: usize, end: Moment) {
        self.registers.get_mut(register).expect("the write has begun")[write].end = Some(end);
    }

    /// The names of the versions whose creation was acknowledged before `start`, and `null`.
    pub(super) fn names(&self, start: Moment) -> Vec<String> {
        let known = self
            .registers
            .iter()
            .filter(|(_, writes)| writes[0].end.is_some_and(|end| end < start));
        known
            .filter_map(|(register, _)| match register {
                Register::Version(name) => Some(name.clone()),
                Register::Current | Register::Tags(_) => None,
            })
            .collect()
    }

    /// Whether a read that began at `start`, and has just ended, may return `value`.
    pub(super) fn allows(&self, register: &Register, value: &str, start: Moment) -> bool {
        let writes = &self.registers[register];
        let finished = writes.iter().filter(|write| write.end.is_some_and(|end| end < start));
        let newest = finished.map(|write| write.start).max().unwrap_or(Moment(0));
        let may_hold = |value: &str| {
            writes
                .iter()
                .any(|write| write.value == value && write.end.is_none_or(|end| end >= newest))
        };
        may_hold(value)
            || *register == Register::Current && may_hold(OLD) && self.old_allows(value, start)
    }

    fn old_allows(&self, current: &str, start: Moment) -> bool {
        for (name, value) in &self.old {
            let version = Register::Version(name.clone());
            let shown = if value == MARKER { ABSENT } else { value };
            if shown == current && self.allows(&version, value, start) {
                return true;
            } else if !self.allows(&version, ABSENT, start) {
                return false;
            }
        }
        current == ABSENT
    }
}
