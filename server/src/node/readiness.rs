//! Delays the listeners of a single node until it is ready. Scripts and test libraries send their
//! first request as soon as the port is open or `/minio/health/live` passes, and do not retry it.

use std::time::Duration;

use basalt_cluster::health::{Overview, State};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::seam::Clock;

use super::{Shared, doubts, takeover};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A long import from MinIO must not make liveness probes fail.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Waits until this core knows the state of the drives and the time, and admits requests, and until all
/// cores run their services. A node of a cluster does not wait, because its peers need its listeners.
pub(super) async fn await_if_alone(runtime: &CoreRuntime, shared: &Shared, overview: &Overview) {
    if shared.config.cluster.is_some() {
        return;
    }
    let deadline = runtime.now().plus(WAIT_MAX);
    // During a takeover the services wait for its end.
    let has_services = || doubts::are_all_cores_established(shared) || shared.takeover.is_some();
    // Both need cluster records, which are unreadable without a quorum.
    let has_started = |sets: &_| {
        (runtime.confirmed_wall().0 > 0 && has_services()) || !State::of_all(sets).can_write()
    };
    let is_ready = || {
        overview.look(|sets| !sets.is_empty() && has_started(sets))
            && !takeover::admits_nothing(shared)
    };
    while !is_ready() && !shared.signals.is_pending() && runtime.now() < deadline {
        runtime.sleep(POLL_INTERVAL).await;
    }
}
