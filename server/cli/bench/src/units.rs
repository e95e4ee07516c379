//! Parses and formats object sizes, and formats measured numbers.

use crate::pattern::DATA_BYTES_MIN;

const UNITS: [(&str, u64); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
/// The client holds one object in memory.
const OBJECT_BYTES_MAX: u64 = 1 << 30;
/// The client holds the order of a pass in memory: 75 MiB for this many bytes of samples.
const DATA_BYTES_MAX: u64 = 1 << 40;

/// Parses the size of an object.
pub fn parse_size(text: &str) -> Result<u64, &'static str> {
    parse_bytes(text)
        .filter(|bytes| (1..=OBJECT_BYTES_MAX).contains(bytes))
        .ok_or("expected a whole number and a unit, from 1B to 1GiB, such as 256KiB")
}

/// Parses the size of a data set.
pub fn parse_data_size(text: &str) -> Result<u64, &'static str> {
    parse_bytes(text)
        .filter(|bytes| (DATA_BYTES_MIN..=DATA_BYTES_MAX).contains(bytes))
        .ok_or("expected a whole number and a unit, from 16MiB to 1TiB, such as 10GiB")
}

/// As in the server's settings, `4KiB`, `4KB` and `4k` are the same, and a number alone is bytes.
fn parse_bytes(text: &str) -> Option<u64> {
    let (count, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let scale = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "k" | "kb" | "kib" => Some(1 << 10),
        "m" | "mb" | "mib" => Some(1 << 20),
        "g" | "gb" | "gib" => Some(1 << 30),
        "t" | "tb" | "tib" => Some(1 << 40),
        _ => None,
    };
    count.parse::<u64>().ok()?.checked_mul(scale?)
}

/// Uses the largest unit that needs no rounding.
pub fn size(bytes: u64) -> String {
    let exact = UNITS.into_iter().find(|(_, scale)| bytes.is_multiple_of(*scale));
    let (unit, scale) = exact.expect("1 divides every size");
    format!("{} {unit}", bytes / scale)
}

/// Three significant digits, but at least the whole part and at most two decimals.
pub fn number(value: f64) -> String {
    let decimals = match value.abs() {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_formatted_exactly() {
        for (text, shown) in
            [("4k", "4 KiB"), ("1536 KiB", "1536 KiB"), ("1024MB", "1 GiB"), ("7", "7 B")]
        {
            assert_eq!(size(parse_size(text).unwrap()), shown);
        }
        for text in ["", "0", "-1", "1.5MiB", "2GiB", "4 pages", "18014398509481985k"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
        let data_sizes =
            ["15MiB", "16MiB", "1TiB", "1025GiB"].map(|text| parse_data_size(text).ok());
        assert_eq!(data_sizes, [None, Some(16 << 20), Some(1 << 40), None]);
    }
}
