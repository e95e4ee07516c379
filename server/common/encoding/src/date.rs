//! Parses and formats timestamps: ISO 8601 in XML, HTTP dates in headers, and the compact form in
//! signatures.
//!
//! Times are milliseconds since 1970 in UTC. Clients always see whole seconds, so a listing and a
//! HEAD report the same time. Times outside four-digit years are clamped.

use std::ops::Range;
use std::time::Duration;

use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::{Rfc2822, Rfc3339};
use time::macros::format_description;
use time::parsing::Parsed;
use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

const HTTP: &[BorrowedFormatItem<'static>] = format_description!(
    "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
);
/// What a recipient has to understand beside: `Friday, 24-May-13 00:00:00 GMT`
const OF_RFC_850: &[BorrowedFormatItem<'static>] = format_description!(
    "[weekday], [day]-[month repr:short]-[year repr:last_two] [hour]:[minute]:[second] GMT"
);
/// And `Fri May 24 00:00:00 2013`
const OF_ASCTIME: &[BorrowedFormatItem<'static>] = format_description!(
    "[weekday repr:short] [month repr:short] [day padding:space] [hour]:[minute]:[second] [year]"
);
const PRECISE: &[BorrowedFormatItem<'static>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
const COMPACT: &[BorrowedFormatItem<'static>] =
    format_description!("[year][month][day]T[hour][minute][second]Z");
const WEEKDAYS: &[u8] = b"MonTueWedThuFriSatSun";
const MONTHS: &[u8] = b"JanFebMarAprMayJunJulAugSepOctNovDec";
/// The last second of the year 9999.
const SECONDS_MAX: u64 = 253_402_300_799;

fn moment(ms: u64) -> OffsetDateTime {
    let ms = ms.min(SECONDS_MAX * 1000);
    OffsetDateTime::UNIX_EPOCH + Duration::from_millis(ms)
}

/// `form` with the digits of each number in its place. Every answer and every listed key has a date, and the general
/// formatter takes several times as long.
fn filled<const N: usize>(mut form: Vec<u8>, numbers: [(Range<usize>, i32); N]) -> String {
    for (place, mut number) in numbers {
        for digit in form[place].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
    String::from_utf8(form).expect("it is ASCII")
}

/// From the year to the second.
fn numbers(moment: OffsetDateTime) -> [i32; 6] {
    let ((year, month, day), (hour, minute, second)) = (moment.to_calendar_date(), moment.to_hms());
    [year, month as i32, day.into(), hour.into(), minute.into(), second.into()]
}

/// `Fri, 24 May 2013 00:00:00 GMT`
pub fn http(ms: u64) -> String {
    let moment = moment(ms);
    let [year, month, day, hour, minute, second] = numbers(moment);
    let weekday = usize::from(moment.weekday().number_days_from_monday());
    let mut form = b"___, __ ___ ____ __:__:__ GMT".to_vec();
    form[..3].copy_from_slice(&WEEKDAYS[3 * weekday..][..3]);
    form[8..11].copy_from_slice(&MONTHS[3 * (month as usize - 1)..][..3]);
    filled(form, [(5..7, day), (12..16, year), (17..19, hour), (20..22, minute), (23..25, second)])
}

/// `2013-05-24T00:00:00.000Z`
pub fn iso(ms: u64) -> String {
    let [year, month, day, hour, minute, second] = numbers(moment(ms));
    let form = b"____-__-__T__:__:__.000Z".to_vec();
    filled(
        form,
        [
            (0..4, year),
            (5..7, month),
            (8..10, day),
            (11..13, hour),
            (14..16, minute),
            (17..19, second),
        ],
    )
}

/// As [`iso`], for operators: with the milliseconds.
pub fn precise(ms: u64) -> String {
    moment(ms).format(PRECISE).expect("every field is there")
}

/// `2013-05-24T00:00:00.123456789Z`
pub fn precise_ns(ns: u64) -> String {
    format!("{}{:06}Z", precise(ns / 1_000_000).trim_end_matches('Z'), ns % 1_000_000)
}

/// `20130524T000000Z`
pub fn compact(ms: u64) -> String {
    moment(ms).format(COMPACT).expect("every field is there")
}

/// The milliseconds that `2013-05-24T00:00:00Z` names, with any fraction and offset. The seconds, the time, the
/// offset and its colon may be left out, a space may replace the `T`, and the compact form is accepted. A time without an
/// offset is in UTC.
pub fn parse_iso(text: &str) -> Option<u64> {
    u64::try_from(parse_iso_ns(text)? / 1_000_000).ok()
}

/// As [`parse_iso`], in nanoseconds.
pub fn parse_iso_ns(text: &str) -> Option<i128> {
    let text = text.trim().to_ascii_uppercase();
    if let Some(ms) = parse_compact(&text) {
        return Some(i128::from(ms) * 1_000_000);
    }
    let (day, rest) = text.split_once(['T', ' ']).unwrap_or((&text, "00:00"));
    let (time, offset) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let time = time.trim_end();
    let seconds = if time.len() == "00:00".len() { ":00" } else { "" };
    let offset = match offset.split_at_checked("+00".len()) {
        None if offset.is_empty() => "Z".to_owned(),
        Some((hours, "")) => format!("{hours}:00"),
        Some((hours, minutes)) if minutes.len() == 2 => format!("{hours}:{minutes}"),
        _ => offset.to_owned(),
    };
    let moment = OffsetDateTime::parse(&format!("{day}T{time}{seconds}{offset}"), &Rfc3339).ok()?;
    Some(moment.unix_timestamp_nanos())
}

/// The seconds that an HTTP date names, in any of its three forms, or as mail writes it: with an offset, with `UTC`, or
/// with one digit for the day.
pub fn parse_http(text: &str) -> Option<i64> {
    let of_mail = || OffsetDateTime::parse(&text.replace(" UTC", " GMT"), &Rfc2822).ok();
    let parsed = PrimitiveDateTime::parse(text, HTTP)
        .or_else(|_| PrimitiveDateTime::parse(text, OF_ASCTIME))
        .ok()
        .or_else(|| parse_rfc_850(text));
    parsed.map(PrimitiveDateTime::assume_utc).or_else(of_mail).map(OffsetDateTime::unix_timestamp)
}

/// Two digits name a year from 1970 to 2069: no object is older.
fn parse_rfc_850(text: &str) -> Option<PrimitiveDateTime> {
    let mut parsed = Parsed::new();
    if !parsed.parse_items(text.as_bytes(), OF_RFC_850).ok()?.is_empty() {
        return None;
    }
    let digits = i32::from(parsed.year_last_two()?);
    parsed.set_year(if digits < 70 { 2000 + digits } else { 1900 + digits })?;
    parsed.try_into().ok()
}

/// The milliseconds that the date of a signed request names: compact, or as mail and HTTP write it.
pub fn parse_signed(text: &str) -> Option<u64> {
    let written = || u64::try_from(parse_http(text)?).ok()?.checked_mul(1000);
    parse_compact(text).or_else(written)
}

/// The milliseconds that a signature's `20130524T000000Z` names, if `text` is of that form.
pub fn parse_compact(text: &str) -> Option<u64> {
    let bytes = text.as_bytes();
    if bytes.len() != 16 || bytes[8] != b'T' || bytes[15] != b'Z' {
        return None;
    }
    let number = |from: usize, to: usize| -> Option<u16> {
        let digits = &bytes[from..to];
        digits
            .iter()
            .all(u8::is_ascii_digit)
            .then(|| digits.iter().fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0')))
    };
    let small = |from: usize| number(from, from + 2).and_then(|value| u8::try_from(value).ok());
    let month = Month::try_from(small(4)?).ok()?;
    let date = Date::from_calendar_date(i32::from(number(0, 4)?), month, small(6)?).ok()?;
    let time = Time::from_hms(small(9)?, small(11)?, small(13)?).ok()?;
    let seconds = PrimitiveDateTime::new(date, time).assume_utc().unix_timestamp();
    u64::try_from(seconds).ok()?.checked_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAY_24: u64 = 1_369_353_600_000;

    #[test]
    fn formatted_dates_match_the_general_formatter() {
        for ms in (0..=SECONDS_MAX).step_by(50_000_017).map(|second| second * 1000) {
            assert_eq!(http(ms + 999), moment(ms).format(HTTP).expect("a date"));
            assert_eq!(iso(ms + 999), precise(ms));
        }
    }

    #[test]
    fn dates_are_written_and_read() {
        assert_eq!(http(MAY_24), "Fri, 24 May 2013 00:00:00 GMT");
        assert_eq!(iso(MAY_24 + 999), "2013-05-24T00:00:00.000Z");
        assert_eq!(precise(MAY_24 + 999), "2013-05-24T00:00:00.999Z");
        assert_eq!(parse_http("Fri, 24 May 2013 00:00:00 GMT"), Some(1_369_353_600));
        assert_eq!(parse_compact("20130524T000000Z"), Some(MAY_24));
        assert_eq!(compact(MAY_24 + 999), "20130524T000000Z");
        assert_eq!(iso(u64::MAX), "9999-12-31T23:59:59.000Z");
    }

    #[test]
    fn a_space_may_replace_the_t() {
        for text in ["2013-05-24 00:00:00Z", "2013-05-24 00:00", "2013-05-24 02:00:00.0 +0200"] {
            assert_eq!(parse_iso(text), Some(MAY_24), "{text}");
        }
    }

    #[test]
    fn http_dates_have_several_forms() {
        for text in [
            "Sun, 6 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 UTC",
            "Sun, 06 Nov 1994 09:49:37 +0100",
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
        ] {
            assert_eq!(parse_http(text), Some(784_111_777), "{text}");
        }
        assert_eq!(parse_http("Sunday, 24-May-26 00:00:00 GMT"), Some(1_779_580_800));
        for text in ["Sunday, 06-Nov-94 08:49:37 GMT+1", "Sunday, 06-Nov-94", "06-Nov-94"] {
            assert_eq!(parse_http(text), None, "{text}");
        }
    }

    #[test]
    fn signature_dates_may_be_in_compact_http_or_mail_format() {
        for text in [
            "20130524T000000Z",
            "Fri, 24 May 2013 00:00:00 GMT",
            "Fri, 24 May 2013 00:00:00 +0000",
            "Fri, 24 May 2013 02:00:00 +0200",
        ] {
            assert_eq!(parse_signed(text), Some(MAY_24), "{text}");
        }
        for text in ["", "Wed, 24 May 1950 00:00:00 GMT", "1369353600"] {
            assert_eq!(parse_signed(text), None, "{text}");
        }
    }

    #[test]
    fn invalid_dates_are_rejected() {
        for text in ["", "20130524", "20130524T000000", "20131324T000000Z", "20130524T250000Z"] {
            assert_eq!(parse_compact(text), None, "{text}");
        }
        for text in ["+0130524T000000Z", "2013 524T000000Z", "19000524T000000Z"] {
            assert_eq!(parse_compact(text), None, "{text}");
        }
        assert_eq!(parse_http("yesterday"), None);
        for text in
            ["", "2013", "2013-05-24T", "2013-05-32", "2013-05-24T00:00+1", "2013-05-24T00:00Zé"]
        {
            assert_eq!(parse_iso(text), None, "{text}");
        }
    }
}
