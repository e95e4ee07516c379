//! Decides whether an empty location is formatted as a replacement drive. `basalt_server::node::drives::supervisor` gathers
//! the facts and acts.
//!
//! An empty directory may be a new drive or a mount point that is mounted late. Healing onto the
//! latter wastes work and space, and its writes must be repeated when the real drive returns.
//! Replacement is therefore automatic in only two cases: the location was emptied while the server
//! ran and the other drives hold all data; or, some time after start-up, it is the set's only
//! missing drive. Other cases require `basalt replace`.

use std::time::Duration;

use basalt_config::shell::quoted;

/// How long after a start file systems may still be mounted.
pub const MOUNT_GRACE_PERIOD: Duration = Duration::from_secs(600);

/// An empty drive location and the state of its erasure set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EmptyLocation {
    /// The operator has declared this location's previous drive permanently lost.
    pub is_given_up: bool,
    /// A drive was in use here since the node started.
    pub was_emptied: bool,
    /// For how long this node has seen it empty, and for how long it has to be so after a start.
    pub empty_for: Duration,
    pub grace_period: Duration,
    /// Drives of the set that are not there, or do not hold everything yet: this one as well.
    pub missing: usize,
    /// Drives that its objects can do without.
    pub spare: usize,
    /// Drives that may be missing while the others still decide anything.
    pub deciding_without: usize,
    /// Drives that may be missing while the others are a majority. Of a smaller part each may be one that was
    /// replaced, and not know it.
    pub majority_without: usize,
}

/// Why an empty location is not formatted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplacementBlocker {
    #[error(
        "it is empty, and {missing} drives of its set are offline or empty: too few remain to \
         heal it. Mount them, or put them back. If they are permanently lost, see \
         docs/operating/lost-set.md"
    )]
    NothingToFillFrom { missing: usize },
    #[error(
        "it is empty, and {missing} drives of its set are offline or healing, while objects \
         tolerate the loss of {spare}. Mount them, or put them back"
    )]
    TooManyMissing { missing: usize, spare: usize },
    #[error(
        "it has been empty since the node started, and {missing} drives of its set are offline \
         or healing. Mount them, or put them back"
    )]
    OneOfSeveral { missing: usize },
    #[error(
        "it has been empty since the node started, and too few drives of its set are online to \
         confirm that they are still members. Mount it, or put it back"
    )]
    NoMajority,
    #[error(
        "it has been empty since the node started. If nothing is mounted there within {} \
         minutes, it is healed from the other drives",
        .grace_period.as_secs().div_ceil(60)
    )]
    MayBeMounted { grace_period: Duration },
}

impl ReplacementBlocker {
    /// Whether `basalt replace` overrides this reason.
    pub fn may_be_overruled(self) -> bool {
        !matches!(self, Self::NothingToFillFrom { .. })
    }
}

const BEFORE_COMMAND: &str = ". If the previous drive is permanently lost, run on this machine: ";

/// Adds the shell command that overrides `reason` for the drive at `path`.
pub(super) fn append_command(reason: &mut String, path: &str) {
    reason.extend([BEFORE_COMMAND, "basalt replace ", &quoted(path)]);
}

/// Splits the reason why a drive is offline into the cause and the command, if it has one.
pub fn split_command(reason: &str) -> (&str, Option<&str>) {
    reason
        .split_once(BEFORE_COMMAND)
        .map_or((reason, None), |(cause, command)| (cause, Some(command)))
}

impl EmptyLocation {
    /// Checks whether the location may be formatted now.
    pub fn is_free(&self) -> Result<(), ReplacementBlocker> {
        let Self { missing, spare, grace_period, .. } = *self;
        if missing > self.deciding_without {
            return Err(ReplacementBlocker::NothingToFillFrom { missing });
        }
        if self.is_given_up {
            return Ok(());
        }
        if missing > spare {
            return Err(ReplacementBlocker::TooManyMissing { missing, spare });
        }
        if self.was_emptied {
            return Ok(());
        }
        if missing > 1 {
            return Err(ReplacementBlocker::OneOfSeveral { missing });
        }
        if missing > self.majority_without {
            return Err(ReplacementBlocker::NoMajority);
        }
        match self.empty_for >= grace_period {
            true => Ok(()),
            false => Err(ReplacementBlocker::MayBeMounted { grace_period }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One of sixteen drives, of which objects can do without four.
    const EMPTIED: EmptyLocation = EmptyLocation {
        is_given_up: false,
        was_emptied: true,
        empty_for: Duration::ZERO,
        grace_period: MOUNT_GRACE_PERIOD,
        missing: 1,
        spare: 4,
        deciding_without: 8,
        majority_without: 7,
    };
    const AT_A_START: EmptyLocation = EmptyLocation { was_emptied: false, ..EMPTIED };

    #[test]
    fn a_drive_emptied_at_run_time_is_replaced_while_parity_covers_the_missing_drives() {
        assert_eq!(EMPTIED.is_free(), Ok(()));
        assert_eq!(EmptyLocation { missing: 4, ..EMPTIED }.is_free(), Ok(()));
        let refused = EmptyLocation { missing: 5, ..EMPTIED }.is_free();
        assert_eq!(refused, Err(ReplacementBlocker::TooManyMissing { missing: 5, spare: 4 }));
        let without_parity = EmptyLocation { spare: 0, deciding_without: 2, ..EMPTIED }.is_free();
        assert_eq!(
            without_parity,
            Err(ReplacementBlocker::TooManyMissing { missing: 1, spare: 0 })
        );
    }

    #[test]
    fn after_a_start_only_a_single_empty_drive_is_replaced_and_after_a_grace_period() {
        let grace_period = MOUNT_GRACE_PERIOD;
        assert_eq!(AT_A_START.is_free(), Err(ReplacementBlocker::MayBeMounted { grace_period }));
        assert_eq!(EmptyLocation { empty_for: grace_period, ..AT_A_START }.is_free(), Ok(()));
        let two = EmptyLocation { empty_for: 100 * grace_period, missing: 2, ..AT_A_START };
        assert_eq!(two.is_free(), Err(ReplacementBlocker::OneOfSeveral { missing: 2 }));
        // Of two drives, the one that is there may be the one that was replaced.
        let pair =
            EmptyLocation { spare: 1, deciding_without: 1, majority_without: 0, ..AT_A_START };
        let waited = EmptyLocation { empty_for: grace_period, ..pair };
        assert_eq!(waited.is_free(), Err(ReplacementBlocker::NoMajority));
        assert_eq!(EmptyLocation { was_emptied: true, ..pair }.is_free(), Ok(()));
    }

    #[test]
    fn a_drive_marked_as_lost_is_replaced_only_if_enough_drives_remain_to_heal_it() {
        let given_up = EmptyLocation { is_given_up: true, missing: 6, ..AT_A_START };
        assert_eq!(given_up.is_free(), Ok(()));
        let none_left = EmptyLocation { missing: 9, ..given_up }.is_free();
        assert_eq!(none_left, Err(ReplacementBlocker::NothingToFillFrom { missing: 9 }));
        let hesitation = none_left.unwrap_err();
        assert!(!hesitation.may_be_overruled());
        // The only drive of a set.
        let only = EmptyLocation { is_given_up: true, spare: 0, deciding_without: 0, ..EMPTIED };
        assert_eq!(only.is_free(), Err(ReplacementBlocker::NothingToFillFrom { missing: 1 }));
    }
}
