//! What release 0.2.0 served or converted wrongly is served as MinIO did, as far as it has survived.
//!
//! `converted-by-0.2.0.tar.gz` is a drive that MinIO 2025-01-20 wrote, and on which release 0.2.0 was
//! killed during conversion. Each of its `BUCKETS` has the same keys: a multipart object with a CRC32
//! and its copies, encrypted objects with a CRC32 and their copies, an object with `x-minio-meta-*`,
//! and six versions from tar uploads with one time. Never regenerate it.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::path::Path;
use std::process::Command;

use basalt_minio::testing;
use basalt_s3_client::{Answer, Request, text_of};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest, Md5};

use crate::cluster::{Cluster, succeed};
use crate::generated::{cluster_of, generate};
use crate::steps;

const CUSTOMER_KEY: [u8; 32] = [9; 32];
/// Named for what release 0.2.0 did to their keys. It kept those that it could not read.
const BUCKETS: [&str; 3] = ["converted", "imported", "untouched"];
/// Each key, and the CRC32 that MinIO returned.
const KEYS: [(&str, Option<&str>); 9] = [
    ("parts", Some("c3Cfpg==-1")),
    ("parts-copy", Some("c3Cfpg==-1")),
    ("parts-copy.txt", Some("c3Cfpg==-1")),
    ("sse-s3", Some("DtzKBA==")),
    ("sse-s3-copy", None),
    ("decrypted-copy", None),
    ("sse-c", Some("DtzKBA==")),
    ("sse-c-copy", None),
    ("headers", None),
];

fn get(cluster: &Cluster, bucket: &str, key: &str) -> Answer {
    let (secret, md5) = (BASE64.encode(CUSTOMER_KEY), BASE64.encode(Md5::digest(CUSTOMER_KEY)));
    let headers = [
        ("x-amz-checksum-mode", "ENABLED"),
        ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("x-amz-server-side-encryption-customer-key", &secret),
        ("x-amz-server-side-encryption-customer-key-md5", &md5),
    ];
    let headers = if key.starts_with("sse-c") { &headers[..] } else { &headers[..1] };
    cluster.call(&Request::new("GET", bucket, key).headers(headers))
}

/// Unless `is_complete`, what was only in MinIO's files is missing from the records of 0.2.0.
fn assert_answers(cluster: &Cluster, bucket: &str, is_complete: bool) {
    for (key, checksum) in KEYS {
        let answer = get(cluster, bucket, key);
        assert!(answer.body == b"tail ".repeat(2000), "{bucket}/{key}: {}", answer.status);
        let checksum = checksum.filter(|_| is_complete || !key.starts_with("parts-copy"));
        assert_eq!(answer.header("x-amz-checksum-crc32"), checksum, "{bucket}/{key}");
    }
    let listing = cluster.call(&Request::new("GET", bucket, "")).body;
    assert_eq!(text_of(&listing, "Key").len(), KEYS.len() + 1);

    let query = [("prefix", "tied"), ("versions", "")];
    let listing = cluster.call(&Request::new("GET", bucket, "").query(&query)).body;
    let mut contents = Vec::new();
    for id in text_of(&listing, "VersionId") {
        let query = [("versionId", &id[..])];
        contents.extend(cluster.call(&Request::new("GET", bucket, "tied").query(&query)).body);
    }
    if is_complete {
        assert_eq!(get(cluster, bucket, "headers").header("x-minio-meta-colour"), Some("red"));
        assert_eq!(get(cluster, bucket, "tied").body, b"5");
    } else {
        contents.sort_by(|a, b| b.cmp(a));
    }
    assert_eq!(contents, b"543210", "{bucket}");
}

#[test]
#[ignore = "slow"]
fn a_drive_that_release_0_2_0_half_converted_is_read_and_finished() {
    let image =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/takeover/converted-by-0.2.0.tar.gz");
    let cluster = &mut cluster_of(&generate(testing::layout(&[(1, 1)])));
    std::fs::remove_dir_all(cluster.path("data")).unwrap();
    succeed(Command::new("tar").arg("-C").arg(cluster.path("")).arg("-xzf").arg(image));
    cluster.chown();
    cluster.serve(&[]);
    for bucket in BUCKETS {
        assert_answers(cluster, bucket, bucket == "untouched");
    }
    succeed(&mut cluster.minio(&["convert", "start", "--limit", "1GiB"]));
    steps::convert(cluster);
    for bucket in BUCKETS {
        assert_answers(cluster, bucket, bucket != "converted");
    }
}
