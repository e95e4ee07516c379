//! Scenarios of nodes that pause, stop and restart while the body of a write arrives. One node of four is offline at a time,
//! and the client never retries.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::{Reply, Request};
use basalt_engine::units::DriveIndex;
use basalt_sets::error::SourceError;
use basalt_store::{
    Body, BodyDigests, Checksum, CompletionClaims, Condition, NewUpload, ObjectInfo, PartName, Put,
    Source, Span, StorageClass,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::processes;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, Whole, tell};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::join;

const SECOND: Duration = Duration::from_secs(1);
const MIB: usize = 1 << 20;
static KEY: Bytes = Bytes::from_static(b"key");

fn four_nodes(frames: bool) -> Setting {
    Setting { nodes: 4, frames, segments: 1000, ..Setting::default() }
}

fn content(mib: usize) -> Bytes {
    (0..mib * MIB).map(|at| (at ^ at >> 8 ^ at >> 17) as u8).collect()
}

fn put_of(bytes: &Bytes) -> Put {
    let (bucket, key, class) = (BUCKET.to_owned(), KEY.clone(), StorageClass::Standard);
    let (size, condition) = (bytes.len() as u64, Condition::None);
    Put { bucket, key, size, class, metadata: Vec::new(), tags: Vec::new(), condition }
}

/// A body that arrives a MiB at a time. `before` is called with the number of each.
struct Interrupted<F> {
    left: Bytes,
    sent: usize,
    before: F,
}

impl<F: AsyncFn(usize)> Source for Interrupted<F> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        if self.left.is_empty() {
            return Ok(None);
        }
        (self.before)(self.sent).await;
        self.sent += 1;
        Ok(Some(self.left.split_to(MIB)))
    }

    fn finish(&mut self, _sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        Ok(Vec::new())
    }
}

async fn put(story: &ScriptedCluster, mib: usize, before: impl AsyncFn(usize)) {
    story.pass(10 * SECOND).await;
    let bytes = content(mib);
    let mut body = Interrupted { left: bytes.clone(), sent: 0, before };
    let written = story.store().objects().put(put_of(&bytes), &mut body).await;
    assert_eq!(written.map(|written| written.etag.md5), Ok(BodyDigests::of(&bytes).md5));
    assert_stored(story, &bytes).await;
}

async fn assert_stored(story: &ScriptedCluster, bytes: &Bytes) {
    let whole = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
    let found = story.store().objects().get(BUCKET, &KEY, None, whole).await.expect("it is there");
    let (mut body, mut read) = (found.1.expect("it has a body"), Vec::new());
    while let Some(piece) = body.next().await.expect("it is readable") {
        read.extend_from_slice(&piece);
    }
    assert!(read == *bytes, "the object has other bytes than were sent");
}

fn stop(story: &ScriptedCluster, node: usize) {
    processes::kill(&story.machine, &story.shared, node, false);
}

async fn start(story: &ScriptedCluster, node: usize) {
    processes::launch(&story.machine, &story.shared, &story.world, node);
    processes::all_serve(&story.shared, &story.world, 60 * SECOND).await;
}

async fn restart(story: &ScriptedCluster, node: usize) {
    stop(story, node);
    story.pass(SECOND).await;
    start(story, node).await;
}

#[test]
#[ignore = "slow"]
fn a_put_survives_a_pause_of_one_node_and_the_stop_of_another() {
    for frames in [false, true] {
        tell(1, four_nodes(frames), async |story: &ScriptedCluster| {
            put(story, 18, async |mib| match mib {
                2 => processes::pause(&story.machine, &story.world, 1, 2 * SECOND),
                14 => {
                    story.pass(7 * SECOND).await;
                    stop(story, 2);
                }
                _ => {}
            })
            .await;
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_put_survives_a_restart_and_the_stop_of_the_next_node_at_once() {
    for frames in [false, true] {
        tell(2, four_nodes(frames), async |story: &ScriptedCluster| {
            put(story, 8, async |mib| {
                if mib == 5 {
                    restart(story, 1).await;
                    stop(story, 2);
                }
            })
            .await;
        });
    }
}

/// Each restart costs a shard, so only one of the first four is left in the end.
#[test]
#[ignore = "slow"]
fn a_put_survives_restarts_of_all_other_nodes() {
    for (frames, drives, at) in [(false, 4, [3, 5, 7]), (true, 4, [5, 5, 5]), (true, 8, [7, 7, 7])]
    {
        tell(3, Setting { drives, ..four_nodes(frames) }, async move |story: &ScriptedCluster| {
            put(story, 9, async |mib| {
                for node in (1..4).filter(|node| at[node - 1] == mib) {
                    restart(story, node).await;
                    story.pass(4 * SECOND).await;
                }
            })
            .await;
        });
    }
}

/// Six data shards are left of eight, and an acknowledgement needs one more than the data shards.
#[test]
#[ignore = "slow"]
fn a_put_survives_the_stop_of_a_node_that_has_as_many_drives_as_there_is_parity() {
    tell(4, Setting { drives: 8, ..four_nodes(true) }, async |story: &ScriptedCluster| {
        put(story, 9, async |mib| {
            if mib == 7 {
                stop(story, 1);
            }
        })
        .await;
    });
}

/// With 6+2 the restart of one node leaves no shard to spare, and the next node is stopped as soon
/// as the first serves.
#[test]
#[ignore = "slow"]
fn a_graceful_stop_waits_for_the_shards_that_are_being_written() {
    tell(6, Setting { drives: 8, ..four_nodes(true) }, async |story: &ScriptedCluster| {
        let (is_back, next_may_stop) = oneshot::channel();
        let is_back = Cell::new(Some(is_back));
        let writing = put(story, 14, async |mib| match mib {
            7 => {
                restart(story, 1).await;
                is_back.take().expect("it is sent once").send(()).expect("it is awaited");
            }
            8.. => story.pass(SECOND / 5).await,
            _ => {}
        });
        let stopping = async {
            next_may_stop.await.expect("the first node restarts");
            processes::stop(&story.machine, &story.shared, 2).await;
            story.pass(SECOND).await;
            start(story, 2).await;
        };
        join(writing, stopping).await;
    });
}

/// Drive 1 misses the second run of one payload, and drive 2 is offline from the third. As in the previous release, no
/// drive reads a shard before it is sealed.
#[derive(Default)]
struct TwoDropOut {
    has_missed: Cell<bool>,
    is_offline: Cell<bool>,
    has_sealed: Cell<bool>,
}

impl Tamper for TwoDropOut {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match (&request, drive.0) {
            (Request::StageWrite { run: 1, .. }, 1) if !self.has_missed.replace(true) => {
                return Request::Status;
            }
            (Request::StageWrite { run: 2, .. }, 2) => self.is_offline.set(true),
            (Request::StageSeal { .. }, _) => self.has_sealed.set(true),
            (Request::ReadRun { .. }, _) if !self.has_sealed.get() => return Request::Status,
            _ => {}
        }
        request
    }

    fn reply(&self, _: &SimHost, drive: DriveIndex, reply: Reply) -> Reply {
        match self.is_offline.get() && drive.0 == 2 {
            true => Reply::Failed(basalt_engine::Error::Unavailable { reason: "its node stopped" }),
            false => reply,
        }
    }
}

fn while_two_drop_out(write: impl AsyncFnOnce(&ScriptedCluster, &Bytes) + Copy + 'static) {
    // With some seeds, a third drive is backed off when the write starts. With others, drive 1 or
    // 2 is too slow to take part, and cannot drop out.
    let have_dropped_out = |&seed: &u64| {
        let tamper = Rc::new(TwoDropOut::default());
        let setting = Setting { tamper: Some(tamper.clone()), ..four_nodes(false) };
        tell(seed, setting, async move |story: &ScriptedCluster| {
            let bytes = content(9);
            write(story, &bytes).await;
            assert_stored(story, &bytes).await;
        });
        tamper.has_missed.get() && tamper.is_offline.get()
    };
    assert_eq!((0..16).filter(have_dropped_out).take(12).count(), 12);
}

#[test]
#[ignore = "slow"]
fn a_part_survives_two_drives_that_drop_out_in_turn() {
    while_two_drop_out(async |story: &ScriptedCluster, bytes: &Bytes| {
        let store = story.store();
        let id =
            store.uploads().create(BUCKET, &KEY, NewUpload::default()).await.expect("it begins");
        let mut body = Whole::new(bytes.clone());
        let part =
            store.uploads().put_part(BUCKET, &KEY, &id, 1, bytes.len() as u64, &mut body).await;
        let etag = part.expect("the part is stored").etag.to_string();
        let parts = [PartName { number: 1, etag, checksums: Vec::new() }];
        let claims = CompletionClaims::default();
        let uploads = store.uploads();
        let completed = uploads.complete(BUCKET, &KEY, &id, &parts, Condition::None, &claims);
        assert_eq!(completed.await.err(), None);
    });
}

#[test]
#[ignore = "slow"]
fn a_body_of_unknown_length_survives_two_drives_that_drop_out_in_turn() {
    while_two_drop_out(async |story: &ScriptedCluster, bytes: &Bytes| {
        let (store, mut body) = (story.store(), Whole::new(bytes.clone()));
        let written =
            store.uploads().put_streaming(put_of(bytes), Default::default(), &mut body).await;
        assert_eq!(written.err(), None);
    });
}

/// The stopped node has two drives, which is more than the parity and not in every read quorum.
#[test]
#[ignore = "slow"]
fn a_put_right_after_a_node_has_stopped_is_coded_for_the_remaining_drives() {
    for seed in 0..12 {
        let setting = Setting { nodes: 14, drives: 16, parity: 1, ..Setting::default() };
        tell(seed, setting, async |story: &ScriptedCluster| {
            story.pass(Duration::from_secs(5)).await;
            story.put("before", 100).await.expect("all nodes are online");
            processes::kill(&story.machine, &story.shared, 1, false);
            story.pass(Duration::from_millis(20)).await;
            story.put("after", 100_000).await.expect("14 drives are online");
        });
    }
}
