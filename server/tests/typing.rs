//! Tests common typing and file encoding mistakes: the binary either does what was intended or
//! reports the mistake.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use basalt_harness::{Client, Cluster, ROOT, SECRET, USER, Variables, server_program, text};

/// Starts a server, lets `work` use it, and stops it; returns all that it printed.
fn serve(
    cluster: &mut Cluster,
    arguments: &[&str],
    variables: &Variables,
    work: fn(&Client),
) -> String {
    cluster.replace_environment(variables);
    cluster.start(arguments);
    work(&cluster.client(0));
    cluster.stop(0)
}

fn refused(cluster: &Cluster, arguments: &[&str], variables: &Variables) -> String {
    // The port is in use, so that a start that is not refused ends as well.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("an address").to_string();
    let server = ["server", "--allow-buffered", "--address", &address];
    cluster.refusal(&[&server, arguments].concat(), variables).1
}

fn put(client: &Client) {
    client.put("/photos", &[]);
    client.put("/photos/one", b"kept");
}

fn get(client: &Client) {
    assert_eq!(client.get("/photos/one"), b"kept");
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[track_caller]
fn assert_says(said: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| said.contains(part)), "not all of {parts:?} in\n{said}");
}

#[test]
fn the_words_help_and_version_are_not_mistaken_for_drives() {
    let mut cluster = Cluster::new(server_program!(), 1);
    for (typed, meant) in [
        ("version", "--version"),
        ("server version", "--version"),
        ("help", "--help"),
        ("help server", "server --help"),
        ("server help", "server --help"),
        ("inspect help", "inspect --help"),
    ] {
        let [typed, meant] = [typed, meant].map(|line| {
            cluster.run(&line.split(' ').collect::<Vec<_>>(), &[("BASALT_ADDRESS", "none")])
        });
        assert!(typed.status.success(), "{}", text(&typed.stderr));
        assert_eq!(text(&typed.stdout), text(&meant.stdout));
    }
    assert_eq!(fs::read_dir(cluster.path("")).unwrap().count(), 0);
    serve(&mut cluster, &["./help"], &ROOT, put);
    serve(&mut cluster, &["help"], &ROOT, get);
}

#[test]
fn files_that_were_saved_on_windows_are_read() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let settings = "MINIO_VOLUMES = 'd{1...2}' # two\r\nMINIO_ROOT_USER=\"root\" # me\r\n\
        MINIO_ROOT_PASSWORD_FILE=secret \r\nMINIO_USERS_FILE=users # others\r\n";
    let all = r#"{"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}"#;
    let users = format!(r#"[{{"name": "{USER}", "secret": "{SECRET}", "policy": {all}}}]"#);
    for (name, text) in [("env", settings), ("users", &users), ("secret", "12345678\r\n")] {
        fs::write(cluster.path(name), utf16(text)).unwrap();
        fs::set_permissions(cluster.path(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let file = [("MINIO_CONFIG_ENV_FILE", "\"env\"\r")];
    let said = serve(&mut cluster, &[], &file, |client| {
        put(client);
        let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*",
            "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/Köln/*"}}"#;
        client.put("/photos?policy=", &utf16(policy));
        assert_eq!(text(&client.get("/photos?policy=")), policy);
        let legacy: Vec<u8> = policy.chars().map(|letter| letter as u8).collect();
        let answer = client.ask("PUT", "/photos?policy=", &[], &legacy);
        assert_says(&text(&answer.body), &["MalformedPolicy", "line 2 is not UTF-8"]);
    });
    assert_says(&said, &["(d{1...2})", "Root user:  root\n"]);
    fs::write(cluster.path("env"), format!("{settings}MINIO_SIGNATURE_V2=of")).unwrap();
    assert_says(&refused(&cluster, &[], &file), &["neither on nor off (line 5 of env)"]);
}

#[test]
fn a_suspicious_secret_stops_only_a_first_start() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let root = [ROOT[0], ("MINIO_ROOT_PASSWORD", "swordfish\r")];
    let said = refused(&cluster, &["d"], &root);
    assert_says(&said, &["MINIO_ROOT_PASSWORD", "carriage return", "--confirm secrets"]);
    assert!(!said.contains("swordfish") && !cluster.path("d").exists(), "{said}");
    serve(&mut cluster, &["--confirm", "secrets", "d"], &root, |_| {});
    assert_says(&serve(&mut cluster, &["d"], &root, |_| {}), &["carriage return"]);
}

#[test]
fn existing_drives_with_quotes_in_their_paths_are_still_used() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let drives = "\"d{1...2}\"";
    assert_says(&refused(&cluster, &[drives], &ROOT), &["a quote", "--confirm names"]);
    serve(&mut cluster, &["--confirm", "names", drives], &ROOT, put);
    serve(&mut cluster, &[], &[ROOT[0], ROOT[1], ("MINIO_VOLUMES", drives)], get);
}

#[test]
fn unrecognised_files_in_the_certificate_directory_need_confirmation_for_http() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let line = ["--certs-dir", "certs", "d"];
    fs::create_dir_all(cluster.path("certs/CAs")).unwrap();
    assert_says(&serve(&mut cluster, &line, &ROOT, |_| {}), &["HTTP is served, not HTTPS"]);
    let authority = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    fs::write(cluster.path("certs/CAs/ours.crt"), &authority).unwrap();
    assert_says(&serve(&mut cluster, &line, &ROOT, put), &["only CA certificates"]);
    fs::write(cluster.path("certs/server.pem"), &authority).unwrap();
    assert_says(
        &refused(&cluster, &line, &ROOT),
        &["holds CAs, server.pem", "--confirm plain-http"],
    );
    serve(&mut cluster, &line, &[ROOT[0], ROOT[1], ("BASALT_CONFIRM", "plain-http")], get);
    fs::remove_dir_all(cluster.path("certs")).unwrap();
    fs::create_dir(cluster.path("certs")).unwrap();
    assert_says(&serve(&mut cluster, &line, &ROOT, get), &["HTTP is served, not HTTPS"]);
}

#[test]
fn a_first_start_needs_confirmation_if_only_some_drives_are_mounted() {
    // /dev/shm is mounted onto the root file system, and the link leads there.
    let device = |path: &Path| rustix::fs::stat(path).unwrap().st_dev;
    let mut places = ["/tmp", "/var/tmp", env!("CARGO_TARGET_TMPDIR"), "/"]
        .into_iter()
        .flat_map(tempfile::tempdir_in);
    let Some(place) = places.find(|place| device(place.path()) == device(Path::new("/"))) else {
        let skipped = b"SKIPPED: no temporary directory is on the root file system\n";
        return std::io::Write::write_all(&mut std::io::stdout(), skipped).unwrap();
    };
    let cluster = Cluster::new_in(&place, server_program!(), 0);
    let mounted = tempfile::tempdir_in("/dev/shm").unwrap();
    std::os::unix::fs::symlink(mounted.path(), cluster.path("d1")).unwrap();
    let said = refused(&cluster, &["d{1...2}"], &ROOT);
    assert_says(&said, &["are all drives mounted?", "/d2\n", "--confirm mounts"]);
    assert!(!cluster.path("d2").exists());
    let said = refused(&cluster, &["--confirm", "mounts", "d{1...2}"], &ROOT);
    assert_says(&said, &["cannot listen on"]);
}

#[test]
fn one_pool_for_each_node_needs_confirmation() {
    let mut cluster = Cluster::new(server_program!(), 2);
    let address = cluster.addresses[0].to_string();
    let [one, other] = [0, 1].map(|node| cluster.drive_url(node, &format!("n{node}")));
    let ranges = [&one, &other].map(|node| format!("{node}/d{{1...2}}"));
    let said = refused(&cluster, &["--address", &address, &ranges[0], &ranges[1]], &ROOT);
    assert_says(&said, &["did you intend 2 pools", "--confirm pools"]);
    cluster.start(&[&one, &other]);
    for node in 0..2 {
        assert_says(&cluster.await_serving(node), &["2 drives in 1 set of 2"]);
    }
}

#[test]
fn drives_in_another_order_find_their_credentials() {
    let mut cluster = Cluster::new(server_program!(), 1);
    serve(&mut cluster, &["a", "b", "c", "d"], &[], |_| {});
    let said = serve(&mut cluster, &["b", "a", "c", "d"], &[], |_| {});
    assert_says(&said, &["Secret:     kept in", ".basalt-root-a"]);
    assert!(!cluster.path(".basalt-root-b").exists());
}

#[test]
fn drives_in_another_order_are_used_in_their_places() {
    let mut cluster = Cluster::new(server_program!(), 1);
    serve(&mut cluster, &["a", "b", "c", "d"], &ROOT, put);
    let said = serve(&mut cluster, &["b", "c", "a", "d"], &ROOT, get);
    assert_says(
        &said.replace(cluster.path("").to_str().unwrap(), ""),
        &[": b has the drive of c; c has the drive of a; a has the drive of b\n"],
    );
    assert!(!serve(&mut cluster, &["a", "b", "c", "d"], &ROOT, get).contains("changed places"));
}

#[test]
fn a_wrong_value_in_valid_json_is_reported_with_its_line() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let users = r#"[{"name": "alice", "secret": "[\"a\", {b}: \\"},
        {"name": "bob",
         "secret": "bob's secret",
         "policy": {
           "Version": "2012-10-17",
           "Statement": [{
             "Condition": {"Bool": {"aws:SecureTransport": true}, "NumericLessThan": {"s3:max-keys": -10},
               "IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},

             "Effect": "Allow",
             "Action": ["s3:GetObject",
               "s3:PutObject"],
             "Resource": ["arn:aws:s3:::photos/*",
               "arn:aws:s3:::films/*"]}]}}]"#;
    for (right, wrong, cause, line) in [
        ("\"bob\"", "\"alice\"", "occurs twice", 2),
        ("\"bob's secret\"", "12345678", "in quotes", 3),
        ("policy", "policies", "expected name, secret or policy", 4),
        ("2012", "2021", "Version", 5),
        ("\"Effect\": \"Allow\",", "", "Effect", 6),
        ("/8", "/80", "IpAddress", 8),
        ("Allow", "Allow ", "Effect", 10),
        ("Action", "Actions", "unknown element", 11),
        ("PutObject", "PutObjekt", "PutObjekt", 12),
        (":::films", "::films", "films", 14),
    ] {
        let saved = utf16(&users.replace(right, wrong).replace('\n', "\r\n"));
        fs::write(cluster.path("users"), saved).unwrap();
        fs::set_permissions(cluster.path("users"), fs::Permissions::from_mode(0o600)).unwrap();
        let said = refused(&cluster, &["d"], &[ROOT[0], ROOT[1], ("BASALT_USERS_FILE", "users")]);
        assert_says(&said, &[cause, &format!("(line {line})")]);
    }
    serve(&mut cluster, &["d"], &ROOT, |client| {
        put(client);
        let policy = b"{\"Version\": \"2012-10-17\",\n\"Statement\": {\n\"Effect\": \"allow\"}}";
        for target in ["/photos?policy=", "/minio/admin/v3/add-canned-policy?name=mine"] {
            let answer = client.ask("PUT", target, &[], policy);
            assert_says(&text(&answer.body), &["Allow or Deny (line 3)"]);
        }
    });
}

#[test]
fn foreign_files_in_a_drive_directory_are_reported_and_left_unchanged() {
    let mut cluster = Cluster::new(server_program!(), 1);
    serve(&mut cluster, &["d"], &ROOT, put);
    fs::write(cluster.path("d/.bashrc"), "mine").unwrap();
    fs::create_dir(cluster.path("d/.minio.sys")).unwrap();
    assert_says(
        &serve(&mut cluster, &["d"], &ROOT, get),
        &["\".bashrc\" and 1 more beside basalt.data"],
    );
    assert!(cluster.run(&["inspect", "d"], &[]).status.success());
    assert_eq!(fs::read(cluster.path("d/.bashrc")).unwrap(), b"mine");
}
