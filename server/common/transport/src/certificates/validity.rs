//! Decides when the end of a server certificate's validity deserves a warning.

use std::path::PathBuf;
use std::time::Duration;

use x509_cert::Certificate;
use x509_cert::der::Decode;

/// The warning begins this long before the end.
const NOTICE_MAX: Duration = Duration::from_hours(14 * 24);
/// For a short-lived certificate it takes only the last sixth, which follows an automatic renewal.
const NOTICE_DIVISOR: u32 = 6;

/// Times are since 1970.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Validity {
    pub file: PathBuf,
    begins: Duration,
    pub ends: Duration,
}

impl Validity {
    pub(super) fn of(file: PathBuf, der: &[u8]) -> Option<Self> {
        let validity = *Certificate::from_der(der).ok()?.tbs_certificate().validity();
        let [begins, ends] =
            [validity.not_before, validity.not_after].map(|it| it.to_unix_duration());
        Some(Self { file, begins, ends })
    }

    pub fn ends_soon(&self, now: Duration) -> bool {
        let notice = NOTICE_MAX.min(self.ends.saturating_sub(self.begins) / NOTICE_DIVISOR);
        now + notice >= self.ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_two_weeks_before_the_end_or_in_the_last_sixth() {
        let hours = Duration::from_hours;
        for (lifetime, first) in [(365 * 24, 351 * 24), (24, 20)] {
            let validity =
                Validity { file: PathBuf::new(), begins: hours(0), ends: hours(lifetime) };
            let warns = [first - 1, first, 2 * lifetime].map(|now| validity.ends_soon(hours(now)));
            assert_eq!(warns, [false, true, true]);
        }
    }
}
