//! Tests the binary's systemd notifications with a mock socket. `cargo xtask package --test` uses a
//! real systemd.

#[expect(dead_code, reason = "no headers are looked at here")]
mod client;
mod process;

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Stdio;
use std::time::Duration;

use client::{Client, SECRET, USER};
use process::{Running, free_ports, refusal};

const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];
/// Minutes of signs of life.
const MESSAGES_MAX: usize = 200;

/// All that is told up to the message that has `wanted`.
fn hear(socket: &UnixDatagram, wanted: &str) -> String {
    socket.set_read_timeout(Some(Duration::from_secs(120))).expect("a limit");
    let (mut heard, mut message) = (String::new(), [0; 4096]);
    for _ in 0..MESSAGES_MAX {
        let Ok(length) = socket.recv(&mut message) else { break };
        heard += &process::text(&message[..length]);
        if heard.contains(wanted) {
            return heard;
        }
    }
    panic!("no {wanted:?} in\n{heard}");
}

#[test]
fn a_node_tells_of_its_start_its_restart_and_its_end() {
    let place = tempfile::tempdir().unwrap();
    let socket = UnixDatagram::bind(place.path().join("socket")).unwrap();
    let client = Client { address: format!("127.0.0.1:{}", free_ports::<1>()[0]) };
    let variables = [ROOT[0], ROOT[1], ("NOTIFY_SOCKET", "socket"), ("WATCHDOG_USEC", "60000000")];
    refusal(place.path(), &["server"], &variables);
    hear(&socket, "STATUS=no drive is named");

    let arguments = ["--address", &client.address, "d{1...2}"];
    let mut server = Running::begin(place.path(), &arguments, &variables, Stdio::null());
    hear(&socket, "READY=1\nWATCHDOG_USEC=60000000\nSTATUS=serving: ");
    client.get("/minio/health/ready");
    server.await_serving();
    assert!(!hear(&socket, "WATCHDOG=1\n").contains("READY"));
    client.call("POST", "/minio/admin/v3/service?action=restart&type=2", &[]);
    hear(&socket, "RELOADING=1\nWATCHDOG_USEC=0\n");
    assert!(!hear(&socket, "READY=1\nWATCHDOG_USEC=60000000\n").contains("STOPPING"));
    server.stop();
    hear(&socket, "STOPPING=1\n");
}

#[test]
fn a_node_is_not_ready_while_it_waits_for_its_peers() {
    let place = tempfile::tempdir().unwrap();
    let name = place.path().to_str().unwrap();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
    let addresses = free_ports::<2>().map(|port| format!("127.0.0.1:{port}"));
    let drives = [0, 1].map(|node| format!("http://{}{name}/n{node}", addresses[node]));
    let begin = |node: usize, variables: &[(&str, &str)]| {
        let arguments = ["--address", &addresses[node], &drives[0], &drives[1]];
        Running::begin(place.path(), &arguments, variables, Stdio::null())
    };
    let _first = begin(0, &[ROOT[0], ROOT[1], ("NOTIFY_SOCKET", &format!("@{name}"))]);
    assert!(!hear(&socket, "STATUS=waiting: ").contains("READY"));
    let second = begin(1, &ROOT);
    let heard = hear(&socket, "STATUS=serving: 2 of 2 drives online\n");
    assert!(heard.contains("READY=1\n") && !heard.contains("WATCHDOG"), "{heard}");
    Client { address: addresses[0].clone() }.put("/photos", &[]);
    second.stop();
    hear(&socket, "STATUS=serving: 1 of 2 drives online; too few");
}
