//! Runs the console on the first core: its listener and the samples for its graphs. If the address
//! is in use, the node serves without the console and keeps retrying.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;

use basalt_admin::metrics::gather::CoreCollector;
use basalt_admin::status::traffic;
use basalt_cluster::health::{Overview, SetState};
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::net::Listener;
use basalt_engine::seam::{Clock, Spawn};
use basalt_http::console::Console;
use basalt_http::console::history::INTERVAL;
use basalt_http::console_endpoint::ConsoleEndpoint;

use super::listener::CoreListener;

pub(super) fn open<F: Future<Output = ()> + Clone + 'static>(
    runtime: &CoreRuntime,
    site: &ConsoleEndpoint,
    door: &CoreListener<F>,
    (gathering, overview): (CoreCollector, Overview),
) {
    if !site.is_served {
        return;
    }
    let console = Rc::new(Console::new(door.server.clone(), site.clone()));
    if let Err((address, error)) = listen(runtime, &console, door) {
        tracing::warn!(
            "the console cannot listen on {address}: {error}; it keeps retrying. Free the port, \
             or choose another with --console-address"
        );
    }
    let (runtime, door) = (runtime.clone(), door.clone());
    runtime.clone().spawn(async move {
        loop {
            add_sample(&console, &gathering, &overview).await;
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

async fn add_sample(console: &Console, collector: &CoreCollector, overview: &Overview) {
    let used = |set: &SetState| set.capacity.map(|capacity| capacity.used_bytes);
    let used_bytes: Vec<_> = overview.look(|sets| sets.iter().map(used).collect());
    // No set is known before the first poll of the drives.
    if !used_bytes.is_empty() {
        let at_ms = collector.runtime().wall().0;
        let nodes = traffic::of_cluster(overview, collector).await;
        console.history.borrow_mut().add(at_ms, &nodes, &used_bytes);
    }
}
