//! Connects to the event and audit targets for `basalt minio check`. It sends no entry, and creates
//! no table, topic or exchange.

use basalt_engine::runtime::CoreRuntime;
use basalt_notify::webhook::{Destination, Target, reach};
use basalt_transport::certificates::TrustRoots;
use basalt_transport::http_transport;
use futures_util::future::join_all;

/// The targets that a node could not deliver to, each with the cause.
pub(super) async fn unusable(
    runtime: &CoreRuntime,
    trust: &TrustRoots,
    targets: &[Target],
) -> Vec<(Target, String)> {
    let transport = http_transport::transport(runtime, trust.clone());
    let check = async |target: &Target| {
        let outcome = match &target.destination {
            Destination::Webhook(url) => reach(runtime, &*transport, url, target.timeout).await,
            #[cfg(feature = "brokers")]
            Destination::Broker(config) => {
                use basalt_engine::seam::SpawnBlocking;
                let (config, trust) = (config.clone(), trust.clone());
                let check = runtime.spawn_blocking(move || basalt_brokers::check(&config, &trust));
                check.await.unwrap_or_else(|error| Err(error.to_string()))
            }
            #[cfg(not(feature = "brokers"))]
            Destination::Broker(_) => Err(basalt_notify::webhook::NO_BROKERS.to_owned()),
            // The report names it as a difference.
            Destination::Invalid => Ok(()),
        };
        Some((target.clone(), outcome.err()?))
    };
    join_all(targets.iter().map(check)).await.into_iter().flatten().collect()
}
