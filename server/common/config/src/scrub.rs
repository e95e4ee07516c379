//! Reads the scrub rate from the environment.

use std::time::Duration;

use basalt_encoding::duration::parse_duration;
use basalt_engine::drive::ScrubRate;

use crate::environment::{Environment, Variable};
use crate::error::CommandError;
use crate::parse::parse_or_warn;

const HOUR: Duration = Duration::from_secs(3600);
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
const USUAL_PASS_HOURS: u32 = 7 * 24;
/// A drive reads only as fast as its pass needs. This limit allows for 300 TB in a week.
const USUAL_MIB_PER_SECOND: u64 = 512;

/// The hours of a pass, by MinIO's words for its scanner.
fn pass_hours(word: &str) -> Option<u32> {
    Some(match word {
        "fastest" => 1,
        "fast" => 24,
        "default" => USUAL_PASS_HOURS,
        "slow" => 14 * 24,
        "slowest" => 28 * 24,
        _ => return None,
    })
}

/// Returns `None` if scrubbing is disabled. An explicit value overrides the speed preset.
pub fn pace(environment: &Environment) -> Result<Option<ScrubRate>, CommandError> {
    let hours = parse_or_warn(environment, "SCANNER_SPEED", pass_hours).unwrap_or(USUAL_PASS_HOURS);
    let bandwidth = environment.get("SCRUB_BANDWIDTH");
    let mib_per_second = bandwidth.map_or(Ok(USUAL_MIB_PER_SECOND), |variable| {
        let number = variable.value.trim().parse().ok().filter(|number| *number <= 1 << 20);
        number.ok_or_else(|| {
            let remedy =
                "give the maximum read rate per drive in MiB/s, such as 16; 0 disables scrubbing";
            refuse(&variable, "it is not a number of MiB", remedy)
        })
    })?;
    let pass = match (environment.get("SCRUB_PASS"), environment.get("HEAL_BITROTSCAN")) {
        (Some(variable), _) => Some(parse_duration(variable.value).ok_or_else(|| {
            refuse(&variable, "it is not a duration of a second or more", "write it as 7d, or 12h")
        })?),
        (None, Some(variable)) => between_scans(&variable, HOUR * hours)?,
        (None, None) => Some(HOUR * hours),
    };
    let pace = pass.map(|pass| ScrubRate { bytes_per_second: mib_per_second << 20, pass });
    Ok(pace.filter(|pace| pace.bytes_per_second > 0))
}

/// As MinIO writes it: on, off, or months with the unit `m`.
fn between_scans(
    variable: &Variable<'_>,
    when_on: Duration,
) -> Result<Option<Duration>, CommandError> {
    let text = variable.value.trim();
    match text {
        "on" => return Ok(Some(when_on)),
        "off" => return Ok(None),
        _ => {}
    }
    let months = text.strip_suffix('m').and_then(|months| months.parse::<u32>().ok());
    let months = months.filter(|months| (1..=1200).contains(months)).ok_or_else(|| {
        refuse(variable, "it is neither on nor off nor a number of months", "write on, off, or 12m")
    })?;
    Ok(Some(MONTH * months))
}

fn refuse(variable: &Variable<'_>, cause: &str, remedy: &str) -> CommandError {
    CommandError::usage(format!("{}={} is not valid", variable.name, variable.value), cause, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate_of(pairs: &[(&str, &str)]) -> Option<Option<(u64, u64)>> {
        let days = |pace: ScrubRate| (pace.bytes_per_second >> 20, pace.pass.as_secs() / 86_400);
        pace(&Environment::of(pairs)).ok().map(|pace| pace.map(days))
    }

    #[test]
    fn a_pass_takes_a_week_by_default() {
        assert_eq!(rate_of(&[]), Some(Some((512, 7))));
        assert_eq!(rate_of(&[("BASALT_SCRUB_BANDWIDTH", "100")]), Some(Some((100, 7))));
        assert_eq!(rate_of(&[("BASALT_SCRUB_BANDWIDTH", "0")]), Some(None));
        assert_eq!(rate_of(&[("BASALT_SCRUB_PASS", "30d")]), Some(Some((512, 30))));
        for (name, value) in [("BASALT_SCRUB_BANDWIDTH", "fast"), ("BASALT_SCRUB_PASS", "0s")] {
            assert_eq!(rate_of(&[(name, value)]), None, "{name}={value}");
        }
    }

    #[test]
    fn a_drive_of_30_tb_is_scrubbed_within_its_pass_at_every_speed_up_to_fast() {
        let (stored, run, took) = (30_000_000_000_000u64, 1 << 20, Duration::from_micros(300));
        for speed in ["slowest", "slow", "default", "fast"] {
            let rate = pace(&Environment::of(&[("MINIO_SCANNER_SPEED", speed)])).unwrap().unwrap();
            let pass = (took + rate.rest(run, took, stored)) * (stored / run) as u32;
            assert!(pass.abs_diff(rate.pass) < Duration::from_secs(1), "{speed}: {pass:?}");
        }
    }

    #[test]
    fn the_bitrotscan_setting_takes_on_off_or_a_number_of_months() {
        let scan = |value| rate_of(&[("MINIO_HEAL_BITROTSCAN", value)]);
        assert_eq!(scan("on"), Some(Some((512, 7))));
        assert_eq!(scan("off"), Some(None));
        assert_eq!(scan("12m"), Some(Some((512, 360))));
        assert_eq!((scan("0m"), scan("12h")), (None, None));
    }

    #[test]
    fn the_scanner_speed_sets_the_scrub_rate_unless_another_setting_does() {
        let speed = |word| ("MINIO_SCANNER_SPEED", word);
        assert_eq!(rate_of(&[speed("slowest")]), Some(Some((512, 28))));
        assert_eq!(
            rate_of(&[speed("fast"), ("MINIO_HEAL_BITROTSCAN", "on")]),
            Some(Some((512, 1)))
        );
        assert_eq!(rate_of(&[speed("fast"), ("MINIO_HEAL_BITROTSCAN", "off")]), Some(None));
        assert_eq!(rate_of(&[speed("fast"), ("BASALT_SCRUB_PASS", "3d")]), Some(Some((512, 3))));
        assert_eq!(rate_of(&[speed("warp")]), rate_of(&[]), "the first release started with it");
    }
}
