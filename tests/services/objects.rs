//! Writes encrypted objects, and checks them and their replicas against what the rules require.
//! Each request goes to a random healthy node.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_fixture::admin::ROOT;
use basalt_fixture::world::Response;

use super::cluster::{Cluster, Outcome, WORK_MAX};

const ENCRYPTION: &str = "x-amz-server-side-encryption";
const STATUS: &str = "x-amz-replication-status";
const VERSION_ID: &str = "x-amz-version-id";
const VERSIONING: &str =
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const LIFECYCLE: &str = "<LifecycleConfiguration>\
    <Rule><Status>Enabled</Status><Filter><Prefix>current/</Prefix></Filter>\
    <Expiration><Days>1</Days></Expiration></Rule>\
    <Rule><Status>Enabled</Status><Filter><Prefix>noncurrent/</Prefix></Filter>\
    <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>\
    </Rule></LifecycleConfiguration>";
/// The rules' one day, rounded up to the next midnight.
const DAYS_UNTIL_DUE: u64 = 2;
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Expected {
    Kept,
    /// The source expires on this day. The replica stays.
    ExpiresOn(u64),
    /// The source has expired and must not return. The replica stays.
    Expired,
    Deleted,
    /// A request failed. If the source exists, it needs a replica.
    Unknown,
}

struct Object {
    /// A key, which may be followed by the query for one version.
    path: String,
    body: Vec<u8>,
    encryption: &'static str,
    expected: Expected,
}

pub(super) struct Objects<'a> {
    cluster: &'a Cluster,
    all: Vec<Object>,
}

impl<'a> Objects<'a> {
    /// Gives `source` its lifecycle rules, and replicates it to `target`.
    pub(super) async fn configure(cluster: &'a Cluster) -> Self {
        for bucket in ["/source", "/target"] {
            cluster.put(bucket, b"").await;
            cluster.put(&format!("{bucket}?versioning"), VERSIONING.as_bytes()).await;
        }
        let (access, secret) = ROOT;
        let target = format!(
            r#"{{"endpoint": "cluster.test", "targetbucket": "target", "type": "replication",
                "credentials": {{"accessKey": "{access}", "secretKey": "{secret}"}}}}"#
        );
        let arn = cluster.admin("PUT", "set-remote-target?bucket=source", &target).await;
        let rules = format!(
            "<ReplicationConfiguration><Rule><Status>Enabled</Status><Priority>1</Priority>\
             <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
             <DeleteReplication><Status>Enabled</Status></DeleteReplication>\
             <Destination><Bucket>{}</Bucket></Destination></Rule></ReplicationConfiguration>",
            arn.text().trim().trim_matches('"')
        );
        cluster.put("/source?replication", rules.as_bytes()).await;
        cluster.put("/source?lifecycle", LIFECYCLE.as_bytes()).await;
        Self { cluster, all: Vec::new() }
    }

    /// Writes new keys: one for each lifecycle rule, one to delete and one to keep. Stops at the
    /// first failed request.
    pub(super) async fn write_batch(&mut self) -> Outcome<()> {
        let batch = self.all.len();
        let expires = Expected::ExpiresOn(self.cluster.today() + DAYS_UNTIL_DUE);

        let (current, _) = self.write(&format!("current/{batch}")).await?;
        self.all[current].expected = expires;

        let key = format!("noncurrent/{batch}");
        let (old, version) = self.write(&key).await?;
        self.all[old].path = version;
        let (new, _) = self.write(&key).await?;
        (self.all[old].expected, self.all[new].expected) = (expires, Expected::Kept);

        let key = format!("deleted/{batch}");
        let (deleted, version) = self.write(&key).await?;
        let path = if self.cluster.below(2) == 0 { key } else { version };
        self.cluster.request(("DELETE", &format!("/source/{path}"), &[], b"")).await?;
        self.all[deleted].expected = Expected::Deleted;

        let (kept, _) = self.write(&format!("kept/{batch}")).await?;
        self.all[kept].expected = Expected::Kept;
        Ok(())
    }

    /// Writes a version and records it as unknown. Returns its index and the path of its version.
    async fn write(&mut self, key: &str) -> Outcome<(usize, String)> {
        let cluster = self.cluster;
        cluster.world.sleep(cluster.world.delay(Duration::ZERO..PAUSE_MAX)).await;
        let body = cluster.random_body();
        let encryption = ["AES256", "aws:kms"][cluster.below(2)];
        let (target, headers) = (format!("/source/{key}"), [(ENCRYPTION, encryption)]);
        let response = match cluster.below(4) {
            0 => self.upload(&target, &headers, &body).await,
            _ => self.cluster.request(("PUT", &target, &headers, &body)).await,
        };
        let (index, versions) = (self.all.len(), format!("{key}?versionId="));
        // After a failed overwrite, the key may have either body.
        if response.is_ok() || !self.all.iter().any(|old| old.path.starts_with(&versions)) {
            let (path, expected) = (key.to_owned(), Expected::Unknown);
            self.all.push(Object { path, body, encryption, expected });
        }
        Ok((index, versions + response?.header(VERSION_ID)))
    }

    async fn upload(
        &self,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Outcome<Response> {
        let upload =
            self.cluster.request(("POST", &format!("{target}?uploads"), headers, b"")).await?;
        let target = format!("{target}?uploadId={}", upload.element("UploadId"));
        let mut parts = String::new();
        for (number, part) in (1..).zip(body.chunks(body.len() / 2)) {
            let target = format!("{target}&partNumber={number}");
            let response = self.cluster.request(("PUT", &target, &[], part)).await?;
            let etag = response.header("etag");
            parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        self.cluster.request(("POST", &target, &[], document.as_bytes())).await
    }

    /// Waits until everything is replicated, and everything that is due has expired.
    pub(super) async fn await_workers(&mut self) {
        let cluster = self.cluster;
        let deadline = cluster.world.now().plus(WORK_MAX);
        for object in &mut self.all {
            while let Some(work) = object.check(cluster, cluster.any_node()).await {
                let path = &object.path;
                assert!(cluster.world.now() < deadline, "{path} awaits {work} after {WORK_MAX:?}");
                cluster.world.sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Checks through `node` that finished work has stayed finished.
    pub(super) async fn check_all(&mut self, node: usize) {
        for object in &mut self.all {
            let work = object.check(self.cluster, node).await;
            // A failed write may take effect at any time.
            if object.expected != Expected::Unknown {
                assert_eq!(work, None, "{} needs work again on node {node}", object.path);
            }
        }
    }
}

impl Object {
    /// Panics if the source or the replica is wrong. Returns the work that remains.
    async fn check(&mut self, cluster: &Cluster, node: usize) -> Option<&'static str> {
        let source = self.read(cluster, node, "source").await;
        // Until the source is replicated, the target may still show an older version.
        let replica = async || self.read(cluster, node, "target").await;
        let (path, expected, today) = (&self.path, self.expected, cluster.today());
        let is_due = matches!(expected, Expected::ExpiresOn(day) if day <= today);
        match (source, expected) {
            (Some(_), Expected::Deleted | Expected::Expired) => panic!("{path} has returned"),
            (Some(source), _) if source.header(STATUS) != "COMPLETED" => Some("replication"),
            (Some(source), _) => {
                let replica = replica().await.unwrap_or_else(|| panic!("{path} has no replica"));
                assert_eq!(replica.header(VERSION_ID), source.header(VERSION_ID), "{path}");
                assert_eq!(replica.header(STATUS), "REPLICA", "{path}");
                is_due.then_some("expiry")
            }
            (None, Expected::Unknown) => None,
            (None, Expected::Deleted) => replica().await.map(|_| "replication of its deletion"),
            (None, _) => {
                let may_be_gone = is_due || expected == Expected::Expired;
                assert!(may_be_gone, "{path} is gone on day {today}, expected {expected:?}");
                let lacks_replica = replica().await.is_none();
                self.expected = Expected::Expired;
                lacks_replica.then_some("replication of an expired version")
            }
        }
    }

    /// Checks the bytes and their encryption. Returns `None` if `bucket` lacks the object.
    async fn read(&self, cluster: &Cluster, node: usize, bucket: &str) -> Option<Response> {
        let target = format!("/{bucket}/{}", self.path);
        let response = cluster.send(node, ("GET", &target, &[], b"")).await;
        let response = response.expect("a healthy node responds");
        if response.status == 404 {
            return None;
        }
        assert_eq!(response.status, 200, "{target} on node {node}: {}", response.text());
        assert!(response.body == self.body, "{target} has wrong bytes on node {node}");
        assert_eq!(response.header(ENCRYPTION), self.encryption, "{target} on node {node}");
        Some(response)
    }
}
