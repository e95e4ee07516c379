//! A bucket policy is removed on two of four nodes. The deployment's owner fails before the other two
//! return, so another node has to finish the revocation.

use std::time::Duration;

use basalt_engine::level::FeatureLevel;
use basalt_engine::sim::Prng;
use basalt_store::BucketSetting;
use basalt_store::Error;

use super::node_failure::{self, DETECTION};
use super::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use super::{Ran, processes};

const NODES: usize = 4;
const OWNER: usize = 0;
const WORK_MAX: Duration = Duration::from_secs(60);

pub fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed);
    let (sets, frames, first_level) = (1 + prng.index(2), prng.coin(), FeatureLevel::NEWEST);
    let setting = Setting { nodes: NODES, sets, frames, first_level, ..Setting::default() };
    let witness = 1 + prng.index(NODES - 1);
    tell(seed, setting, async move |cluster| {
        let ScriptedCluster { machine, shared, world } = cluster;
        let store = shared.serving()[witness].stores[0].clone();
        let (buckets, records) = (store.buckets(), store.values().records());
        buckets.set_setting(BUCKET, "policy", Some("public".into())).await.expect("no fault yet");
        cluster.pass(DETECTION).await;

        let offline = || (0..NODES).filter(|node| ![OWNER, witness].contains(node));
        offline().for_each(|node| processes::kill(machine, shared, node, false));
        assert_eq!(buckets.remove_policy(BUCKET).await, Err(Error::RevocationPending));
        assert_eq!(records.has_restrictions().await, Ok(true));
        node_failure::fail(machine, shared, world, OWNER);
        offline().for_each(|node| processes::launch(machine, shared, world, node));

        let is_finished = async || records.has_restrictions().await == Ok(false);
        cluster.await_work("the revocation", WORK_MAX, is_finished).await;
        assert_eq!(buckets.cached_setting(BUCKET, BucketSetting::Policy).await, Ok(None));
        cluster.recover().await;
        cluster.pass(DETECTION).await;
        for node in shared.serving() {
            let policy =
                node.stores[0].buckets().cached_setting(BUCKET, BucketSetting::Policy).await;
            assert_eq!(policy, Ok(None), "on node {}", node.number);
        }
        cluster.ran(1)
    })
}
