//! Typical implementation mistakes, each with a configuration in which the model must detect it.

use basalt_net::quorum::Quorums;

use super::rules::{Mistakes, Rules};
use super::setups;

/// A deliberate mistake, and a configuration that has no violation without it.
pub(crate) struct Canary {
    pub(crate) name: &'static str,
    pub(crate) right: Rules,
    pub(crate) wrong: Box<dyn Fn(Rules) -> Rules>,
}

fn canary(name: &'static str, right: Rules, mistakes: Mistakes) -> Canary {
    Canary { name, right, wrong: Box::new(move |rules| Rules { mistakes, ..rules }) }
}

fn other_quorums(name: &'static str, right: Rules, change: fn(Quorums) -> Quorums) -> Canary {
    let wrong = move |rules: Rules| Rules { quorums: change(rules.quorums), ..rules };
    Canary { name, right, wrong: Box::new(wrong) }
}

/// Lowers the fast quorum for the model's decisions too, so that the check must detect the
/// consequences and not just the mismatch.
fn lower_fast(right: Rules) -> Canary {
    let wrong = |rules: Rules| {
        let (fast, chosen_fast) = (rules.quorums.fast - 1, rules.quorums.chosen_fast - 1);
        let lowered = Quorums { fast, chosen_fast, ..rules.quorums };
        Rules { quorums: lowered, deciding: lowered, ..rules }
    };
    Canary { name: "F lowered by one", right, wrong: Box::new(wrong) }
}

pub(crate) fn all() -> Vec<Canary> {
    let none = Mistakes::default();
    vec![
        other_quorums(
            "possibly chosen at a classic ballot: one more holder asked for",
            setups::two_writers(3, 2),
            |right| Quorums { chosen: right.chosen + 1, ..right },
        ),
        other_quorums(
            "possibly chosen at ballot 0: one more holder asked for",
            setups::two_writers(3, 2),
            |right| Quorums { chosen_fast: right.chosen_fast + 1, ..right },
        ),
        // If no drive is lost, the drives show which of two records was chosen under any quorum.
        lower_fast(setups::replacement_in_a_race(3, 1)),
        canary(
            "a blank drive that counts in R and F",
            setups::replacement(2, 1),
            Mistakes { blank_votes: true, ..none },
        ),
        canary(
            "a replacement that votes without a compare",
            setups::replacement(2, 1),
            Mistakes { compare_skipped: true, ..none },
        ),
        canary("no epoch fence", setups::replacement(2, 1), Mistakes { no_fence: true, ..none }),
        canary(
            "a retry that does not learn the outcome",
            setups::two_writers(3, 2),
            Mistakes { retry_without_outcome: true, ..none },
        ),
        canary(
            "an interrupted write that is reported as not done",
            setups::two_writers(3, 2),
            Mistakes { interruption_is_failure: true, ..none },
        ),
        canary(
            "recovery without a copy in hand",
            setups::copies(3, 2, 2),
            Mistakes { recovery_without_payload: true, ..none },
        ),
        canary(
            "a drive that is silent counts as one without shards",
            setups::losses(3, 2, 2),
            Mistakes { silence_is_loss: true, ..none },
        ),
        canary(
            "accepted records taken for certified ones",
            setups::writer_and_reader(3, 2),
            Mistakes { accepted_taken_for_certified: true, ..none },
        ),
        canary(
            "reads without the possibly-chosen test",
            setups::writer_and_reader(3, 2),
            Mistakes { uncertified_ignored: true, ..none },
        ),
        canary(
            "a read without a write quorum that skips an interrupted write",
            setups::writer_and_reader(3, 2),
            Mistakes { interrupted_write_skipped: true, ..none },
        ),
        canary(
            "a decided write that is acknowledged without its copies",
            setups::copies(3, 2, 2),
            Mistakes { copies_uncounted: true, ..none },
        ),
        canary(
            "a corrupt record answered as absent",
            setups::damage(3, 2),
            Mistakes { damage_is_absence: true, ..none },
        ),
        canary(
            "promises that are not flushed",
            setups::promises(3, 2),
            Mistakes { promises_are_not_flushed: true, ..none },
        ),
    ]
}
