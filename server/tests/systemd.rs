//! Tests the binary's systemd notifications with a mock socket. `cargo xtask package --test` uses a
//! real systemd.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use basalt_harness::{Cluster, ROOT, server_program, text};

/// Minutes of signs of life.
const MESSAGES_MAX: usize = 200;

/// All that is told up to the message that has `wanted`.
fn hear(socket: &UnixDatagram, wanted: &str) -> String {
    socket.set_read_timeout(Some(Duration::from_secs(120))).expect("a limit");
    let (mut heard, mut message) = (String::new(), [0; 4096]);
    for _ in 0..MESSAGES_MAX {
        let Ok(length) = socket.recv(&mut message) else { break };
        heard += &text(&message[..length]);
        if heard.contains(wanted) {
            return heard;
        }
    }
    panic!("no {wanted:?} in\n{heard}");
}

#[test]
fn a_node_notifies_systemd_of_its_start_restart_and_stop() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let socket = UnixDatagram::bind(cluster.path("socket")).unwrap();
    let client = cluster.client(0);
    let variables = [ROOT[0], ROOT[1], ("NOTIFY_SOCKET", "socket"), ("WATCHDOG_USEC", "60000000")];
    cluster.refusal(&["server"], &variables);
    hear(&socket, "STATUS=no drive is named");

    cluster.replace_environment(&variables);
    cluster.begin(0, &["d{1...2}"]);
    hear(&socket, "READY=1\nWATCHDOG_USEC=60000000\nSTATUS=serving: ");
    client.get("/minio/health/ready");
    cluster.await_serving(0);
    assert!(!hear(&socket, "WATCHDOG=1\n").contains("READY"));
    client.call("POST", "/minio/admin/v3/service?action=restart&type=2", &[]);
    hear(&socket, "RELOADING=1\nWATCHDOG_USEC=0\n");
    assert!(!hear(&socket, "READY=1\nWATCHDOG_USEC=60000000\n").contains("STOPPING"));
    cluster.stop(0);
    hear(&socket, "STOPPING=1\n");
}

#[test]
fn a_node_is_not_ready_while_it_waits_for_its_peers() {
    let mut cluster = Cluster::new(server_program!(), 2);
    let name = cluster.path("").display().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    cluster.drives = vec![cluster.drive_url(0, "n0"), cluster.drive_url(1, "n1")];
    cluster.spawn(0, cluster.server_command(0, &[]).env("NOTIFY_SOCKET", format!("@{name}")));
    assert!(!hear(&socket, "STATUS=waiting: ").contains("READY"));
    cluster.begin(1, &[]);
    let heard = hear(&socket, "STATUS=serving: 2 of 2 drives online\n");
    assert!(heard.contains("READY=1\n") && !heard.contains("WATCHDOG"), "{heard}");
    cluster.client(0).put("/photos", &[]);
    cluster.stop(1);
    hear(&socket, "STATUS=serving: 1 of 2 drives online; too few");
}
