//! Delays the listeners of a single node until it is ready. Scripts and test libraries send their
//! first request as soon as the port is open or `/minio/health/live` passes, and do not retry it.

use std::time::Duration;

use basalt_cluster::health::{Overview, State};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::Clock;

use super::{Shared, takeover};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A long import from MinIO must not make liveness probes fail.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Waits until this core knows the state of the drives and the time, and admits requests. A node of a cluster
/// does not wait, because its peers need its listeners.
pub(super) async fn await_if_alone(runtime: &CoreRuntime, shared: &Shared, overview: &Overview) {
    if shared.config.cluster.is_some() {
        return;
    }
    let deadline = runtime.now().plus(WAIT_MAX);
    // The stored step of the clock is unreadable without a quorum.
    let knows_time = |sets: &_| runtime.confirmed_wall().0 > 0 || !State::of_all(sets).can_write();
    let is_ready = || {
        overview.look(|sets| !sets.is_empty() && knows_time(sets))
            && !takeover::admits_nothing(shared)
    };
    while !is_ready() && !shared.signals.is_pending() && runtime.now() < deadline {
        runtime.sleep(POLL_INTERVAL).await;
    }
}
