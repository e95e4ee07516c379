//! Tests the choice between io_uring and epoll, and that drives and clusters work with both.
//!
//! The CI steps whose names end in `-epoll` run the other process tests without io_uring.

use std::io::Write;
use std::thread;

use basalt_harness::{Cluster, Denial, ROOT, forbid_io_uring, has_io_uring, server_program, text};

const BACKEND: &str = "BASALT_IO_BACKEND";

fn new_cluster(nodes: usize) -> Cluster {
    Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), nodes)
        .with(&[("BASALT_BROWSER", "off")])
}

/// Runs `test` on a thread whose child processes cannot use io_uring.
fn without_io_uring(denial: Denial, test: impl FnOnce() + Send) {
    thread::scope(|scope| {
        scope.spawn(|| {
            forbid_io_uring(denial).expect("the kernel has seccomp");
            test();
        });
    });
}

fn body(seed: u8) -> Vec<u8> {
    (0..3 << 20).map(|index: u32| (index % 251) as u8 ^ seed).collect()
}

/// Pinned pages count against the locked memory that a user without privileges needs for rings.
#[test]
fn an_idle_server_pins_no_memory() {
    let mut cluster = new_cluster(1);
    cluster.start(&["d{1...4}"]);
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.server(0).pid())).unwrap();
    assert_eq!(
        status.lines().find_map(|line| line.strip_prefix("VmPin:")).map(str::trim),
        Some("0 kB")
    );
}

#[test]
fn a_server_that_is_denied_io_uring_says_so_once_and_serves() {
    without_io_uring(Denial::PermissionError, || {
        let mut cluster = new_cluster(1);
        cluster.start(&["d{1...4}"]);
        cluster.client(0).put("/photos", b"");
        cluster.client(0).put("/photos/a", &body(1));
        cluster.kill(0);
        cluster.start(&["d{1...4}"]);
        assert!(cluster.client(0).get("/photos/a") == body(1));
        let log = cluster.stop(0);
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains("epoll")));
        assert!(matches!(lines[..], [line] if line.contains("io_uring is forbidden")), "{log}");

        assert!(cluster.run(&["inspect", "--verify", "d1"], &[]).status.success());
        let doctor = cluster.run(&["doctor"], &[]);
        let report = text(&doctor.stdout);
        assert!(doctor.status.success(), "{report}");
        assert!(report.contains("warning  io_uring: io_uring is forbidden"), "{report}");
    });
}

#[test]
fn a_forced_backend_is_never_replaced() {
    without_io_uring(Denial::PermissionError, || {
        let cluster = new_cluster(1);
        let forced = [ROOT[0], ROOT[1], (BACKEND, "io_uring")];
        let (code, error) = cluster.refused_start(&["d"], &forced);
        assert!(code == 1 && error.contains("seccomp") && error.contains(BACKEND), "{error}");
        assert!(!cluster.path("d").exists());
        assert_eq!(cluster.run(&["doctor"], &forced).status.code(), Some(1));

        let (code, error) = cluster.refused_start(&["d"], &[(BACKEND, "kqueue")]);
        assert!(code == 2 && error.contains("auto, io_uring or epoll"), "{error}");
    });
}

#[test]
fn forcing_epoll_avoids_every_call_of_io_uring() {
    without_io_uring(Denial::Kill, || {
        let forced = [(BACKEND, "epoll")];
        let mut cluster = new_cluster(1).with(&forced);
        cluster.start(&["d"]);
        cluster.client(0).put("/photos", b"");
        cluster.stop(0);
        for command in [&["doctor", "d"], &["inspect", "d"]] {
            assert!(cluster.run(command, &forced).status.success(), "{command:?}");
        }
        assert_eq!(cluster.run(&["doctor", "d"], &[]).status.code(), None, "the filter kills");
    });
}

#[test]
fn nodes_of_both_backends_form_a_cluster_and_swap_backends_on_their_drives() {
    if !has_io_uring() {
        let _ = writeln!(std::io::stdout(), "SKIPPED: a mixed cluster. It needs io_uring.");
        return;
    }
    let mut cluster = new_cluster(2);
    let drives = [(0, "a1"), (1, "b1"), (0, "a2"), (1, "b2")];
    cluster.drives = drives.map(|(node, name)| cluster.drive_url(node, name)).into();
    for (round, backends) in [(0, ["io_uring", "epoll"]), (1, ["epoll", "io_uring"])] {
        for (node, backend) in backends.into_iter().enumerate() {
            cluster.set(BACKEND, backend);
            cluster.begin(node, &[]);
        }
        for (node, backend) in backends.into_iter().enumerate() {
            cluster.await_serving(node);
            let descriptors = format!("/proc/{}/fd", cluster.server(node).pid());
            let links = std::fs::read_dir(descriptors).expect("the node runs").flatten();
            let mut targets = links.filter_map(|link| link.path().read_link().ok());
            let has_ring = targets.any(|target| target.to_string_lossy().contains("[io_uring]"));
            assert_eq!(has_ring, backend == "io_uring");
        }
        if round == 0 {
            cluster.client(0).put("/photos", b"");
        }
        for node in 0..2 {
            let seed = round * 2 + node;
            cluster.client(node.into()).put(&format!("/photos/{seed}"), &body(seed));
            for seed in 0..=seed {
                let other = cluster.client((1 - node).into());
                assert!(other.get(&format!("/photos/{seed}")) == body(seed));
            }
        }
        cluster.kill_all();
    }
}
