//! Later releases must open `half-converted.tar.gz`, a generated MinIO drive on which the first server
//! with format 6 was killed during conversion. Never regenerate it.
//!
//! With `BASALT_NEW_IMAGE=PATH`, the test writes and checks a new image, for a new format.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_minio::testing::{self, Encryption, Put};
use basalt_s3_client::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest, Md5};

use crate::cluster::{CONFIRM, Cluster, fail, succeed};
use crate::generated::{cluster_of, generate};
use crate::steps;

const CUSTOMER_KEY: [u8; 32] = [9; 32];
/// Conversion stops in the bucket `photos`, which sorts after the first of these.
const BUCKETS: [&str; 3] = ["converted", "tagged", "untouched"];
const KINDS: [(&str, bool, Option<Encryption>); 5] = [
    ("plain", false, None),
    ("compressed", true, None),
    ("sse-s3", true, Some(Encryption::S3)),
    ("sse-kms", false, Some(Encryption::Kms)),
    ("sse-c", false, Some(Encryption::Customer(CUSTOMER_KEY))),
];

fn create(archive: &Path) {
    let mut generator = generate(testing::layout(&[(1, 1)]));
    for bucket in BUCKETS {
        generator.bucket(bucket);
        generator.put(bucket, "deleted", &Put::new("old"));
        for (key, is_compressed, encryption) in KINDS {
            let parts = Put::multipart(vec![(1, key.repeat(99).into()), (2, key.into())]);
            generator.put(bucket, key, &Put { is_compressed, encryption, ..parts });
        }
    }
    let cluster = &mut cluster_of(&generator);
    cluster.serve(CONFIRM);
    for bucket in BUCKETS {
        assert_eq!(cluster.call(&Request::new("DELETE", bucket, "deleted")).status, 204);
    }
    for (key, ..) in KINDS {
        let untag = Request::new("DELETE", "tagged", key).query(&[("tagging", "")]);
        assert_eq!(cluster.call(&untag).status, 204);
    }
    succeed(&mut cluster.minio(&["convert", "start", "--limit", "20KiB"]));
    cluster.wait_for("progress", || cluster.status()["convertedKeys"].as_u64() > Some(6));
    succeed(&mut cluster.minio(&["convert", "pause"]));
    cluster.kill_all();
    succeed(Command::new("fallocate").arg("--dig-holes").arg(cluster.path("data/d1/basalt.data")));
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--numeric-owner", "-czf"]).arg(archive);
    succeed(tar.arg("-C").arg(cluster.path("")).arg("data"));
}

fn read_all(cluster: &Cluster) {
    let (secret, md5) = (BASE64.encode(CUSTOMER_KEY), BASE64.encode(Md5::digest(CUSTOMER_KEY)));
    let sse_c = [
        ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("x-amz-server-side-encryption-customer-key", &secret),
        ("x-amz-server-side-encryption-customer-key-md5", &md5),
    ];
    for bucket in BUCKETS {
        assert_eq!(cluster.call(&Request::new("GET", bucket, "deleted")).status, 404);
        assert_eq!(cluster.call(&Request::new("GET", bucket, "sse-c")).status, 400);
        for (key, ..) in KINDS {
            let headers = if key == "sse-c" { &sse_c[..] } else { &[] };
            let body = cluster.call(&Request::new("GET", bucket, key).headers(headers)).body;
            assert_eq!(String::from_utf8_lossy(&body), key.repeat(100), "{bucket}");
        }
    }
}

fn unpack(archive: Option<PathBuf>) -> Cluster {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/takeover/half-converted.tar.gz");
    let cluster = cluster_of(&generate(testing::layout(&[(1, 1)])));
    std::fs::remove_dir_all(cluster.path("data")).unwrap();
    let archive = archive.unwrap_or(stored);
    succeed(Command::new("tar").arg("-C").arg(cluster.path("")).arg("-xzf").arg(archive));
    cluster.chown();
    cluster
}

#[test]
fn a_half_converted_drive_of_format_6_is_read_and_finished() {
    let new = std::env::var_os("BASALT_NEW_IMAGE").map(PathBuf::from).inspect(|path| create(path));
    let cluster = &mut unpack(new);
    let has_files = BUCKETS.map(|bucket| cluster.path(&format!("data/d1/{bucket}/sse-c")).exists());
    assert_eq!(has_files, [false, true, true]);
    cluster.serve(&[]);
    read_all(cluster);
    steps::convert(cluster);
    read_all(cluster);
}

#[test]
fn a_half_converted_drive_is_rescued_with_its_encrypted_objects() {
    let cluster = &mut unpack(None);
    let before = cluster.files();
    cluster.begin_all(&["--rescue"]);
    cluster.await_line(0, &["the report is complete", "nothing is lost"]);
    read_all(cluster);
    cluster.stop_all();

    let export = ["export", "data/d1", "--to", "out", "--customer-keys", "keys"];
    fail(&mut cluster.command(&export[..4]), "\"converted/sse-c\": it is encrypted with SSE-C");
    let keys = [[1; 32], CUSTOMER_KEY].map(|key| BASE64.encode(key)).join("\n");
    std::fs::write(cluster.path("keys"), keys).unwrap();
    succeed(&mut cluster.command(&export));
    for bucket in BUCKETS {
        let directory = cluster.path("out").join(bucket);
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), KINDS.len());
        for (key, ..) in KINDS {
            assert_eq!(std::fs::read_to_string(directory.join(key)).unwrap(), key.repeat(100));
        }
    }
    cluster.assert_unchanged(&before, &[]);

    std::fs::write(cluster.path("data/d1/basalt.minio"), "rot").unwrap();
    fail(&mut cluster.command(&export), "no drive has a readable basalt.minio");
}
