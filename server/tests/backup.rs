//! `basalt backup` on a running server, and servers on what it and `tar` leave.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_harness::{Client, Cluster, ROOT, SECRET, server_program, text};
use basalt_s3_client::text_of;

const OBJECTS: usize = 40;
const APP: (&str, &str) = ("app", "the secret of app");

fn body(number: usize) -> Vec<u8> {
    let bytes = [100, 20_000, 1_000_000, 1_000_000][number % 4];
    format!("object {number}, ").repeat(bytes / 10).into_bytes()
}

fn start(drives: &str) -> Cluster {
    let cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1);
    let mut cluster = cluster.with(&[("BASALT_BROWSER", "off")]);
    cluster.start(&[drives]);
    let client = cluster.client(0);
    client.put("/lake", b"");
    (0..OBJECTS).for_each(|number| client.put(&format!("/lake/{number}"), &body(number)));
    let user = serde_json::json!({ "secretKey": APP.1, "status": "enabled" }).to_string();
    let user = encrypt_admin_body_fast(SECRET, user.as_bytes());
    client.put("/minio/admin/v3/add-user?accessKey=app", &user);
    client.put("/minio/admin/v3/set-user-or-group-policy?isGroup=false&policyName=consoleAdmin&userOrGroup=app", b"");
    cluster
}

fn backup(cluster: &Cluster, to: &str) -> Command {
    cluster.command(&["backup", &cluster.url(0), "--to", to])
}

#[track_caller]
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stderr)
}

/// Returns whether `tar` succeeded.
fn unpack(archive: &[u8], into: &Path) -> bool {
    fs::create_dir(into).unwrap();
    let mut tar = Command::new("tar");
    let mut tar =
        tar.arg("-xC").arg(into).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    tar.stdin.take().unwrap().write_all(archive).unwrap();
    tar.wait().unwrap().success()
}

fn allocated_bytes(path: &Path) -> u64 {
    let below =
        fs::read_dir(path).into_iter().flatten().map(|it| allocated_bytes(&it.unwrap().path()));
    fs::metadata(path).unwrap().blocks() * 512 + below.sum::<u64>()
}

fn check_objects(client: &Client, numbers: impl Iterator<Item = usize>) {
    for number in numbers {
        assert!(client.get(&format!("/lake/{number}")) == body(number), "object {number}");
    }
}

#[test]
#[ignore = "slow"]
fn a_server_starts_on_a_backup_that_was_taken_under_writes() {
    for (drives, copied) in [("d", "drive1"), ("d{1...4}", "drive{1...4}")] {
        let mut cluster = start(drives);
        let (client, written, is_done) =
            (cluster.client(0), AtomicUsize::new(0), AtomicBool::new(false));
        client.put("/log", b"");
        let mut moments = Vec::new();
        thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    client.put(&format!("/log/{:06}", written.load(Ordering::SeqCst)), &body(1));
                    written.fetch_add(1, Ordering::SeqCst);
                }
            });
            cluster.wait_until("the first write", || written.load(Ordering::SeqCst) > 0);
            for to in ["copy", "-"] {
                let before = written.load(Ordering::SeqCst);
                let output = backup(&cluster, to).output().unwrap();
                moments.push((before..=written.load(Ordering::SeqCst) + 1, output));
            }
            is_done.store(true, Ordering::SeqCst);
        });
        cluster.stop(0);
        for ((allowed, output), directory) in moments.into_iter().zip(["copy", "unpacked"]) {
            assert!(
                output.status.success() && text(&output.stderr).contains(copied),
                "{}",
                text(&output.stderr)
            );
            assert!(directory == "copy" || unpack(&output.stdout, &cluster.path(directory)));
            cluster.start(&[&format!("{directory}/{copied}")]);
            let client = cluster.client(0).signing_as(APP);
            check_objects(&client, 0..OBJECTS);
            let exists = |number: &usize| {
                client.ask("HEAD", &format!("/log/{number:06}"), &[], b"").status == 200
            };
            let kept = Vec::from_iter((0..*allowed.end() + 5).filter(exists));
            assert!(
                allowed.contains(&kept.len()) && kept.iter().copied().eq(0..kept.len()),
                "{kept:?}, {allowed:?}"
            );
            assert_eq!(text_of(&client.get("/"), "Name"), ["lake", "log"]);
            client.put("/lake/new", &body(2));
            let log = cluster.stop(0);
            assert!(!log.contains("ERROR"), "{log}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_is_about_as_large_as_the_data_that_is_left() {
    let mut cluster = start("d");
    let is_kept = |number: &usize| number % 8 == 2;
    for number in (0..OBJECTS).filter(|number| !is_kept(number)) {
        cluster.client(0).call("DELETE", &format!("/lake/{number}"), b"");
    }
    // The drive frees a shard once no reader can want it.
    cluster.stop(0);
    cluster.start(&["d"]);
    let stored: u64 = (0..OBJECTS).filter(is_kept).map(|number| body(number).len() as u64).sum();
    succeed(&mut backup(&cluster, "copy"));
    let archive = backup(&cluster, "-").output().unwrap().stdout;
    for bytes in [allocated_bytes(&cluster.path("copy")), archive.len() as u64] {
        assert!((stored..stored + stored / 4).contains(&bytes), "{bytes} bytes for {stored}");
    }
    cluster.stop(0);
    cluster.start(&["copy/drive1"]);
    check_objects(&cluster.client(0), (0..OBJECTS).filter(is_kept));
}

#[test]
#[ignore = "slow"]
fn no_server_starts_on_an_interrupted_backup() {
    let mut cluster = start("d{1...2}");
    let archive = backup(&cluster, "-").output().unwrap().stdout;

    // The reader of the pipe goes away. The next backup need not wait for that one's lease.
    let mut piped = backup(&cluster, "-").spawn().unwrap();
    piped.stdout.take().unwrap().read_exact(&mut [0; 10_000]).unwrap();
    let output = piped.wait_with_output().unwrap();
    assert!(
        !output.status.success() && text(&output.stderr).contains("the copy cannot be written")
    );

    // `tar` treats an archive that ends between two files as complete.
    let marked = archive.windows(14).rposition(|it| it == b"drive1/basalt.").unwrap();
    for (number, bytes) in [3000, archive.len() / 3, marked].into_iter().enumerate() {
        unpack(&archive[..bytes], &cluster.path(&format!("cut{number}")));
    }
    succeed(&mut backup(&cluster, "cut1"));
    cluster.stop(0);
    for cut in ["cut0", "cut2"] {
        let (address, drives) = (cluster.addresses[0].to_string(), format!("{cut}/drive{{1...2}}"));
        let said = cluster.refusal(&["server", "--address", &address, &drives], &ROOT).1;
        assert!(said.contains("it holds an incomplete backup"), "{said}");
    }
    cluster.start(&["cut1/drive{1...2}"]);
    check_objects(&cluster.client(0), 0..OBJECTS);
}

#[test]
fn a_backup_needs_root_and_overwrites_nothing() {
    let cluster = start("d");
    let refusal = |to, variables: &[(&str, &str)]| {
        cluster.refusal(&["backup", &cluster.url(0), "--to", to], variables).1
    };
    let said = refusal("copy", &[("AWS_ACCESS_KEY_ID", APP.0), ("AWS_SECRET_ACCESS_KEY", APP.1)]);
    assert!(said.contains("use the root credentials"), "{said}");
    let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::lake/*"] },
    ] });
    let key = serde_json::json!({ "accessKey": "limited", "secretKey": APP.1, "policy": policy });
    let key = encrypt_admin_body_fast(SECRET, key.to_string().as_bytes());
    cluster.client(0).put("/minio/admin/v3/add-service-account", &key);
    let said =
        refusal("copy", &[("AWS_ACCESS_KEY_ID", "limited"), ("AWS_SECRET_ACCESS_KEY", APP.1)]);
    assert!(said.contains("use the root credentials"), "a limited key of root: {said}");
    succeed(&mut backup(&cluster, "copy"));
    for taken in ["copy", "d"] {
        let said = refusal(taken, &ROOT);
        assert!(said.contains(&format!("{taken} cannot take the backup")), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn an_administrator_takes_a_backup_while_the_access_of_root_is_off() {
    let mut cluster = start("d");
    cluster.stop(0);
    cluster.set("BASALT_API_ROOT_ACCESS", "off");
    cluster.start(&["d"]);
    let said = cluster.refusal(&["backup", &cluster.url(0), "--to", "copy"], &ROOT).1;
    let keys = [("AWS_ACCESS_KEY_ID", APP.0), ("AWS_SECRET_ACCESS_KEY", APP.1)];
    succeed(backup(&cluster, "copy").envs(keys));
    assert!(said.contains("a user with the policy consoleAdmin"), "{said}");
    cluster.stop(0);
    cluster.start(&["copy/drive1"]);
    check_objects(&cluster.client(0).signing_as(APP), 0..OBJECTS);
}

#[test]
#[ignore = "slow"]
fn objects_that_are_encrypted_on_a_tier_or_being_overwritten_are_not_called_unreadable() {
    let (tier, mut cluster) = (start("d"), start("d{1...4}"));
    cluster.stop(0);
    cluster.set("MINIO_SCANNER_SPEED", "fastest");
    cluster.set("MINIO_COMPRESSION_ENABLE", "on");
    cluster.set("MINIO_KMS_SECRET_KEY", "first:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=");
    cluster.start(&["d{1...4}"]);
    let client = cluster.client(0);
    client.put("/lake/empty", b"");
    client.put("/lake/compressed.txt", &body(2).repeat(4));
    let encrypted = [("x-amz-server-side-encryption", "AES256")];
    assert_eq!(client.ask("PUT", "/lake/encrypted", &encrypted, &body(2)).status, 200);
    let place = serde_json::json!({
        "Endpoint": tier.url(0), "AccessKey": APP.0, "SecretKey": APP.1, "Bucket": "lake", "Prefix": "cold/",
    });
    let cold =
        serde_json::json!({ "Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": place });
    client
        .put("/minio/admin/v3/tier", &encrypt_admin_body_fast(SECRET, cold.to_string().as_bytes()));
    client.put("/old", b"");
    client.put("/old/object", &body(2).repeat(3));
    let rule = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter><Transition>\
        <Days>0</Days><StorageClass>COLD</StorageClass></Transition></Rule></LifecycleConfiguration>";
    client.put("/old?lifecycle=", rule.as_bytes());
    cluster.wait_until("the transition", || {
        client.ask("HEAD", "/old/object", &[], b"").header("x-amz-storage-class") == Some("COLD")
    });
    let is_done = AtomicBool::new(false);
    let outputs = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                client.put("/lake/1", &body(1));
                client.put("/lake/2", &body(2));
                client.call("DELETE", "/lake/1", b"");
            }
        });
        let outputs = ["a", "b", "c"].map(|to| backup(&cluster, to).output());
        is_done.store(true, Ordering::SeqCst);
        outputs
    });
    for output in outputs.map(Result::unwrap) {
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

/// Changes every stored copy of `needle` on a stopped drive.
fn corrupt(drive: &Path, needle: &str) {
    let path = drive.join("basalt.data");
    let (bytes, file) = (fs::read(&path).unwrap(), File::options().write(true).open(path).unwrap());
    let found = bytes.windows(needle.len()).enumerate().filter(|(_, it)| *it == needle.as_bytes());
    let changed = found.map(|(at, _)| file.write_all_at(b"?", at as u64).unwrap()).count();
    assert!(changed > 0, "{needle} is not on {}", drive.display());
}

/// The server has not read the damaged blocks since its start.
#[test]
#[ignore = "slow"]
fn a_backup_with_unreadable_versions_is_written_names_them_and_fails() {
    let mut cluster = start("d");
    let client = cluster.client(0);
    let with_needle =
        |name: &str, bytes| [vec![7; bytes], format!("needle of {name}").into()].concat();
    client.put("/zoo", b"");
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    client.put("/zoo?versioning=", enabled.as_bytes());
    // The damaged versions are on the second page of the second bucket.
    (0..130).for_each(|number| client.put(&format!("/zoo/{number}"), b"sound"));
    client.put("/zoo/large", &with_needle("large", 5 << 20));
    client.put("/zoo/older", &with_needle("older", 300 << 10));
    client.put("/zoo/older", b"sound");
    client.call("DELETE", "/zoo/older", b"");
    let id = text_of(&client.call("POST", "/zoo/parts?uploads=", b""), "UploadId").remove(0);
    let part = |number, bytes: &[u8]| {
        let target = format!("/zoo/parts?partNumber={number}&uploadId={id}");
        let tag = client.ask("PUT", &target, &[], bytes).header("etag").unwrap().to_owned();
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>")
    };
    let parts = part(1, &vec![7; 5 << 20]) + &part(2, &with_needle("parts", 1 << 20));
    let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    client.call("POST", &format!("/zoo/parts?uploadId={id}"), parts.as_bytes());
    succeed(&mut backup(&cluster, "sound"));
    cluster.stop(0);
    let damaged = ["large", "older", "parts"];
    damaged.iter().for_each(|name| corrupt(&cluster.path("d"), &format!("needle of {name}")));
    cluster.start(&["d"]);
    for to in ["copy", "-"] {
        let output = backup(&cluster, to).arg("--quiet").output().unwrap();
        let said = text(&output.stderr);
        assert_eq!(
            (output.status.code(), said.matches("unreadable: ").count()),
            (Some(1), 3),
            "{said}"
        );
        assert!(
            damaged.iter().all(|name| said.contains(&format!("unreadable: zoo/{name} "))),
            "{said}"
        );
    }
    cluster.stop(0);
    let said = cluster.refusal(&["restore", "--verify", "copy"], &[]).1;
    assert!(said.contains("3 versions were damaged"), "{said}");
    assert!(succeed(&mut cluster.command(&["restore", "copy", "new"])).contains("3 versions"));
    cluster.start(&["new"]);
    check_objects(&cluster.client(0), 0..OBJECTS);
}

#[test]
#[ignore = "slow"]
fn a_backup_with_an_unreadable_policy_or_part_of_an_open_upload_names_them_and_fails() {
    let mut cluster = start("d");
    let client = cluster.client(0);
    // The listing of records has to skip more than a page of objects.
    (0..130).for_each(|number| client.put(&format!("/lake/more/{number}"), b"sound"));
    let resources = Vec::from_iter((0..500).map(|it| format!("arn:aws:s3:::lake/needle{it:05}/*")));
    let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Action": ["s3:GetObject"], "Resource": resources },
    ] });
    client.put("/minio/admin/v3/add-canned-policy?name=big", policy.to_string().as_bytes());
    let id = text_of(&client.call("POST", "/lake/open?uploads=", b""), "UploadId").remove(0);
    let part = [&vec![7; 5 << 20][..], b"needle of the part"].concat();
    client.put(&format!("/lake/open?partNumber=1&uploadId={id}"), &part);
    succeed(&mut backup(&cluster, "sound"));
    // The second stop leaves no copy of the policy in the journal.
    cluster.stop(0);
    cluster.start(&["d"]);
    cluster.stop(0);
    ["needle00250", "needle of the part"].iter().for_each(|it| corrupt(&cluster.path("d"), it));
    cluster.start(&["d"]);
    let said = cluster.refusal(&["backup", &cluster.url(0), "--to", "copy"], &ROOT).1;
    let lines = Vec::from_iter(said.lines().filter(|it| it.starts_with("unreadable: ")));
    assert!(lines.len() == 2 && lines[0].contains("big") && lines[1].contains("open"), "{said}");
    assert!(!said.contains("in doubt"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_backup_fails_if_its_unreadable_versions_are_overwritten_or_deleted_meanwhile() {
    let mut cluster = start("d");
    let client = cluster.client(0);
    for (name, bytes) in [("small", 20_000), ("large", 600_000)] {
        client.put(&format!("/lake/{name}"), &[&vec![7; bytes][..], b"needle"].concat());
    }
    cluster.stop(0);
    corrupt(&cluster.path("d"), "needle");
    cluster.start(&["d"]);
    let mut piped = backup(&cluster, "-").spawn().unwrap();
    let mut archive = vec![0; 512];
    piped.stdout.as_mut().unwrap().read_exact(&mut archive).unwrap();
    cluster.client(0).put("/lake/small", b"new");
    cluster.client(0).call("DELETE", "/lake/large", b"");
    let output = piped.wait_with_output().unwrap();
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("lake/small") && said.contains("lake/large"), "{said}");
    fs::write(cluster.path("copy.tar"), [archive, output.stdout].concat()).unwrap();
    let said = cluster.refusal(&["restore", "--verify", "copy.tar"], &[]).1;
    assert!(said.contains("2 versions had a damaged shard"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_drive_verifies_the_shards_of_its_snapshot_that_it_has_freed_since() {
    let mut cluster = start("d");
    for (name, bytes) in [("small", 20_000), ("large", 600_000)] {
        cluster.client(0).put(&format!("/lake/{name}"), &[&vec![7; bytes][..], b"needle"].concat());
    }
    cluster.stop(0);
    corrupt(&cluster.path("d"), "needle");
    cluster.start(&["d"]);
    let client = cluster.client(0);
    let ask = |step: &str| -> serde_json::Value {
        let answer = client.call("POST", &format!("/minio/admin/v3/backup/{step}"), b"");
        serde_json::from_slice(&answer).unwrap()
    };
    let verify = format!("verify?id={}&position=0&set=0", ask("begin")["id"]);
    for name in ["small", "large", "1", "2"] {
        client.put(&format!("/lake/{name}"), &body(2));
    }
    // A drive frees a shard once its successor has settled.
    thread::sleep(Duration::from_secs(2));
    cluster.wait_until("the end of the verification", || !ask(&verify)["outcome"].is_null());
    let outcome = ask(&verify);
    let damaged = outcome["outcome"]["Ok"].as_array().unwrap().iter();
    let mut names = Vec::from_iter(damaged.map(|it| it["name"].as_str().unwrap()));
    names.sort_unstable();
    assert_eq!(names, ["lake/large", "lake/small"]);
}

#[test]
#[ignore = "slow"]
fn a_backup_succeeds_if_each_corrupt_block_is_intact_on_another_drive() {
    let mut cluster = start("d{1...2}");
    let runs = [&b"needle one"[..], &vec![7; 3 << 20], b"needle two"].concat();
    cluster.client(0).put("/lake/runs", &runs);
    cluster.stop(0);
    corrupt(&cluster.path("d1"), "needle one");
    corrupt(&cluster.path("d2"), "needle two");
    cluster.start(&["d{1...2}"]);
    succeed(&mut backup(&cluster, "copy"));
}

/// The copy has the start of the data file from before, and the rest from after, the reuse of space.
#[test]
#[ignore = "slow"]
fn a_server_on_a_torn_copy_says_so_and_is_not_healthy() {
    let mut cluster = start("d");
    let (copy, original) = (cluster.path("torn/basalt.data"), cluster.path("d/basalt.data"));
    succeed(Command::new("cp").arg("-r").arg(cluster.path("d")).arg(cluster.path("torn")));
    let bytes = fs::read(&original).unwrap();
    let blocks = bytes.chunks(4096).enumerate().filter(|(_, block)| block.starts_with(b"BsltCsum"));
    let first = blocks.map(|(at, _)| at as u64).next().unwrap();
    File::options()
        .write(true)
        .open(copy)
        .unwrap()
        .write_all_at(&[0; 3 << 20], first * 4096)
        .unwrap();
    cluster.stop(0);
    for _ in 0..2 {
        cluster.start(&["torn"]);
        let first = cluster.client(0).exchange("GET", "/minio/health/cluster", &[], b"").status;
        cluster.await_line(0, &["it is a torn copy"]);
        assert_eq!(first, 503, "the first answer already has the finding");
        cluster.await_line(0, &["the torn drive was checked"]);
        // The state follows from the finding, not from a backlog that builds up later.
        cluster.await_line(0, &["erasure set degraded", "1 of them damaged"]);
        cluster.wait_until("the state degraded", || {
            let health = cluster.client(0).exchange("GET", "/minio/health/cluster", &[], b"");
            health.header("x-basalt-state") == Some("degraded")
        });
        assert_eq!(
            cluster.client(0).exchange("GET", "/minio/health/cluster", &[], b"").status,
            503
        );
        cluster.stop(0);
    }
}

#[test]
#[ignore = "slow"]
fn a_server_on_four_drives_that_were_copied_one_by_one_says_so_and_is_not_healthy() {
    let mut cluster = start("d{1...4}");
    fs::create_dir(cluster.path("torn")).unwrap();
    for drive in ["d1", "d2", "d3", "d4"] {
        succeed(Command::new("cp").arg("-r").arg(cluster.path(drive)).arg(cluster.path("torn")));
        // Each drive takes four seconds to copy, and a client writes once a second.
        for second in 0..4 {
            cluster.client(0).put(&format!("/lake/after-{drive}-{second}"), b"");
            thread::sleep(Duration::from_secs(1));
        }
    }
    cluster.stop(0);
    cluster.begin(0, &["torn/d{1...4}"]);
    cluster.await_line(0, &["are a torn copy", "--rescue"]);
    cluster.wait_until("the state unavailable", || {
        let answer =
            cluster.client(0).connect(Duration::from_secs(5)).probe("/minio/health/cluster");
        answer.is_ok_and(|answer| answer.status == 503)
    });
}

/// Each drive has another version of the object, and none is old enough to be out of date.
#[test]
#[ignore = "slow"]
fn drives_that_were_copied_within_a_second_fail_the_health_check_while_an_object_is_lost() {
    let mut cluster = start("d{1...4}");
    let copy = |cluster: &Cluster, drive: &str, to: &str| {
        fs::create_dir_all(cluster.path(to)).unwrap();
        succeed(Command::new("cp").arg("-r").arg(cluster.path(drive)).arg(cluster.path(to)));
    };
    for drive in ["d1", "d2", "d3", "d4"] {
        cluster.client(0).put("/lake/hot", drive.repeat(150_000).as_bytes());
        cluster.client(0).put("/lake/hot", &[7; 300_000]);
        copy(&cluster, drive, "torn");
    }
    cluster.kill(0);
    ["d1", "d2", "d3", "d4"].iter().for_each(|drive| copy(&cluster, drive, "whole"));
    let health = |cluster: &Cluster| {
        let answer = cluster.client(0).exchange("GET", "/minio/health/cluster", &[], b"");
        (
            answer.header("x-basalt-state") == Some("healthy"),
            answer.header("x-basalt-torn-drives").is_some(),
            answer.status,
        )
    };

    // The copy replaces the contents of the original files. Its times are those of last week.
    let restore = "touch -d '7 days ago' torn/*/basalt.data; cp -a torn/. .";
    succeed(Command::new("sh").args(["-ec", restore]).current_dir(cluster.path("")));
    for drives in ["torn/d{1...4}", "torn/d{1...4}", "d{1...4}", "d{1...4}"] {
        cluster.begin(0, &[drives]);
        cluster.await_line(0, &["erasure set"]);
        cluster.wait_until("a failed health check", || {
            let (is_healthy, _, status) = health(&cluster);
            assert!(!is_healthy);
            status == 503
        });
        cluster.stop(0);
    }

    cluster.start(&["whole/d{1...4}"]);
    cluster.await_line(0, &["were copied without a stop"]);
    cluster.wait_until("the state healthy", || health(&cluster) == (true, false, 200));
    cluster.stop(0);
    cluster.start(&["whole/d{1...4}"]);
    assert!(!cluster.stop(0).contains("were copied without a stop"));
}
