//! Later releases must continue the takeovers in `surveyed.tar.gz` and `converting.tar.gz`. The first
//! server with format 7 wrote both from one generated MinIO drive. Never regenerate them.
//!
//! Both have MinIO's temporary credentials and a range of deleted keys that listings skip. The first
//! has the space that conversion needs. The second has a kept key with a copied part, a converted
//! version with a restored copy and its tier reference, and a copy with its source's composite checksum.
//!
//! With `BASALT_NEW_IMAGE=FOLDER`, the test writes and checks new images, for a new format.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_minio::system::testing::{service_account, session_token};
use basalt_minio::testing::{self, Encryption, Generator, Put};
use basalt_minio::{DriveId, TierObject};
use basalt_s3_client::{Request, text_of};
use serde_json::json;

use crate::cluster::{CONFIRM, Cluster, succeed};
use crate::generated::{cluster_of, generate};
use crate::steps;

const SESSION: (&str, &str) = ("SESSION", "the secret of a session");
const YEAR_2100_MS: u64 = 4_102_444_800_000;
/// Enough for a range that listings skip.
const DELETED_KEYS: usize = 70;
/// An object's content, and MinIO's and S3's form of its composite CRC32 with one part.
const COPY: (&str, &str, &str) = ("copy 84", "HoX7o\x01", "b1g3bw==-1");

fn token() -> String {
    session_token("minioadmin", &json!({ "id": 1 }))
}

fn add_session(generator: &mut Generator) {
    let user =
        json!({ "credentials": { "accessKey": "user", "secretKey": "a secret", "status": "on" } });
    generator.system_object("config/iam/users/user/identity.json", user.to_string());
    generator.system_object("config/iam/policydb/users/user.json", r#"{"policy":"readwrite"}"#);
    let mut session = service_account("user", SESSION.1, &json!({ "id": 1 }));
    session["credentials"]["sessionToken"] = token().into();
    session["credentials"]["expiration"] = "2100-01-01T00:00:00Z".into();
    generator.system_object("config/iam/sts/SESSION/identity.json", session.to_string());
}

/// Conversion stops in the bucket `photos`, which sorts between `archive` and `queue`.
fn generate_drive() -> Generator {
    let mut generator = generate(testing::layout(&[(1, 1)]));
    add_session(&mut generator);
    generator.bucket("archive");
    generator.put("archive", "copy", &Put::new(COPY.0).header("x-minio-internal-crc", COPY.1));
    let tier = TierObject { tier: "COLD".into(), name: "object".into(), version: String::new() };
    let tiered = Put { tier: Some(tier), encryption: Some(Encryption::S3), ..Put::new("restored") };
    let restored = tiered.header("x-amz-restore", &testing::restored_until(YEAR_2100_MS));
    generator.put("archive", "restored", &restored);
    let parts = vec![(1, "1".repeat(999).into()), (2, "2".repeat(999).into())];
    generator.put("archive", "damaged", &Put::multipart(parts));
    let files = generator.files(DriveId { set: 0, position: 0 });
    let part = files.paths().into_iter().find(|path| path.ends_with(b"part.2")).unwrap();
    assert!(files.corrupt(part, 40));
    generator.bucket("queue");
    for key in 0..DELETED_KEYS {
        generator.put("queue", key.to_string(), &Put::new("deleted"));
    }
    generator
}

fn list_queue(cluster: &Cluster) -> Vec<String> {
    let listing = cluster.call(&Request::new("GET", "queue", ""));
    assert_eq!(listing.status, 200);
    text_of(&listing.body, "Key")
}

fn pack(cluster: &mut Cluster, image: &Path) {
    cluster.stop_all();
    succeed(Command::new("fallocate").arg("--dig-holes").arg(cluster.path("data/d1/basalt.data")));
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--numeric-owner", "-czf"]).arg(image);
    succeed(tar.arg("-C").arg(cluster.path("")).arg("data"));
}

fn write_images(folder: &Path) {
    let cluster = &mut cluster_of(&generate_drive());
    cluster.serve(CONFIRM);
    for key in 0..DELETED_KEYS {
        assert_eq!(cluster.call(&Request::new("DELETE", "queue", &key.to_string())).status, 204);
    }
    cluster.wait_for("the survey", || cluster.status()["isCounting"] == false);
    cluster.wait_for("the skipped range", || skips_deleted_keys(cluster));
    pack(cluster, &folder.join("surveyed.tar.gz"));
    cluster.serve(&[]);
    succeed(&mut cluster.minio(&["convert", "start", "--limit", "20KiB"]));
    cluster.wait_for("progress", || cluster.status()["convertedKeys"].as_u64() > Some(2));
    succeed(&mut cluster.minio(&["convert", "pause"]));
    pack(cluster, &folder.join("converting.tar.gz"));
}

/// Whether a listing misses files that appear among those of the deleted keys.
fn skips_deleted_keys(cluster: &Cluster) -> bool {
    assert!(list_queue(cluster).is_empty());
    let stray = cluster.path("data/d1/queue/1-stray");
    succeed(Command::new("cp").arg("-a").arg(cluster.path("data/d1/queue/1")).arg(&stray));
    let is_skipped = list_queue(cluster).is_empty();
    std::fs::remove_dir_all(stray).unwrap();
    is_skipped
}

fn unpack(image: &Path) -> Cluster {
    let mut cluster = cluster_of(&generate(testing::layout(&[(1, 1)])));
    std::fs::remove_dir_all(cluster.path("data")).unwrap();
    succeed(Command::new("tar").arg("-C").arg(cluster.path("")).arg("-xzf").arg(image));
    cluster.chown();
    cluster.serve(&[]);
    cluster
}

fn read_all(cluster: &Cluster) {
    let (client, token) = (cluster.client(0).signing_as(SESSION), token());
    let headers = [("x-amz-security-token", token.as_str()), ("x-amz-checksum-mode", "ENABLED")];
    let copy = client.ask("GET", "/archive/copy", &headers, b"");
    assert_eq!(String::from_utf8_lossy(&copy.body), COPY.0);
    assert_eq!(copy.header("x-amz-checksum-crc32"), Some(COPY.2));
    let restored = client.ask("GET", "/archive/restored", &headers, b"");
    assert_eq!(String::from_utf8_lossy(&restored.body), "restored");
    assert_eq!(restored.header("x-amz-storage-class"), Some("COLD"));
    assert!(list_queue(cluster).is_empty());
}

#[test]
fn a_takeover_of_format_7_continues() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/takeover");
    let new = std::env::var_os("BASALT_NEW_IMAGE").map(PathBuf::from);
    let folder = new.inspect(|folder| write_images(folder)).unwrap_or(stored);

    let surveyed = unpack(&folder.join("surveyed.tar.gz"));
    let status = surveyed.status();
    assert!(status["isCounting"] == false && status["obstacles"] == json!([]), "{status}");
    succeed(&mut surveyed.minio(&["convert", "start", "--limit", "1KiB"]));
    drop(surveyed);

    let cluster = &mut unpack(&folder.join("converting.tar.gz"));
    let status = cluster.status();
    assert!(status["isPaused"] == true && status["keptKeys"] == 1, "{status}");
    assert!(!cluster.path("data/d1/archive/restored").exists() && skips_deleted_keys(cluster));
    read_all(cluster);
    assert_eq!(cluster.call(&Request::new("DELETE", "archive", "damaged")).status, 204);
    steps::convert(cluster);
    read_all(cluster);
}
