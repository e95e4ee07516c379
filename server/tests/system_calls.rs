//! Bounds the system calls of a GET on a node with many cores, most of which it has to wake.
//!
//! strace logs the calls of all threads. Requests are sent one at a time, and the median is compared.
//! The counts include background work.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use basalt_harness::{Cluster, expect_ok, server_program};
use basalt_s3_client::Request;
use serde_json::json;

const VARIABLES: [(&str, &str); 3] =
    [("BASALT_CORES", "16"), ("BASALT_BROWSER", "off"), ("BASALT_USERS_FILE", "users.json")];
const READER: (&str, &str) = ("reader", "secret-of-the-reader");
const OBJECTS: usize = 40;
const CALLS_MAX: usize = 160;

#[test]
fn a_lone_get_on_16_cores_stays_within_its_system_calls() {
    let can_trace = Command::new("strace").args(["-f", "-D", "true"]).output();
    if !can_trace.is_ok_and(|output| output.status.success()) {
        let _ = writeln!(std::io::stdout(), "SKIPPED: counting system calls. It needs strace.");
        return;
    }
    let mut cluster = new_node();
    let body = vec![7; 110 << 10];
    cluster.start(&[]);
    cluster.client(0).put("/samples", b"");
    (0..OBJECTS).for_each(|key| cluster.client(0).put(&format!("/samples/{key}"), &body));
    // After a restart, the shards are only on the drives.
    cluster.stop(0);
    start_traced(&mut cluster);

    let reader = cluster.client(0).signing_as(READER);
    reader.get("/samples/0");
    let mut connection = reader.connect(Duration::from_secs(300));
    for key in 1..OBJECTS {
        let answer = connection.call(&Request::new("GET", "samples", &key.to_string()));
        assert!(expect_ok(answer.expect("a response")).body == body);
    }
    cluster.stop(0);

    let log = fs::read_to_string(cluster.path("calls")).expect("the log of strace");
    assert_eq!(log.matches("membarrier(").count(), 0, "calls of membarrier");
    // Each piece runs from the arrival of a request to that of the next. The last includes the shutdown.
    let counts: Vec<usize> = log.split("\"GET /samples/").skip(1).map(count_calls).collect();
    assert!(counts.len() >= OBJECTS, "{counts:?}");
    println!("system calls of each GET: {counts:?}");
    let mut sorted = counts[1..OBJECTS - 1].to_vec();
    sorted.sort_unstable();
    assert!(sorted[sorted.len() / 2] <= CALLS_MAX, "{counts:?}");
}

fn new_node() -> Cluster {
    let mut cluster =
        Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1).with(&VARIABLES);
    cluster.drives = vec!["d{1...16}".to_owned()];
    let read =
        json!({"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::*"]});
    let policy = json!({"Version": "2012-10-17", "Statement": [read]});
    let users = json!([{"name": READER.0, "secret": READER.1, "policy": policy}]);
    let path = cluster.path("users.json");
    fs::write(&path, users.to_string()).expect("written");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("it exists");
    cluster
}

fn start_traced(cluster: &mut Cluster) {
    let server = cluster.server_command(0, &[]);
    let mut traced = Command::new("strace");
    // With -D, the child process becomes the server, and strace runs beside it.
    traced.args(["-f", "-D", "-o", "calls"]).arg(server_program!()).args(server.get_args());
    traced.env_clear().envs(&cluster.environment).current_dir(cluster.path(""));
    cluster.spawn(0, traced.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    cluster.await_serving(0);
}

/// A call that overlaps another has a second line, and a signal has one too.
fn count_calls(log: &str) -> usize {
    log.lines()
        .skip(1)
        .filter(|line| !line.contains(" resumed>") && !line.contains(" --- "))
        .count()
}
