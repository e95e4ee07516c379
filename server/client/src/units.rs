//! Parses and formats sizes, ages and times as `mc` does.

use std::time::{Duration, SystemTime};

use basalt_wire::date;
use clap::Args;

pub(crate) use basalt_wire::size::text as size;

/// Parses sizes such as `1.5GiB`. `GB` and `G` are decimal, and `GiB` and `Gi` binary.
pub(crate) fn parse_size(text: &str) -> Result<u64, &'static str> {
    const EXPECTED: &str = "expected a size such as 500MiB or 2TB";
    let digits = text.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(text.len());
    let unit = text[digits..].trim().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (unit, base) = unit.strip_suffix('i').map_or((unit, 1000_f64), |unit| (unit, 1024.0));
    let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == unit);
    let count: f64 = text[..digits].parse().map_err(|_| EXPECTED)?;
    let bytes = count * base.powi(power.ok_or(EXPECTED)? as i32);
    if bytes < u64::MAX as f64 { Ok(bytes as u64) } else { Err(EXPECTED) }
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let is_zero = text.starts_with('0') && text.chars().all(|it| "0dhms".contains(it));
    let parsed = basalt_wire::duration::parse_duration(text);
    parsed.or(is_zero.then_some(Duration::ZERO)).ok_or("expected a time such as 30m or 7d12h")
}

pub(crate) fn now_ms() -> u64 {
    epoch_ms(SystemTime::now())
}

pub(crate) fn epoch_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// RFC 3339, with a fraction only if there is one.
pub(crate) fn timestamp(ms: u64) -> String {
    date::precise(ms).replace(".000Z", "Z")
}

/// `2027-01-03 10:39:25 UTC`
pub(crate) fn readable_time(ms: u64) -> String {
    date::iso(ms).replace('T', " ").replace(".000Z", " UTC")
}

/// The two largest units, such as `3h 20m`.
pub(crate) fn readable_duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h {}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// `1 object`, `2 objects`
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[derive(Args, Debug)]
pub(crate) struct AgeFilter {
    /// Only what was last modified at least this long ago, such as 7d12h
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    older_than: Option<Duration>,
    /// Only what was last modified within this time
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    newer_than: Option<Duration>,
}

impl AgeFilter {
    pub(crate) fn is_set(&self) -> bool {
        self.older_than.or(self.newer_than).is_some()
    }

    pub(crate) fn allows(&self, modified_ms: u64) -> bool {
        let age = || Duration::from_millis(now_ms().saturating_sub(modified_ms));
        self.older_than.is_none_or(|limit| age() >= limit)
            && self.newer_than.is_none_or(|limit| age() < limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_decimal_unless_they_have_an_i() {
        for (text, bytes) in
            [("7", 7), ("1GB", 1_000_000_000), ("1gi", 1 << 30), ("1.5 KiB", 1536), ("2k", 2000)]
        {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "-1", "1x", "1.2.3", "GiB", "99999999999PiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_formatted_for_scripts_and_for_people() {
        assert_eq!(timestamp(86_400_000), "1970-01-02T00:00:00Z");
        assert_eq!(timestamp(1_250), "1970-01-01T00:00:01.250Z");
        assert_eq!(readable_time(1_250), "1970-01-01 00:00:01 UTC");
    }
}
