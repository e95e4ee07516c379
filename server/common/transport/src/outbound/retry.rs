//! Decides whether a failed request is sent again, and after which pause.

use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::seam::{Runtime, WallMs};
use http::header::RETRY_AFTER;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use super::{Cause, Fault, Response};

/// A request's budget limits the pauses.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::MAX);

/// The retries that one request has left.
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    left: u32,
    made: u32,
    /// For all pauses together.
    budget: Duration,
}

impl Retries {
    pub const NONE: Self = Self::new(1, Duration::ZERO);

    /// `attempts` includes the first one.
    pub const fn new(attempts: u32, budget: Duration) -> Self {
        Self { left: attempts - 1, made: 0, budget }
    }

    /// Waits until the next attempt is due; `false` at once if there is none. `response` is that of the last attempt.
    pub async fn wait(&mut self, runtime: &impl Runtime, response: Option<&Response>) -> bool {
        let asked = response.and_then(|response| retry_after(response, runtime.wall()));
        let Some(pause) = self.next(asked, runtime.random_u64()) else { return false };
        runtime.sleep(pause).await;
        true
    }

    /// A server that asks for a longer pause than the budget allows gets no retry, rather than an early one.
    fn next(&mut self, asked: Option<Duration>, random: u64) -> Option<Duration> {
        self.left = self.left.checked_sub(1)?;
        let pause = BACKOFF.delay(self.made, random).max(asked.unwrap_or_default());
        self.budget = self.budget.checked_sub(pause)?;
        self.made += 1;
        Some(pause)
    }
}

/// Whether another attempt may succeed and is safe. A request that is not idempotent is repeated only if the server
/// has not acted on it.
pub fn is_transient(outcome: &Result<Response, Fault>, is_idempotent: bool) -> bool {
    match outcome {
        Ok(response) => match response.status.as_u16() {
            408 | 429 | 503 => true,
            500 | 502 | 504 => is_idempotent,
            _ => false,
        },
        Err(fault) => match fault.cause {
            Cause::NotSent => true,
            Cause::Interrupted => is_idempotent,
            Cause::Final => false,
        },
    }
}

/// The pause that a Retry-After header asks for, in seconds or as a date.
pub fn retry_after(response: &Response, now: WallMs) -> Option<Duration> {
    let text = response.headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = u64::try_from(OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp()).ok()?;
    Some(Duration::from_secs(date).saturating_sub(Duration::from_millis(now.0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbound::testing::response;

    #[test]
    fn pauses_double_until_the_attempts_are_used() {
        for (random, expected) in [(0, [100, 200, 400, 800]), (500, [200, 400, 800, 1600])] {
            let mut retries = Retries::new(5, Duration::from_secs(20));
            let pauses = std::iter::from_fn(|| retries.next(None, random));
            assert_eq!(pauses.map(|pause| pause.as_millis()).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn retry_after_is_honoured_within_the_budget() {
        let asked = |text| {
            retry_after(&response(503, &[("retry-after", text)], ""), WallMs(784_111_770_000))
        };
        let seconds = |count| Some(Duration::from_secs(count));
        assert_eq!(asked("Sun, 06 Nov 1994 08:49:37 GMT"), seconds(7));
        assert_eq!(asked("Sun, 06 Nov 1994 08:00:00 GMT"), seconds(0));
        assert_eq!(asked("soon"), None);
        let retries = || Retries::new(5, Duration::from_secs(20));
        assert_eq!(retries().next(asked("20"), 0), seconds(20));
        assert_eq!(retries().next(asked("21"), 0), None);
        assert_eq!(retries().next(asked("18446744073709551615"), 0), None);
    }

    #[test]
    fn a_request_that_may_have_had_an_effect_is_repeated_only_if_idempotent() {
        let both = |outcome| (is_transient(&outcome, true), is_transient(&outcome, false));
        assert_eq!(both(Ok(response(503, &[], ""))), (true, true));
        assert_eq!(both(Ok(response(502, &[], ""))), (true, false));
        assert_eq!(both(Ok(response(501, &[], ""))), (false, false));
        assert_eq!(both(Err(Fault::new(Cause::NotSent, ""))), (true, true));
        assert_eq!(both(Err(Fault::new(Cause::Interrupted, ""))), (true, false));
        assert_eq!(both(Err(Fault::new(Cause::Final, ""))), (false, false));
    }
}
