//! Real servers whose system clock steps. A preloaded library adds an offset that the test changes.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::process::Command;

use basalt_encoding::date;
use basalt_harness::{Cluster, SECRET, USER, server_program, text};

const DAY: i64 = 86_400;
const LIBRARY: &str = r#"
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile long *seconds_ahead;

__attribute__((constructor)) static void map_offset(void) {
    seconds_ahead = mmap(NULL, sizeof(long), PROT_READ, MAP_SHARED, open(getenv("OFFSET"), O_RDONLY), 0);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    long failed = syscall(SYS_clock_gettime, clock, now);
    now->tv_sec += seconds_ahead && clock == CLOCK_REALTIME ? *seconds_ahead : 0;
    return failed;
}"#;
const LOCK: &[u8] =
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>90</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";
const LOCK_MD5: &str = "l+PeJQp/ZadUv6nltbocqg==";
const EMPTY_MD5: (&str, &str) = ("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==");

fn cluster_of(nodes: usize) -> Cluster {
    let cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), nodes);
    let mut cluster = cluster.with(&[
        ("BASALT_BROWSER", "off"),
        ("BASALT_CORES", "2"),
        ("MINIO_PROMETHEUS_AUTH_TYPE", "public"),
    ]);
    fs::write(cluster.path("clock.c"), LIBRARY).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]).current_dir(cluster.path(""));
    assert!(compiler.status().unwrap().success());
    let drive = |node| cluster.drive_url(node, &format!("d{node}"));
    cluster.drives =
        if nodes == 1 { vec!["drive".into()] } else { (0..nodes).map(drive).collect() };
    for node in 0..nodes {
        step(&cluster, node, 0);
        begin(&mut cluster, node);
    }
    (0..nodes).for_each(|node| drop(cluster.await_serving(node)));
    let client = cluster.client(0);
    let locked = client.ask("PUT", "/vault", &[("x-amz-bucket-object-lock-enabled", "true")], b"");
    let configured = client.ask("PUT", "/vault?object-lock=", &[("content-md5", LOCK_MD5)], LOCK);
    assert_eq!([locked.status, configured.status], [200, 200], "{}", text(&configured.body));
    cluster
}

fn begin(cluster: &mut Cluster, node: usize) {
    let mut command = cluster.server_command(node, &[]);
    with_clock_of(cluster, node, &mut command);
    cluster.spawn(node, &mut command);
}

fn with_clock_of<'a>(cluster: &Cluster, node: usize, command: &'a mut Command) -> &'a mut Command {
    command.env("LD_PRELOAD", cluster.path("clock.so"));
    command.env("OFFSET", cluster.path(&format!("offset{node}")))
}

fn step(cluster: &Cluster, node: usize, seconds_ahead: i64) {
    let path = cluster.path(&format!("offset{node}"));
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(&seconds_ahead.to_le_bytes(), 0).unwrap();
}

/// Writes a locked version through `node`. Returns its target and its date.
fn write(cluster: &Cluster, node: usize) -> (String, i64) {
    let answer = cluster.client(node).ask("PUT", "/vault/key", &[EMPTY_MD5], b"");
    let id = answer.header("x-amz-version-id").unwrap_or_else(|| panic!("{}", text(&answer.body)));
    let target = format!("/vault/key?versionId={id}");
    let head = cluster.client(node).ask("HEAD", &target, &[], b"");
    (target, date::parse_http(head.header("last-modified").unwrap()).unwrap())
}

#[track_caller]
fn assert_locked(cluster: &Cluster, node: usize, version: &str) {
    let refusal = text(&cluster.client(node).ask("DELETE", version, &[], b"").body);
    assert!(refusal.contains("retention") || refusal.contains("WORM"), "{refusal}");
    cluster.client(node).get(version);
}

fn warning(cluster: &Cluster, node: usize) -> String {
    let health = cluster.client(node).exchange("GET", "/minio/health/cluster", &[], &[]);
    health.header("x-basalt-clock").unwrap_or_default().to_owned()
}

fn metric(cluster: &Cluster, node: usize, parts: [&str; 2]) -> f64 {
    let page = text(&cluster.client(node).get("/minio/v2/metrics/cluster"));
    let line = page.lines().find(|line| line.starts_with(parts[0]) && line.contains(parts[1]));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

/// Runs a command with the clock of `node`. Returns whether it succeeded, and its output.
fn admin(cluster: &Cluster, command: &str, node: usize) -> (bool, String) {
    let mut command = cluster.command(&["admin", command, "store"]);
    command.env("MC_HOST_store", format!("http://{USER}:{SECRET}@{}", cluster.addresses[0]));
    let output = with_clock_of(cluster, node, &mut command).output().unwrap();
    (output.status.success(), text(&[output.stdout, output.stderr].concat()))
}

#[test]
fn a_node_with_a_wrong_clock_is_named_and_follows_the_majority() {
    let mut cluster = cluster_of(4);
    let (version, began) = write(&cluster, 0);
    for (days, direction) in [(365, "ahead"), (-365, "behind")] {
        step(&cluster, 2, days * DAY);
        assert_locked(&cluster, 2, &version);
        assert!((0..DAY).contains(&(write(&cluster, 2).1 - began)), "the node dates by its clock");
        let named = format!("{} is 365 days {direction}", cluster.addresses[2]);
        cluster.wait_until(&named, || (0..4).all(|node| warning(&cluster, node).contains(&named)));
        let offset = metric(&cluster, 2, ["basalt_node_clock_offset_seconds", ""]);
        assert_eq!((offset / DAY as f64).round(), days as f64);
        assert_eq!(metric(&cluster, 0, ["basalt_node_warnings", r#"kind="clock""#]), 1.0);
        assert!(admin(&cluster, "info", 0).1.contains(&named));
    }
    cluster.await_line(0, &["a node's clock disagrees"]);
    let (is_confirmed, refusal) = admin(&cluster, "confirm-clock", 0);
    assert!(!is_confirmed && refusal.contains("majority"), "{refusal}");

    // A restarted peer connects to it, and a start with the wrong clock is named too.
    cluster.stop(1);
    begin(&mut cluster, 1);
    cluster.await_serving(1);
    cluster.wait_until("the peers connect", || warning(&cluster, 1).contains("365 days behind"));
    cluster.stop(2);
    step(&cluster, 2, 3 * DAY);
    begin(&mut cluster, 2);
    cluster
        .wait_until("the refused node is named", || warning(&cluster, 0).contains("3 days ahead"));
    step(&cluster, 2, 0);
    cluster.await_serving(2);
    cluster.wait_until("no node warns", || (0..4).all(|node| warning(&cluster, node).is_empty()));
}

#[test]
fn a_client_with_the_same_wrong_clock_does_not_affect_the_dates_of_other_writes() {
    let cluster = cluster_of(1);
    let began = write(&cluster, 0).1;
    step(&cluster, 0, 365 * DAY);
    let mut probe = cluster.command(&["ls", "store"]);
    probe.env("MC_HOST_store", format!("http://{USER}:{SECRET}@{}", cluster.addresses[0]));
    assert!(with_clock_of(&cluster, 0, &mut probe).output().unwrap().status.success());
    assert!((0..DAY).contains(&(write(&cluster, 0).1 - began)), "the node dates by its clock");
}

#[test]
fn a_single_node_ignores_a_clock_jump_until_it_is_confirmed_even_after_a_restart() {
    let mut cluster = cluster_of(1);
    let (version, began) = write(&cluster, 0);
    step(&cluster, 0, 365 * DAY);
    assert_locked(&cluster, 0, &version);
    assert!((0..DAY).contains(&(write(&cluster, 0).1 - began)), "the node dates by its clock");
    cluster.wait_until("a warning", || warning(&cluster, 0).contains("admin confirm-clock"));

    cluster.stop(0);
    begin(&mut cluster, 0);
    cluster.await_serving(0);
    assert_locked(&cluster, 0, &version);
    assert!(warning(&cluster, 0).contains("365 days ahead"));

    step(&cluster, 1, 0);
    let (is_confirmed, refusal) = admin(&cluster, "confirm-clock", 1);
    assert!(!is_confirmed && refusal.contains("own clock contradicts"), "{refusal}");
    assert_locked(&cluster, 0, &version);

    let (is_confirmed, said) = admin(&cluster, "confirm-clock", 0);
    assert!(is_confirmed, "{said}");
    assert_eq!(warning(&cluster, 0), "");
    // The test's own clock is now a year behind the server's.
    let late = cluster.client(0).exchange("GET", &version, &[], b"");
    assert!(text(&late.body).contains("RequestTimeTooSkewed"));
}
