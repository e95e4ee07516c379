//! Sends this node's logged warnings and errors to the `logger_webhook` targets.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::DeploymentId;

use crate::logging;
use crate::webhook::{Target, Webhooks};

/// Between two looks at the log.
const INTERVAL: Duration = Duration::from_millis(500);

/// The log forwarder, which runs on one core of the node.
#[derive(Clone)]
pub struct LogForwarder(Rc<Webhooks>);

impl LogForwarder {
    /// Creates the forwarder. Lines logged during start-up are sent too.
    pub fn new(runtime: &RuntimeHandle, webhooks: Rc<Webhooks>, deployment: DeploymentId) -> Self {
        let (clock, sender) = (runtime.clone(), Rc::clone(&webhooks));
        runtime.spawn(async move {
            let mut seen = 0;
            loop {
                let (until, troubles) = logging::warnings_since(seen, deployment);
                seen = until;
                troubles.iter().for_each(|trouble| sender.send(trouble));
                clock.sleep(INTERVAL).await;
            }
        });
        Self(webhooks)
    }

    pub fn set_targets(&self, targets: &[Target]) {
        self.0.set_targets(targets);
    }
}
