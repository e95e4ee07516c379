//! Tests common typing and file encoding mistakes: the binary either does what was intended or
//! reports the mistake.

#[expect(dead_code, reason = "no headers are looked at here")]
mod client;
mod process;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use client::{Client, SECRET, USER};
use process::{Running, Variables, basalt, free_ports, refusal, text};

const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];

/// Starts a server, lets `work` use it, and stops it; returns all that it printed.
fn serve(place: &Path, arguments: &[&str], variables: &Variables, work: fn(&Client)) -> String {
    let client = Client { address: format!("127.0.0.1:{}", free_ports::<1>()[0]) };
    let arguments = [&["--address", &client.address], arguments].concat();
    let log = File::create(place.join("log")).expect("a log");
    let mut server = Running::begin(place, &arguments, variables, log);
    let shown = server.await_serving();
    work(&client);
    server.stop();
    shown + &fs::read_to_string(place.join("log")).expect("a log")
}

fn refused(place: &Path, arguments: &[&str], variables: &Variables) -> String {
    // Taken, so that a start that is not refused ends as well.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("an address").to_string();
    let server = ["server", "--allow-buffered", "--address", &address];
    refusal(place, &[&server, arguments].concat(), variables).1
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
fn questions_do_not_become_drives() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    for (typed, meant) in [
        ("version", "--version"),
        ("server version", "--version"),
        ("help", "--help"),
        ("help server", "server --help"),
        ("server help", "server --help"),
        ("inspect help", "inspect --help"),
    ] {
        let [typed, meant] = [typed, meant].map(|line| {
            basalt(place, &line.split(' ').collect::<Vec<_>>(), &[("BASALT_ADDRESS", "none")])
        });
        assert!(typed.status.success(), "{}", text(&typed.stderr));
        assert_eq!(text(&typed.stdout), text(&meant.stdout));
    }
    assert_eq!(fs::read_dir(place).unwrap().count(), 0);
    serve(place, &["./help"], &ROOT, put);
    serve(place, &["help"], &ROOT, get);
}

#[test]
fn files_that_were_saved_on_windows_are_read() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let settings = "MINIO_VOLUMES = 'd{1...2}' # two\r\nMINIO_ROOT_USER=\"root\" # me\r\n\
        MINIO_ROOT_PASSWORD_FILE=secret \r\nMINIO_USERS_FILE=users # others\r\n";
    let all = r#"{"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}"#;
    let users = format!(r#"[{{"name": "{USER}", "secret": "{SECRET}", "policy": {all}}}]"#);
    for (name, text) in [("env", settings), ("users", &users), ("secret", "12345678\r\n")] {
        fs::write(place.join(name), utf16(text)).unwrap();
        fs::set_permissions(place.join(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let file = [("MINIO_CONFIG_ENV_FILE", "\"env\"\r")];
    let said = serve(place, &[], &file, |client| {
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
    fs::write(place.join("env"), format!("{settings}MINIO_SIGNATURE_V2=of")).unwrap();
    assert_says(&refused(place, &[], &file), &["neither on nor off (line 5 of env)"]);
}

#[test]
fn an_odd_secret_stops_only_a_first_start() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let root = [ROOT[0], ("MINIO_ROOT_PASSWORD", "swordfish\r")];
    let said = refused(place, &["d"], &root);
    assert_says(&said, &["MINIO_ROOT_PASSWORD", "carriage return", "--confirm secrets"]);
    assert!(!said.contains("swordfish") && !place.join("d").exists(), "{said}");
    serve(place, &["--confirm", "secrets", "d"], &root, |_| {});
    assert_says(&serve(place, &["d"], &root, |_| {}), &["carriage return"]);
}

#[test]
fn drives_that_were_made_of_quotes_are_not_left_behind() {
    let place = tempfile::tempdir().unwrap();
    let (place, drives) = (place.path(), "\"d{1...2}\"");
    assert_says(&refused(place, &[drives], &ROOT), &["a quote", "--confirm names"]);
    serve(place, &["--confirm", "names", drives], &ROOT, put);
    serve(place, &[], &[ROOT[0], ROOT[1], ("MINIO_VOLUMES", drives)], get);
}

#[test]
fn a_directory_without_certificates_is_no_reason_for_http() {
    let place = tempfile::tempdir().unwrap();
    let (place, line) = (place.path(), ["--certs-dir", "certs", "d"]);
    fs::create_dir_all(place.join("certs/CAs")).unwrap();
    assert_says(&refused(place, &line, &ROOT), &["--confirm plain-http"]);
    let authority = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    fs::write(place.join("certs/CAs/ours.crt"), &authority).unwrap();
    assert_says(&serve(place, &line, &ROOT, put), &["only CA certificates"]);
    fs::write(place.join("certs/server.pem"), &authority).unwrap();
    assert_says(&refused(place, &line, &ROOT), &["holds CAs, server.pem"]);
    serve(place, &line, &[ROOT[0], ROOT[1], ("BASALT_CONFIRM", "plain-http")], get);
    fs::remove_dir_all(place.join("certs")).unwrap();
    fs::create_dir(place.join("certs")).unwrap();
    assert_says(&serve(place, &line, &ROOT, get), &["is plain HTTP intended?"]);
}

#[test]
fn a_first_start_asks_where_only_some_drives_are_mounted() {
    // /dev/shm is mounted onto the root file system, and the link leads there.
    let device = |path: &Path| rustix::fs::stat(path).unwrap().st_dev;
    let mut places = ["/tmp", "/var/tmp", env!("CARGO_TARGET_TMPDIR"), "/"]
        .into_iter()
        .flat_map(tempfile::tempdir_in);
    let Some(place) = places.find(|place| device(place.path()) == device(Path::new("/"))) else {
        let skipped = b"SKIPPED: no temporary directory is on the root file system\n";
        return std::io::Write::write_all(&mut std::io::stdout(), skipped).unwrap();
    };
    let (place, mounted) = (place.path(), tempfile::tempdir_in("/dev/shm").unwrap());
    std::os::unix::fs::symlink(mounted.path(), place.join("d1")).unwrap();
    let said = refused(place, &["d{1...2}"], &ROOT);
    assert_says(&said, &["are all drives mounted?", "/d2\n", "--confirm mounts"]);
    assert!(!place.join("d2").exists());
    let said = refused(place, &["--confirm", "mounts", "d{1...2}"], &ROOT);
    assert_says(&said, &["cannot listen on"]);
}

#[test]
fn a_pool_for_each_node_is_asked_about() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let addresses = free_ports::<2>().map(|port| format!("127.0.0.1:{port}"));
    let [one, other] =
        [0, 1].map(|node| format!("http://{}{}/n{node}", addresses[node], place.display()));
    let ranges = [&one, &other].map(|node| format!("{node}/d{{1...2}}"));
    let said = refused(place, &["--address", &addresses[0], &ranges[0], &ranges[1]], &ROOT);
    assert_says(&said, &["did you intend 2 pools", "--confirm pools"]);
    let begin =
        |at: &String| Running::begin(place, &["--address", at, &one, &other], &ROOT, Stdio::null());
    for node in &mut addresses.each_ref().map(begin) {
        assert_says(&node.await_serving(), &["2 drives in 1 set of 2"]);
    }
}

#[test]
fn drives_in_another_order_find_their_credentials() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    serve(place, &["a", "b", "c", "d"], &[], |_| {});
    let said = serve(place, &["b", "a", "c", "d"], &[], |_| {});
    assert_says(&said, &["Secret:     kept in", ".basalt-root-a"]);
    assert!(!place.join(".basalt-root-b").exists());
}

#[test]
fn drives_in_another_order_are_used_in_their_places() {
    let place = tempfile::tempdir().unwrap();
    let place = &place.path().canonicalize().unwrap();
    serve(place, &["a", "b", "c", "d"], &ROOT, put);
    let said = serve(place, &["b", "c", "a", "d"], &ROOT, get);
    assert_says(
        &said.replace(&format!("{}/", place.display()), ""),
        &[": b has the drive of c; c has the drive of a; a has the drive of b\n"],
    );
    assert!(!serve(place, &["a", "b", "c", "d"], &ROOT, get).contains("changed places"));
}

#[test]
fn a_wrong_value_in_valid_json_is_told_with_its_line() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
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
        fs::write(place.join("users"), saved).unwrap();
        fs::set_permissions(place.join("users"), fs::Permissions::from_mode(0o600)).unwrap();
        let said = refused(place, &["d"], &[ROOT[0], ROOT[1], ("BASALT_USERS_FILE", "users")]);
        assert_says(&said, &[cause, &format!("(line {line})")]);
    }
    serve(place, &["d"], &ROOT, |client| {
        put(client);
        let policy = b"{\"Version\": \"2012-10-17\",\n\"Statement\": {\n\"Effect\": \"allow\"}}";
        for target in ["/photos?policy=", "/minio/admin/v3/add-canned-policy?name=mine"] {
            let answer = client.ask("PUT", target, &[], policy);
            assert_says(&text(&answer.body), &["Allow or Deny (line 3)"]);
        }
    });
}

#[test]
fn what_stands_beside_a_drive_is_named_and_left_alone() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    serve(place, &["d"], &ROOT, put);
    fs::write(place.join("d/.DS_Store"), "mine").unwrap();
    fs::create_dir(place.join("d/.minio.sys")).unwrap();
    assert_says(
        &serve(place, &["d"], &ROOT, get),
        &["\".DS_Store\" and 1 more beside basalt.data"],
    );
    assert!(basalt(place, &["inspect", "d"], &[]).status.success());
    assert_eq!(fs::read(place.join("d/.DS_Store")).unwrap(), b"mine");
}
