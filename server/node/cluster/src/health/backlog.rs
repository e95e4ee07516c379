//! Decides whether a set has objects pending heal.
//!
//! Drives count every write in flight as unsettled, so their counts do not show this. A write in flight leaves the
//! unsettled keys within seconds, or is superseded. A version that stays there for [`IN_FLIGHT_MAX`] is pending heal.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::seam::Moment;
use basalt_engine::units::{Key, Keyspace, Slot};
use basalt_jobs::redundancy::Unsettled;
use basalt_sets::format::overflow;

/// Between two samples of the unsettled keys.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// A version that is unsettled for this long is no longer in flight.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(10);

pub(super) struct Backlog {
    exists: bool,
    sampled: Option<Moment>,
    history: History,
}

/// What the last sample showed.
enum History {
    /// There is none: the node has just started, or a drive was not voting.
    Unknown,
    /// For each unsettled version, from when on it counts as pending heal.
    Versions(BTreeMap<(Key, Slot), Moment>),
    /// More keys than a sample takes; they count as pending heal from this moment on.
    TooMany(Moment),
}

impl Backlog {
    /// What is unsettled when a node starts may have been so for long.
    pub(super) fn new() -> Self {
        Self { exists: true, sampled: None, history: History::Unknown }
    }

    pub(super) fn exists(&self) -> bool {
        self.exists
    }

    /// Takes in a look at the drives. Returns whether a sample is needed now.
    pub(super) fn see_drives(&mut self, all_vote: bool, has_unsettled: bool, now: Moment) -> bool {
        if !has_unsettled {
            (self.exists, self.history) = (false, History::Versions(BTreeMap::new()));
            return false;
        }
        if !all_vote {
            *self = Self::new();
            return false;
        }
        self.sampled.is_none_or(|sampled| now.since(sampled) >= SAMPLE_INTERVAL)
    }

    pub(super) fn see_sample(&mut self, sample: Unsettled, now: Moment) {
        self.sampled = Some(now);
        let later = now.plus(IN_FLIGHT_MAX);
        // Without a history of single versions, the verdict stands for those that are there now.
        let inherited = if self.exists { now } else { later };
        match sample {
            Unsettled::NoAnswer => {}
            Unsettled::TooMany => {
                let due = match self.history {
                    History::TooMany(due) => due,
                    History::Unknown | History::Versions(_) => inherited,
                };
                (self.exists, self.history) = (due <= now, History::TooMany(due));
            }
            Unsettled::Keys(keys) => {
                let due = |version: &(Key, Slot)| match &self.history {
                    History::Versions(known) => known.get(version).copied().unwrap_or(later),
                    History::Unknown | History::TooMany(_) => inherited,
                };
                let objects = keys.into_iter().filter(|(key, _)| {
                    key.space() != Keyspace::System || overflow::is_overflow(key)
                });
                let versions: BTreeMap<_, _> =
                    objects.map(|version| (version.clone(), due(&version))).collect();
                self.exists = versions.values().any(|due| *due <= now);
                self.history = History::Versions(versions);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::Incarnation;

    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment(0).plus(Duration::from_secs(seconds))
    }

    fn keys(versions: &[(&str, u32)]) -> Unsettled {
        let version = |(name, sequence): &(&str, u32)| {
            let key = Key::new(Keyspace::Objects, Incarnation(1), name.as_bytes());
            (key, Slot { generation: 1, sequence: *sequence })
        };
        Unsettled::Keys(versions.iter().map(version).collect())
    }

    /// The verdict after each sample, five seconds apart.
    fn verdicts<const N: usize>(mut backlog: Backlog, samples: [Unsettled; N]) -> [bool; N] {
        let mut seconds = 0;
        samples.map(|sample| {
            seconds += 5;
            assert!(backlog.see_drives(true, true, at(seconds)));
            backlog.see_sample(sample, at(seconds));
            assert!(!backlog.see_drives(true, true, at(seconds + 1)), "the next one is not due");
            backlog.exists()
        })
    }

    fn idle() -> Backlog {
        let mut backlog = Backlog::new();
        assert!(!backlog.see_drives(true, false, at(0)) && !backlog.exists());
        backlog
    }

    #[test]
    fn writes_in_flight_are_no_backlog() {
        let load = [1, 2, 3, 4].map(|n| keys(&[("hot", n), (&n.to_string(), 1)]));
        assert_eq!(verdicts(idle(), load), [false; 4]);
        let burst = [Unsettled::TooMany, keys(&[("a", 1)]), Unsettled::TooMany];
        assert_eq!(verdicts(idle(), burst), [false; 3]);
    }

    #[test]
    fn one_version_that_stays_among_writes_in_flight_is_a_backlog() {
        let stuck = |n| keys(&[("hot", n), ("stuck", 1)]);
        let samples = [stuck(1), stuck(2), stuck(3), Unsettled::NoAnswer, keys(&[("hot", 4)])];
        assert_eq!(verdicts(idle(), samples), [false, false, true, true, false]);
    }

    #[test]
    fn too_many_keys_are_a_backlog_until_the_last_is_healed() {
        use Unsettled::TooMany;
        let samples = [TooMany, TooMany, TooMany, keys(&[("a", 1)]), keys(&[("b", 1)])];
        assert_eq!(verdicts(idle(), samples), [false, false, true, true, false]);
    }

    #[test]
    fn a_set_is_not_healthy_between_the_return_of_a_drive_and_its_healing() {
        let mut backlog = idle();
        assert!(!backlog.see_drives(false, true, at(1)) && backlog.exists());
        let samples = [keys(&[("a", 1), ("b", 1)]), keys(&[("b", 1)]), keys(&[("new", 1)])];
        assert_eq!(verdicts(backlog, samples), [true, true, false]);
    }
}
