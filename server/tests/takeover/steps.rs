//! The steps of a takeover, each interrupted by killing nodes at random points.

use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::process::Stdio;
use std::time::Duration;

use crate::cluster::{CONFIRM, Cluster, fail, succeed};

/// The files that may differ from MinIO's before conversion, and after a revert.
pub(crate) const FENCED: &[&str] = &["/basalt.", ".minio.sys/format.json"];
pub(crate) const REVERTED: &[&str] = &["/basalt.reverted-"];

pub(crate) struct Killer(DefaultHasher);

impl Killer {
    #[expect(clippy::print_stderr, reason = "the harness shows it with a failure")]
    pub(crate) fn new() -> Self {
        let given = std::env::var("BASALT_TEST_SEED").map(|seed| seed.parse().unwrap());
        let seed = given.unwrap_or_else(|_| RandomState::new().hash_one(0));
        eprintln!("BASALT_TEST_SEED={seed}");
        let mut random = DefaultHasher::new();
        random.write_u64(seed);
        Self(random)
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.0.write_u8(0);
        self.0.finish() % limit
    }

    fn pause(&mut self, millis_max: u64) {
        std::thread::sleep(Duration::from_millis(self.below(millis_max)));
    }

    /// Kills at least one node, within the given time.
    fn kill_some(&mut self, cluster: &mut Cluster, millis_max: u64) {
        self.pause(millis_max);
        let nodes = cluster.addresses.len();
        let victims = 1 + self.below((1 << nodes) - 1);
        (0..nodes).filter(|node| victims >> node & 1 == 1).for_each(|node| cluster.kill(node));
    }

    /// Kills nodes around the checks, the fence, the format and the import.
    pub(crate) fn take_over(&mut self, cluster: &mut Cluster) {
        for (file, millis_max) in [
            ("", 500),
            ("basalt.minio", 20),
            ("basalt.data", 300),
            ("basalt.data-holds-your-objects.txt", 2000),
            ("basalt.data", 3000),
        ] {
            cluster.begin_all(CONFIRM);
            cluster.wait_for(file, || cluster.path("data/d1").join(file).exists());
            self.kill_some(cluster, millis_max);
        }
        cluster.serve(&[]);
    }

    /// Kills everything during a revert, and completes it as the guide says.
    pub(crate) fn revert(&mut self, cluster: &mut Cluster) {
        let mut command =
            cluster.minio(&["revert"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        self.pause(400);
        cluster.kill_all();
        command.kill().unwrap();
        command.wait().unwrap();
        let mut offline = cluster.offline_revert().stdout(Stdio::null()).spawn().unwrap();
        self.pause(30);
        offline.kill().unwrap();
        offline.wait().unwrap();
        succeed(&mut cluster.offline_revert());
    }

    /// Converts slowly with kills in between, and then to the end. `check` runs after each restart.
    pub(crate) fn convert(&mut self, cluster: &mut Cluster, limit: &str, check: impl Fn(&Cluster)) {
        succeed(&mut cluster.minio(&["convert", "start", "--limit", limit]));
        fail(&mut cluster.minio(&["revert"]), "conversion has");
        cluster.wait_for("progress", || cluster.status()["convertedKeys"] != 0);
        for _ in 0..2 {
            self.kill_some(cluster, 1500);
            cluster.serve(&[]);
            check(cluster);
        }
        succeed(&mut cluster.minio(&["convert", "start"]));
        self.pause(1500);
        cluster.kill_all();
        fail(&mut cluster.offline_revert(), "conversion has started");
        cluster.serve(&[]);
        convert(cluster);
    }
}

/// Converts to the end, and checks that MinIO's buckets are left empty.
pub(crate) fn convert(cluster: &mut Cluster) {
    succeed(&mut cluster.minio(&["convert", "start"]));
    cluster.wait_for("the end of conversion", || {
        let status = cluster.call(&basalt_s3_client::Request::new(
            "GET",
            "minio",
            "admin/v3/takeover/status",
        ));
        serde_json::from_slice::<serde_json::Value>(&status.body).unwrap()["phase"] == "converted"
    });
    let status = succeed(&mut cluster.minio(&["convert", "status", "--follow"]));
    assert!(status.starts_with("finished") && !status.contains("skipped"), "{status}");
    let mut left = cluster.files();
    left.retain(|path, _| !path.contains("/.minio.sys/") && path.matches('/').count() > 2);
    assert_eq!(Vec::from_iter(left.keys()), Vec::<&String>::new());
}

/// Runs `basalt minio check` on every node.
pub(crate) fn check(cluster: &mut Cluster, code: i32, expected: &str) {
    for node in 0..cluster.addresses.len() {
        let mut command = cluster.command(&["minio", "check", "--port-offset", "1", "--address"]);
        command.arg(cluster.addresses[node].to_string()).args(&cluster.drives);
        cluster.spawn(node, &mut command);
    }
    cluster.expect_exit(code, expected);
}
