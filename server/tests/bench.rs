//! Tests `basalt bench` against real servers.

#[expect(dead_code, reason = "no response header is read here")]
mod client;
mod process;

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use basalt_bench::s3::text_of;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use client::{Client, SECRET, USER};
use process::{Running, Variables, basalt, free_ports, refusal, text};

const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];
const SHORT: [&str; 4] = ["--duration=200ms", "--sizes=4KiB,1MiB", "--connections=4", "--json"];

/// Nodes with two drives each. Requests go to the first.
struct Cluster {
    nodes: Vec<Running>,
    addresses: Vec<String>,
    url: String,
    client: Client,
    place: tempfile::TempDir,
}

impl Cluster {
    fn start<const NODES: usize>(scheme: &str, variables: &Variables) -> Self {
        let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let addresses = free_ports::<NODES>().map(|port| format!("127.0.0.1:{port}")).to_vec();
        let drive = |number: usize| match NODES {
            1 => format!("d{number}"),
            _ => {
                format!("{scheme}://{}{}/d{number}", addresses[number / 2], place.path().display())
            }
        };
        let mut shared: Vec<String> = (0..2 * NODES).map(drive).collect();
        if scheme == "https" {
            write_certificate(place.path());
            shared.push("--certs-dir=.".to_owned());
        }
        write_users(&place.path().join("users.json"));
        let usual = [("BASALT_BROWSER", "off"), ("BASALT_USERS_FILE", "users.json")];
        let variables = [&ROOT, &usual, variables].concat();
        let begin = |address: &String| {
            let mut arguments = vec!["--address", address];
            arguments.extend(shared.iter().map(String::as_str));
            let log = File::create(place.path().join(address)).expect("a log");
            Running::begin(place.path(), &arguments, &variables, log)
        };
        let mut nodes: Vec<Running> = addresses.iter().map(begin).collect();
        nodes.iter_mut().for_each(|node| drop(node.await_serving()));
        let (url, address) = (format!("{scheme}://{}", addresses[0]), addresses[0].clone());
        Self { nodes, addresses, url, client: Client { address }, place }
    }

    /// Runs a short benchmark that must exit with `code`. Returns its report and standard error.
    fn bench(&self, flags: &[&str], credentials: &Variables, code: i32) -> (Value, String) {
        let arguments = [&["bench", &self.url][..], &SHORT, flags].concat();
        let output = basalt(self.place.path(), &arguments, credentials);
        assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
        (serde_json::from_slice(&output.stdout).unwrap_or_default(), text(&output.stderr))
    }

    /// Starts a long run on a cluster without buckets. Returns its bucket once that holds objects.
    fn begin_long_run(&self) -> (Running, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_basalt"));
        command.args(["bench", &self.url, "--only=s3", "--duration=1h", "--connections=1"]);
        let mut run =
            Running(command.env_clear().envs(ROOT).stderr(Stdio::null()).spawn().expect("it runs"));
        loop {
            assert_eq!(run.0.try_wait().expect("a child"), None);
            if let Some(bucket) = self.buckets().pop().filter(|name| !self.keys(name).is_empty()) {
                return (run, bucket);
            }
        }
    }

    fn buckets(&self) -> Vec<String> {
        text_of(&self.client.get("/"), "Name")
    }

    fn keys(&self, bucket: &str) -> Vec<String> {
        text_of(&self.client.ask("GET", &format!("/{bucket}"), &[], b"").body, "Key")
    }
}

fn write_certificate(directory: &Path) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    fs::write(directory.join("public.crt"), made.cert.pem()).expect("written");
    fs::write(directory.join("private.key"), made.signing_key.serialize_pem()).expect("written");
}

fn write_users(path: &Path) {
    let s3 =
        json!({"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::basalt-bench-*"]});
    let admin = json!({"Effect": "Allow", "Action": ["admin:OBDInfo", "admin:ServerInfo"]});
    let users = [("both", json!([s3, admin])), ("writer", json!([s3])), ("prober", json!([admin]))];
    let users = users.map(|(name, statements)| {
        let policy = json!({"Version": "2012-10-17", "Statement": statements});
        json!({"name": name, "secret": SECRET, "policy": policy})
    });
    fs::write(path, json!(users).to_string()).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("it exists");
}

fn user(name: &str) -> [(&str, &str); 2] {
    [("AWS_ACCESS_KEY_ID", name), ("AWS_SECRET_ACCESS_KEY", SECRET)]
}

fn is_positive(value: &Value) -> bool {
    value.as_f64().is_some_and(|number| 0.0 < number)
}

#[test]
fn one_url_measures_the_whole_cluster_and_leaves_it_as_it_was() {
    let mut cluster = Cluster::start::<3>("http", &[]);
    cluster.client.put("/basalt-bench-results", b"");
    cluster.client.put("/basalt-bench-results/basalt-bench/4096/0", b"mine");
    let files = || fs::read_dir(cluster.place.path().join("d0")).unwrap().count();
    let files_before = files();

    let (report, progress) = cluster.bench(&[], &ROOT, 0);
    assert!(progress.starts_with("[1/9] Drives") && progress.contains("[9/9]"), "{progress}");
    for node in &cluster.addresses {
        for (part, figure) in [("drives", "writeBytesPerSecond"), ("nodeNetwork", "bytesPerSecond")]
        {
            let outcomes = report[part][node]["result"].as_object().unwrap().values();
            let measured = outcomes.filter(|outcome| is_positive(&outcome["result"][figure]));
            assert_eq!(measured.count(), 2, "{report}");
        }
    }
    assert_eq!(report["workloads"].as_array().unwrap().len(), 4);
    for workload in report["workloads"].as_array().unwrap() {
        assert!(is_positive(&workload["latencyMs"]["p99"]), "{workload}");
        assert!(is_positive(&workload["limits"][0]["share"]), "{workload}");
        let limits = workload["limits"].to_string();
        assert!(["drive", "nodeNetwork", "nodeCpu"].iter().all(|name| limits.contains(name)));
    }
    assert_eq!(cluster.buckets(), ["basalt-bench-results"]);
    assert_eq!(cluster.client.get("/basalt-bench-results/basalt-bench/4096/0"), b"mine");
    assert_eq!(files(), files_before);

    cluster.nodes.pop().unwrap().stop();
    let (report, _) = cluster.bench(&["--only=drives"], &ROOT, 1);
    assert!(report["drives"][&cluster.addresses[1]]["result"].is_object(), "{report}");
    assert!(report["drives"][&cluster.addresses[2]]["error"].to_string().contains("no response"));
}

#[test]
fn the_documented_permissions_are_needed_and_enough_with_https_and_a_region() {
    let cluster = Cluster::start::<2>("https", &[("BASALT_REGION", "north")]);
    cluster.bench(&["--certs-dir=."], &user("both"), 0);
    let (report, _) = cluster.bench(&["--certs-dir=.", "--only=s3"], &user("writer"), 0);
    assert_eq!(report["workloads"][0]["limits"], json!([]));
    for (flags, name, expected) in [
        (&["--certs-dir=."][..], "writer", "allow this user admin:OBDInfo"),
        (&["--certs-dir=.", "--only=s3"], "prober", "allow this user s3:*"),
        (&["--certs-dir=."], "unknown", "check AWS_ACCESS_KEY_ID"),
    ] {
        let (_, error) = cluster.bench(flags, &user(name), 1);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn interrupted_and_killed_runs_are_cleaned_up_and_running_ones_are_not() {
    let cluster = Cluster::start::<1>("http", &[]);
    let (mut run, bucket) = cluster.begin_long_run();
    cluster.bench(&["--only=network"], &ROOT, 0);
    assert_eq!(cluster.buckets(), [bucket]);
    kill_process(Pid::from_child(&run.0), Signal::INT).unwrap();
    assert_eq!(run.0.wait().unwrap().code(), Some(1));
    assert!(cluster.buckets().is_empty());

    let (run, bucket) = cluster.begin_long_run();
    drop(run);
    cluster.client.put(&format!("/{bucket}/mine"), b"mine");
    let (_, error) = refusal(cluster.place.path(), &["bench", &cluster.url, "--clean"], &ROOT);
    assert!(error.contains("objects that the benchmark did not write"), "{error}");
    cluster.client.get(&format!("/{bucket}/mine"));
    cluster.client.call("DELETE", &format!("/{bucket}/mine"), b"");
    cluster.client.put(&format!("/{bucket}/basalt-bench/4096/0"), b"left behind");
    cluster.bench(&["--only=network"], &ROOT, 0);
    assert!(cluster.buckets().is_empty());
}

#[test]
fn bad_input_and_a_stopped_server_are_explained() {
    let mut cluster = Cluster::start::<1>("http", &[]);
    for query in ["", "?duration=0s", "?duration=21s"] {
        let target = format!("/minio/admin/v3/bench/drives{query}");
        assert_eq!(cluster.client.ask("POST", &target, &[], b"").status, 400);
    }
    cluster.nodes.pop().unwrap().stop();
    for (flag, credentials, code, expected) in [
        ("--sizes=2GiB", &ROOT[..], 2, "from 1B to 1GiB"),
        ("--duration=5", &ROOT, 2, "such as 30s"),
        ("--connections=0", &ROOT, 2, "4096"),
        (&cluster.addresses[0], &ROOT, 2, "is not the URL of a server"),
        ("--quiet", &[], 2, "needs credentials"),
        ("--quiet", &ROOT, 1, "check that the server is running"),
    ] {
        let (_, error) = cluster.bench(&[flag], credentials, code);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_server_without_probes_is_explained() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serve = move || {
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let response = match head.contains("/minio/admin/") {
                true => "501 Not Implemented\r\n\r\n{\"Code\":\"NotImplemented\"}",
                false => "200 OK\r\n\r\n<ListAllMyBucketsResult/>",
            };
            write!(&stream, "HTTP/1.1 {response}").unwrap();
        }
    };
    thread::Builder::new().spawn(serve).unwrap();
    let (code, error) = refusal(Path::new("."), &["bench", &url], &ROOT);
    assert!(code == 1 && error.contains("upgrade it, or use --only s3"), "{error}");
}
