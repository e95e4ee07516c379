//! Tests one drive with default settings on a large machine, as a developer or a CI job runs it: the
//! node serves as soon as it is live, and needs little memory while it is idle.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, thread};

use basalt_harness::{Client, Cluster, expect_ok, free_address, server_program, text};
use basalt_s3_client::{Payload, Request};

const TIMEOUT: Duration = Duration::from_secs(300);
const CLIENTS: usize = 8;
/// The optimised program's file and the kernel's rings add about 30 MiB, which makes 64 MiB.
const IDLE_ANONYMOUS_MIB_MAX: u64 = 34;

fn new_node(cores: &str) -> Cluster {
    let console = free_address().expect("a port").to_string();
    let mut cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1).with(&[
        ("BASALT_CORES", cores),
        ("BASALT_MEMORY", "128GiB"),
        ("BASALT_CONSOLE_ADDRESS", &console),
    ]);
    cluster.drives = vec!["data".to_owned()];
    cluster.polling(Duration::from_millis(100), 1500)
}

/// The number in a line of the process's status.
fn status(cluster: &Cluster, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/status", cluster.server(0).pid()));
    let text = text.expect("the node is running");
    let number = text.split_whitespace().skip_while(|word| *word != name).nth(1);
    number.and_then(|number| number.parse().ok()).expect(name)
}

fn anonymous_mib(cluster: &Cluster) -> u64 {
    status(cluster, "RssAnon:") >> 10
}

#[track_caller]
fn await_idle_memory(cluster: &Cluster) {
    let what = format!("anonymous memory to fall from {} MiB", anonymous_mib(cluster));
    cluster.wait_until(&what, || anonymous_mib(cluster) < IDLE_ANONYMOUS_MIB_MAX);
}

/// Polls without a pause, and repeats no other request.
fn use_once_live(cluster: &Cluster, bucket: &str) {
    let mut client = cluster.client(0).connect(TIMEOUT);
    while !client.probe("/minio/health/live").is_ok_and(|answer| answer.status == 200) {
        cluster.assert_alive();
        thread::yield_now();
    }
    for path in ["/minio/health/ready", "/minio/health/cluster", "/minio/health/cluster/read"] {
        assert_eq!(client.probe(path).expect(path).status, 200, "{path}");
    }
    for request in [Request::new("PUT", bucket, ""), Request::new("PUT", bucket, "key").body(b"x")]
    {
        expect_ok(client.call(&request).expect("a response"));
    }
}

#[test]
fn no_request_fails_once_the_node_is_live() {
    let mut cluster = new_node("32");
    for start in 0..6 {
        cluster.begin(0, &[]);
        thread::scope(|scope| {
            for client in 0..CLIENTS {
                let cluster = &cluster;
                scope.spawn(move || use_once_live(cluster, &format!("bucket-{start}-{client}")));
            }
        });
        if start % 2 == 0 {
            cluster.stop(0);
        } else {
            cluster.kill(0);
        }
    }
}

/// Uploads over a new connection each time until the node is gone. Returns the responses that are errors.
fn upload_until_refused(client: &Client, key: &str, uploads: &AtomicUsize) -> Vec<String> {
    let mut errors = Vec::new();
    loop {
        let mut connection = client.connect(TIMEOUT);
        let request = connection.sign("PUT", key, &[], Payload::Unsigned(b"x"));
        match connection.call_raw(&request) {
            Ok(answer) if answer.status == 200 => drop(uploads.fetch_add(1, Ordering::Relaxed)),
            Ok(answer) => errors.push(text(&answer.body)),
            Err(_) if TcpStream::connect(client.address).is_err() => return errors,
            Err(_) => {}
        }
    }
}

#[test]
fn a_node_that_stops_does_not_report_its_drive_as_offline() {
    let mut cluster = new_node("2");
    for start in 0..4 {
        cluster.start(&[]);
        let (client, uploads) = (&cluster.client(0), &AtomicUsize::new(0));
        client.put(&format!("/bucket-{start}"), b"");
        thread::scope(|scope| {
            let uploaders = [0, 1].map(|number| {
                let key = format!("/bucket-{start}/{number}");
                scope.spawn(move || upload_until_refused(client, &key, uploads))
            });
            cluster.wait_until("uploads", || uploads.load(Ordering::Relaxed) >= 10);
            cluster.stop(0);
            for uploader in uploaders {
                assert_eq!(uploader.join().expect("it ends").first(), None);
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn an_idle_node_with_64_cores_needs_little_memory() {
    let mut cluster = new_node("64");
    for bucket in ["first-start", "later-start"] {
        cluster.start(&[]);
        use_once_live(&cluster, bucket);
        await_idle_memory(&cluster);
        cluster.stop(0);
    }
}

/// Whether the kernel has huge pages, and frees their untouched parts when it splits them.
fn can_split_huge_pages() -> bool {
    // Linux 6.12 added this file together with that behaviour.
    let folder = std::path::Path::new("/sys/kernel/mm/transparent_hugepage");
    folder.join("shrink_underused").exists()
        && fs::read_to_string(folder.join("enabled")).is_ok_and(|mode| !mode.contains("[never]"))
}

#[test]
#[ignore = "slow"]
fn load_gets_huge_pages_and_its_memory_is_released_afterwards() {
    if !can_split_huge_pages() {
        let reason = "It needs Linux 6.12 with transparent huge pages.";
        let _ = writeln!(std::io::stdout(), "SKIPPED: memory after load. {reason}");
        return;
    }
    let mut cluster = new_node("16");
    cluster.start(&[]);
    cluster.client(0).put("/bucket", b"");
    let body = vec![7; 4 << 20];
    let transfer = |key: usize| {
        let (mut client, key) = (cluster.client(0).connect(TIMEOUT), key.to_string());
        let mut call = |request| expect_ok(client.call(&request).expect("a response"));
        call(Request::new("PUT", "bucket", &key).body(&body));
        for _ in 0..10 {
            assert!(call(Request::new("GET", "bucket", &key)).body == body);
        }
    };
    cluster.wait_until("huge pages under load", || {
        thread::scope(|scope| (0..16).for_each(|key| drop(scope.spawn(move || transfer(key)))));
        status(&cluster, "THP_enabled:") == 1 && anonymous_mib(&cluster) > IDLE_ANONYMOUS_MIB_MAX
    });
    cluster.wait_until("small pages", || status(&cluster, "THP_enabled:") == 0);
    await_idle_memory(&cluster);
    transfer(0);
    cluster.stop(0);
}
