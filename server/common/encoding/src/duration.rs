//! Parses durations such as `1h30m`.

use std::time::Duration;

/// Parses a Go duration such as `1h0m2.5s` or `5ms` into nanoseconds. An empty string is zero.
pub fn nanos(text: &str) -> Option<u64> {
    if text == "0" {
        return Some(0);
    }
    let (mut rest, mut sum) = (text, 0.0);
    while !rest.is_empty() {
        let is_of_number = |one: char| one.is_ascii_digit() || one == '.';
        let (number, behind) = rest.split_at(rest.find(|one| !is_of_number(one))?);
        let (unit, after) = behind.split_at(behind.find(is_of_number).unwrap_or(behind.len()));
        let scale = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return None,
        };
        sum += number.parse::<f64>().ok()? * scale;
        rest = after;
    }
    Some(sum as u64)
}

/// Whole numbers, each with its unit: `1h30m`. At least a second, at most a hundred years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let mut seconds = 0u64;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = rest.split_at(digits);
        let scale = match unit.chars().next()? {
            'd' => 24 * 3600,
            'h' => 3600,
            'm' => 60,
            's' => 1,
            _ => return None,
        };
        seconds = seconds.checked_add(number.parse::<u64>().ok()?.checked_mul(scale)?)?;
        rest = &unit[1..];
    }
    (1..=100 * 365 * 24 * 3600).contains(&seconds).then(|| Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, expected) in [
            ("", Some(0)),
            ("0s", Some(0)),
            ("1.5µs", Some(1500)),
            ("1h0m2.5s", Some(3_602_500_000_000)),
            ("5", None),
            ("ms", None),
            ("-5ms", None),
            ("1.2.3s", None),
        ] {
            assert_eq!(nanos(text), expected, "{text}");
        }
    }
}
