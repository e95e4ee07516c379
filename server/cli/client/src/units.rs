//! Parses and formats sizes, ages and times as `mc` does.

use std::time::{Duration, SystemTime};

use basalt_encoding::date;
use clap::Args;

pub(crate) use basalt_encoding::size::text as size;

const DAY: Duration = Duration::from_secs(24 * 3600);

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

/// Parses numbers with units, such as `1w`, `1.5h` or `7d12h`. A year has 365 days.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    const EXPECTED: &str = "expected a time such as 30m, 7d12h or 2w, up to 100y";
    let is_of_number = |it: char| it.is_ascii_digit() || it == '.';
    let text = text.trim();
    let (mut rest, mut sum) = (text.strip_prefix('+').unwrap_or(text), Duration::ZERO);
    loop {
        let (number, after) =
            rest.split_at(rest.find(|it| !is_of_number(it)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_of_number).unwrap_or(after.len()));
        let count: f64 = number.parse().map_err(|_| EXPECTED)?;
        let unit = match unit {
            "ns" => Duration::from_nanos(1),
            "us" | "µs" | "μs" => Duration::from_micros(1),
            "ms" => Duration::from_millis(1),
            "s" => Duration::from_secs(1),
            "m" => Duration::from_secs(60),
            "h" => Duration::from_secs(3600),
            "d" => DAY,
            "w" => DAY * 7,
            "y" => DAY * 365,
            "" if count == 0.0 && sum.is_zero() => Duration::ZERO,
            _ => return Err(EXPECTED),
        };
        let part = Duration::try_from_secs_f64(count * unit.as_secs_f64()).map_err(|_| EXPECTED)?;
        sum = sum.checked_add(part).filter(|sum| *sum <= DAY * 365 * 100).ok_or(EXPECTED)?;
        if after.is_empty() {
            return Ok(sum);
        }
        rest = after;
    }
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

/// A moment that is given by its distance from now, or by its date.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Moment {
    Ago(Duration),
    EpochMs(u64),
}

impl Moment {
    /// A date may have dots, and is in UTC unless it has an offset.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let at = || {
            let (day, time) = text.split_at_checked("2027.01.03".len())?;
            let time = time.strip_suffix(" UTC").or(time.strip_suffix(" GMT")).unwrap_or(time);
            date::parse_iso(&(day.replace('.', "-") + time)).map(Self::EpochMs)
        };
        let moment = parse_duration(text).ok().map(Self::Ago).or_else(at);
        moment
            .ok_or("expected an age such as 30m, 7d12h or 2w, or a date such as 2027-01-03T10:00Z")
    }

    fn is_before(self, time_ms: u64) -> bool {
        match self {
            Self::Ago(age) => Duration::from_millis(now_ms().saturating_sub(time_ms)) < age,
            Self::EpochMs(ms) => ms < time_ms,
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct AgeFilter {
    /// Only what was last modified at least this long ago, such as 7d12h or 2w, or by this date
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    older_than: Option<Moment>,
    /// Only what was last modified within this time, or after this date
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    newer_than: Option<Moment>,
}

impl AgeFilter {
    pub(crate) fn is_set(&self) -> bool {
        self.older_than.or(self.newer_than).is_some()
    }

    pub(crate) fn allows(&self, modified_ms: u64) -> bool {
        self.older_than.is_none_or(|limit| !limit.is_before(modified_ms))
            && self.newer_than.is_none_or(|limit| limit.is_before(modified_ms))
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
    fn an_age_has_units_or_is_a_date() {
        for (text, ms) in [
            ("0", 0),
            ("0d", 0),
            ("1w", 604_800_000),
            ("+1y1d", 31_622_400_000),
            ("1.5h30s", 5_430_000),
            (".5s250ms", 750),
        ] {
            assert_eq!(Moment::parse(text), Ok(Moment::Ago(Duration::from_millis(ms))), "{text}");
        }
        for text in [
            "1970.01.02",
            "1970.01.02T00:00",
            "1970.01.02T00:00:00",
            "1970-01-02T01:00:00.0+01:00",
            "1970-01-02 00:00:00 UTC",
        ] {
            assert_eq!(Moment::parse(text), Ok(Moment::EpochMs(86_400_000)), "{text}");
        }
        for text in ["", "7", "d", "-1d", "1d2", "1M", "1.2.3h", "101y", "1970-01-02 00:00:00 CET"]
        {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_formatted_for_scripts_and_for_people() {
        assert_eq!(timestamp(86_400_000), "1970-01-02T00:00:00Z");
        assert_eq!(timestamp(1_250), "1970-01-01T00:00:01.250Z");
        assert_eq!(readable_time(1_250), "1970-01-01 00:00:01 UTC");
    }
}
