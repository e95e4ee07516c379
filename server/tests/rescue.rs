//! Tests `basalt server --rescue` and `basalt export` with real processes. The seeded tests of the
//! crate `basalt-rescue` cover the kinds of damage.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use basalt_engine::checksum::crc64;
use basalt_engine::superblock::{MAGIC, SEGMENTS_START_MAX};
use basalt_engine::units::BLOCK_BYTES;
use basalt_harness::{Cluster, ROOT, expect_ok, server_program, text};
use basalt_s3_client::text_of;
use serde_json::Value;

const VARIABLES: [(&str, &str); 4] = [
    ("BASALT_BROWSER", "off"),
    ("BASALT_COMPRESSION_ENABLE", "on"),
    ("BASALT_CORES", "1"),
    ("BASALT_KMS_SECRET_KEY", "rescue:BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="),
];
const OBJECTS: [(&str, usize); 5] = [
    ("empty", 0),
    ("small", 900),
    ("a/large", 2_500_000),
    ("a/packed.txt", 300_000),
    ("secret", 70_000),
];

fn body(key: &str, bytes: usize) -> Vec<u8> {
    let period = if key.ends_with(".txt") { 9 } else { usize::MAX };
    let word = |at: usize| crc64(format!("{key}{}", at % period).as_bytes()).to_le_bytes();
    (0..).flat_map(word).take(bytes).collect()
}

/// A running server with [`OBJECTS`] in the bucket `data`.
fn filled(drives: &str) -> Cluster {
    let mut cluster = Cluster::new(server_program!(), 1).with(&VARIABLES);
    cluster.drives = vec![drives.into()];
    cluster.start(&[]);
    let client = cluster.client(0);
    client.put("/data", b"");
    for (key, bytes) in OBJECTS {
        let encrypted = [("x-amz-server-side-encryption", "AES256")];
        let headers = if key == "secret" { &encrypted[..] } else { &[] };
        expect_ok(client.ask("PUT", &format!("/data/{key}"), headers, &body(key, bytes)));
    }
    cluster
}

/// Returns the exit code and all output.
fn export(cluster: &Cluster, arguments: &[&str]) -> (i32, String) {
    let output = cluster.command(&[&["export"], arguments].concat()).output().unwrap();
    (output.status.code().unwrap(), text(&[output.stdout, output.stderr].concat()))
}

#[track_caller]
fn assert_export(cluster: &Cluster, arguments: &[&str], code: i32, expected: &str) {
    let (actual, output) = export(cluster, arguments);
    assert!(actual == code && output.contains(expected), "exit code {actual}: {output}");
}

#[track_caller]
fn assert_exported(cluster: &Cluster, bucket: &str) {
    for (key, bytes) in OBJECTS {
        assert!(fs::read(cluster.path(bucket).join(key)).unwrap() == body(key, bytes), "{key}");
    }
}

/// The time of each file and directory below `path`, and a checksum of each file.
fn files(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Option<u64>)> {
    let found = path.symlink_metadata().unwrap();
    let checksum = found.is_file().then(|| crc64(&fs::read(path).unwrap()));
    let mut all = BTreeMap::from([(path.to_owned(), (found.modified().unwrap(), checksum))]);
    if found.is_dir() {
        all.extend(fs::read_dir(path).unwrap().flat_map(|entry| files(&entry.unwrap().path())));
    }
    all
}

fn erase_superblocks(cluster: &Cluster, drive: &str) {
    let path = cluster.path(drive).join("basalt.data");
    let (file, mut start) = (File::options().read(true).write(true).open(path).unwrap(), [0; 8]);
    for at in (0..SEGMENTS_START_MAX.offset_bytes()).step_by(BLOCK_BYTES) {
        if file.read_exact_at(&mut start, at).is_ok() && start == *MAGIC {
            file.write_all_at(&[0; BLOCK_BYTES], at).unwrap();
        }
    }
}

fn copy(cluster: &Cluster, from: &str, to: &str) {
    let mut command = Command::new("cp");
    command.args(["-a", "--sparse=always"]).args([from, to].map(|it| cluster.path(it)));
    assert!(command.status().unwrap().success());
}

#[test]
fn a_rescue_serves_root_alone_and_changes_no_drive() {
    let mut cluster = filled("drives/d{1...4}");
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*",
        "Action":"s3:GetObject","Resource":"arn:aws:s3:::data/*"}]}"#;
    cluster.client(0).put("/data?policy=", policy.as_bytes());
    let anonymous = |cluster: &Cluster| {
        let mut client = cluster.client(0).connect(Duration::from_secs(60));
        client.probe("/data/small").unwrap().status
    };
    assert_eq!(anonymous(&cluster), 200);
    cluster.kill(0);
    erase_superblocks(&cluster, "drives/d4");
    let before = files(&cluster.path("drives"));

    cluster.drives = ["drives/d4", "drives/missing", "drives/d2"].map(str::to_owned).into();
    cluster.begin(0, &["--rescue"]);
    cluster.await_line(0, &["the report is complete"]);
    let client = cluster.client(0);
    for (key, bytes) in OBJECTS {
        assert!(client.get(&format!("/data/{key}")) == body(key, bytes), "{key}");
    }
    assert_eq!(text_of(&client.get("/data"), "Key").len(), OBJECTS.len());
    for (method, target) in [("PUT", "/data/new"), ("DELETE", "/data/small"), ("PUT", "/other")] {
        assert_eq!(client.exchange(method, target, &[], b"").status, 403, "{method} {target}");
    }
    assert_eq!(anonymous(&cluster), 403);
    assert!(cluster.stop(0).contains("drives/missing: it is left out"));

    export(&cluster, &["drives/d2", "drives/d4", "--to", "out"]);
    assert_exported(&cluster, "out/data");
    cluster.command(&["inspect", "drives/d2", "verify"]).output().unwrap();
    assert_eq!(files(&cluster.path("drives")), before);
}

#[test]
fn an_export_resumes_and_trusts_no_other_file() {
    let mut cluster = filled("d");
    assert_export(&cluster, &["d", "--to", "out"], 1, "stop the server first");
    cluster.stop(0);
    assert_export(&cluster, &["d", "--to", "out"], 0, "5 objects");
    assert_exported(&cluster, "out/data");

    let inode = |path| std::os::unix::fs::MetadataExt::ino(&cluster.path(path).metadata().unwrap());
    let kept = inode("out/data/secret");
    File::options().write(true).open(cluster.path("out/data/a/large")).unwrap().set_len(9).unwrap();
    fs::write(cluster.path("out/data/small"), [0; 900]).unwrap();
    fs::create_dir(cluster.path("out/_basalt/partial")).unwrap();
    fs::write(cluster.path("out/_basalt/partial/0"), "interrupted").unwrap();
    assert_export(&cluster, &["d", "--to", "out"], 0, "5 objects");
    assert_exported(&cluster, "out/data");
    assert_eq!(inode("out/data/secret"), kept);
    assert!(!cluster.path("out/_basalt/partial").exists());
}

#[test]
fn an_export_writes_nothing_outside_its_directory() {
    let mut cluster = filled("d");
    let long = "x".repeat(300);
    let keys = ["a", "folder/", "folder/file/", "../../x", "b//c", &long];
    for key in keys {
        cluster
            .client(0)
            .put(&format!("/data/{key}"), if key == "folder/" { b"" } else { key.as_bytes() });
    }
    cluster.stop(0);
    assert_export(&cluster, &["d", "--to", "out", "--metadata"], 0, "it is exported as");
    assert!(!cluster.path("x").exists());
    let lines = fs::read_to_string(cluster.path("out/_basalt/metadata.jsonl")).unwrap();
    assert_eq!(lines.lines().count(), OBJECTS.len() + keys.len());
    for line in lines.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let found = cluster.path("out").join(line["path"].as_str().unwrap()).metadata().unwrap();
        assert!(
            line["size"] == found.len() || line["key"] == "folder/" && found.is_dir(),
            "{line}"
        );
    }

    fs::create_dir(cluster.path("outside")).unwrap();
    fs::write(cluster.path("outside/file"), "untouched").unwrap();
    let before = files(&cluster.path("outside"));
    fs::remove_dir_all(cluster.path("out/data/a")).unwrap();
    symlink(cluster.path("outside"), cluster.path("out/data/a")).unwrap();
    for link in ["out/data/small", "out/_basalt/report.txt"].map(|it| cluster.path(it)) {
        fs::remove_file(&link).unwrap();
        symlink(cluster.path("outside/file"), link).unwrap();
    }
    assert_export(&cluster, &["d", "--to", "out"], 1, "failed: \"data/a/large\"");
    assert_eq!(fs::read(cluster.path("out/data/small")).unwrap(), body("small", 900));
    assert_eq!(files(&cluster.path("outside")), before);

    assert_export(&cluster, &["d", "--to", "d/out"], 2, "within the drive");
    assert_export(&cluster, &["d", "--to", "outside"], 2, "no earlier export");
}

#[test]
fn an_export_has_versions_and_metadata_on_request() {
    let mut cluster = filled("d");
    let client = cluster.client(0);
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    client.put("/data?versioning=", enabled.as_bytes());
    let headers = [("x-amz-meta-owner", "me"), ("x-amz-tagging", "kind=new")];
    expect_ok(client.ask("PUT", "/data/small", &headers, b"second"));
    client.call("DELETE", "/data/secret", b"");
    cluster.kill(0);

    assert_export(&cluster, &["d", "--to", "out"], 0, "4 objects");
    assert!(!cluster.path("out/data/secret").exists());
    assert_export(&cluster, &["d", "--to", "out", "--versions", "--metadata"], 0, "6 objects");
    let read = |path| fs::read(cluster.path(path)).unwrap();
    assert_eq!(read("out/data/small"), b"second");
    assert_eq!(read("out/_basalt/versions/data/small~basalt-version-null"), body("small", 900));
    let lines = text(&read("out/_basalt/metadata.jsonl"));
    let lines = Vec::from_iter(lines.lines().map(|it| serde_json::from_str::<Value>(it).unwrap()));
    let current = |key| lines.iter().find(|it| it["key"] == key && it["isLatest"] == true).unwrap();
    assert_eq!(current("small")["headers"]["x-amz-meta-owner"], "me");
    assert_eq!(current("small")["tags"]["kind"], "new");
    assert_eq!(current("secret")["isDeleteMarker"], true);
}

#[test]
fn the_report_names_lost_and_possibly_outdated_objects() {
    let mut cluster = filled("d{1...4}");
    cluster.stop(0);
    copy(&cluster, "d1", "old1");
    copy(&cluster, "d2", "old2");
    cluster.start(&[]);
    cluster.client(0).put("/data/a/large", &body("newer", 200_000));
    cluster.client(0).put("/data/new", &body("new", 200_000));
    cluster.client(0).call("DELETE", "/data/small", b"");
    cluster.stop(0);

    assert_export(&cluster, &["old1", "d3", "old2", "--to", "mixed"], 1, "1 lost");
    let report = fs::read_to_string(cluster.path("mixed/_basalt/report.txt")).unwrap();
    assert!(report.contains("lost: \"data/new\"") && report.contains("doubtful: \"data/a/large\""));
    let large = |to: &str| fs::read(cluster.path(to).join("data/a/large")).unwrap();
    assert!(large("mixed") == body("a/large", 2_500_000));
    assert!(!cluster.path("mixed/data/small").exists());

    assert_export(&cluster, &["old1", "d1", "d3", "--to", "mixed"], 0, "nothing is lost");
    assert!(large("mixed") == body("newer", 200_000));
    assert_export(&cluster, &["old1", "old2", "--to", "mixed"], 1, "is newer, and is kept");
    assert!(large("mixed") == body("newer", 200_000));
    // Copying the directory changes the times. The later version must survive that too.
    let touched = SystemTime::UNIX_EPOCH + Duration::new(4_000_000_000, 1);
    File::open(cluster.path("mixed/data/a/large")).unwrap().set_modified(touched).unwrap();
    assert_export(&cluster, &["old1", "old2", "--to", "mixed"], 0, "is moved to");
    assert!(large("mixed/_basalt/replaced/1") == body("newer", 200_000));

    // The object is newer than this edit.
    fs::write(cluster.path("mixed/data/a/large"), "edited").unwrap();
    let edited = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 1);
    File::open(cluster.path("mixed/data/a/large")).unwrap().set_modified(edited).unwrap();
    assert_export(&cluster, &["d1", "d3", "--to", "mixed"], 0, "is moved to");
    assert_eq!(large("mixed/_basalt/replaced/2"), b"edited");

    let mut other = filled("d");
    other.stop(0);
    let foreign = other.path("d").display().to_string();
    assert_export(&cluster, &["d1", &foreign, "--to", "two"], 2, "several deployments");
    assert_export(&cluster, &[&foreign, "--to", "mixed"], 2, "an export of another deployment");
}

#[test]
fn a_drive_without_its_superblock_is_exported() {
    let mut cluster = filled("d");
    cluster.stop(0);
    erase_superblocks(&cluster, "d");
    let (_, refusal) = cluster.refused_start(&["--allow-buffered", "d"], &ROOT);
    assert!(refusal.contains("basalt export"), "{refusal}");
    let (_, output) = export(&cluster, &["d", "--to", "out"]);
    for (key, bytes) in OBJECTS {
        let read = fs::read(cluster.path("out/data").join(key));
        // The superblock has the key that protects the stored encryption keys.
        let is_reported = key == "secret" && output.contains("failed: \"data/secret\"");
        assert!(is_reported || read.unwrap() == body(key, bytes), "{key}: {output}");
    }
}
