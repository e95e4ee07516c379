//! The upkeep of a running server: drives that are taken offline or fail, and certificates that expire.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::fs;

use basalt_harness::{Cluster, SECRET, USER, server_program, text};

fn cluster_of(nodes: usize) -> Cluster {
    Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), nodes)
        .with(&[("BASALT_BROWSER", "off"), ("BASALT_CORES", "2")])
}

/// Returns whether the command succeeded, and its output.
fn order(cluster: &Cluster, state: &str, drive: &str) -> (bool, String) {
    let alias = format!("http://{USER}:{SECRET}@{}", cluster.addresses[0]);
    let output =
        cluster.run(&["admin", "drive", state, "store", drive], &[("MC_HOST_store", &alias)]);
    (output.status.success(), text(&[output.stdout, output.stderr].concat()))
}

fn await_state(cluster: &Cluster, node: usize, state: &str) {
    cluster.wait_until(state, || {
        let health = cluster.client(node).exchange("GET", "/minio/health/cluster", &[], &[]);
        health.header("x-basalt-state") == Some(state)
    });
}

fn has_open_files(cluster: &Cluster, node: usize, drive: &str) -> bool {
    let files = fs::read_dir(format!("/proc/{}/fd", cluster.server(node).pid())).unwrap();
    let drive = fs::canonicalize(cluster.path(drive)).unwrap();
    files.flatten().filter_map(|it| fs::read_link(it.path()).ok()).any(|it| it.starts_with(&drive))
}

#[test]
fn a_drive_is_taken_offline_and_closed_unless_that_costs_a_quorum() {
    let mut cluster = cluster_of(4);
    cluster.drives = (0..4).map(|node| cluster.drive_url(node, &format!("d{node}"))).collect();
    cluster.start_nodes(&[0, 1, 2, 3], &[]);
    (0..4).for_each(|node| await_state(&cluster, node, "healthy"));
    cluster.client(0).put("/bucket", b"");
    assert!(has_open_files(&cluster, 2, "d2"));

    let (is_done, said) = order(&cluster, "offline", &cluster.drives[2]);
    assert!(is_done && said.contains("offline and closed"), "{said}");
    cluster.wait_until("the files are closed", || !has_open_files(&cluster, 2, "d2"));
    cluster.client(2).put("/bucket/key", &[7; 100_000]);
    let (is_done, said) = order(&cluster, "offline", &cluster.drives[0]);
    assert!(!is_done && said.contains("no write quorum"), "{said}");
    let (is_done, said) = order(&cluster, "offline", "/no/such/drive");
    assert!(!is_done && said.contains("is no drive"), "{said}");
    await_state(&cluster, 0, "degraded");

    assert!(order(&cluster, "online", &cluster.drives[2]).0);
    await_state(&cluster, 0, "healthy");
    assert_eq!(cluster.client(2).get("/bucket/key"), [7; 100_000]);
}

#[test]
fn concurrent_commands_never_close_more_drives_than_the_set_can_spare() {
    let mut cluster = cluster_of(4);
    cluster.drives = (0..4).map(|node| cluster.drive_url(node, &format!("d{node}"))).collect();
    cluster.start_nodes(&[0, 1, 2, 3], &[]);
    (0..4).for_each(|node| await_state(&cluster, node, "healthy"));
    let alias = format!("http://{USER}:{SECRET}@{}", cluster.addresses[0]);
    let commands = [1, 2, 3].map(|node| {
        let mut command = std::process::Command::new(server_program!());
        command.args(["admin", "drive", "offline", "store", &cluster.drives[node]]);
        command.env_clear().env("HOME", cluster.path("")).env("MC_HOST_store", &alias);
        (node, command.spawn().unwrap())
    });
    let outcomes = commands.map(|(node, mut it)| (node, it.wait().unwrap().success()));
    assert!(outcomes.iter().filter(|(_, is_done)| *is_done).count() <= 1, "{outcomes:?}");
    for (node, _) in outcomes.iter().filter(|(_, is_done)| !is_done) {
        assert!(has_open_files(&cluster, *node, &format!("d{node}")), "{outcomes:?}");
    }
}

#[test]
fn a_failed_drive_keeps_no_file_open() {
    let mut cluster = cluster_of(1);
    cluster.drives = (0..4).map(|drive| format!("d{drive}")).collect();
    cluster.start(&[]);
    await_state(&cluster, 0, "healthy");
    #[expect(clippy::disallowed_methods, reason = "the test moves its own drive")]
    fs::rename(cluster.path("d1"), cluster.path("pulled")).unwrap();
    await_state(&cluster, 0, "degraded");
    cluster.wait_until("the files are closed", || !has_open_files(&cluster, 0, "pulled"));
}

#[test]
fn the_only_drive_is_not_taken_offline() {
    let mut cluster = cluster_of(1);
    cluster.drives = vec![cluster.path("drive").display().to_string()];
    cluster.start(&[]);
    let (is_done, said) = order(&cluster, "offline", &cluster.drives[0]);
    assert!(!is_done && said.contains("no write quorum"), "{said}");
    cluster.client(0).put("/bucket", b"");
}

#[test]
fn a_certificate_that_expires_is_reported_until_it_is_replaced() {
    let mut cluster = cluster_of(1);
    let (folder, key) = (cluster.path("certs"), rcgen::KeyPair::generate().unwrap());
    let certificate = |year| {
        let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 2, 3);
        parameters.self_signed(&key).unwrap().pem()
    };
    let issue = |year| fs::write(folder.join("public.crt"), certificate(year)).unwrap();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("private.key"), key.serialize_pem()).unwrap();
    issue(2020);
    cluster.drives = vec!["drive".into()];
    cluster.begin(0, &["--certs-dir", "certs"]);
    cluster.await_line(0, &["a TLS certificate expires soon", "public.crt"]);
    let alias = format!("https://{USER}:{SECRET}@{}", cluster.addresses[0]);
    let info = || {
        let arguments = ["--insecure", "admin", "info", "store"];
        text(&cluster.run(&arguments, &[("MC_HOST_store", &alias)]).stdout)
    };
    cluster.wait_until("the warning", || info().contains("valid only until 2020-02-03"));
    fs::write(folder.join("public.crt"), certificate(2999) + &certificate(2021)).unwrap();
    cluster.wait_until("that of the chain", || info().contains("valid only until 2021-02-03"));
    issue(2999);
    cluster.wait_until("its end", || {
        Some(info()).is_some_and(|it| !it.is_empty() && !it.contains("valid only"))
    });
}
