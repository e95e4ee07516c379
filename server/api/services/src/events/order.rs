//! The decisions that keep each key's events in order. A key is the hash of an object's name.

use std::collections::{BTreeMap, BTreeSet};

use basalt_notify::attempt::Outcome;

/// What happens to a queued event after an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Disposal {
    Remove,
    /// It keeps its place in the queue.
    Keep,
    /// It is set aside, and the later events of its key follow it.
    Hold,
    /// It is set aside alone, because the target may never accept it.
    Reject,
}

/// Decides on events in queue order. The events of `held` keys were not sent. An event that the target
/// accepted after an earlier one of its key had failed is sent again, so that the last one arrives last.
pub(super) fn dispose(keys: &[u64], outcomes: &[Outcome], held: &BTreeSet<u64>) -> Vec<Disposal> {
    let mut stopped = BTreeMap::new();
    let decide = |(key, outcome): (&u64, &Outcome)| {
        let disposal = match outcome {
            _ if held.contains(key) => Disposal::Hold,
            _ if stopped.contains_key(key) => stopped[key],
            Outcome::Accepted => Disposal::Remove,
            Outcome::Pending => Disposal::Keep,
            Outcome::Failed(_) => Disposal::Hold,
            Outcome::Rejected(_) => Disposal::Reject,
        };
        if matches!(disposal, Disposal::Keep | Disposal::Hold) {
            stopped.insert(*key, disposal);
        }
        disposal
    };
    keys.iter().zip(outcomes).map(decide).collect()
}

/// Groups batches, given by the keys of the events that leave them, into steps that must be durable one after
/// another. A key's last event leaves after its others, so the events that a crash repeats end with it.
pub(super) fn removal_steps(batches: &[Vec<u64>]) -> Vec<Vec<usize>> {
    let mut last_batch = BTreeMap::new();
    for (index, keys) in batches.iter().enumerate() {
        last_batch.extend(keys.iter().map(|key| (key, index)));
    }
    let (mut steps, mut steps_of_key) = (Vec::<Vec<usize>>::new(), BTreeMap::<u64, usize>::new());
    for (index, keys) in batches.iter().enumerate() {
        let ending = keys.iter().filter(|key| last_batch[key] == index);
        let step = ending.filter_map(|key| steps_of_key.get(key)).max().copied().unwrap_or(0);
        for key in keys {
            let count = steps_of_key.entry(*key).or_default();
            *count = (step + 1).max(*count);
        }
        steps.resize(steps.len().max(step + 1), Vec::new());
        steps[step].push(index);
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::Disposal::{Hold, Keep, Reject, Remove};
    use super::*;

    #[test]
    fn only_a_rejected_event_lets_later_events_of_its_key_pass() {
        let (failed, rejected) = (Outcome::Failed(String::new()), Outcome::Rejected(String::new()));
        for (first, expected) in [
            (Outcome::Accepted, [Remove, Remove, Remove, Hold]),
            (Outcome::Pending, [Keep, Remove, Keep, Hold]),
            (failed, [Hold, Remove, Hold, Hold]),
            (rejected, [Reject, Remove, Remove, Hold]),
        ] {
            let outcomes = [first, Outcome::Accepted, Outcome::Accepted, Outcome::Pending];
            assert_eq!(dispose(&[1, 2, 1, 3], &outcomes, &BTreeSet::from([3])), expected);
        }
    }

    #[test]
    fn the_last_event_of_a_key_is_removed_last() {
        assert_eq!(removal_steps(&[vec![1], vec![2], vec![3, 3]]), [[0, 1, 2]]);
        assert_eq!(removal_steps(&[vec![1], vec![1], vec![1]]), [vec![0, 1], vec![2]]);
        assert_eq!(
            removal_steps(&[vec![1], vec![1, 2], vec![2], vec![4]]),
            [vec![0, 3], vec![1], vec![2]]
        );
    }
}
