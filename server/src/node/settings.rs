//! Applies the stored settings to a core whenever they change.

use basalt_cluster::health::Overview;
use basalt_engine::runtime::CoreId;
use basalt_http::server::Server;
use basalt_jobs::Jobs;
use basalt_notify::log_forwarder::LogForwarder;
use basalt_settings::DynamicConfig;
use basalt_settings::dynamic::LiveSettings;
use basalt_store::Store;

/// Applies the environment's settings immediately, and stored settings as they change.
pub(super) fn follow(
    store: Store,
    overview: Overview,
    server: Server,
    adjusted: LiveSettings,
) -> impl Future<Output = ()> {
    let (runtime, places) = (store.runtime().clone(), overview.places);
    let reporter = (runtime.core() == CoreId(0))
        .then(|| LogForwarder::new(&runtime, server.reports(), store.sets().deployment()));
    let settings = server.settings().clone();
    let apply = move |now: &DynamicConfig| {
        store.sets().set_parity(now.parity.clone());
        places.set_parity(now.parity.clone());
        store.payload_io().set_drive_workers(now.drive_workers);
        store.lifecycle().set_s3_evaluation(now.has_s3_lifecycle);
        server.adjust(now);
        if let Some(reporter) = &reporter {
            reporter.set_targets(&now.reports);
        }
    };
    apply(&adjusted.borrow());
    basalt_settings::follow_forever(settings, move |now: DynamicConfig| {
        if *adjusted.borrow() != now {
            apply(&now);
            adjusted.replace(now);
        }
    })
}
