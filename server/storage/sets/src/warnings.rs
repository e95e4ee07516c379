//! The conditions that a node reports beside the state of its erasure sets. In each, the node still
//! serves, but an operator may have to act.
//!
//! The health endpoints, the metrics, `admin info` and the console all show this one list. The code
//! that raises a warning also logs it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Further subjects of a kind are only logged, which bounds the memory.
const SUBJECTS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Warning {
    /// A clock disagrees with the others, or has stepped.
    Clock,
    /// The server runs on a backup, and changes nothing outside itself.
    Copy,
    /// Data was due to be deleted, but nothing proves that it is unneeded.
    KeptData,
    /// A node is full, slow or partly connected.
    Impaired,
    /// A TLS certificate is about to expire.
    Certificate,
}

impl Warning {
    pub const ALL: [Self; 5] =
        [Self::Clock, Self::Copy, Self::KeptData, Self::Impaired, Self::Certificate];

    /// The name in metric labels and in the admin API.
    pub fn name(self) -> &'static str {
        &self.header()["x-basalt-".len()..]
    }

    /// The header of the health endpoints.
    pub fn header(self) -> &'static str {
        match self {
            Self::Clock => "x-basalt-clock",
            Self::Copy => "x-basalt-copy",
            Self::KeptData => "x-basalt-kept-data",
            Self::Impaired => "x-basalt-impaired",
            Self::Certificate => "x-basalt-certificate",
        }
    }
}

/// The text of each warning by its subject, such as a node or a drive.
type BySubject = BTreeMap<String, String>;

/// The cores of a node share it through clones.
#[derive(Clone, Default, Debug)]
pub struct Warnings(Arc<Mutex<State>>);

#[derive(Default, Debug)]
struct State {
    raised: BTreeMap<Warning, BySubject>,
    dismissed: BTreeSet<Warning>,
}

impl Warnings {
    /// Returns whether `subject` had no such warning, in which case the caller logs it. Health is
    /// public, so `text` names no bucket or key. It says what happened and what to do.
    pub fn raise(&self, kind: Warning, subject: &str, text: String) -> bool {
        let mut all = self.lock();
        if all.dismissed.contains(&kind) {
            return false;
        }
        let raised = all.raised.entry(kind).or_default();
        let is_new = !raised.contains_key(subject);
        if !is_new || raised.len() < SUBJECTS_MAX {
            raised.insert(subject.to_owned(), text);
        }
        is_new
    }

    /// Returns whether `subject` had such a warning.
    pub fn clear(&self, kind: Warning, subject: &str) -> bool {
        self.lock().raised.get_mut(&kind).is_some_and(|raised| raised.remove(subject).is_some())
    }

    /// Clears a kind, and ignores it until [`Self::readmit`]. Returns whether it was raised.
    pub fn dismiss(&self, kind: Warning) -> bool {
        let mut all = self.lock();
        all.dismissed.insert(kind);
        all.raised.remove(&kind).is_some_and(|raised| !raised.is_empty())
    }

    pub fn readmit(&self, kind: Warning) {
        self.lock().dismissed.remove(&kind);
    }

    pub fn is_dismissed(&self, kind: Warning) -> bool {
        self.lock().dismissed.contains(&kind)
    }

    pub fn count(&self, kind: Warning) -> usize {
        self.lock().raised.get(&kind).map_or(0, BySubject::len)
    }

    /// The first different texts of a kind, as one line.
    pub fn summary(&self, kind: Warning) -> Option<String> {
        const SHOWN: usize = 3;
        let all = self.lock();
        let mut texts = Vec::from_iter(all.raised.get(&kind)?.values().map(String::as_str));
        texts.sort_unstable();
        texts.dedup();
        let shown = texts[..texts.len().min(SHOWN)].join(" ");
        match texts.len() {
            0 => None,
            1..=SHOWN => Some(shown),
            count => Some(format!("{shown} The log names {} more.", count - SHOWN)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dismissed_warning_is_not_raised_again() {
        let warnings = Warnings::default();
        warnings.raise(Warning::Copy, "", "First.".into());
        assert!(warnings.dismiss(Warning::Copy));
        assert!(!warnings.raise(Warning::Copy, "", "Second.".into()));
        assert!(!warnings.dismiss(Warning::Copy) && warnings.is_dismissed(Warning::Copy));
    }

    #[test]
    fn a_warning_is_new_once_and_lasts_until_it_is_cleared() {
        let warnings = Warnings::default();
        assert!(warnings.raise(Warning::Clock, "node1", "First.".into()));
        assert!(!warnings.clone().raise(Warning::Clock, "node1", "Second.".into()));
        assert_eq!(warnings.summary(Warning::Clock).as_deref(), Some("Second."));
        assert_eq!(warnings.summary(Warning::Copy), None);
        assert!(
            warnings.clear(Warning::Clock, "node1") && !warnings.clear(Warning::Clock, "node1")
        );
        assert_eq!(warnings.summary(Warning::Clock), None);
    }

    #[test]
    fn a_summary_stays_short() {
        let warnings = Warnings::default();
        for number in 0..2 * SUBJECTS_MAX {
            warnings.raise(Warning::KeptData, &number.to_string(), format!("{}.", number % 5));
        }
        assert_eq!(warnings.count(Warning::KeptData), SUBJECTS_MAX);
        let summary = warnings.summary(Warning::KeptData);
        assert_eq!(summary.as_deref(), Some("0. 1. 2. The log names 2 more."));
    }
}
