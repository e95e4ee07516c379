//! Tests that this build continues with the state that `images.rs` cannot ask for: queued work, settings,
//! tiers and the history of pools. The first servers with format 7 wrote the images in `stored_state/`.
//! Never regenerate them.
//!
//! With `BASALT_NEW_IMAGE=FOLDER`, each test writes and checks a new image, for a new format. That needs
//! Redis, and root to mount a tmpfs. Queued work needs a minimum age, so the images were written with a
//! clock that was set back, and do not depend on the reader's.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::broker::{Broker, Kind};
use basalt_harness::{Client, Cluster, SECRET, USER, expect_ok, server_program, text};
use basalt_s3_client::text_of;
use serde_json::{Value, json};

const VARIABLES: [(&str, &str); 3] =
    [("BASALT_CORES", "1"), ("MINIO_BROWSER", "off"), ("MINIO_SCANNER_SPEED", "fastest")];
const ARGUMENTS: &[&str] = &["--certs-dir", "certs", "--confirm", "pools"];
const USER_SECRET: &str = "the secret of a user";
const VERSIONING: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/// A stopped node. Each of the `pools` is a folder with one erasure set of two drives.
fn node(pools: &[&str]) -> Cluster {
    let cluster = Cluster::new(server_program!(), 1).with(&VARIABLES);
    let mut cluster = cluster.polling(Duration::from_millis(50), 2400);
    set_pools(&mut cluster, pools);
    cluster
}

fn set_pools(cluster: &mut Cluster, pools: &[&str]) {
    cluster.drives = pools.iter().map(|pool| format!("{pool}/d{{1...2}}")).collect();
}

#[track_caller]
fn shell(cluster: &Cluster, script: &str, argument: impl AsRef<Path>) {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).arg(argument.as_ref()).current_dir(cluster.path(""));
    assert!(shell.status().unwrap().success(), "{script}");
}

/// The path of an image. For a new one, `write` returns a stopped node, whose drives are packed.
fn image(name: &str, write: fn() -> Cluster) -> PathBuf {
    let Some(folder) = std::env::var_os("BASALT_NEW_IMAGE") else {
        return format!("{}/tests/stored_state/{name}.tar.gz", env!("CARGO_MANIFEST_DIR")).into();
    };
    let image = std::path::absolute(folder).unwrap().join(format!("{name}.tar.gz"));
    let pack = "for file in $(find */d? -name basalt.data); do fallocate --dig-holes $file; done; \
                tar --sparse --numeric-owner -I 'gzip -9n' -cf \"$0\" */d?";
    shell(&write(), pack, &image);
    image
}

fn unpack(image: &Path, pools: &[&str]) -> Cluster {
    let cluster = node(pools);
    shell(&cluster, "tar -xzf \"$0\"", image);
    cluster
}

fn admin(client: &Client, method: &str, call: &str) -> Value {
    let body = client.call(method, &format!("/minio/admin/v3/{call}"), b"");
    serde_json::from_slice(&body).unwrap_or_default()
}

#[track_caller]
fn put_encrypted(client: &Client, call: &str, body: impl ToString) -> String {
    let body = encrypt_admin_body_fast(SECRET, body.to_string().as_bytes());
    text(&client.call("PUT", &format!("/minio/admin/v3/{call}"), &body))
}

fn list(client: &Client, bucket: &str, element: &str) -> Vec<String> {
    text_of(&client.get(&format!("/{bucket}?list-type=2")), element)
}

/// Compresses well, and is too long to be stored with its record.
fn content(path: &str) -> Vec<u8> {
    path.bytes().cycle().take(100_000).collect()
}

#[track_caller]
fn assert_intact(client: &Client, path: &str) {
    assert!(client.get(path) == content(path), "{path} has changed");
}

fn header(client: &Client, path: &str, name: &str) -> String {
    expect_ok(client.ask("HEAD", path, &[], b"")).header(name).unwrap_or_default().to_owned()
}

/// Both targets are down while `kept` is written, and `deleted` is written and deleted.
fn write_events() -> Cluster {
    let (mut cluster, mut redis) = (node(&["a"]), Broker::start(Kind::Redis).unwrap());
    redis.add_ca_to(&cluster.path("certs"));
    cluster.start(ARGUMENTS);
    let (client, webhook) = (cluster.client(0), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = webhook.local_addr().unwrap();
    let line = format!("notify_webhook endpoint=http://{address} auth_token=stored-token");
    put_encrypted(&client, "set-config-kv", line);
    let pairs = redis.settings().into_iter().map(|(key, value)| format!(" {key}={value}"));
    let line = format!("notify_redis{} format=namespace key=objects", String::from_iter(pairs));
    put_encrypted(&client, "set-config-kv", line);
    let rule = |target| {
        format!(
            "<QueueConfiguration><Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event>\
             <Queue>arn:minio:sqs::_:{target}</Queue></QueueConfiguration>"
        )
    };
    let rules = rule("webhook") + &rule("redis");
    let rules = format!("<NotificationConfiguration>{rules}</NotificationConfiguration>");
    client.put("/lake", b"");
    client.put("/lake?notification=", rules.as_bytes());
    redis.kill();
    client.put("/lake/kept", b"12345");
    client.put("/lake/deleted", b"");
    client.call("DELETE", "/lake/deleted", b"");
    cluster.kill(0);
    cluster
}

/// Acknowledges one waiting request of a webhook, and returns its event's name and key.
fn receive(webhook: &TcpListener) -> Option<String> {
    let (mut stream, _) = webhook.accept().ok()?;
    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head = Vec::from_iter(lines.map(|line| line.to_lowercase()));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "))?;
    let event: Value = serde_json::from_reader(reader.take(length.parse().unwrap())).ok()?;
    assert!(head.contains(&"authorization: bearer stored-token".into()), "{head:?}");
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").ok()?;
    Some(format!("{} {}", event["EventName"].as_str()?, event["Key"].as_str()?))
}

/// Variables replace the stored addresses of the targets. The other settings come from the drives.
#[test]
fn queued_events_reach_their_stored_targets() {
    let mut cluster = unpack(&image("events", write_events), &["a"]);
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    webhook.set_nonblocking(true).unwrap();
    let endpoint = format!("http://{}", webhook.local_addr().unwrap());
    cluster.set("MINIO_NOTIFY_WEBHOOK_ENDPOINT", &endpoint);
    let skip = |reason: &String| drop(writeln!(std::io::stdout(), "SKIPPED: {reason}"));
    let redis = cfg!(feature = "brokers").then(|| Broker::start(Kind::Redis).inspect_err(skip));
    let redis = redis.and_then(Result::ok);
    if let Some(redis) = &redis {
        redis.add_ca_to(&cluster.path("certs"));
        cluster.set("MINIO_NOTIFY_REDIS_ADDRESS", &format!("rediss://{}", redis.address));
    } else {
        cluster.set("MINIO_NOTIFY_REDIS_ENABLE", "off");
    }
    cluster.start(ARGUMENTS);
    cluster.client(0).put("/lake/new", b"1");

    let mut missing = vec![
        "s3:ObjectCreated:Put lake/kept",
        "s3:ObjectCreated:Put lake/deleted",
        "s3:ObjectRemoved:Delete lake/deleted",
        "s3:ObjectCreated:Put lake/new",
    ];
    cluster.wait_until("the webhook's events", || {
        receive(&webhook).inspect(|event| missing.retain(|one| one != event));
        missing.is_empty()
    });
    let Some(redis) = redis else { return };
    cluster.wait_until("the entries in Redis", || {
        let rows = redis.rows("objects");
        let size = |key: &str| &rows[key]["Records"][0]["s3"]["object"]["size"];
        size("lake/kept") == 5 && size("lake/new") == 1 && rows["lake/deleted"].is_null()
    });
}

/// Starts the node and a remote server, which it returns. The remote server is the node's HTTP proxy,
/// so that the stored endpoints need no port.
fn start_with_remote(cluster: &mut Cluster) -> Cluster {
    let mut remote = node(&[]);
    remote.drives = vec![cluster.path("remote/d1").display().to_string()];
    remote.start(&[]);
    cluster.set("HTTP_PROXY", &remote.url(0));
    cluster.start(ARGUMENTS);
    remote
}

fn transition(cluster: &Cluster, path: &str) {
    let client = cluster.client(0);
    client.put(path, &content(path));
    cluster.wait_until("the transition", || header(&client, path, "x-amz-storage-class") == "COLD");
}

/// With two erasure sets, each tier reference belongs to a set.
fn write_remotes() -> Cluster {
    let mut cluster = node(&["a", "b"]);
    let mut remote = start_with_remote(&mut cluster);
    let client = cluster.client(0);
    for (client, bucket) in [(&client, "source"), (&remote.client(0), "target")] {
        client.put(&format!("/{bucket}"), b"");
        client.put(&format!("/{bucket}?versioning="), VERSIONING);
    }
    remote.client(0).put("/cold", b"");
    client.put("/lake", b"");
    put_encrypted(&client, "set-config-kv", "compression enable=on extensions=.z mime_types=none");
    let endpoint = "http://remote.test";
    let tier =
        json!({ "Endpoint": endpoint, "AccessKey": USER, "SecretKey": SECRET, "Bucket": "cold" });
    let tier = json!({ "Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": tier });
    put_encrypted(&client, "tier", tier);
    let rules = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Transition>\
                 <Days>0</Days><StorageClass>COLD</StorageClass></Transition></Rule>\
                 </LifecycleConfiguration>";
    client.put("/lake?lifecycle=", rules.as_bytes());
    ["/lake/tiered.z", "/lake/restored.z"].iter().for_each(|path| transition(&cluster, path));
    let days = b"<RestoreRequest><Days>30000</Days></RestoreRequest>";
    assert_eq!(client.ask("POST", "/lake/restored.z?restore=", &[], days).status, 202);
    let is_restored = || header(&client, "/lake/restored.z", "x-amz-restore").contains("expiry");
    cluster.wait_until("the restore", is_restored);

    let target = json!({
        "endpoint": "remote.test",
        "targetbucket": "target",
        "type": "replication",
        "credentials": { "accessKey": USER, "secretKey": SECRET },
    });
    let arn = put_encrypted(&client, "set-remote-target?bucket=source", target);
    let rules = format!(
        "<ReplicationConfiguration><Rule><Status>Enabled</Status><Priority>1</Priority>\
         <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
         <DeleteReplication><Status>Enabled</Status></DeleteReplication>\
         <Destination><Bucket>{}</Bucket></Destination></Rule></ReplicationConfiguration>",
        arn.trim().trim_matches('"')
    );
    client.put("/source?replication=", rules.as_bytes());
    client.put("/source/deleted", b"");
    let status = || header(&client, "/source/deleted", "x-amz-replication-status");
    cluster.wait_until("the replica", || status() == "COMPLETED");
    remote.stop(0);
    let version = header(&client, "/source/deleted", "x-amz-version-id");
    client.call("DELETE", &format!("/source/deleted?versionId={version}"), b"");
    client.put("/source/pending", &content("/target/pending"));
    cluster.kill(0);
    cluster
}

#[test]
fn tiers_and_pending_replication_continue() {
    let mut cluster = unpack(&image("remotes", write_remotes), &["a", "b"]);
    let mut remote = start_with_remote(&mut cluster);
    let (client, far) = (cluster.client(0), remote.client(0));
    assert_intact(&client, "/lake/tiered.z");
    cluster.wait_until("the replication", || list(&far, "target", "Key") == ["pending"]);
    assert_intact(&far, "/target/pending");

    // Only its reference leads to the chunk of a deleted object.
    let before = list(&far, "cold", "Key");
    client.call("DELETE", "/lake/tiered.z", b"");
    transition(&cluster, "/lake/new.z");
    let remaining = || list(&far, "cold", "Key").iter().filter(|key| before.contains(key)).count();
    cluster.wait_until("the tier's cleanup", || remaining() == 1);
    let sizes = list(&far, "cold", "Size");
    assert!(sizes.iter().all(|size| size.len() < 5), "a chunk is not compressed: {sizes:?}");
    remote.kill(0);
    assert_intact(&client, "/lake/restored.z");
}

/// Pool `b` is given up, with its former drives in `lost`. Pool `a` is decommissioned. Then two
/// revocations find no write quorum.
fn write_pools() -> Cluster {
    let mut cluster = node(&["a", "b", "c"]);
    cluster.start(ARGUMENTS);
    let client = cluster.client(0);
    client.put("/lake", b"");
    for user in ["alice", "bob"] {
        let document = json!({ "secretKey": USER_SECRET, "status": "enabled" });
        put_encrypted(&client, &format!("add-user?accessKey={user}"), document);
        let query = format!("isGroup=false&policyName=readonly&userOrGroup={user}");
        admin(&client, "PUT", &format!("set-user-or-group-policy?{query}"));
    }
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*",
                     "Action":"s3:GetObject","Resource":"arn:aws:s3:::lake/*"}]}"#;
    client.put("/lake?policy=", policy.as_bytes());
    cluster.await_line(0, &["cluster records are replicated"]);
    cluster.stop(0);

    shell(&cluster, "mv b lost; mkdir -p b/d1 b/d2", "");
    let output = cluster.run(&["give-up-set", "--confirm", "data-loss", "b/d1", "b/d2"], &[]);
    assert!(output.status.success(), "{output:?}");
    cluster.start(ARGUMENTS);
    cluster.await_line(0, &["erasure set was replaced"]);
    paths().for_each(|path| client.put(&path, &content(&path)));
    admin(&client, "POST", "pools/decommission?by-id=true&pool=0");
    let status = || admin(&client, "GET", "pools/list")[0]["decommissionInfo"].take();
    cluster.wait_until("the decommission", || status()["complete"] == true);
    cluster.stop(0);

    shell(&cluster, "rm -r a", "");
    set_pools(&mut cluster, &["b", "c"]);
    cluster.start(ARGUMENTS);
    paths().for_each(|path| assert_intact(&client, &path));
    shell(&cluster, "mv b/d2 b/away; mv c/d2 c/away", "");
    let offline = || admin(&client, "GET", "info")["backend"]["offlineDisks"].take();
    cluster.wait_until("two offline drives", || offline() == 2);
    let disable = "/minio/admin/v3/set-user-status?accessKey=alice&status=disabled";
    for (method, target) in [("PUT", disable), ("DELETE", "/lake?policy=")] {
        let message = text(&client.exchange(method, target, &[], b"").body);
        assert!(message.contains("XBasaltRevocationPending"), "{message}");
    }
    cluster.kill(0);
    shell(&cluster, "mv b/away b/d2; mv c/away c/d2", "");
    cluster
}

fn paths() -> impl Iterator<Item = String> {
    (0..12).map(|number| format!("/lake/{number}"))
}

#[test]
fn a_removed_pool_a_given_up_set_and_pending_revocations_stay_in_force() {
    let mut cluster = unpack(&image("pools", write_pools), &["b", "c"]);
    cluster.start(ARGUMENTS);
    let [alice, bob] = ["alice", "bob"].map(|it| cluster.client(0).signing_as((it, USER_SECRET)));
    paths().for_each(|path| assert_intact(&bob, &path));
    assert_eq!(alice.ask("GET", "/lake/0", &[], b"").status, 403);
    let unsigned = b"GET /lake/0 HTTP/1.1\r\nhost: basalt\r\n\r\n";
    assert_eq!(bob.connect(Duration::from_secs(120)).call_raw(unsigned).unwrap().status, 403);
    for record in ["user/alice", "policy"] {
        cluster.await_line(0, &["the revocation is now stored on a write quorum", record]);
    }
    cluster.client(0).put("/new", b"");
    cluster.kill(0);

    shell(&cluster, "rm -r b; mv lost b", "");
    cluster.begin(0, ARGUMENTS);
    cluster.await_line(0, &["it is from before its erasure set was given up"]);
}

/// Unmounts the folders `a` and `b` of a node's directory.
struct Mounts(PathBuf);

impl Drop for Mounts {
    fn drop(&mut self) {
        drop(Command::new("umount").args(["--lazy", "a", "b"]).current_dir(&self.0).status());
    }
}

/// Another file fills the file system of pool `a`, so that the data of its keys goes to pool `b`.
fn write_overflow() -> Cluster {
    let (mut cluster, copy) = (node(&["a", "b"]), node(&[]));
    let _mounts = Mounts(cluster.path(""));
    shell(&cluster, "for it in a b; do mkdir $it; mount -t tmpfs -o size=256m none $it; done", "");
    cluster.start(ARGUMENTS);
    let client = cluster.client(0);
    client.put("/lake", b"");
    cluster.await_line(0, &["cluster records are replicated"]);
    cluster.stop(0);
    shell(&cluster, "fallocate -l $(($(df -k --output=avail a | tail -1) - 60000))K a/other", "");
    cluster.start(ARGUMENTS);
    let mut fillers = (0..).map(|number| format!("/lake/filler/{number}"));
    cluster.wait_until("the first overflow", || {
        client.put(&fillers.next().unwrap(), &vec![0; 1 << 20]);
        cluster.server(0).has_line(0, &["does not support writing to another pool"])
    });
    paths().for_each(|path| client.put(&path, &content(&path)));
    cluster.kill(0);
    shell(&cluster, "rm a/other; cp -a a b \"$0\"", copy.path(""));
    copy
}

fn read_overflow() -> Cluster {
    let mut cluster = unpack(&image("overflow", write_overflow), &["a", "b"]);
    cluster.start(ARGUMENTS);
    paths().for_each(|path| assert_intact(&cluster.client(0), &path));
    cluster
}

#[test]
fn overflowed_data_is_read() {
    read_overflow();
}

/// The worker that reads overflow records makes its first pass after 20 s.
#[test]
#[ignore = "slow"]
fn overflowed_data_returns_to_its_set() {
    let cluster = read_overflow();
    cluster.await_line(0, &["released data that this erasure set took", "left=0"]);
    paths().for_each(|path| assert_intact(&cluster.client(0), &path));
}

/// A plan has absolute paths. These lead to the node's directory, wherever the image is unpacked.
fn reshaped(drives: usize) -> Vec<String> {
    (1..=drives).map(|drive| format!("/proc/self/cwd/a/d{drive}")).collect()
}

/// Two drives become three. The node is killed while both pools hold data.
fn write_reshape() -> Cluster {
    let mut cluster = node(&[]);
    cluster.drives = reshaped(2);
    cluster.start(ARGUMENTS);
    let client = cluster.client(0);
    client.put("/lake", b"");
    paths().for_each(|path| client.put(&path, &content(&path)));
    shell(&cluster, "mkdir a/d3", "");
    let drives = String::from_iter(json!(reshaped(3)).to_string().bytes().map(|byte| match byte {
        b'0'..=b'9' | b'a'..=b'z' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    }));
    admin(&client, "POST", &format!("reshape/start?drives={drives}"));
    cluster.stop(0);
    cluster.drives = reshaped(3);
    cluster.start(ARGUMENTS);
    cluster.await_line(0, &["keys have moved"]);
    client.put("/lake/0", &content("/lake/0"));
    cluster.kill(0);
    cluster
}

#[test]
fn a_reshape_in_progress_is_completed() {
    let mut cluster = unpack(&image("reshape", write_reshape), &[]);
    assert!(cluster.path("a/d1/basalt.previous/basalt.data").exists());
    cluster.drives = reshaped(3);
    cluster.start(ARGUMENTS);
    paths().for_each(|path| assert_intact(&cluster.client(0), &path));
    cluster.await_line(0, &["the reshape has deleted this node's drives"]);
    cluster.stop(0);
    shell(&cluster, "rm -r a/d1", "");
    cluster.start(ARGUMENTS);
    paths().for_each(|path| assert_intact(&cluster.client(0), &path));
}

const POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":["*"]},"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::lake/*"]}]}"#;
const TAGS: &[u8] =
    b"<Tagging><TagSet><Tag><Key>team</Key><Value>data</Value></Tag></TagSet></Tagging>";

fn single_drive() -> Cluster {
    let mut cluster = node(&[]);
    cluster.drives = vec!["a/d1".to_owned()];
    cluster
}

/// The server is killed with objects and settings in its checkpoint, and more objects in its journal.
fn write_single_drive() -> Cluster {
    let mut cluster = single_drive();
    cluster.start(&[]);
    let client = cluster.client(0);
    client.put("/lake", b"");
    client.put("/lake?policy=", POLICY.as_bytes());
    client.put("/lake?tagging=", TAGS);
    client.put("/lake/long", &content("/lake/long"));
    (0..200).for_each(|number| client.put(&format!("/lake/{number}"), &[number]));
    cluster.stop(0);
    cluster.start(&[]);
    (200..210).for_each(|number| cluster.client(0).put(&format!("/lake/{number}"), &[number]));
    cluster.kill(0);
    cluster
}

fn check_single_drive(cluster: &mut Cluster) {
    cluster.start(&[]);
    let client = cluster.client(0);
    (0..210).for_each(|number| assert_eq!(client.get(&format!("/lake/{number}")), [number]));
    assert_intact(&client, "/lake/long");
    assert!(text(&client.get("/lake?policy=")).contains("s3:GetObject"));
    assert!(text(&client.get("/lake?tagging=")).contains("team"));
    client.put("/lake/new", b"new");
}

fn zero_first_mebibyte(cluster: &Cluster) {
    shell(
        cluster,
        "dd if=/dev/zero of=\"$0\" bs=1M count=1 conv=notrunc status=none",
        "a/d1/basalt.data",
    );
}

/// Release 0.3.0 wrote the image.
#[test]
fn a_single_drive_of_format_7_is_upgraded() {
    let mut cluster = single_drive();
    shell(&cluster, "tar -xzf \"$0\"", image("single-drive-7", write_single_drive));
    check_single_drive(&mut cluster);
    assert!(cluster.stop(0).contains("drive upgraded to format 8"));
    zero_first_mebibyte(&cluster);
    check_single_drive(&mut cluster);
}

/// The first server with redundant metadata wrote the image.
#[test]
fn a_single_drive_of_format_8_opens_from_its_redundant_copies() {
    let mut cluster = single_drive();
    shell(&cluster, "tar -xzf \"$0\"", image("single-drive-8", write_single_drive));
    let path = cluster.path("a/d1/basalt.data");
    let (file, bytes) =
        (File::options().write(true).open(&path).unwrap(), std::fs::read(&path).unwrap());
    let is_batch = |(at, block): &(usize, &[u8])| {
        block.starts_with(b"BJnl") && block[32..40] == (*at as u64).to_le_bytes()
    };
    let batches = bytes.chunks(4096).enumerate().filter(is_batch).map(|(at, _)| at);
    let segments_start = u64::from_le_bytes(bytes[96..104].try_into().unwrap()) as usize;
    let mut written =
        bytes.chunks(4096).enumerate().skip(segments_start).filter(|it| it.1 != [0; 4096]);
    let setting = written
        .find_map(|(at, block)| Some(at * 4096 + block.windows(4).position(|it| it == b"team")?));
    // The first block of every batch, and the first copy of a setting.
    for offset in batches.map(|at| at * 4096).chain([setting.unwrap()]) {
        file.write_all_at(b"rot", offset as u64).unwrap();
    }
    zero_first_mebibyte(&cluster);
    check_single_drive(&mut cluster);
    let log = cluster.stop(0);
    assert!(
        log.contains("restored from the far copy") && log.contains("reconstructed from parity"),
        "{log}"
    );
}
