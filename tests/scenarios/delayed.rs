//! Scenarios of delays: a request that a move or the purge overtakes, and a drive that was left behind.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use basalt_engine::generation::has_expired;
use basalt_engine::request::{Member, Reply, Request};
use basalt_engine::units::{DriveIndex, Keyspace, PayloadId, SetIndex};
use basalt_jobs::Jobs;
use basalt_sets::error::SourceError;
use basalt_store::{
    BodyDigests, Checksum, Condition, Deletion, Error, NewUpload, Put, Source, StorageClass,
    Versioning, VersioningExclusions,
};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::node::Growth;
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, Whole, tell};
use bytes::Bytes;

const SECOND: Duration = Duration::from_secs(1);
const SET: SetIndex = SetIndex(0);

fn put_of(key: &Bytes, size: u64, condition: Condition) -> Put {
    let (bucket, key, class) = (BUCKET.to_owned(), key.clone(), StorageClass::Standard);
    Put { bucket, key, size, class, metadata: Vec::new(), tags: Vec::new(), condition }
}

/// Creates purgeable keys until the current generation has expired.
async fn outlast_generation(story: &ScriptedCluster) {
    let (store, key) = (story.store(), Bytes::from_static(b"passing"));
    let seen = store.sets().generation(SET);
    let id = store.uploads().create(BUCKET, &key, NewUpload::default()).await.expect("it begins");
    store.uploads().abort(BUCKET, &key, &id).await.expect("it is aborted");
    story.pass(10 * SECOND).await;
    assert!(has_expired(seen, store.sets().generation(SET)));
}

/// Makes the listed drives give no valid reply to reads of object keys, so that readers retry.
#[derive(Default)]
struct Deaf {
    drives: RefCell<Vec<Member>>,
    were_asked: Cell<bool>,
}

impl Tamper for Deaf {
    fn request(&self, host: &SimHost, _: DriveIndex, request: Request) -> Request {
        let id = host.drive().map(|drive| drive.id());
        let is_deaf = self.drives.borrow().iter().any(|member| Some(member.drive) == id);
        match &request {
            Request::Digest { key, .. } if is_deaf && key.space() == Keyspace::Objects => {
                self.were_asked.set(true);
                Request::Status
            }
            _ => request,
        }
    }
}

/// A request finds its key absent at the destination, and reads the source only after the
/// forwarding record there is gone.
fn overtaken_by_a_move(writes: bool) -> Option<Error> {
    let deaf = Rc::new(Deaf::default());
    let growth = Growth { sets: 1, after: 3600 * SECOND };
    let setting = Setting { growth, tamper: Some(deaf.clone()), ..Setting::default() };
    tell(1, setting, async move |story: &ScriptedCluster| {
        let mut names = (0..16).map(|number| number.to_string());
        for name in names.clone() {
            story.put(&name, 100).await.expect("it is written");
        }
        story.pass(10 * SECOND).await;
        story.restart().await;
        story.pass(10 * SECOND).await;
        let (store, mover) = (story.store(), story.store().for_records());
        mover.rebalancer().begin_moves().await.expect("it begins");
        let opening = mover.registers().current_assignment().await.expect("it is read");
        mover.rebalancer().open_move(&opening, &opening.moves()[0]).await.expect("it opens");
        let open = mover.registers().current_assignment().await.expect("it is read");
        let name = names.find(|name| store.registers().place(BUCKET, name.as_bytes()).set != SET);
        let name = name.expect("one of them moves");

        deaf.drives.borrow_mut().extend(store.sets().map(SET).drives);
        let (key, mut body) = (Bytes::from(name.clone()), Whole::new(Bytes::new()));
        let mut request = Box::pin(async {
            match writes {
                true => {
                    store.objects().put(put_of(&key, 0, Condition::Absent), &mut body).await.err()
                }
                false => store.objects().get(BUCKET, &key, None, |_| None).await.err(),
            }
        });
        poll_fn(|context| match deaf.were_asked.get() {
            true => Poll::Ready(()),
            false => request.as_mut().poll(context).map(|_| panic!("the source was not asked")),
        })
        .await;
        story.pass(SECOND / 100).await;
        deaf.drives.take();
        mover.rebalancer().move_logs(&open.moves()[0], |_| ()).await.expect("they move");
        while mover
            .rebalancer()
            .rebalance_payloads(SET, |_| ())
            .await
            .expect("payload follows")
            .seals
            > 0
        {}

        let error = request.await;
        assert_eq!(story.read(&name, 1, 100).await, Ok(()));
        error
    })
}

#[test]
fn a_conditional_put_overtaken_by_a_move_does_not_see_the_key_as_absent() {
    assert_eq!(overtaken_by_a_move(true), Some(Error::PreconditionFailed));
}

#[test]
fn a_get_overtaken_by_a_move_does_not_see_the_key_as_deleted() {
    assert_eq!(overtaken_by_a_move(false), None);
}

#[test]
fn a_drive_that_is_full_of_outdated_shards_is_healed() {
    const BYTES: usize = 500_000;
    let setting = Setting { segments: 24, purge_pause: Some(SECOND), ..Setting::default() };
    tell(2, setting, async |story: &ScriptedCluster| {
        let mut count = 0;
        while story.put(&count.to_string(), BYTES).await.is_ok() {
            count += 1;
        }
        assert!(count > 20, "{count}");
        let delete = async |number: usize| {
            let key = Bytes::from(number.to_string());
            let deletion = Deletion {
                key,
                version: None,
                condition: Condition::None,
                may_bypass_governance: false,
            };
            story.store().objects().delete(BUCKET, &deletion).await.expect("it is deleted");
        };
        let kept = count * 3 / 4;
        for number in kept..=count {
            delete(number).await;
        }
        story.pass(10 * SECOND).await;
        let (place, member) =
            (&story.machine.places[0][1], story.store().sets().map(SET).drives[1]);
        place.unmount();
        story.pass(60 * SECOND).await;
        for number in 1..kept {
            story.put(&number.to_string(), BYTES).await.expect("it is overwritten");
            story.pass(SECOND).await;
        }
        outlast_generation(story).await;
        assert_ne!(story.store().sets().map(SET).drives[1], member);
        place.mount();
        story.pass(150 * SECOND).await;
        assert_eq!(story.store().sets().map(SET).drives[1], member);
        story.machine.places[0][2..].iter().for_each(|place| place.unplug());
        for number in [0, 1, kept - 1] {
            assert_eq!(story.read(&number.to_string(), 1, BYTES).await, Ok(()));
        }
    });
}

/// A body that arrives only after the current generation has expired.
struct Slow<'a>(&'a ScriptedCluster, Whole);

impl Source for Slow<'_> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        outlast_generation(self.0).await;
        self.1.next().await
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        self.1.finish(sums)
    }
}

#[test]
fn a_slow_upload_survives_generation_changes_that_its_core_has_missed() {
    let setting = Setting { cores: 2, purge_pause: Some(SECOND), ..Setting::default() };
    tell(3, setting, async |story: &ScriptedCluster| {
        story.pass(10 * SECOND).await;
        let (idle, key) = (story.shared.serving()[0].stores[1].clone(), Bytes::from_static(b"key"));
        let body = || Slow(story, Whole::new(vec![7; 20_000].into()));
        let put = async || {
            idle.objects().put(put_of(&key, 20_000, Condition::None), &mut body()).await.err()
        };
        assert_eq!(put().await, None);
        let id =
            idle.uploads().create(BUCKET, &key, NewUpload::default()).await.expect("it begins");
        assert_eq!(
            idle.uploads().put_part(BUCKET, &key, &id, 1, 20_000, &mut body()).await.err(),
            None
        );
        idle.buckets()
            .set_versioning(BUCKET, Versioning::Enabled, VersioningExclusions::default())
            .await
            .expect("it is set");
        assert_eq!(put().await, None);
    });
}

/// Makes drive `n` miss the staging of the `n`th payload.
#[derive(Default)]
struct LeftBehind {
    payloads: RefCell<Vec<PayloadId>>,
    /// Whether the last drive fails all requests from the first proposal of an object on.
    loses_drive: bool,
    is_proposed: Cell<bool>,
}

impl Tamper for LeftBehind {
    fn request(&self, _: &SimHost, drive: DriveIndex, request: Request) -> Request {
        match &request {
            Request::Accept { key, .. } | Request::Prepare { key, .. }
                if key.space() == Keyspace::Objects =>
            {
                self.is_proposed.set(true);
            }
            Request::StageOpen { payload, .. } | Request::StageWhole { payload, .. }
                if !self.is_proposed.get() =>
            {
                let mut payloads = self.payloads.borrow_mut();
                if !payloads.contains(payload) {
                    payloads.push(*payload);
                }
                if payloads.get(usize::from(drive.0)) == Some(payload) {
                    return Request::Status;
                }
            }
            _ => {}
        }
        request
    }

    fn reply(&self, _: &SimHost, drive: DriveIndex, reply: Reply) -> Reply {
        match self.loses_drive && self.is_proposed.get() && drive.0 == 3 {
            true => Reply::Failed(basalt_engine::Error::Unavailable { reason: "its node stopped" }),
            false => reply,
        }
    }
}

/// Each payload has three of its four shards, and only two online drives have all shards that the
/// record references.
#[test]
fn a_write_succeeds_if_one_drive_missed_its_staging_and_another_fails() {
    const BYTES: usize = 300_000;
    for (parts, loses_drive) in [(None, true), (Some(1), true), (Some(2), false)] {
        let tamper = Rc::new(LeftBehind { loses_drive, ..LeftBehind::default() });
        let setting = Setting { tamper: Some(tamper.clone()), ..Setting::default() };
        tell(1, setting, async move |story: &ScriptedCluster| {
            match parts {
                Some(parts) => story.upload("key", parts, BYTES).await,
                None => story.put("key", BYTES).await.expect("it is acknowledged"),
            }
            assert_eq!(story.read("key", parts.unwrap_or(1), BYTES).await, Ok(()));
        });
        assert_eq!(tamper.payloads.borrow().len() as u32, parts.unwrap_or(1));
    }
}
