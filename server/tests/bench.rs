//! Tests `basalt bench` against real servers.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::thread;

use basalt_harness::{Cluster, KillOnDrop, ROOT, SECRET, Variables, server_program, text};
use basalt_s3_client::{Trust, text_of};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const SHORT: [&str; 4] = ["--duration=200ms", "--sizes=4KiB,1MiB", "--connections=4", "--json"];

/// Starts nodes with two drives each.
fn start(nodes: usize, scheme: &str, variables: &Variables) -> Cluster {
    let usual = [("BASALT_BROWSER", "off"), ("BASALT_USERS_FILE", "users.json")];
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), nodes)
        .with(&usual)
        .with(variables);
    cluster.trust = (scheme == "https").then(|| write_certificate(&cluster.path("")));
    let drive = |number: usize| match nodes {
        1 => format!("d{number}"),
        _ => cluster.drive_url(number / 2, &format!("d{number}")),
    };
    cluster.drives = (0..2 * nodes).map(drive).collect();
    write_users(&cluster.path("users.json"));
    cluster.start(if scheme == "https" { &["--certs-dir=."] } else { &[] });
    // The benchmark takes the free space from the drive report, which lags behind the last node's start.
    cluster.wait_until("all drives are online", || {
        let info = cluster.client(0).get("/minio/admin/v3/info");
        let info: Value = serde_json::from_slice(&info).expect("the info is JSON");
        info["backend"]["onlineDisks"] == 2 * nodes
    });
    cluster
}

/// Runs a short benchmark that must exit with `code`. Returns its report and standard error.
fn bench(cluster: &Cluster, flags: &[&str], credentials: &Variables, code: i32) -> (Value, String) {
    let output =
        cluster.run(&[&["bench", &cluster.url(0)][..], &SHORT, flags].concat(), credentials);
    assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
    (serde_json::from_slice(&output.stdout).unwrap_or_default(), text(&output.stderr))
}

/// Starts a long run on a cluster without buckets. Returns its bucket once that holds objects.
fn begin_long_run(cluster: &Cluster) -> (KillOnDrop, String) {
    let mut command = cluster.command(&[
        "bench",
        &cluster.url(0),
        "--only=s3",
        "--duration=1h",
        "--connections=1",
    ]);
    let mut run =
        KillOnDrop(command.env_clear().envs(ROOT).stderr(Stdio::null()).spawn().expect("it runs"));
    loop {
        assert_eq!(run.0.try_wait().expect("a child"), None);
        if let Some(bucket) = buckets(cluster).pop().filter(|name| !keys(cluster, name).is_empty())
        {
            return (run, bucket);
        }
    }
}

fn buckets(cluster: &Cluster) -> Vec<String> {
    text_of(&cluster.client(0).get("/"), "Name")
}

fn keys(cluster: &Cluster, bucket: &str) -> Vec<String> {
    text_of(&cluster.client(0).ask("GET", &format!("/{bucket}"), &[], b"").body, "Key")
}

fn write_certificate(directory: &Path) -> Trust {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    fs::write(directory.join("public.crt"), made.cert.pem()).expect("written");
    fs::write(directory.join("private.key"), made.signing_key.serialize_pem()).expect("written");
    Trust::in_authority(made.cert.der()).expect("a certificate")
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
    let mut cluster = start(3, "http", &[]);
    cluster.client(0).put("/basalt-bench-results", b"");
    cluster.client(0).put("/basalt-bench-results/basalt-bench/4096/0", b"mine");
    let files = || fs::read_dir(cluster.path("d0")).unwrap().count();
    let files_before = files();

    let (report, progress) = bench(&cluster, &[], &ROOT, 0);
    assert!(progress.starts_with("[1/9] Drives") && progress.contains("[9/9]"), "{progress}");
    let addresses: Vec<String> = cluster.addresses.iter().map(ToString::to_string).collect();
    for node in &addresses {
        for (part, figure) in [("drives", "writeBytesPerSecond"), ("nodeNetwork", "bytesPerSecond")]
        {
            let outcomes = report[part][node]["result"].as_object().unwrap().values();
            let measured = outcomes.filter(|outcome| is_positive(&outcome["result"][figure]));
            assert_eq!(measured.count(), 2, "{report}");
        }
    }
    assert_eq!(report["workloads"].as_array().unwrap().len(), 4);
    assert_eq!(report.get("patterns"), None);
    for workload in report["workloads"].as_array().unwrap() {
        assert!(is_positive(&workload["latencyMs"]["p99"]), "{workload}");
        assert!(is_positive(&workload["limits"][0]["share"]), "{workload}");
        let limits = workload["limits"].to_string();
        assert!(["drive", "nodeNetwork", "nodeCpu"].iter().all(|name| limits.contains(name)));
    }
    assert_eq!(buckets(&cluster), ["basalt-bench-results"]);
    assert_eq!(cluster.client(0).get("/basalt-bench-results/basalt-bench/4096/0"), b"mine");
    assert_eq!(files(), files_before);

    cluster.stop(2);
    let (report, _) = bench(&cluster, &["--only=drives"], &ROOT, 1);
    assert!(report["drives"][&addresses[1]]["result"].is_object(), "{report}");
    assert!(report["drives"][&addresses[2]]["error"].to_string().contains("no response"));
}

#[test]
fn patterns_report_first_and_repeated_reads_apart_and_leave_nothing() {
    let cluster = start(1, "http", &[]);
    let flags = ["--only=parquet,epochs,checkpoint", "--data-size=17MiB"];
    let (report, progress) = bench(&cluster, &flags, &user("writer"), 0);
    assert!(progress.starts_with("[1/15] Parquet upload"), "{progress}");
    assert!(progress.contains("[15/15] Deleting"), "{progress}");
    let fields = ["pattern", "operation", "read", "requests", "objectBytes"];
    let passes = report["patterns"].as_array().unwrap();
    let found = Vec::from_iter(passes.iter().map(|pass| fields.map(|field| &pass[field])));
    let expected = json!([
        ["parquet", "upload", null, 1, 17 << 20],
        ["parquet", "footer", "first", 1, 64 << 10],
        ["parquet", "range", "first", 16, 1 << 20],
        ["parquet", "footer", "repeated", 16, 64 << 10],
        ["parquet", "range", "repeated", 16, 1 << 20],
        ["epochs", "put", null, 158, 110 << 10],
        ["epochs", "get", "first", 158, 110 << 10],
        ["epochs", "get", "repeated", 158, 110 << 10],
        ["epochs", "get", "repeated", 158, 110 << 10],
        ["checkpoint", "upload", null, 4, 17 << 18],
        ["checkpoint", "get", "first", 4, 17 << 18],
        ["checkpoint", "get", "repeated", 4, 17 << 18],
    ]);
    assert_eq!(json!(found), expected);
    assert!(passes.iter().all(|pass| is_positive(&pass["bytesPerSecond"])), "{report}");
    assert_eq!(report["workloads"], json!([]));
    assert!(buckets(&cluster).is_empty());
}

#[test]
#[ignore = "slow"]
fn the_documented_permissions_are_needed_and_enough_with_https_and_a_region() {
    let cluster = start(2, "https", &[("BASALT_REGION", "north")]);
    bench(&cluster, &["--certs-dir=."], &user("both"), 0);
    let (report, _) = bench(&cluster, &["--certs-dir=.", "--only=s3"], &user("writer"), 0);
    assert_eq!(report["workloads"][0]["limits"], json!([]));
    for (flags, name, expected) in [
        (&["--certs-dir=."][..], "writer", "allow this user admin:OBDInfo"),
        (&["--certs-dir=.", "--only=s3"], "prober", "allow this user s3:*"),
        (&["--certs-dir=."], "unknown", "check AWS_ACCESS_KEY_ID"),
    ] {
        let (_, error) = bench(&cluster, flags, &user(name), 1);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn interrupted_and_killed_runs_are_cleaned_up_and_running_ones_are_not() {
    let cluster = start(1, "http", &[]);
    let (mut run, bucket) = begin_long_run(&cluster);
    bench(&cluster, &["--only=network"], &ROOT, 0);
    assert_eq!(buckets(&cluster), [bucket]);
    kill_process(Pid::from_child(&run.0), Signal::INT).unwrap();
    assert_eq!(run.0.wait().unwrap().code(), Some(1));
    assert!(buckets(&cluster).is_empty());

    let (run, bucket) = begin_long_run(&cluster);
    drop(run);
    cluster.client(0).put(&format!("/{bucket}/mine"), b"mine");
    let (_, error) = cluster.refusal(&["bench", &cluster.url(0), "--clean"], &ROOT);
    assert!(error.contains("objects that the benchmark did not write"), "{error}");
    cluster.client(0).get(&format!("/{bucket}/mine"));
    cluster.client(0).call("DELETE", &format!("/{bucket}/mine"), b"");
    cluster.client(0).put(&format!("/{bucket}/basalt-bench/4096/0"), b"left behind");
    cluster.client(0).call("POST", &format!("/{bucket}/basalt-bench/0/0?uploads="), b"");
    bench(&cluster, &["--only=network"], &ROOT, 0);
    assert!(buckets(&cluster).is_empty());
}

#[test]
fn bad_input_and_a_stopped_server_are_explained() {
    let mut cluster = start(1, "http", &[]);
    for query in ["", "?duration=0s", "?duration=21s"] {
        let target = format!("/minio/admin/v3/bench/drives{query}");
        assert_eq!(cluster.client(0).ask("POST", &target, &[], b"").status, 400);
    }
    cluster.stop(0);
    for (flag, credentials, code, expected) in [
        ("--sizes=2GiB", &ROOT[..], 2, "from 1B to 1GiB"),
        ("--data-size=1MiB", &ROOT, 2, "from 16MiB to 1TiB"),
        ("--duration=5", &ROOT, 2, "such as 30s"),
        ("--connections=0", &ROOT, 2, "4096"),
        (&cluster.addresses[0].to_string(), &ROOT, 2, "is not the URL of a server"),
        ("--quiet", &[], 2, "needs credentials"),
        ("--quiet", &ROOT, 1, "check that the server is running"),
    ] {
        let (_, error) = bench(&cluster, &[flag], credentials, code);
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
    let (code, error) = Cluster::new(server_program!(), 0).refusal(&["bench", &url], &ROOT);
    assert!(code == 1 && error.contains("upgrade it, or use --only s3"), "{error}");
}
