//! Many clients write one key through all nodes. None may fail, and together they must reach half
//! of the rate of a single writer, in virtual time.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::sim::Prng;
use basalt_store::{Condition, Deletion, Error, Result, Store, VersionName};
use bytes::Bytes;
use futures_util::future::join_all;

use super::requests::{SHARED_KEY, delete, put, unique_body, upload};
use super::{SHAPES, run_on_shape};
use crate::Ran;
use crate::scripted::{BUCKET, ScriptedCluster, run_on};

/// A few dozen writes give no reliable rate, because the drives' rare slow replies dominate it.
const WRITES: u32 = 192;
const MIXED_WRITES: u32 = 128;

pub fn run(seed: u64) -> Ran {
    run_on_shape(seed, &SHAPES, None, async |cluster, mut prng| {
        let (writers, bytes) = (2 << prng.index(6), [1 << 10, 20_000][prng.index(2)]);
        let observer = cluster.shared.observer.clone();
        let overwrite = async move |store: Store, _, unique| {
            let written = put(&store, SHARED_KEY, unique_body(unique, bytes), Condition::None);
            observer.put((&store, BUCKET, &{ SHARED_KEY }), written).await.map(drop)
        };
        let alone = time_per_write(cluster, 1, WRITES, overwrite.clone()).await;
        let together = time_per_write(cluster, writers, WRITES, overwrite.clone()).await;
        assert!(
            together <= 2 * alone,
            "{writers} writers of {bytes} bytes take {together:?} per write, and one takes {alone:?}"
        );

        let (replaced, observer) = (Rc::default(), cluster.shared.observer.clone());
        let first_kind = prng.below(6) as u32;
        let mixed = async move |store: Store, writer: u32, unique: u64| {
            let (key, body) = (SHARED_KEY, unique_body(unique, bytes));
            let outcome = match (first_kind + writer) % 6 {
                0 => return upload(&store, &observer, &key, &body, bytes / 2).await,
                1 | 5 => return overwrite(store, writer, unique).await,
                2 => tag(&store, unique).await,
                3 => compare_and_swap(&store, body, Rc::as_ref(&replaced)).await,
                _ => return delete(&store, key).await,
            };
            match outcome {
                Err(Error::PreconditionFailed | Error::NoSuchKey | Error::Deleted { .. }) => Ok(()),
                outcome => outcome,
            }
        };
        time_per_write(cluster, writers, MIXED_WRITES, mixed).await;

        let (kind, observer) = (prng.index(3), cluster.shared.observer.clone());
        let body = unique_body(0, bytes);
        put(&cluster.store(), SHARED_KEY, body, Condition::None).await.expect("no other writes");
        let alike = async move |store: Store, _, unique: u64| {
            let (key, body) = (SHARED_KEY, unique_body(unique, bytes));
            match kind {
                0 => upload(&store, &observer, &key, &body, bytes).await,
                1 => tag(&store, unique).await,
                _ => put_and_delete_version(&store, body).await,
            }
        };
        time_per_write(cluster, writers, MIXED_WRITES, alike).await;
        Ran { operations: (2 * (WRITES + MIXED_WRITES)).into(), ..cluster.ran(0) }
    })
}

async fn tag(store: &Store, unique: u64) -> Result<()> {
    let tags = vec![("tag".into(), unique.to_string())];
    store.objects().set_tags(BUCKET, &{ SHARED_KEY }, None, &tags).await.map(drop)
}

async fn put_and_delete_version(store: &Store, body: Bytes) -> Result<()> {
    let name = put(store, SHARED_KEY, body, Condition::None).await?.name;
    let (version, condition) = (name.or(Some(VersionName::Null)), Condition::None);
    let deletion = Deletion { key: SHARED_KEY, version, condition, may_bypass_governance: false };
    store.objects().delete(BUCKET, &deletion).await.map(drop)
}

async fn compare_and_swap(
    store: &Store,
    body: Bytes,
    replaced: &RefCell<BTreeSet<String>>,
) -> Result<()> {
    let etag = store.objects().head(BUCKET, &{ SHARED_KEY }, None).await?.etag.to_string();
    put(store, SHARED_KEY, body, Condition::Matches(etag.clone())).await?;
    assert!(replaced.borrow_mut().insert(etag), "two conditional writes replaced one version");
    Ok(())
}

/// Shares `writes` among `writers`, which are spread over all cores.
async fn time_per_write(
    cluster: &ScriptedCluster,
    writers: u32,
    writes: u32,
    write: impl AsyncFn(Store, u32, u64) -> Result<()> + Clone + 'static,
) -> Duration {
    let (world, nodes, began) = (&cluster.world, cluster.shared.serving(), cluster.world.now());
    let run = async |writer: u32| {
        let node = &nodes[writer as usize % nodes.len()];
        let core = writer as usize / nodes.len() % node.cores.len();
        for _ in 0..writes / writers {
            let (write, store) = (write.clone(), node.stores[core].clone());
            let unique = world.draw(Prng::next_u64);
            let writing = async move { write(store, writer, unique).await };
            let outcome = run_on(world, &node.cores[core], writing).await;
            assert_eq!(outcome, Some(Ok(())), "writer {writer} of {writers} at {:?}", world.now());
        }
    };
    join_all((0..writers).map(run)).await;
    world.now().since(began) / writes
}
