//! Tests that the binary starts from command lines, variables and files written for MinIO.

use std::fs;
use std::os::unix::fs::symlink;

use basalt_harness::{Cluster, ROOT, SECRET, USER, expect_ok, server_program, text};
use serde_json::Value;

const MASTER_KEY: &str = "one:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

/// Starts the only node with `words` and an address, but without the word `server` added.
fn start(cluster: &mut Cluster, words: &str) {
    let line = format!("{words} --allow-buffered -address {}", cluster.addresses[0]);
    cluster.spawn(0, &mut cluster.command(&Vec::from_iter(line.split(' '))));
    cluster.await_serving(0);
}

#[track_caller]
fn assert_contains(said: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| said.contains(part)), "not all of {parts:?} in\n{said}");
}

#[test]
fn the_command_of_minios_chart_serves_and_names_what_it_ignores() {
    let mut cluster = Cluster::new(server_program!(), 1).with(&[
        ("MINIO_CONFIG_ENV_FILE", "config.env"),
        ("MINIO_KMS_SECRET_KEY_FILE", "kms_master_key"),
        ("MINIO_PORT", "tcp://127.0.0.1:9000"),
        ("MINIO_DOMAIN", "localhost:9000"),
        ("MINIO_IDENTITY_TLS_ENABLE", "off"),
        ("MINIO_PROMETHEUS_JOB_ID", "minio-job"),
        ("MINIO_STORAGE_CLASS_RRS", "EC:1"),
        ("MINIO_UPDATE", "off"),
    ]);
    start(&mut cluster, "minio --compat server data -S certs/ --console-address :0");
    cluster.client(0).put("/photos", &[]);
    let said = cluster.stop(0);
    let ignored = ["--compat", "MINIO_UPDATE", "MINIO_PROMETHEUS_JOB_ID", "in MINIO_DOMAIN"];
    assert_contains(&said, &ignored);
    assert_contains(&said, &["certs/: HTTP is served, not HTTPS"]);
    assert!(!said.contains("MINIO_PORT") && !said.contains("kms_master_key"), "{said}");
}

#[test]
fn the_binary_serves_and_restarts_under_the_name_minio() {
    let links = tempfile::tempdir().unwrap();
    let link = links.path().join("minio");
    symlink(server_program!(), &link).unwrap();
    let mut cluster = Cluster::new(&link, 1);
    let version = cluster.run(&["version"], &[]).stdout;
    for line in [&["--version"][..], &["minio", "-v"]] {
        assert_eq!(text(&cluster.run(line, &[]).stdout), text(&version));
    }
    start(&mut cluster, "minio server data");
    let client = cluster.client(0);
    client.put("/photos", &[]);
    client.call("POST", "/minio/admin/v3/service?action=restart&type=2", &[]);
    cluster.wait_until("it serves again", || cluster.logs().matches("mc alias set").count() == 2);
    client.get("/photos");
    let line = fs::read(format!("/proc/{}/cmdline", cluster.server(0).pid())).unwrap();
    assert!(text(&line).starts_with(&format!("{}\0minio\0server\0", link.display())));
    cluster.stop(0);
}

#[test]
fn credentials_and_the_master_key_come_from_files() {
    let mut cluster = Cluster::new(server_program!(), 1);
    for (name, value) in [("user", USER), ("password", SECRET), ("key", MASTER_KEY)] {
        fs::write(cluster.path(name), format!("{value}\n")).unwrap();
    }
    cluster.replace_environment(&[
        ("MINIO_ACCESS_KEY_FILE", "user"),
        ("MINIO_SECRET_KEY_FILE", "password"),
        ("MINIO_KMS_SECRET_KEY_FILE", "key"),
    ]);
    cluster.start(&["data"]);
    let client = cluster.client(0);
    client.put("/photos", &[]);
    let encrypted = [("x-amz-server-side-encryption", "AES256")];
    expect_ok(client.ask("PUT", "/photos/one", &encrypted, b"kept"));
    cluster.stop(0);

    cluster.replace_environment(&[ROOT[0], ROOT[1], ("MINIO_KMS_SECRET_KEY", MASTER_KEY)]);
    cluster.start(&["data"]);
    assert_eq!(client.get("/photos/one"), b"kept");
    cluster.stop(0);
}

#[test]
#[ignore = "slow"]
fn a_pool_from_a_file_is_examined_served_and_decommissioned_by_its_name() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let write = |cluster: &Cluster, pools: &str| {
        let root = format!("rootUser: {USER}\nrootPassword: {SECRET}");
        fs::write(cluster.path("pools.yaml"), format!("version: v2\n{root}\npools:\n{pools}"))
            .unwrap();
    };
    let [first, second] = ["- args: [oak, elm]\n", "- args: ['{ash,fir}']\n"];
    write(&cluster, &[first, second].concat());
    let report = text(&cluster.run(&["doctor", "--config", "pools.yaml"], &[]).stdout);
    assert_eq!(report.matches("it does not exist").count(), 4, "{report}");

    cluster.replace_environment(&[("MINIO_CONFIG", "pools.yaml")]);
    cluster.start(&[]);
    let client = cluster.client(0);
    client.put("/photos", &[]);
    (0..8).for_each(|key| client.put(&format!("/photos/{key}"), b"kept"));
    let admin = |call: &str| -> Value {
        serde_json::from_slice(&client.get(&format!("/minio/admin/v3/pools/{call}"))).unwrap()
    };
    // MinIO gives this name to a pool of `oak` and `elm`.
    assert_eq!(admin("list")[0]["cmdline"], "hash:f0df8391c1dff67c");
    let pool = "pool=hash%3Af0df8391c1dff67c";
    client.call("POST", &format!("/minio/admin/v3/pools/decommission?{pool}"), &[]);
    let is_complete = || admin(&format!("status?{pool}"))["decommissionInfo"]["complete"] == true;
    cluster.wait_until("the pool is empty", is_complete);
    cluster.stop(0);

    write(&cluster, second);
    cluster.start(&[]);
    (0..8).for_each(|key| assert_eq!(client.get(&format!("/photos/{key}")), b"kept"));
    cluster.stop(0);
}

#[test]
fn certificates_are_found_in_a_kubernetes_volume_without_cas() {
    let mut cluster = Cluster::new(server_program!(), 2);
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let revision = cluster.path("certs/..2026_01_01");
    fs::create_dir_all(&revision).unwrap();
    symlink("..2026_01_01", cluster.path("certs/..data")).unwrap();
    let files =
        [("public.crt", made.cert.pem()), ("private.key", made.signing_key.serialize_pem())];
    for (name, pem) in files {
        fs::write(revision.join(name), &pem).unwrap();
        symlink(format!("..data/{name}"), cluster.path("certs").join(name)).unwrap();
    }
    // The next revision, which is only half written.
    fs::create_dir(cluster.path("certs/..2026_01_02")).unwrap();
    fs::write(cluster.path("certs/..2026_01_02/public.crt"), made.cert.pem()).unwrap();
    let url = |node| cluster.drive_url(node, &format!("n{node}")).replace("http:", "https:");
    cluster.drives = vec![url(0), url(1)];
    assert_contains(&cluster.start(&["-S", "certs"]), &["https://", "2 drives in 1 set of 2"]);
    cluster.stop_all();
}

#[test]
fn settings_that_cannot_be_ignored_stop_the_server_and_the_check_with_a_remedy() {
    let cluster = Cluster::new(server_program!(), 1);
    // The port is taken, so a start that is not refused ends too.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("--address={}", taken.local_addr().unwrap());
    for (flag, variable, remedy) in [
        ("--sftp=address=:8022", ("", ""), "rclone serve sftp"),
        ("--ftp=address=:8021", ("", ""), "rclone serve ftp"),
        ("--interface=lo", ("", ""), "ip vrf exec"),
        ("--quiet", ("MINIO_KMS_SERVER", "https://127.0.0.1"), "MINIO_KMS_SECRET_KEY"),
        ("--quiet", ("MINIO_KMS_AUTO_ENCRYPTION", "on"), "MINIO_KMS_SECRET_KEY"),
        (
            "--quiet",
            ("MINIO_AUDIT_LOGGER_HTTP_ENDPOINT", "http://127.0.0.1"),
            "MINIO_AUDIT_WEBHOOK_ENDPOINT",
        ),
        ("--quiet", ("MINIO_AUDIT_KAFKA_ENABLE", "on"), "disable the target"),
        ("--quiet", ("BASALT_SCHEME", "https"), "public.crt"),
    ] {
        let variables =
            Vec::from_iter(ROOT.into_iter().chain([variable]).filter(|it| !it.0.is_empty()));
        for command in ["server", "check"] {
            let (code, said) =
                cluster.refusal(&["minio", command, &address, flag, "data"], &variables);
            assert!(code == 2 && said.split_once("remedy: ").unwrap().1.contains(remedy), "{said}");
        }
    }
    for name in ["MINIO_SCHEME_FILE", "MINIO_BROWSER_FILE"] {
        let (code, said) = cluster.refusal(&["server", &address, "data"], &[(name, "missing")]);
        assert!(code == 1 && said.contains(name), "{said}");
    }
    assert!(!cluster.path("data").exists());
}
