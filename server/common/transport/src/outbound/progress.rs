//! Detects an outbound request that has stalled, as opposed to one that is only slow.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::runtime::net::TrafficCounter;
use basalt_engine::seam::Clock;

use super::StreamingBody;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// For [`Progress::too_slow`], whose timeouts are short.
const RATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND_MIN: u64 = 1024;

/// How long `bytes` take at the minimum rate.
pub(super) fn time_for(bytes: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_SECOND_MIN)
}

/// The traffic on the connection that carries a request. Clones share it.
#[derive(Clone, Default)]
pub struct Progress(Rc<State>);

#[derive(Default)]
struct State {
    counter: RefCell<Option<TrafficCounter>>,
    has_new_step: Cell<bool>,
}

impl Progress {
    /// The transport calls this when it has chosen a connection.
    pub fn attach(&self, counter: TrafficCounter) {
        self.0.counter.replace(Some(counter));
    }

    /// The next of several requests on the connection begins, and gets the full timeout of [`Self::too_slow`].
    pub fn begin_step(&self) {
        self.0.has_new_step.set(true);
    }

    pub(crate) fn bytes(&self) -> Option<u64> {
        self.0.counter.borrow().as_ref()?()
    }

    /// Waits until neither the connection nor `body` has advanced for the current `timeout`, and returns that.
    pub async fn stalled(
        &self,
        clock: &impl Clock,
        body: Option<&StreamingBody>,
        timeout: impl Fn() -> Duration,
    ) -> Duration {
        let position = || (self.bytes(), body.map(StreamingBody::left));
        let (mut last, mut idle) = (position(), Duration::ZERO);
        while idle < timeout() {
            clock.sleep(CHECK_INTERVAL).await;
            let before = std::mem::replace(&mut last, position());
            idle = if before == last { idle + CHECK_INTERVAL } else { Duration::ZERO };
        }
        timeout()
    }

    /// Waits until the connection has stalled for `timeout`, or has fallen that far behind the minimum
    /// rate. Returns the reason for the log.
    pub async fn too_slow(&self, clock: &impl Clock, timeout: Duration) -> String {
        let (mut last, mut left) = (0, timeout);
        while !left.is_zero() {
            clock.sleep(RATE_CHECK_INTERVAL).await;
            let before = std::mem::replace(&mut last, self.bytes().unwrap_or(0));
            // The count of a new connection starts again.
            let earned = time_for(last.checked_sub(before).unwrap_or(last));
            left = match self.0.has_new_step.take() {
                true => timeout,
                false => (left + earned).saturating_sub(RATE_CHECK_INTERVAL).min(timeout),
            };
        }
        let seconds = timeout.as_secs();
        format!(
            "timed out: no data for {seconds} s, or less than {BYTES_PER_SECOND_MIN} bytes per second"
        )
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Progress").field(&self.bytes()).finish()
    }
}
