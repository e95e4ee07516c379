//! Simulation tests of webhook delivery against mock endpoints.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use basalt_config::catalog::Section;
use basalt_config::environment::Environment;
use basalt_engine::seam::Clock;
use basalt_engine::sim::{SimRuntime, Simulation};
use basalt_transport::outbound;
use basalt_transport::outbound::testing::{Mock, response};

use super::*;

/// An endpoint, and what reached it.
#[derive(Default)]
struct Endpoint {
    is_away: Cell<bool>,
    /// In place of one 200.
    next_response: Cell<Option<outbound::Response>>,
    taken: RefCell<Vec<(String, String)>>,
}

impl Endpoint {
    fn transport(self: &Rc<Self>) -> Rc<dyn Transport> {
        let endpoint = Rc::clone(self);
        Mock::transport(move |outbound_request| {
            std::future::ready((!endpoint.is_away.get()).then(|| {
                let token = outbound_request.headers.get("authorization");
                let token = token.map_or("", |token| token.to_str().expect("text")).to_owned();
                let body = String::from_utf8(outbound_request.body.to_vec()).expect("text");
                endpoint
                    .taken
                    .borrow_mut()
                    .push((format!("{} {token}", outbound_request.to), body));
                endpoint.next_response.take().unwrap_or_else(|| response(200, &[], ""))
            }))
        })
    }

    fn bodies(&self) -> Vec<String> {
        self.taken.take().into_iter().map(|(_, body)| body).collect()
    }
}

fn target(more: &[(&str, &str)]) -> Target {
    let endpoint = ("MINIO_AUDIT_WEBHOOK_ENDPOINT_hook", "http://logs.example/audit?key=k");
    let name = |key: &str| format!("MINIO_AUDIT_WEBHOOK_{key}_hook");
    let names: Vec<String> = more.iter().map(|(key, _)| name(key)).collect();
    let more = names.iter().zip(more).map(|(name, (_, value))| (name.as_str(), *value));
    let environment: Vec<(&str, &str)> = std::iter::once(endpoint).chain(more).collect();
    let section = Section::parse("audit_webhook:hook").expect("it is there");
    let target = Target::decide(&section, &Environment::of(&environment)).expect("it is possible");
    target.expect("it is on")
}

fn core(runtime: &SimRuntime, endpoint: &Rc<Endpoint>, core: u16, cores: u16) -> Webhooks {
    let part = CoreShare { node: "node:9000".to_owned(), core, cores };
    Webhooks::new(runtime.clone().into(), endpoint.transport(), part, SharedMemory::unlimited())
}

fn send(webhooks: &Webhooks, documents: impl IntoIterator<Item = u32>) {
    documents.into_iter().for_each(|one| webhooks.send(&Bytes::from(one.to_string())));
}

#[test]
fn documents_for_an_offline_endpoint_are_queued_up_to_the_limit() {
    let simulation = Simulation::new(1);
    let (runtime, endpoint) = (simulation.group(), Rc::new(Endpoint::default()));
    let webhooks = core(&runtime, &endpoint, 0, 2);
    send(&webhooks, [0]);
    webhooks.set_targets(&[target(&[("QUEUE_SIZE", "5"), ("AUTH_TOKEN", "Bearer token")])]);
    send(&webhooks, [1]);
    simulation.run_for(Duration::from_secs(1));
    let taken = endpoint.taken.take();
    let expected = ("http://logs.example/audit?key=k Bearer token".to_owned(), "1".to_owned());
    assert_eq!(taken, [expected]);
    endpoint.is_away.set(true);
    // Half of the room is this core's.
    send(&webhooks, 2..6);
    simulation.run_for(Duration::from_secs(1));
    let sent = webhooks.sent()["audit_webhook:hook"];
    assert_eq!((sent.documents, sent.waiting, sent.failures), (5, 3, 1 + 3));
    simulation.run_for(Duration::from_secs(3600));
    let failures = webhooks.sent()["audit_webhook:hook"].failures;
    assert!((3 * 50..=3 * 70).contains(&failures), "a minute between two attempts: {failures}");
    endpoint.is_away.set(false);
    simulation.run_for(Duration::from_secs(60));
    assert_eq!(endpoint.bodies(), ["2", "3", "4"]);
    assert_eq!(webhooks.sent()["audit_webhook:hook"].waiting, 0);
}

#[test]
fn long_documents_fill_a_queue_by_their_bytes() {
    let directory = tempfile::tempdir().expect("a directory");
    let in_files = [("QUEUE_SIZE", "100"), ("QUEUE_DIR", directory.path().to_str().expect("text"))];
    let long = Bytes::from(vec![b'a'; 1 << 20]);
    for (settings, left_before) in [(&in_files[..1], 0), (&in_files, 0), (&in_files, 4)] {
        let simulation = Simulation::new(1);
        let (runtime, endpoint) = (simulation.group(), Rc::new(Endpoint::default()));
        // A quarter of 16 MiB is this core's.
        let webhooks = core(&runtime, &endpoint, 0, 4);
        endpoint.is_away.set(true);
        webhooks.set_targets(&[target(settings)]);
        let send_six = || {
            simulation.run_for(Duration::from_secs(60));
            (0..6).for_each(|_| webhooks.send(&long));
            let sent = webhooks.sent()["audit_webhook:hook"];
            (sent.waiting, sent.skipped)
        };
        assert_eq!(send_six(), (4, 2 + left_before));
        endpoint.is_away.set(false);
        assert_eq!(send_six(), (4, 4 + left_before), "what was delivered has made room");
        endpoint.is_away.set(true);
        simulation.run_for(Duration::from_secs(1));
        assert_eq!(endpoint.bodies().len(), 4);
        runtime.stop();
    }
}

#[test]
fn queued_documents_follow_a_new_endpoint_and_are_dropped_after_max_retry() {
    let simulation = Simulation::new(1);
    let (runtime, endpoint) = (simulation.group(), Rc::new(Endpoint::default()));
    let webhooks = core(&runtime, &endpoint, 0, 1);
    endpoint.is_away.set(true);
    webhooks.set_targets(&[target(&[("BATCH_SIZE", "2")])]);
    send(&webhooks, 0..5);
    simulation.run_for(Duration::from_secs(1));
    endpoint.is_away.set(false);
    webhooks.set_targets(&[target(&[("BATCH_SIZE", "2"), ("ENDPOINT", "http://other.example/")])]);
    simulation.run_for(Duration::from_secs(60));
    let taken = endpoint.taken.take();
    assert!(taken.iter().all(|(to, _)| to == "http://other.example/ "), "{taken:?}");
    let bodies: Vec<&str> = taken.iter().map(|(_, body)| body.as_str()).collect();
    assert_eq!(bodies, ["0\n1", "2\n3", "4"]);
    webhooks.set_targets(&[]);
    assert!(!webhooks.is_active());
    endpoint.is_away.set(true);
    webhooks.set_targets(&[target(&[("MAX_RETRY", "1")])]);
    send(&webhooks, 0..2);
    simulation.run_for(Duration::from_secs(10));
    assert_eq!(webhooks.sent()["audit_webhook:hook"].waiting, 0, "they are given up");
}

#[test]
fn a_directory_keeps_documents_over_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path().to_str().expect("text");
    let kept = target(&[("QUEUE_DIR", directory), ("QUEUE_SIZE", "100")]);
    let endpoint = Rc::new(Endpoint::default());
    endpoint.is_away.set(true);
    for first in [0, 10] {
        let simulation = Simulation::new(1);
        let runtime = simulation.group();
        let cores = [0, 1, 2, 3].map(|number| core(&runtime, &endpoint, number, 4));
        for (webhooks, number) in cores.iter().zip(first..) {
            webhooks.set_targets(std::slice::from_ref(&kept));
            send(webhooks, [number]);
        }
        simulation.run_for(Duration::from_secs(1));
        runtime.stop();
    }
    // There are fewer cores from now on.
    endpoint.is_away.set(false);
    let simulation = Simulation::new(1);
    let runtime = simulation.group();
    let cores = [0, 1].map(|number| core(&runtime, &endpoint, number, 2));
    cores.iter().for_each(|webhooks| webhooks.set_targets(std::slice::from_ref(&kept)));
    simulation.run_for(Duration::from_secs(1));
    let mut bodies: Vec<u32> =
        endpoint.bodies().iter().map(|body| body.parse().expect("a number")).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, [0, 1, 2, 3, 10, 11, 12, 13]);
    let folder = std::path::Path::new(directory).join("node_9000/audit_webhook_hook");
    assert_eq!(std::fs::read_dir(folder).expect("it is there").count(), 0);
}

#[test]
fn shutdown_waits_only_for_documents_that_are_queued_in_memory() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path().to_str().expect("text");
    let in_files = target(&[("QUEUE_DIR", directory)]);
    for (target, is_away, millis) in
        [(target(&[]), false, 0..100), (target(&[]), true, 3000..3100), (in_files, true, 0..100)]
    {
        let simulation = Simulation::new(1);
        let (runtime, endpoint) = (simulation.group(), Rc::new(Endpoint::default()));
        endpoint.is_away.set(is_away);
        let webhooks = core(&runtime, &endpoint, 0, 1);
        webhooks.set_targets(&[target]);
        send(&webhooks, [1]);
        let clock = runtime.clone();
        let waited = simulation.block_on(&runtime, async move {
            let began = clock.now();
            webhooks.settle().await;
            clock.now().since(began).as_millis()
        });
        assert!(millis.contains(&waited), "{waited} ms");
    }
}

#[test]
fn invalid_target_settings_are_refused() {
    let section = Section::parse("audit_webhook").expect("it is there");
    let decide = |pairs: &[(&str, &str)]| Target::decide(&section, &Environment::of(pairs));
    let endpoint = ("MINIO_AUDIT_WEBHOOK_ENDPOINT", "https://logs.example");
    assert!(decide(&[endpoint]).expect("possible").is_some());
    assert_eq!(decide(&[]).expect("possible"), None);
    assert_eq!(decide(&[endpoint, ("MINIO_AUDIT_WEBHOOK_ENABLE", "off")]).expect("possible"), None);
    for (name, value) in [
        ("MINIO_AUDIT_WEBHOOK_ENDPOINT", "logs.example:8080"),
        ("MINIO_AUDIT_WEBHOOK_ENDPOINT", "ftp://logs.example"),
        ("MINIO_AUDIT_WEBHOOK_QUEUE_SIZE", "many"),
        ("MINIO_AUDIT_WEBHOOK_RETRY_INTERVAL", "soon"),
        ("MINIO_AUDIT_WEBHOOK_AUTH_TOKEN", "a\nb"),
    ] {
        assert!(decide(&[endpoint, (name, value)]).is_err(), "{name}={value}");
    }
}

#[test]
fn retry_after_delays_the_next_attempt_by_a_minute_at_most() {
    for (asked, pause) in [("20", 20), ("86400", 60)] {
        let simulation = Simulation::new(1);
        let (runtime, endpoint) = (simulation.group(), Rc::new(Endpoint::default()));
        let webhooks = core(&runtime, &endpoint, 0, 1);
        webhooks.set_targets(&[target(&[])]);
        endpoint.next_response.set(Some(response(429, &[("retry-after", asked)], "")));
        send(&webhooks, [1]);
        simulation.run_for(Duration::from_secs(pause - 1));
        assert_eq!(endpoint.bodies(), ["1"]);
        simulation.run_for(Duration::from_secs(2));
        assert_eq!(endpoint.bodies(), ["1"]);
        assert_eq!(webhooks.sent()["audit_webhook:hook"].delivered, 1);
    }
}

#[test]
fn the_refusal_of_an_endpoint_does_not_show_its_password() {
    let variables = [("MINIO_AUDIT_WEBHOOK_ENDPOINT_hook", "http://logs:my secret@logs.example/")];
    let section = Section::parse("audit_webhook:hook").expect("it is there");
    let refusal = Target::decide(&section, &Environment::of(&variables)).expect_err("a space");
    let text = format!("{refusal:?}");
    assert!(text.contains("logs.example") && !text.contains("secret"), "{text}");
}

#[test]
fn only_a_configured_timeout_limits_the_whole_attempt() {
    let simulation = Simulation::new(1);
    let seen = Rc::new(RefCell::new(Vec::new()));
    let timeouts = Rc::clone(&seen);
    let transport = Mock::transport(move |request| {
        timeouts.borrow_mut().push(request.timeout.as_secs());
        std::future::ready(Some(response(200, &[], "")))
    });
    let part = CoreShare { node: "node:9000".to_owned(), core: 0, cores: 1 };
    let webhooks =
        Webhooks::new(simulation.group().into(), transport, part, SharedMemory::unlimited());
    for settings in [&[("HTTP_TIMEOUT", "7s")][..], &[]] {
        webhooks.set_targets(&[target(settings)]);
        send(&webhooks, [1]);
        simulation.run_for(Duration::from_secs(1));
    }
    // 5 s, and the time of 128 KiB at the minimum rate.
    assert_eq!(seen.take(), [7, 133]);
}
