//! Steps of one node's clock, ahead and behind, while clients write and other nodes fail. Nothing may
//! expire early or get a wrong date, what is due must still expire, and the nodes must name the clock.

use std::rc::Rc;
use std::time::Duration;

use basalt_config::pacing::UploadExpiry;
use basalt_encoding::date;
use basalt_engine::seam::Clock;
use basalt_sets::warnings::Warning;
use basalt_store::DAY_MS;
use basalt_world::node_failure::DETECTION;
use futures_util::future::join;

use super::ROUNDS;
use super::cluster::Cluster;
use super::objects::Objects;

const RETENTION_DAYS: u64 = 3;
/// The sweep of idle uploads runs during each `EXPOSURE`. Only a wrong clock makes an upload this old.
pub(super) const UPLOAD_EXPIRY: UploadExpiry =
    UploadExpiry { age: Duration::from_millis(30 * DAY_MS), interval: Duration::from_secs(60) };
const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>3</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";
const RULES: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter></Filter>\
    <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>\
    <AbortIncompleteMultipartUpload><DaysAfterInitiation>3</DaysAfterInitiation>\
    </AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>";
/// Several lifecycle intervals, in which a wrong clock would take effect.
const EXPOSURE: Duration = Duration::from_secs(150);
/// A request takes less time than this, and a date has whole seconds.
const DATE_ERROR_MS_MAX: u64 = 60_000;
const STEPS_MS: [u64; 4] = [2 * DAY_MS, 40 * DAY_MS, 365 * DAY_MS, 20 * 365 * DAY_MS];

/// A locked version and an upload, which must both last for [`RETENTION_DAYS`].
struct Item {
    version: String,
    upload: String,
    written_ms: u64,
}

struct Vault<'a> {
    cluster: &'a Cluster,
    items: Vec<Item>,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let (mut objects, mut vault) = (Objects::configure(cluster).await, Vault::new(cluster).await);
    let is_alone = cluster.healthy_nodes().len() == 1;
    for _ in 0..ROUNDS {
        objects.write_batch().await.expect("a cluster without faults accepts writes");
        vault.write(cluster.any_node()).await;
        cluster.skip_days(1 + cluster.below(2) as u64);

        let wrong = cluster.any_node();
        let sign = [1, 1, -1][cluster.below(3)];
        let step = async {
            cluster.world.sleep(cluster.world.delay(Duration::ZERO..DETECTION / 4)).await;
            cluster.step_clock(wrong, sign * STEPS_MS[cluster.below(4)].cast_signed());
            vault.write(wrong).await;
        };
        join(objects.write_batch(), step).await.0.expect("a wrong clock fails no write");
        cluster.world.sleep(DETECTION).await;
        for node in cluster.healthy_nodes() {
            let warning = warning_of(cluster, node).unwrap_or_default();
            let named = if is_alone { "has stepped".into() } else { format!("node {wrong} is") };
            assert!(warning.contains(&named), "node {node} says {warning:?}");
        }

        let other = cluster.any_node();
        if is_alone && cluster.below(2) == 0 {
            cluster.kill(wrong);
            cluster.recover().await;
        } else if other != wrong {
            cluster.fail(other);
        }
        cluster.world.sleep(EXPOSURE).await;
        vault.write(wrong).await;
        vault.check(wrong).await;
        objects.await_workers().await;

        cluster.step_clock(wrong, 0);
        cluster.recover().await;
        for node in cluster.healthy_nodes() {
            assert_eq!(warning_of(cluster, node), None, "node {node} still warns");
        }
    }
    // No two nodes expect the same time afterwards.
    let minutes = |node| (60 + 10 * node as u64) * 60_000;
    cluster.pause_machines(&Vec::from_iter(cluster.healthy_nodes().into_iter().map(minutes))).await;
    for node in cluster.healthy_nodes() {
        vault.write(node).await;
        assert_eq!(warning_of(cluster, node), None, "node {node} warns after a pause");
    }
    cluster.skip_days(RETENTION_DAYS + 2);
    cluster.await_work("expiry after the retention", async || vault.is_expired().await).await;
}

fn warning_of(cluster: &Cluster, node: usize) -> Option<String> {
    cluster.store_of(node).sets().warnings().summary(Warning::Clock)
}

impl<'a> Vault<'a> {
    async fn new(cluster: &'a Cluster) -> Self {
        let locked = [("x-amz-bucket-object-lock-enabled", "true")];
        cluster.request(("PUT", "/vault", &locked, b"")).await.expect("a quorum is online");
        cluster.put("/vault?object-lock", LOCK.as_bytes()).await;
        cluster.put("/vault?lifecycle", RULES.as_bytes()).await;
        Self { cluster, items: Vec::new() }
    }

    /// Writes through `node` a noncurrent version and an upload, and checks the version's dates.
    async fn write(&mut self, node: usize) {
        let (cluster, key) = (self.cluster, format!("/vault/{}", self.items.len()));
        let ask = async |method, target: &str| {
            let md5 = [("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")];
            let response = cluster.request_at(cluster.server(node), (method, target, &md5, b""));
            response.await.expect("a wrong clock fails no request")
        };
        let written_ms = cluster.world.wall().0;
        let version =
            format!("{key}?versionId={}", ask("PUT", &key).await.header("x-amz-version-id"));
        ask("PUT", &key).await;
        let id = ask("POST", &format!("{key}?uploads")).await.element("UploadId").to_owned();

        let head = ask("HEAD", &version).await;
        let modified_ms = date::parse_signed(head.header("last-modified")).expect("a date");
        assert!(modified_ms.abs_diff(written_ms) < DATE_ERROR_MS_MAX, "{version} is misdated");
        let until = date::parse_iso(head.header("x-amz-object-lock-retain-until-date"));
        let error_ms = until.expect("a date").abs_diff(written_ms + RETENTION_DAYS * DAY_MS);
        assert!(error_ms < DATE_ERROR_MS_MAX, "the retention of {version} is misdated");
        self.items.push(Item { version, upload: format!("{key}?uploadId={id}"), written_ms });
    }

    /// Checks through `node` that everything within its retention is there, and cannot be deleted.
    async fn check(&self, node: usize) {
        let now_ms = self.cluster.world.wall().0 + DATE_ERROR_MS_MAX;
        for item in self.items.iter().filter(|it| now_ms < it.written_ms + RETENTION_DAYS * DAY_MS)
        {
            let Item { version, upload, .. } = item;
            assert_eq!(self.status(node, "GET", version).await, 200, "{version} expired early");
            assert_eq!(self.status(node, "GET", upload).await, 200, "{upload} expired early");
            let deleted = self.status(node, "DELETE", version).await;
            assert!((400..500).contains(&deleted), "{version} lost its retention early");
        }
    }

    async fn is_expired(&self) -> bool {
        for target in self.items.iter().flat_map(|item| [&item.version, &item.upload]) {
            if self.status(self.cluster.any_node(), "GET", target).await != 404 {
                return false;
            }
        }
        true
    }

    async fn status(&self, node: usize, method: &'static str, target: &str) -> u16 {
        let response = self.cluster.send(node, (method, target, &[], b"")).await;
        response.expect("a healthy node responds").status
    }
}
