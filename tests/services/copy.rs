//! A node that starts as a copy, with transitions, sweeps, replication and events pending. While clients
//! write, delete and restore, and the node is killed, it may send only reads to other hosts. Once it is
//! activated, it must finish all of that work.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::activation;
use basalt_engine::seam::Clock;

use super::cluster::Cluster;
use super::events::Events;
use super::{objects, tiers};

/// Several intervals of every worker.
const EXPOSURE: Duration = Duration::from_secs(150);

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let mut tiered = tiers::Objects::configure(cluster).await;
    let mut replicated = objects::Objects::configure(cluster).await;
    cluster.put("/watched", b"").await;
    let mut events = Events::configure(cluster, "watched").await;
    tiered.make_work_due().await;
    tiered.await_workers().await;

    // The backup is taken with work in progress.
    tiered.make_work_due().await;
    replicated.write_batch().await.expect("the node accepts writes");
    events.write_batch().await;
    cluster.world.sleep(cluster.world.delay(Duration::ZERO..EXPOSURE / 2)).await;
    let begun = cluster.request(("POST", "/watched/open?uploads", &[], b"")).await;
    let upload = format!("/watched/open?uploadId={}", begun.expect("no fault").element("UploadId"));
    cluster.is_copy.set(true);
    cluster.kill(0);
    let writes = || ["PUT", "POST", "DELETE"].map(|it| cluster.outside.requests_from(0, it));
    let before = writes();
    for _ in 0..2 {
        cluster.recover().await;
        replicated.write_batch().await.expect("a copy accepts writes");
        assert_eq!(events.write_batch().await, 0, "a copy accepts writes");
        cluster.skip_days(2);
        cluster.world.sleep(EXPOSURE).await;
        tiered.read_all().await;
        // The stored record alone must keep it a copy.
        cluster.is_copy.set(false);
        cluster.kill(0);
    }
    cluster.recover().await;
    assert_eq!(writes(), before, "the copy has sent PUT, POST or DELETE");
    cluster.request(("GET", &upload, &[], b"")).await.expect("a copy keeps open uploads");

    assert_eq!(activation::activate(&cluster.store(), Vec::new()).await, Ok(true));
    tiered.forget_restores();
    cluster.world.sleep(EXPOSURE).await;
    cluster.skip_days(2);
    tiered.await_workers().await;
    replicated.await_workers().await;
    events.await_delivery().await;
}
