//! Detects an outbound request that has stalled, as opposed to one that is only slow.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::runtime::net::TrafficCounter;
use basalt_engine::seam::Clock;

use super::StreamingBody;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The traffic on the connection that carries a request. Clones share it.
#[derive(Clone, Default)]
pub struct Progress(Rc<RefCell<Option<TrafficCounter>>>);

impl Progress {
    /// The transport calls this when it has chosen a connection.
    pub fn attach(&self, counter: TrafficCounter) {
        self.0.replace(Some(counter));
    }

    pub(crate) fn bytes(&self) -> Option<u64> {
        self.0.borrow().as_ref()?()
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
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Progress").field(&self.bytes()).finish()
    }
}
