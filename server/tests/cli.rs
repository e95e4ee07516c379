//! Tests the binary's start-up errors, exit codes and help.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::{Cluster, SECRET, free_address, has_io_uring, server_program, text};

const LIMIT: Duration = Duration::from_secs(300);

#[test]
fn the_help_and_version_match_the_expected_text() {
    let cluster = Cluster::new(server_program!(), 1);
    let output = cluster.run(&["server", "--help"], &[]);
    assert!(output.status.success());
    assert_eq!(
        text(&output.stdout),
        include_str!("help-server.txt"),
        "after a review: basalt server --help </dev/null | cat > server/tests/help-server.txt"
    );
    let version = text(&cluster.run(&["--version"], &[]).stdout);
    let release = env!("CARGO_PKG_VERSION");
    // Only the optimised server, which the full run tests, names the commit of a checkout.
    let head = Command::new("git").args(["rev-parse", "HEAD"]).output().map(|it| text(&it.stdout));
    let head = head.ok().filter(|_| server_program!().ends_with("release/basalt"));
    let commit = head.as_ref().and_then(|head| head.get(..12)).unwrap_or(env!("SOURCE_COMMIT"));
    assert_eq!(
        version.trim(),
        format!("basalt {release} (commit {commit}, drive formats up to 9)")
    );
}

/// `cargo run` sets the variables of the build script for the program too.
#[test]
fn a_start_through_cargo_warns_about_no_variable() {
    let settings = include_str!("../build.rs").split("cargo::rustc-env=").skip(1);
    let variables = Vec::from_iter(settings.map(|it| (it.split_once('=').unwrap().0, "1")));
    assert!(!variables.is_empty());
    let mut cluster = Cluster::new(server_program!(), 1).with(&variables);
    cluster.start(&["d1"]);
    let log = cluster.stop(0);
    assert!(variables.iter().all(|(name, _)| !log.contains(name)), "{log}");
}

#[test]
fn the_reference_of_settings_is_current() {
    let cluster = Cluster::new(server_program!(), 1);
    let made = text(&cluster.run(&["manual", "settings"], &[]).stdout);
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
    let read = |page| std::fs::read_to_string(folder.join(page)).unwrap();
    let pages = read("settings.md") + &read("broker-settings.md");
    let split =
        r#"awk '/^# Broker/ { p = "broker-" } { print > ("docs/reference/" p "settings.md") }'"#;
    assert!(made == pages, "after a review: basalt manual settings | {split}");
}

#[test]
fn the_doctor_examines_drives_and_changes_nothing() {
    let cluster = Cluster::new(server_program!(), 1);
    let volumes = format!("http://127.0.0.{{1...2}}{}", cluster.path("d{1...2}").display());
    let output = cluster.run(&["doctor"], &[("MINIO_VOLUMES", &volumes)]);
    let report = text(&output.stdout);
    assert!(output.status.success(), "{report}");
    assert_eq!(report.contains("io_uring: available"), has_io_uring(), "{report}");
    assert_eq!(report.matches("it does not exist").count(), 2, "{report}");
    assert_eq!(std::fs::read_dir(cluster.path("")).unwrap().count(), 0);

    std::fs::write(cluster.path("file"), "").unwrap();
    let output = cluster.run(&["doctor", "file"], &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).contains("file: it is not a directory"));
    assert_eq!(cluster.refusal(&["doctor", "d{1..4}"], &[]).0, 2);
}

#[test]
fn the_doctor_says_what_the_loss_of_a_node_would_mean() {
    let cluster = Cluster::new(server_program!(), 1);
    for (nodes, parity, effect) in [
        (4, "EC:4", "STANDARD objects survive the loss of a node"),
        (4, "EC:3", "objects are unreadable while one node is offline"),
        (2, "EC:4", "writes fail while one node is offline"),
    ] {
        let drives =
            format!("http://127.0.0.{{1...{nodes}}}{}", cluster.path("d{1...4}").display());
        let output = cluster.run(&["doctor", &drives], &[("MINIO_STORAGE_CLASS_STANDARD", parity)]);
        let report = text(&output.stdout);
        assert!(report.contains(&format!("pool 1: {effect}")), "{report}");
        let advises_parity = report
            .contains("standard=EC:4` and then `basalt admin heal --recursive --update-parity");
        assert_eq!(advises_parity, parity == "EC:3", "{report}");
    }
}

#[test]
fn the_banner_says_what_the_loss_of_a_node_would_mean_with_the_stored_parity() {
    let mut cluster = Cluster::new(server_program!(), 3);
    let drive = |at: usize| cluster.drive_url(at % 3, &format!("d{at}"));
    cluster.drives = (0..6).map(drive).collect();
    let effect = "objects are unreadable while one node is offline";
    assert!(!cluster.start(&[]).contains(effect));
    let setting = encrypt_admin_body_fast(SECRET, b"storage_class standard=EC:1");
    cluster.client(0).call("PUT", "/minio/admin/v3/set-config-kv", &setting);
    cluster.stop_all();
    let banner = cluster.start(&[]);
    assert!(banner.contains("STANDARD EC:1") && banner.contains(effect), "{banner}");
}

#[test]
fn an_invalid_command_line_exits_with_code_2() {
    let cluster = Cluster::new(server_program!(), 1);
    for (arguments, expected) in [
        (&["server"][..], "no drive is named"),
        (&["server", "/"], "root directory"),
        (&["server", "/data{1...17}"], "name 16 or 18 drives"),
        (&["server", "/data{1..4}"], "exactly three dots"),
        (&["server", "/a{1...4}", "/b"], "with and without ellipses"),
        (&["server", "/a", "/a/"], "more than once"),
        (
            &["server", "http://node{1...4}/d{1...4}"],
            "BASALT_ROOT_PASSWORD, the same on every node",
        ),
        (&["server", "http://n1/a", "https://n2/a"], "http and https are mixed"),
        (&["server", "https://n{1...4}/d{1...4}"], "no certificate on this machine"),
        (&["server", "--address", ":0", "http://n{1...4}/d{1...4}"], "port 0"),
        (&["server", "--peer-address", ":9000", "/data"], "listens there too"),
        (&["server", "10.0.0.1:9000/d"], "without its scheme"),
        (&["server", "--address", "9000", "/data"], "no port"),
        (&["server", "--adress", ":9000", "/data"], "'--address'"),
        (&["server", "--sftp", "address=:8022", "/data"], "--sftp"),
        (&["inspect", "/data", "--key", "bucket"], "BUCKET/KEY"),
    ] {
        let (code, said) = cluster.refusal(arguments, &[]);
        assert_eq!(code, 2, "{arguments:?} said\n{said}");
        assert!(said.contains(expected), "{arguments:?} said\n{said}");
    }
}

#[test]
fn a_server_exits_unless_the_urls_identify_it_as_exactly_one_node() {
    let cluster = Cluster::new(server_program!(), 1);
    let root = [("MINIO_ROOT_USER", "operator"), ("MINIO_ROOT_PASSWORD", "a good secret")];
    // Below the test's own place, should one of them be taken for this machine after all.
    let at = |host: &str, path: &str| format!("http://{host}{}", cluster.path(path).display());
    let here = |port: u16, path: &str| at(&format!("127.0.0.1:{port}"), path);
    for (arguments, code, expected) in [
        (vec![at("203.0.113.{1...4}", "d{1...4}")], 1, "resolves to an address of this machine"),
        (vec![here(9001, "a"), here(9002, "b")], 1, "this machine have port 9001, 9002"),
        (vec![here(9001, "d{1...2}")], 1, "this machine have port 9001"),
        (vec![here(9000, "a"), here(9001, "a")], 2, "directories of its own"),
        (vec![at("127.0.0.{1...2}", "d{1...2}")], 2, "directories of its own"),
        (vec![here(9000, "a"), at("127.0.0.2", "b")], 1, "are both this node"),
    ] {
        let arguments: Vec<&str> =
            std::iter::once("server").chain(arguments.iter().map(String::as_str)).collect();
        let (ended, said) = cluster.refusal(&arguments, &root);
        assert_eq!(ended, code, "{arguments:?} said\n{said}");
        assert!(said.contains(expected), "{arguments:?} said\n{said}");
    }
    assert_eq!(std::fs::read_dir(cluster.path("")).unwrap().count(), 0, "nothing was made");
}

#[test]
fn an_invalid_environment_exits_with_code_2() {
    let cluster = Cluster::new(server_program!(), 1);
    for (variables, expected) in [
        (&[("MINIO_ROOT_USER", "operator")][..], "credentials are incomplete"),
        (&[("MINIO_ROOT_USER", "ab"), ("MINIO_ROOT_PASSWORD", "12345678")], "3 characters"),
        (&[("MINIO_STORAGE_CLASS_STANDARD", "EC:3")], "at most 2"),
        (&[("MINIO_STORAGE_CLASS_RRS", "RS:1")], "only scheme is EC"),
        (&[("MINIO_ERASURE_SET_DRIVE_COUNT", "3")], "possible sizes: 2, 4"),
        (&[("BASALT_LOG", "loud=very")], "is not a valid log filter"),
        (&[("MINIO_VOLUMES", "/d{4...1}")], "backwards"),
    ] {
        let (code, said) = cluster.refusal(&["server", "d{1...4}"], variables);
        assert_eq!(code, 2, "{variables:?} said\n{said}");
        assert!(said.contains(expected), "{variables:?} said\n{said}");
    }
    assert_eq!(std::fs::read_dir(cluster.path("")).unwrap().count(), 0, "nothing was made");
}

#[test]
fn a_directory_with_foreign_files_causes_exit_code_1_and_keeps_its_files() {
    let cluster = Cluster::new(server_program!(), 1);
    let letter = cluster.path("d1/letter.txt");
    std::fs::create_dir(cluster.path("d1")).unwrap();
    std::fs::write(&letter, "dear all").unwrap();
    let (code, said) = cluster.refusal(&["server", "--allow-buffered", "d1"], &[]);
    assert_eq!(code, 1, "{said}");
    for expected in ["error: ", "d1 cannot be a drive", "cause: ", "letter.txt", "remedy: "] {
        assert!(said.contains(expected), "no {expected:?} in\n{said}");
    }
    assert_eq!(std::fs::read(&letter).unwrap(), b"dear all");
}

#[test]
fn start_up_errors_are_json_when_logs_are_json() {
    let cluster = Cluster::new(server_program!(), 1);
    let (code, said) = cluster.refusal(&["server", "--json", "/"], &[]);
    assert_eq!(code, 2);
    let line = said.trim();
    assert!(line.starts_with('{') && line.ends_with('}') && !line.contains('\n'), "{said}");
    assert!(line.contains("\"cause\":") && line.contains("\"remedy\":"), "{said}");
}

#[test]
fn only_a_stopped_drive_is_inspected() {
    let cluster = Cluster::new(server_program!(), 1);
    let (code, said) = cluster.refusal(&["inspect", "."], &[]);
    assert_eq!(code, 1);
    assert!(said.contains("it has no basalt.data"), "{said}");
    std::fs::write(cluster.path("basalt.data"), "x").unwrap();
    let lock = std::fs::File::open(cluster.path("")).unwrap();
    lock.try_lock().unwrap();
    let (code, said) = cluster.refusal(&["inspect", "."], &[]);
    assert_eq!(code, 1);
    assert!(said.contains("is in use") && said.contains("process"), "{said}");
}

#[test]
fn replace_accepts_only_empty_directories() {
    let cluster = Cluster::new(server_program!(), 1);
    let [full, empty] = ["full", "empty"].map(|name| cluster.path(name));
    std::fs::create_dir(&full).unwrap();
    std::fs::create_dir(&empty).unwrap();
    std::fs::write(full.join("basalt.data"), "x").unwrap();
    let (code, said) = cluster.refusal(&["replace", "empty", "full"], &[]);
    assert_eq!(code, 1);
    assert!(said.contains("full cannot be used for a replacement drive"), "{said}");
    assert!(std::fs::read_dir(&empty).unwrap().next().is_none(), "all or none");
    for _ in 0..2 {
        let output = cluster.run(&["replace", "empty"], &[]);
        assert!(output.status.success() && text(&output.stdout).contains("empty: "), "{output:?}");
    }
    assert!(empty.join("basalt.replace").exists());
}

#[test]
fn a_set_is_given_up_only_with_confirmation() {
    let cluster = Cluster::new(server_program!(), 1);
    std::fs::create_dir(cluster.path("empty")).unwrap();
    let marker = cluster.path("empty").join("basalt.replace");
    let (code, said) = cluster.refusal(&["give-up-set", "empty"], &[]);
    assert!(code == 2 && said.contains("--confirm data-loss") && !marker.exists(), "{said}");
    let output = cluster.run(&["give-up-set", "--confirm", "data-loss", "empty"], &[]);
    assert!(text(&output.stdout).contains("are lost") && marker.exists(), "{output:?}");
}

#[test]
fn a_server_starts_stops_starts_again_and_its_drives_can_be_inspected() {
    let mut cluster = Cluster::new(server_program!(), 1);
    cluster.environment.clear();
    let said = cluster.start(&["d{1...4}"]);
    assert!(said.contains("4 drives in 1 set of 4"), "{said}");
    assert!(said.contains("shown this once"), "{said}");
    let (code, refused) = cluster.refusal(&["inspect", "d1"], &[]);
    assert_eq!(code, 1);
    assert!(refused.contains("is in use"), "{refused}");
    cluster.stop(0);

    let output = cluster.run(&["inspect", "d2", "--verify"], &[]);
    let said = text(&output.stdout);
    assert!(output.status.success(), "{said}\n{}", text(&output.stderr));
    assert!(said.contains("place        set 0, position 1"), "{said}");
    assert!(said.contains("4 of 4 copies intact") && said.contains("0 corrupt"), "{said}");
    let output = cluster.run(&["inspect", "d2", "--key", "photos/a"], &[]);
    assert!(text(&output.stdout).contains("not found on this drive"));

    cluster.addresses[0] = free_address().unwrap();
    let said = cluster.start(&["d{1...4}"]);
    assert!(!said.contains("shown this once") && said.contains(".basalt-root-d1"), "{said}");
    cluster.stop(0);
}

/// Whoever read its log may have ended: that is no reason not to serve, nor not to stop.
#[test]
fn a_server_with_a_closed_output_pipe_serves_and_stops() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    cluster.spawn(
        0,
        cluster.server_command(0, &["d{1...4}"]).env_clear().stderr(writer.try_clone().unwrap()),
    );
    cluster.await_serving(0);
    cluster.stop(0);

    cluster.spawn(0, cluster.server_command(0, &["e{1...4}"]).stdout(writer));
    let mut client = cluster.client(0).connect(LIMIT);
    cluster.wait_until("it serves", || client.make_bucket("photos").is_ok());
    cluster.stop(0);
}

/// Writes a fresh certificate for localhost and its key into `directory`; returns the certificate.
fn write_certificate(directory: &Path) -> rustls::pki_types::CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("made");
    // The key first: a pair that does not match is reported, and looked at again once it changes.
    std::fs::write(directory.join("private.key"), made.signing_key.serialize_pem())
        .expect("written");
    std::fs::write(directory.join("public.crt"), made.cert.pem()).expect("written");
    made.cert.der().clone()
}

/// Asks over TLS whether the server lives, trusting `certificate` alone. Unlike the shared client,
/// this never resumes a session, and requires the server to close the connection cleanly.
fn ask_securely(
    address: &str,
    certificate: &rustls::pki_types::CertificateDer<'static>,
) -> std::io::Result<String> {
    use std::io::{Read, Write};
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.clone()).expect("a certificate");
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let config = rustls::ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = "localhost".try_into().expect("a name");
    let connection = rustls::ClientConnection::new(config.into(), name).expect("made");
    let socket = std::net::TcpStream::connect(address)?;
    let mut stream = rustls::StreamOwned::new(connection, socket);
    let request = "GET /minio/health/live HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn certificates_enable_https_and_are_reloaded_when_they_change() {
    use std::io::{Read, Write};
    let mut cluster = Cluster::new(server_program!(), 1);
    let certificates = cluster.path("certs");
    std::fs::create_dir(&certificates).unwrap();
    let first = write_certificate(&certificates);
    let address = cluster.addresses[0].to_string();
    let said = cluster.start(&["d{1...4}", "--certs-dir", "certs"]);
    assert!(said.contains(&format!("https://{address}")), "{said}");
    assert!(ask_securely(&address, &first).unwrap().starts_with("HTTP/1.1 200 "));

    let mut plain = std::net::TcpStream::connect(&address).unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("https://"), "{answer}");

    let second = write_certificate(&certificates);
    // Every core takes it over for itself, and a connection may come to any of them.
    let (mut in_a_row, mut refused) = (0, 0);
    while in_a_row < 16 {
        if ask_securely(&address, &second).is_ok() {
            in_a_row += 1;
        } else {
            (in_a_row, refused) = (0, refused + 1);
            assert!(refused < 600, "the new certificate is not served after a minute");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    cluster.stop(0);
}
