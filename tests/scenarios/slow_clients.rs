//! Slow clients on a core whose memory budget holds a single window.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::SPOOL_KEY_NAME;
use basalt_engine::request::Request;
use basalt_engine::units::DriveIndex;
use basalt_sets::error::SourceError;
use basalt_store::{
    Body, BodyDigests, Checksum, Condition, ObjectBody, ObjectInfo, Put, Source, Span, StorageClass,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, tell};
use bytes::Bytes;
use futures_util::future::{join, join_all};

const SECOND: Duration = Duration::from_secs(1);

/// Sends 50 kB per second.
struct Slow<'a>(&'a ScriptedCluster, Bytes);

impl Source for Slow<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        self.0.pass(SECOND).await;
        Ok(Some(self.1.split_to(self.1.len().min(50_000))).filter(|piece| !piece.is_empty()))
    }

    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

async fn open(cluster: &ScriptedCluster, key: impl Into<Bytes>) -> ObjectBody {
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    cluster.store().objects().get(BUCKET, &key.into(), None, whole).await.unwrap().1.unwrap()
}

async fn rest_of(mut body: ObjectBody) -> Vec<u8> {
    let mut read = Vec::new();
    while let Some(piece) = body.next().await.unwrap() {
        read.extend_from_slice(&piece);
    }
    read
}

/// A body of odd size does not announce its length.
async fn upload(cluster: &ScriptedCluster, size: u64) {
    let bytes: Bytes = (0..size).map(|at| (at ^ at >> 8 ^ at >> 17) as u8).collect();
    let (bucket, key, class) = (BUCKET.to_owned(), size.to_string().into(), StorageClass::Standard);
    let put = Put {
        bucket,
        key,
        size,
        class,
        metadata: vec![],
        tags: vec![],
        condition: Condition::None,
    };
    let (store, body) = (cluster.store(), &mut Slow(cluster, bytes.clone()));
    let written = match size.is_multiple_of(2) {
        true => store.objects().put(put, body).await,
        false => store.uploads().put_streaming(put, Default::default(), body).await,
    };
    assert_eq!(written.map(|it| it.etag.md5), Ok(BodyDigests::of(&bytes).md5), "{size} bytes");
    assert!(rest_of(open(cluster, size.to_string()).await).await == bytes, "{size} bytes");
}

#[test]
#[ignore = "slow"]
fn slow_uploads_and_fast_ones_succeed_together_while_a_node_restarts() {
    tell(1, Setting { nodes: 4, ..Setting::default() }, async |cluster| {
        let sizes = [120_000, 1_500_000, 1_500_001, 1_600_001, 2 << 20, 2_500_000, 4_300_000];
        let fast = async {
            for round in 0..12 {
                cluster.pass(5 * SECOND).await;
                match round {
                    3 => processes::kill(&cluster.machine, &cluster.shared, 2, true),
                    4 => processes::launch(&cluster.machine, &cluster.shared, &cluster.world, 2),
                    _ => cluster.put("fast", 300_000).await.unwrap(),
                }
            }
        };
        join(join_all(sizes.map(|size| upload(cluster, size))), fast).await;
    });
}

/// Keeps slow uploads off the drives of the first node.
struct NoLocalSpool;

impl Tamper for NoLocalSpool {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match &request {
            Request::StageOpen { key, .. }
                if key.name() == SPOOL_KEY_NAME && drive.0.is_multiple_of(4) =>
            {
                Request::Status
            }
            _ => request,
        }
    }
}

#[test]
#[ignore = "slow"]
fn uploads_that_are_spooled_on_other_nodes_survive_the_loss_of_one() {
    let tamper: Option<Rc<dyn Tamper>> = Some(Rc::new(NoLocalSpool));
    tell(
        1,
        Setting { nodes: 4, drives: 8, parity: 3, tamper, ..Setting::default() },
        async |cluster| {
            let loss = async {
                cluster.pass(6 * SECOND).await;
                processes::kill(&cluster.machine, &cluster.shared, 2, false);
            };
            join(join_all((0..60).map(|number| upload(cluster, 400_000 + 2 * number))), loss).await;
        },
    );
}

#[test]
#[ignore = "slow"]
fn a_crowd_of_uploads_that_begin_with_a_burst_is_served() {
    tell(1, Setting { segments: 1000, ..Setting::default() }, async |cluster| {
        join_all((0..240).map(|number| upload(cluster, 300_000 + 2 * number))).await;
    });
}

#[test]
#[ignore = "slow"]
fn a_suspended_download_holds_no_memory_and_outlasts_an_overwrite() {
    for is_overwritten_first in [false, true] {
        tell(1, Setting::default(), async move |cluster| {
            cluster.put("key", 1_500_000).await.unwrap();
            let expected = rest_of(open(cluster, "key").await).await;
            let mut body = open(cluster, "key").await;
            let first = body.next().await.unwrap().unwrap();
            if !is_overwritten_first {
                assert!(body.release().await);
                cluster.read("key", 1, 1_500_000).await.expect("the budget is free");
            }
            cluster.put("key", 1).await.unwrap();
            cluster.pass(15 * SECOND).await;
            assert_eq!(
                body.release().await,
                !is_overwritten_first,
                "memory may have the last copy"
            );
            assert!([&first[..], &rest_of(body).await].concat() == expected);
        });
    }
}
