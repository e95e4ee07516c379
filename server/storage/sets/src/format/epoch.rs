//! The high bits of a map's epoch, which record that erasure sets were given up
//! (`docs/internals/lost-sets.md`). They are zero in a deployment that has given up none.
//!
//! Invariant: the terms of the sets in use differ by at most one.

use basalt_engine::units::Epoch;

const TERM_AT: u32 = 52;
const FIRST_TERM_AT: u32 = 40;
const RECORDS_RESTORED: u64 = 1 << 39;
pub const TERM_MAX: u64 = (1 << (TERM_AT - FIRST_TERM_AT)) - 1;

/// A counter that rises on all other sets when one is given up.
pub fn term(epoch: Epoch) -> u64 {
    epoch.0 >> TERM_AT
}

/// The term in which the set replaced a lost one, or zero.
pub fn first_term(epoch: Epoch) -> u64 {
    epoch.0 >> FIRST_TERM_AT & TERM_MAX
}

/// Never lowers the term.
pub fn raised_to(epoch: Epoch, new_term: u64) -> Epoch {
    Epoch(epoch.0 + (new_term.saturating_sub(term(epoch)) << TERM_AT))
}

/// The first epoch of a set that replaces a lost one.
pub fn of_replacement(term: u64) -> Epoch {
    Epoch(term << TERM_AT | term << FIRST_TERM_AT | 1)
}

/// Whether the set has replaced a lost one, and does not have all cluster records yet.
pub fn lacks_records(epoch: Epoch) -> bool {
    first_term(epoch) > 0 && epoch.0 & RECORDS_RESTORED == 0
}

pub fn with_records(epoch: Epoch) -> Epoch {
    Epoch(epoch.0 | RECORDS_RESTORED)
}

/// Whether a drive belongs to a set that was given up. The arguments are the newest known epochs of
/// the drive, of its set, and of any set.
pub fn is_given_up(drive: Epoch, set: Epoch, any_set: Epoch) -> bool {
    let was_replaced = first_term(drive) < first_term(set);
    drive != Epoch(0) && (was_replaced || term(set.max(drive)) + 1 < term(any_set))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_drives_of_a_lost_set_count_as_abandoned() {
        let (at, new) = (|term| raised_to(Epoch(7), term), of_replacement(3));
        assert!(!is_given_up(at(0), at(0), at(1)), "its set is raised next");
        assert!(!is_given_up(at(0), at(3), new), "it was offline, and its set was not");
        assert!(!is_given_up(Epoch(0), at(0), at(3)), "it waits for its first map");
        assert!(!is_given_up(new, raised_to(with_records(new), 6), at(6)));
        assert!(is_given_up(at(0), at(0), at(2)));
        assert!(is_given_up(at(1), new, new));
        assert!(is_given_up(new, of_replacement(6), of_replacement(6)));
    }
}
