//! Applies the stored settings to a core whenever they change.

use basalt_cluster::health::Overview;
use basalt_engine::runtime::CoreId;
use basalt_http::server::Server;
use basalt_notify::log_forwarder::Reporter;
use basalt_settings::Adjustable;
use basalt_settings::dynamic::Adjusted;
use basalt_store::Store;

/// Applies the environment's settings immediately, and stored settings as they change.
pub(super) fn follow(
    store: Store,
    overview: Overview,
    server: Server,
    adjusted: Adjusted,
) -> impl Future<Output = ()> {
    let (runtime, places) = (store.runtime().clone(), overview.places);
    let reporter = (runtime.core() == CoreId(0))
        .then(|| Reporter::new(&runtime, server.reports(), store.deployment()));
    let settings = server.settings().clone();
    let apply = move |now: &Adjustable| {
        store.set_parity(now.parity.clone());
        places.set_parity(now.parity.clone());
        server.adjust(now);
        if let Some(reporter) = &reporter {
            reporter.aim(&now.reports);
        }
    };
    apply(&adjusted.borrow());
    basalt_settings::follow_forever(settings, move |now: Adjustable| {
        if *adjusted.borrow() != now {
            apply(&now);
            adjusted.replace(now);
        }
    })
}
