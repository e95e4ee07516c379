//! Checks that a target is usable without sending it an entry.

use std::time::Duration;

use basalt_engine::seam::{Runtime, SpawnBlocking};
use basalt_transport::outbound::Transport;
use http::Uri;

use super::endpoint::{INVALID_SETTINGS, NO_BROKERS};
use super::target::{Destination, Target};
use super::{Webhooks, queue_dir};

/// Fails with the cause unless the endpoint takes a connection in time. For plain HTTP through a proxy, only
/// the proxy is tried.
pub async fn reach(
    runtime: &impl Runtime,
    transport: &dyn Transport,
    endpoint: &Uri,
    timeout: Duration,
) -> Result<(), String> {
    match runtime.timeout(timeout, transport.probe(endpoint)).await {
        Some(outcome) => outcome.map_err(|fault| fault.reason),
        None => Err("timed out".to_owned()),
    }
}

impl Webhooks {
    /// Fails with the cause and a remedy if this node cannot reach the endpoint or write to the queue directory.
    pub async fn probe(&self, target: &Target) -> Result<(), String> {
        let (Target { name, timeout, .. }, origin) = (target, target.origin());
        match &target.destination {
            Destination::Webhook(url) => {
                reach(&self.runtime, &*self.transport, url, *timeout).await.map_err(|cause| {
                    format!(
                        "{name} cannot reach {origin}: {cause}; start the webhook receiver first"
                    )
                })?;
            }
            Destination::Broker(config) => {
                let brokers = self.brokers.as_ref().ok_or(NO_BROKERS)?;
                let broker = brokers.broker(name, config);
                broker.check().await.map_err(|cause| {
                    format!(
                        "{name} cannot use {origin}: {cause}; check the server and these settings"
                    )
                })?;
            }
            Destination::Invalid => return Err(INVALID_SETTINGS.to_owned()),
        }
        let Some(directory) = &target.directory else { return Ok(()) };
        let unusable = |cause: &str| {
            let shown = directory.display();
            format!(
                "{name} cannot use queue_dir={shown}: {cause}; choose a directory that the server \
                 can write to"
            )
        };
        if !directory.is_absolute() {
            return Err(unusable("the path is not absolute"));
        }
        let folder = queue_dir::folder(directory, &self.part, name);
        let tried = self.runtime.spawn_blocking(move || queue_dir::check_queue_dir(&folder)).await;
        tried.and_then(|tried| tried).map_err(|error| unusable(&error.to_string()))
    }
}
