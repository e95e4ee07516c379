//! Keeps a node's [clock](basalt_engine::node_clock) at a time that does not rest on one clock, and reports the clocks that
//! disagree. A node of a cluster follows the [`majority`]. A node without peers holds a large step
//! back for a day ([`lone`]).

pub mod lone;
pub mod majority;

/// For example "365 days ahead".
fn difference(ahead_ms: i64) -> String {
    let minutes = (ahead_ms.unsigned_abs() + 30_000) / 60_000;
    let amount = match minutes {
        ..120 => format!("{minutes} minutes"),
        120..2880 => format!("{} hours", (minutes + 30) / 60),
        _ => format!("{} days", (minutes + 720) / 1440),
    };
    format!("{amount} {}", if ahead_ms < 0 { "behind" } else { "ahead" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_rounded_to_a_readable_unit() {
        let texts = [301_000, -90_000_000, 365 * 86_400_000 - 5].map(difference);
        assert_eq!(texts, ["5 minutes ahead", "25 hours behind", "365 days ahead"]);
    }
}
