//! Initial buckets. One or all nodes create the same buckets while one of them fails. A bucket must
//! never exist without its policy, no node may report it as missing, and an existing one stays as it is.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_http::server::InitialBuckets;
use basalt_s3::bucket::initial::InitialBucket;

use super::cluster::Cluster;

const ROUNDS: usize = 4;
/// The creation of a round's buckets takes about this long.
const FAULT_DELAY_MAX: Duration = Duration::from_millis(20);

/// The names of the folders that were removed.
type Removed = Rc<RefCell<Vec<String>>>;

pub(super) async fn run(cluster: &Rc<Cluster>) {
    cluster.put("/existing", b"").await;
    for round in 0..ROUNDS {
        let (public, folder) = (format!("public{round}"), format!("folder{round}"));
        let list = format!("existing:public,{public}:download");
        let buckets = InitialBucket::parse_list(&list).flatten();
        let buckets = Vec::from_iter(buckets.chain(InitialBucket::of_folder(&folder)));
        let (removed, failing) = (Removed::default(), cluster.any_node());

        let creators = if cluster.below(2) == 0 { vec![failing] } else { cluster.healthy_nodes() };
        creators.iter().for_each(|node| start(cluster, *node, &buckets, &removed));
        cluster.world.sleep(cluster.world.delay(Duration::ZERO..FAULT_DELAY_MAX)).await;
        match cluster.below(2) {
            0 => cluster.kill(failing),
            _ => cluster.fail(failing),
        }
        for node in creators.into_iter().filter(|node| cluster.running_nodes().contains(node)) {
            let answer = get(cluster, node, &format!("/{public}?policy")).await;
            assert!(matches!(answer.0, 200 | 503), "node {node}: {answer:?}");
        }
        let answer = get(cluster, cluster.any_node(), &format!("/{public}?policy")).await;
        assert!(!answer.1.contains("NoSuchBucketPolicy"), "{public} exists without its policy");
        if !removed.borrow().is_empty() {
            let answer = get(cluster, cluster.any_node(), &format!("/{folder}")).await;
            assert_eq!(answer.0, 200, "a folder was removed before its bucket was durable");
        }

        cluster.recover().await;
        start(cluster, failing, &buckets, &removed);
        let answer = get(cluster, failing, &format!("/{public}?policy")).await;
        assert!(answer.1.contains(&format!(":::{public}/*")), "{answer:?}");
        assert!(removed.borrow().contains(&folder));
        cluster.put(&format!("/{folder}/key"), b"value").await;
        let answer = get(cluster, cluster.any_node(), "/existing?policy").await;
        assert!(answer.1.contains("NoSuchBucketPolicy"), "{answer:?}");
    }
}

/// Does what a node does at its start. The work ends if the node is killed.
fn start(cluster: &Cluster, node: usize, buckets: &[InitialBucket], removed: &Removed) {
    let (server, buckets) = (cluster.server(node), InitialBuckets::new(buckets.to_vec()));
    server.expect_buckets(buckets.clone());
    let (runtime, removed) = (server.store().runtime().clone(), Rc::clone(removed));
    runtime.spawn(async move {
        let remove = async |name: &str| removed.borrow_mut().push(name.to_owned());
        server.create_buckets(&buckets, remove).await;
    });
}

async fn get(cluster: &Cluster, node: usize, target: &str) -> (u16, String) {
    let response = cluster.send(node, ("GET", target, &[], b"")).await.expect("the node runs");
    (response.status, response.text().to_string())
}
