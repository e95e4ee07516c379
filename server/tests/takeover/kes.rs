//! Takes over the drives of a real MinIO that has encrypted its objects with a mock of KES. That
//! MinIO works with the mock is what shows the mock to have KES's API. It also compresses, and
//! sends events to Kafka.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use basalt_harness::broker::{Broker, Kind};
use basalt_harness::{Client, KillOnDrop, expect_ok, text};
use basalt_kms::testing::MockService;
use basalt_s3_client::Answer;
use serde_json::Value;

use crate::cluster::{CONFIRM, Cluster};
use crate::kes_server::KesServer;
use crate::{skip, steps};

const MINIO: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../target/toolchains/minio-2025.01.20.14.49.07/bin/minio"
);
const ROOT: (&str, &str) = ("operator", "a good secret");
const SSE: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const TENANT_DEFAULT: &str = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
    <SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>tenant</KMSMasterKeyID>\
    </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
/// `{"team":"a"}`
const CONTEXT: (&str, &str) = ("x-amz-server-side-encryption-context", "eyJ0ZWFtIjoiYSJ9");
const OBJECTS: [(&str, &[(&str, &str)]); 5] = [
    ("/shared/automatic", &[]),
    ("/shared/compressed.txt", &[]),
    ("/shared/s3", &[(SSE, "AES256")]),
    ("/shared/context", &[(SSE, "aws:kms"), (KEY_ID, "default"), CONTEXT]),
    ("/tenant/object", &[]),
];

fn body_of(path: &str) -> Vec<u8> {
    path.repeat(20_000).into_bytes()
}

fn client(cluster: &Cluster) -> Client {
    cluster.client(0).signing_as(ROOT)
}

fn get(cluster: &Cluster, path: &str) -> Answer {
    client(cluster).exchange("GET", path, &[], b"")
}

/// What a client sees of the objects beside their bytes.
fn read_all(cluster: &Cluster) -> Vec<String> {
    let read = |(path, _): &(&str, _)| {
        let answer = expect_ok(client(cluster).ask("GET", path, &[], b""));
        assert!(answer.body == body_of(path), "{path}");
        format!("{path} {} {:?} {:?}", answer.etag, answer.header(SSE), answer.header(KEY_ID))
    };
    let listing = text(&client(cluster).get("/shared?list-type=2")).replace("&#34;", "&quot;");
    let etags =
        listing.split("<ETag>").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned());
    OBJECTS.iter().map(read).chain(etags).collect()
}

/// The key and partition of each event in Kafka, once there are `count`.
fn await_events(cluster: &Cluster, kafka: &Broker, count: usize) -> Vec<String> {
    cluster.wait_for("the events", || kafka.messages().len() >= count);
    let place = |message: &Value| format!("{} {}", message["key"], message["partition"]);
    let mut places = Vec::from_iter(kafka.messages().iter().map(place));
    places.sort();
    places
}

fn write_all(cluster: &Cluster) {
    for (path, headers) in OBJECTS {
        expect_ok(client(cluster).ask("PUT", path, headers, &body_of(path)));
    }
}

fn write_with_minio(cluster: &Cluster, kafka: Option<&Broker>) -> Vec<String> {
    let mut minio = Command::new(MINIO);
    minio.args(["server", "--address", &cluster.addresses[0].to_string()]).args(&cluster.drives);
    minio
        .env_clear()
        .envs(&cluster.environment)
        .current_dir(cluster.path(""))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let _minio = KillOnDrop(minio.spawn().unwrap());
    cluster.wait_for("MinIO", || {
        cluster.connect(0).probe("/minio/health/cluster").is_ok_and(|answer| answer.status == 200)
    });
    let client = client(cluster);
    client.call("POST", "/minio/kms/v1/key/create?key-id=tenant", b"");
    assert!(text(&client.get("/minio/kms/v1/key/list?pattern=%2A")).contains("tenant"));
    client.put("/shared", b"");
    client.put("/tenant", b"");
    client.put("/tenant?encryption=", TENANT_DEFAULT.as_bytes());
    for bucket in ["shared", "tenant"].iter().filter(|_| kafka.is_some()) {
        client.put(&format!("/{bucket}?notification="), Kind::Kafka.rules().as_bytes());
    }
    write_all(cluster);
    kafka.map(|kafka| await_events(cluster, kafka, OBJECTS.len()));
    read_all(cluster)
}

#[test]
#[ignore = "slow"]
fn a_minio_with_kes_is_taken_over_and_converted_with_the_same_environment() {
    take_over(None);
}

#[test]
#[ignore = "slow"]
fn a_minio_with_kafka_kes_and_compression_is_taken_over_and_converted() {
    match Broker::start(Kind::Kafka) {
        Ok(kafka) => take_over(Some(&kafka)),
        Err(reason) => skip(&reason),
    }
}

fn take_over(kafka: Option<&Broker>) {
    if !Path::new(MINIO).exists() {
        return skip("MinIO with KES. `.ci/run` installs MinIO.");
    }
    let (kes, cluster) =
        (KesServer::start(MockService::with_keys(&["default"])), &mut Cluster::new());
    fs::write(cluster.path("kes.crt"), &kes.certificate_pem).unwrap();
    cluster.drives = vec!["data/d{1...4}".into()];
    for (name, value) in [
        ("MINIO_ROOT_USER", ROOT.0),
        ("MINIO_ROOT_PASSWORD", ROOT.1),
        ("MINIO_CI_CD", "1"),
        ("MINIO_UPDATE", "off"),
        ("MINIO_PROMETHEUS_AUTH_TYPE", "public"),
        ("MINIO_COMPRESSION_ENABLE", "on"),
        ("MINIO_COMPRESSION_ALLOW_ENCRYPTION", "on"),
        ("MINIO_KMS_AUTO_ENCRYPTION", "on"),
        ("MINIO_KMS_KES_ENDPOINT", &format!("https://{}", kes.address)),
        ("MINIO_KMS_KES_CAPATH", "kes.crt"),
        ("MINIO_KMS_KES_KEY_NAME", "default"),
        ("MINIO_KMS_KES_API_KEY", "kes:v1:AAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH"),
        ("BASALT_KMS_CACHE_TIME", "2s"),
    ] {
        cluster.set(name, value);
    }
    if let Some(kafka) = kafka {
        kafka.add_ca_to(&cluster.path(".minio/certs"));
        cluster.environment.extend(kafka.variables("notify_kafka"));
    }
    let seen = write_with_minio(cluster, kafka);
    cluster.chown();
    cluster.serve(CONFIRM);
    assert_eq!(read_all(cluster), seen);

    // A listing fails rather than omit the objects whose keys it cannot get.
    kes.service.lock().unwrap().is_sealed = true;
    cluster.wait_for("the outage", || get(cluster, "/shared?list-type=2").status == 503);
    kes.service.lock().unwrap().is_sealed = false;
    kes.service.lock().unwrap().key("tenant").is_disabled = true;
    cluster.wait_for("KES", || get(cluster, "/shared?list-type=2").status == 200);
    cluster.wait_for("the refusal", || get(cluster, "/tenant?list-type=2").status == 503);
    kes.service.lock().unwrap().key("tenant").is_disabled = false;
    steps::convert(cluster);
    assert_eq!(read_all(cluster), seen);
    let of_minio = kafka.map(|kafka| await_events(cluster, kafka, OBJECTS.len()));
    write_all(cluster);
    if let Some((kafka, of_minio)) = kafka.zip(of_minio) {
        let mut places = await_events(cluster, kafka, 2 * OBJECTS.len());
        places.dedup();
        assert_eq!(places, of_minio);
    }
    let metrics = text(&client(cluster).get("/minio/v2/metrics/node"));
    let compressed = metrics.lines().find(|it| it.starts_with("basalt_compression_input_bytes"));
    assert!(compressed.unwrap().ends_with(&format!(" {}", body_of(OBJECTS[1].0).len())));
    read_all(cluster);
    let written = expect_ok(client(cluster).ask("PUT", "/tenant/new", &[], b"new"));
    assert_eq!(written.header(KEY_ID), Some("arn:aws:kms:tenant"));

    kes.service.lock().unwrap().key("tenant").is_disabled = true;
    cluster.wait_for("the revocation", || get(cluster, "/tenant/object").status == 400);
    assert_eq!(get(cluster, "/shared/automatic").status, 200);
}
