//! Logs the state of each erasure set: one line for each change that has lasted for two polls.

use std::rc::Rc;

use basalt_engine::subset::DriveSet;
use basalt_sets::set_name;

use super::state::{CopyVerdict, DriveState, SetState, State};
use crate::layout::DeploymentInventory;

pub(crate) struct Redundancy {
    places: Rc<DeploymentInventory>,
    /// By set: the message that was logged last, and that of the last poll.
    known: Vec<(String, String)>,
}

impl Redundancy {
    /// A set that is healthy from the start is not logged.
    pub(crate) fn new(places: Rc<DeploymentInventory>) -> Self {
        let known = places.drives.iter().map(|drives| (healthy(drives.len()), String::new()));
        Self { known: known.collect(), places }
    }

    /// To be called after each poll.
    pub(crate) fn see(&mut self, sets: &[SetState]) {
        for set in sets {
            if let Some(message) = self.change(set) {
                log(set, &message, &self.missing(set));
            }
        }
    }

    /// Whether the last poll saw no change of `set` that the next one has to confirm.
    pub(crate) fn has_logged(&self, set: &SetState) -> bool {
        let (logged, seen) = &self.known[usize::from(set.set.0)];
        logged == seen
    }

    /// The message to log now, if any.
    fn change(&mut self, set: &SetState) -> Option<String> {
        let (logged, seen) = &mut self.known[usize::from(set.set.0)];
        let message = message(set);
        let lasts = std::mem::replace(seen, message.clone()) == message;
        (lasts && std::mem::replace(logged, message.clone()) != message).then_some(message)
    }

    /// The drives that are not online, as operators name them.
    fn missing(&self, set: &SetState) -> String {
        let all = DriveSet::all(set.quorums.drives).iter();
        let missing = all.filter(|position| !set.drive_state(*position).is_online());
        let names = missing.map(|position| self.places.drive(set.set, position).name.as_str());
        names.collect::<Vec<_>>().join(" ")
    }
}

fn healthy(drives: usize) -> String {
    format!("erasure set is healthy: {drives} of {drives} drives online")
}

fn message(set: &SetState) -> String {
    let mut drives = format!("{} of {} drives online", set.online(), set.quorums.drives);
    for state in
        [DriveState::Healing, DriveState::PartlyDamaged, DriveState::Joining, DriveState::Damaged]
    {
        match set.with(state).len() {
            0 => {}
            count if state.is_online() => drives += &format!(", {count} of them {}", state.name()),
            count => drives += &format!(", {count} {}", state.name()),
        }
    }
    match set.state() {
        State::Healthy => healthy(set.quorums.drives),
        State::Degraded => match set.minio_advice() {
            Some(advice) => {
                format!("erasure set degraded: {drives}; reads and writes continue, but {advice}")
            }
            None if set.copy == CopyVerdict::Torn => format!(
                "erasure set degraded: {drives}, but they are a torn copy with objects that cannot be read"
            ),
            None if set.copy == CopyVerdict::OlderThanMove => format!(
                "erasure set degraded: {drives}, but they are a torn copy that lacks objects which moved to this set. Restore a real backup, or accept the loss with `basalt admin activate ALIAS`"
            ),
            None if set.copy == CopyVerdict::Unchecked => format!(
                "erasure set degraded: {drives}, and copied drives are being compared; reads and writes continue"
            ),
            None if set.with(DriveState::Voting).len() == set.quorums.drives => format!(
                "erasure set degraded: {drives}, objects are pending heal; reads and writes continue"
            ),
            None => format!("erasure set degraded: {drives}; reads and writes continue"),
        },
        State::ReadOnly => format!(
            "erasure set is read-only: write quorum lost ({drives}, {} needed)",
            set.write_quorum()
        ),
        State::Unavailable => format!(
            "erasure set is unavailable: read quorum lost ({drives}, {} up-to-date drives needed)",
            set.read_quorum()
        ),
    }
}

fn log(state: &SetState, message: &str, missing: &str) {
    let (set, drives) = (state.set.0, state.quorums.drives);
    let (answering, healing, short) = (state.online(), state.healing(), drives - state.voting());
    let to_read = state.read_quorum().saturating_sub(state.voting());
    let to_write = state.write_quorum().saturating_sub(answering).max(to_read);
    let missing = Some(missing).filter(|names| !names.is_empty());
    let message = format!("{}: {message}", set_name::of(state.set));
    match state.state() {
        State::Healthy => tracing::info!(set, drives, "{message}"),
        State::Degraded => {
            tracing::warn!(set, drives, answering, healing, short, missing, "{message}");
        }
        State::ReadOnly | State::Unavailable => tracing::error!(
            set,
            drives,
            answering,
            healing,
            short,
            to_read,
            to_write,
            missing,
            last_resort = (state.state() == State::Unavailable).then_some(crate::LAST_RESORT),
            "{message}. Bring the missing drives online; see docs/runbooks/read-only-set.md"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::testing::drawn;
    use crate::layout::testing::places;

    #[test]
    fn a_change_is_logged_once_when_it_lasts() {
        let mut redundancy = Redundancy::new(Rc::new(places(2)));
        let sets = ["vvvv", "vvv-", "vv--", "v---"].map(drawn);
        let looks = [0, 0, 1, 0, 2, 2, 2, 3, 2, 2, 1, 1, 0, 0, 0].into_iter().enumerate();
        let logged: Vec<(usize, usize)> =
            looks.filter(|(_, offline)| redundancy.change(&sets[*offline]).is_some()).collect();
        assert_eq!(logged, [(5, 2), (11, 1), (13, 0)]);
    }

    #[test]
    fn a_recovery_needs_a_second_poll_to_be_logged() {
        let mut redundancy = Redundancy::new(Rc::new(places(2)));
        let has_logged = ["vvvv", "vvv-", "vvv-", "vvvv", "vvvv"].map(drawn).map(|set| {
            redundancy.change(&set);
            redundancy.has_logged(&set)
        });
        assert_eq!(has_logged, [true, false, true, false, true]);
    }

    #[test]
    fn the_message_names_the_state_and_its_cause() {
        let mut pending = drawn("vvvv");
        pending.has_backlog = true;
        for (set, expected) in [
            (drawn("vvvv"), "is healthy: 4 of 4 drives online"),
            (drawn("vvv-"), "degraded: 3 of 4 drives online; reads and writes continue"),
            (drawn("vvhj"), "degraded: 3 of 4 drives online, 1 of them healing, 1 joining;"),
            (pending, "degraded: 4 of 4 drives online, objects are pending heal;"),
            (drawn("vv--"), "is read-only: write quorum lost (2 of 4 drives online, 3 needed)"),
            (drawn("vdd-"), "is unavailable: read quorum lost (1 of 4 drives online, 2 damaged, 2"),
        ] {
            let message = message(&set);
            assert!(message.starts_with(&format!("erasure set {expected}")), "{message}");
        }
    }

    #[test]
    fn drives_that_are_not_online_are_named() {
        let missing = Redundancy::new(Rc::new(places(2))).missing(&drawn("v-hd"));
        assert_eq!(missing, "http://n1:9000/s0/d1 http://n1:9000/s0/d3");
    }
}
