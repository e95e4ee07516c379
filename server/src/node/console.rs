//! Runs the console on the first core: its listener and the samples for its graphs. If the address
//! is in use, the node serves without the console and keeps retrying.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;

use basalt_admin::metrics::gather::CoreCollector;
use basalt_admin::status::traffic::{ClusterTraffic, TrafficLog};
use basalt_cluster::health::SetState;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::Listener;
use basalt_engine::seam::{Clock, Spawn};
use basalt_http::console::Console;
use basalt_http::console::history::INTERVAL;
use basalt_http::console_endpoint::ConsoleEndpoint;

use super::listener::CoreListener;

/// Every node keeps its counters, because the console of another node may ask for them.
pub(super) async fn log_traffic(log: TrafficLog, collector: CoreCollector) {
    loop {
        log.read(&collector).await;
        collector.runtime().sleep(INTERVAL).await;
    }
}

pub(super) fn open<F: Future<Output = ()> + Clone + 'static>(
    runtime: &CoreRuntime,
    site: &ConsoleEndpoint,
    door: &CoreListener<F>,
    traffic: ClusterTraffic,
) {
    if !site.is_served {
        return;
    }
    let sampled = traffic.clone();
    let console = Rc::new(Console::new(door.server.clone(), site.clone()).with_traffic(traffic));
    if let Err((address, error)) = listen(runtime, &console, door) {
        tracing::warn!(
            "the console cannot listen on {address}: {error}; it keeps retrying. Free the port, \
             or choose another with --console-address"
        );
    }
    let (runtime, door) = (runtime.clone(), door.clone());
    runtime.clone().spawn(async move {
        loop {
            add_sample(&console, &sampled).await;
            runtime.sleep(INTERVAL).await;
            if console.site.listening().is_none() && listen(&runtime, &console, &door).is_ok() {
                tracing::info!("the console is now listening");
            }
        }
    });
}

fn listen<F: Future<Output = ()> + Clone + 'static>(
    runtime: &CoreRuntime,
    console: &Rc<Console>,
    door: &CoreListener<F>,
) -> Result<(), (SocketAddr, io::Error)> {
    let mut outcome = Ok(());
    for address in console.site.addresses() {
        // Listeners of the runtime would share a port with another server's, and with those of S3.
        let free = TcpListener::bind(address).and_then(|probe| probe.local_addr());
        match free.and_then(|address| Listener::bind(runtime, address)) {
            Ok(listener) => {
                console.site.listens_on(listener.local_address());
                door.serve_console(listener, Rc::clone(console));
                return Ok(());
            }
            Err(error) => outcome = Err((address, error)),
        }
    }
    outcome
}

async fn add_sample(console: &Console, traffic: &ClusterTraffic) {
    let ClusterTraffic { overview, collector, log } = traffic;
    let used = |set: &SetState| set.capacity.map(|capacity| capacity.used_bytes);
    let used_bytes: Vec<_> = overview.look(|sets| sets.iter().map(used).collect());
    // No set is known before the first poll of the drives.
    if !used_bytes.is_empty() {
        log.read(collector).await;
        let clock = collector.runtime();
        console.history.borrow_mut().add(clock.now(), clock.wall().0, &used_bytes);
    }
}
