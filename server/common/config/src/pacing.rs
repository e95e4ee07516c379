//! Settings for the pace of lifecycle expiry and of the cleanup of multipart uploads.

use std::time::Duration;

use basalt_encoding::duration::parse_duration;
use basalt_engine::seam::Clock;

use crate::environment::Environment;
use crate::error::CommandError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExpiryPace {
    /// Between two looks at which buckets have rules. With each, those that have no pass under way begin one.
    /// The survey pauses as long.
    pub interval: Duration,
    /// The rest after a page is so many times as long as it took to list and judge.
    pub rest_factor: u32,
}

impl Default for ExpiryPace {
    fn default() -> Self {
        Self::of_speed("default")
    }
}

impl ExpiryPace {
    /// The pace for a MinIO scanner speed setting.
    pub fn of_speed(word: &str) -> Self {
        let (seconds, rest_factor) = match word.trim() {
            "fastest" => (1, 0),
            "fast" => (10, 3),
            "slow" => (300, 30),
            "slowest" => (1800, 100),
            _ => (60, 10),
        };
        Self { interval: Duration::from_secs(seconds), rest_factor }
    }
}

/// The idle timeout of multipart uploads and the interval between scans.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UploadExpiry {
    pub age: Duration,
    pub interval: Duration,
}

impl Default for UploadExpiry {
    fn default() -> Self {
        Self { age: Duration::from_secs(24 * 3600), interval: Duration::from_secs(6 * 3600) }
    }
}

pub fn upload_expiry(environment: &Environment) -> Result<UploadExpiry, CommandError> {
    let given = |name: &str, default: Duration| match environment.get(name) {
        None => Ok(default),
        Some(variable) => parse_duration(variable.value).ok_or_else(|| {
            CommandError::usage(
                format!("{}={} is not valid", variable.name, variable.value),
                "it is not a duration of a second or more",
                "write numbers with units h, m and s: 24h, or 1h30m",
            )
        }),
    };
    let default = UploadExpiry::default();
    Ok(UploadExpiry {
        age: given("API_STALE_UPLOADS_EXPIRY", default.age)?,
        interval: given("API_STALE_UPLOADS_CLEANUP_INTERVAL", default.interval)?,
    })
}

/// How often a sleeping task checks the setting that determines its sleep.
const SETTING_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Sleeps for `left`, or until the setting that gave this duration `has_changed`.
pub async fn sleep_unless_changed(
    clock: &impl Clock,
    mut left: Duration,
    has_changed: impl Fn() -> bool,
) {
    loop {
        clock.sleep(left.min(SETTING_POLL_INTERVAL)).await;
        left = left.saturating_sub(SETTING_POLL_INTERVAL);
        if left.is_zero() || has_changed() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::sim::Simulation;

    use super::*;

    #[test]
    fn a_sleep_ends_early_when_its_setting_changes() {
        let simulation = Simulation::new(3);
        let runtime = simulation.group();
        simulation.block_on(&runtime.clone(), async move {
            for (changes_after, ends_after) in [(5, 5), (100, 60)] {
                let began = runtime.now();
                let seconds = || runtime.now().since(began).as_secs();
                sleep_unless_changed(&runtime, Duration::from_secs(60), || {
                    seconds() >= changes_after
                })
                .await;
                assert_eq!(seconds(), ends_after);
            }
        });
    }
}
