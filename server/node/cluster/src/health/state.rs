//! The one definition of the state of a drive and of an erasure set. Health endpoints, metrics, alerts, the admin API,
//! the console, systemd's status and the log all derive from it. Nothing here waits or asks a drive.

use basalt_engine::request::{DriveStatus, Member, SetMap};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::quorum::Quorums;

use super::progress::SetProgress;
use super::{Capacity, MinioRedundancy};

/// What an erasure set can do, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    /// Every drive votes, and no object is pending heal or lacks one of MinIO's files.
    Healthy,
    /// Reads and writes work, with less than full redundancy.
    Degraded,
    /// Every object can be read; there is no write quorum.
    ReadOnly,
    /// There is no read quorum: some or all objects cannot be read.
    Unavailable,
}

impl State {
    pub const ALL: [Self; 4] = [Self::Healthy, Self::Degraded, Self::ReadOnly, Self::Unavailable];

    /// The state of the cluster: that of its worst set. Before the first poll no set is known to work.
    pub fn of_all(sets: &[SetState]) -> Self {
        sets.iter().map(SetState::state).max().unwrap_or(Self::Unavailable)
    }

    pub(crate) fn can_read(self) -> bool {
        self <= Self::ReadOnly
    }

    pub fn can_write(self) -> bool {
        self <= Self::Degraded
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::ReadOnly => "read-only",
            Self::Unavailable => "unavailable",
        }
    }
}

/// What a drive contributes to its set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DriveState {
    /// It counts towards the read quorum and the write quorum.
    Voting,
    /// It votes, but fails the requests that need an unreadable page of its index, or it is a torn copy.
    PartlyDamaged,
    /// It stores new writes and is being healed. It counts towards the write quorum only.
    Healing,
    /// It reports its status but serves no requests: its set has not admitted it yet.
    Joining,
    /// It cannot read its manifest or journal, and counts towards no quorum; unless it is
    /// the only drive of its set, and still answers reads.
    Damaged,
    Offline,
}

impl DriveState {
    pub fn is_online(self) -> bool {
        matches!(self, Self::Voting | Self::PartlyDamaged | Self::Healing)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Voting => "online",
            Self::Healing => "healing",
            Self::Joining => "joining",
            Self::Damaged | Self::PartlyDamaged => "damaged",
            Self::Offline => "offline",
        }
    }
}

/// What is known of a set whose drives may be copies of different moments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CopyVerdict {
    /// They agree, or are no such copies.
    Sound,
    Unchecked,
    /// Objects cannot be read.
    Torn,
    /// The set lacks objects that moved to it before another set was copied.
    OlderThanMove,
}

/// The replies of a set's drives in one poll. A status alone does not show that a drive serves
/// requests, so each drive is also sent an ordinary request, the probe.
#[derive(Default)]
pub struct Answers {
    pub(crate) statuses: Vec<(DriveIndex, DriveStatus)>,
    /// Drives that answered the probe.
    pub(crate) serving: DriveSet,
    /// Drives that refused it as unavailable.
    pub(crate) refusing: DriveSet,
    /// Drives that failed it with an error of their storage.
    pub(crate) failing: DriveSet,
    /// Those of the failing drives that still answer reads.
    pub(crate) read_only: DriveSet,
}

/// The state of an erasure set at one poll.
pub struct SetState {
    pub set: SetIndex,
    pub quorums: Quorums,
    /// Data shards of an object of class STANDARD that was written with all drives.
    pub data_drives: usize,
    /// The drives that the set's map names, by position.
    pub members: Vec<Member>,
    /// By position.
    states: Vec<DriveState>,
    /// Damaged drives that count towards the read quorum.
    read_only: DriveSet,
    /// The drives that reported their status, whatever their state. During a takeover, their
    /// capacity includes the space that MinIO's files use.
    pub drives: Vec<(DriveIndex, DriveStatus)>,
    /// Objects are pending heal, not counting writes in flight.
    pub(crate) has_backlog: bool,
    pub(super) copy: CopyVerdict,
    /// `None` unless the set has keys of MinIO to convert.
    pub minio: Option<MinioRedundancy>,
    /// Clients should use another node, and no other node may stop.
    pub(crate) is_cut_off: bool,
    pub works: SetProgress,
    /// `None` if no drive has been online since this node started.
    pub capacity: Option<Capacity>,
}

impl SetState {
    /// `known` is the probing core's map, which may be older than those of the drives.
    pub fn new(set: SetIndex, parity: usize, known: &SetMap, answers: Answers) -> Self {
        let Answers { mut statuses, serving, refusing, failing, read_only } = answers;
        statuses.sort_by_key(|(drive, _)| *drive);
        let reported = statuses.iter().map(|(_, status)| &status.map);
        let maps = reported.filter(|map| map.drive_count() == known.drive_count()).chain([known]);
        let members = maps.max_by_key(|map| map.epoch).expect("one is known").drives.clone();
        let mut states = vec![DriveState::Offline; members.len()];
        for (position, status) in &statuses {
            let at = usize::from(position.0);
            // The newest map may name the drive's predecessor, and a drive may know first that it has no vote.
            let voter = Member { drive: status.drive, voting: true };
            let votes = members[at] == voter && status.map.drives.get(at) == Some(&voter);
            states[at] = match serving.contains(*position) {
                true if votes && (status.unreadable_pages > 0 || status.is_torn) => {
                    DriveState::PartlyDamaged
                }
                true if votes => DriveState::Voting,
                true => DriveState::Healing,
                false if failing.contains(*position) => DriveState::Damaged,
                false if refusing.contains(*position) => DriveState::Joining,
                false => DriveState::Offline,
            };
        }
        Self {
            set,
            quorums: Quorums::of(members.len()),
            data_drives: members.len() - parity,
            members,
            states,
            read_only,
            drives: statuses,
            has_backlog: false,
            copy: CopyVerdict::Sound,
            minio: None,
            is_cut_off: false,
            works: SetProgress::new(),
            capacity: None,
        }
    }

    pub fn state(&self) -> State {
        self.state_without(DriveSet::EMPTY)
    }

    /// What an operator should do, if MinIO's unconverted keys lack redundancy.
    pub fn minio_advice(&self) -> Option<&'static str> {
        self.minio?.advice()
    }

    /// This node's drives that are torn copies, and have lost objects that no other drive can heal.
    pub(super) fn torn_drives(&self) -> usize {
        let has_losses = matches!(self.copy, CopyVerdict::Torn | CopyVerdict::OlderThanMove);
        let is_torn = |status: &DriveStatus| {
            (status.is_live_copy && has_losses) || (status.is_torn && self.members.len() == 1)
        };
        self.drives.iter().filter(|(_, status)| is_torn(status)).count()
    }

    /// The most keys that any drive has not settled, including writes in flight.
    pub(super) fn unsettled(&self) -> u64 {
        self.drives.iter().map(|(_, status)| status.unsettled).max().unwrap_or_default()
    }

    /// Whether only a change on a drive or a connection can alter the state.
    pub(super) fn is_at_rest(&self) -> bool {
        self.state() == State::Healthy && self.unsettled() == 0
    }

    /// The state that the set would have with these drives offline.
    pub(crate) fn state_without(&self, stopped: DriveSet) -> State {
        let voting = (self.voters() - stopped).len();
        let online = voting + (self.with(DriveState::Healing) - stopped).len();
        let sound = (self.with(DriveState::Voting) - stopped).len();
        if voting + (self.read_only - stopped).len() < self.read_quorum() {
            State::Unavailable
        } else if online < self.write_quorum() {
            State::ReadOnly
        } else if sound < self.quorums.drives
            || self.has_backlog
            || self.copy != CopyVerdict::Sound
            || self.minio.is_some_and(|minio| !minio.is_full())
        {
            State::Degraded
        } else {
            State::Healthy
        }
    }

    /// Drives that must vote for every object of class STANDARD to be read: a quorum of records, and
    /// the data shards.
    pub fn read_quorum(&self) -> usize {
        self.quorums.read.max(self.data_drives)
    }

    /// Drives that must be online for every object to be read and replaced.
    pub fn write_quorum(&self) -> usize {
        self.quorums.accept.max(self.read_quorum())
    }

    pub fn drive_state(&self, position: DriveIndex) -> DriveState {
        self.states[usize::from(position.0)]
    }

    /// The drives that are in this state.
    pub(crate) fn with(&self, state: DriveState) -> DriveSet {
        let all = DriveSet::all(self.states.len()).iter();
        all.filter(|position| self.drive_state(*position) == state).collect()
    }

    fn voters(&self) -> DriveSet {
        self.with(DriveState::Voting) | self.with(DriveState::PartlyDamaged)
    }

    pub fn voting(&self) -> usize {
        self.voters().len()
    }

    pub fn healing(&self) -> usize {
        self.with(DriveState::Healing).len()
    }

    /// Drives that serve requests.
    pub fn online(&self) -> usize {
        self.voting() + self.healing()
    }

    pub fn status(&self, position: DriveIndex) -> Option<&DriveStatus> {
        let found = self.drives.iter().find(|(answered, _)| *answered == position);
        found.map(|(_, status)| status)
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::{DriveId, Epoch};

    use super::*;
    use crate::health::testing::{answers, drawn, set};

    #[test]
    fn the_state_follows_from_what_drives_contribute() {
        for (drives, expected) in [
            ("vvvv", State::Healthy),
            ("vvv-", State::Degraded),
            ("vvvh", State::Degraded),
            ("vvvd", State::Degraded),
            ("vvpp", State::Degraded),
            ("p", State::Degraded),
            ("r", State::ReadOnly),
            ("vvvj", State::Degraded),
            ("vvh-", State::Degraded),
            ("vv--", State::ReadOnly),
            ("vvdd", State::ReadOnly),
            ("vvjj", State::ReadOnly),
            ("vhhh", State::Unavailable),
            ("vddd", State::Unavailable),
            ("v", State::Healthy),
            ("d", State::Unavailable),
        ] {
            assert_eq!(drawn(drives).state(), expected, "{drives}");
        }
        assert_eq!(State::of_all(&[drawn("vv--"), drawn("vvv-")]), State::ReadOnly);
        assert_eq!(State::of_all(&[]), State::Unavailable);
    }

    #[test]
    fn objects_pending_heal_degrade_a_set_whose_drives_all_vote() {
        assert_eq!(SetState { has_backlog: true, ..drawn("vvvv") }.state(), State::Degraded);
        assert_eq!(SetState { has_backlog: true, ..drawn("vv--") }.state(), State::ReadOnly);
    }

    #[test]
    fn a_wide_set_needs_its_data_drives() {
        let wide = |drives| SetState { data_drives: 12, ..drawn(drives) }.state();
        assert_eq!(wide("vvvvvvvvvvvv----"), State::Degraded);
        assert_eq!(wide("vvvvvvvvvvv-----"), State::Unavailable);
    }

    #[test]
    fn a_drive_votes_only_if_the_newest_map_and_its_own_status_agree() {
        let known = SetMap { epoch: Epoch(2), generation: 0, drives: set(0, 4, &[], &[]).members };
        let healing = |answers| SetState::new(SetIndex(0), 2, &known, answers).healing();
        let all = || answers(0, 4, &[0, 1, 2, 3], &[]).1;
        assert_eq!(healing(all()), 0);
        assert_eq!(healing(answers(0, 4, &[0, 1, 2, 3], &[1, 2]).1), 2, "the core's map is older");
        let mut successor = all();
        successor.statuses[3].1.drive = DriveId(77);
        assert_eq!(healing(successor), 1, "no map names it yet");
        for position in 0..4 {
            let mut restored = all();
            restored.statuses[position].1.map.drives[position].voting = false;
            assert_eq!(healing(restored), 1, "drive {position} knows that it has no vote");
        }
    }
}
