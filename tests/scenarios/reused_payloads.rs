//! Scenarios of writes that reuse durable payloads while a set lacks as many drives as its parity.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Request;
use basalt_engine::sim::Latency;
use basalt_engine::units::{DriveIndex, Keyspace};
use basalt_store::{CompletionClaims, Condition, NewUpload, PartName};
use basalt_world::mailbox::{SimHost, Tamper};
use basalt_world::scripted::{BUCKET, ScriptedCluster, Setting, Whole, body, tell};
use bytes::Bytes;

const MINUTE: Duration = Duration::from_secs(60);
/// Too large to be stored as copies.
const PART_BYTES: usize = 300_000;

/// Notes whether a drive was asked to free the superseded records of an object.
#[derive(Default)]
struct Trimmed(Cell<bool>);

impl Tamper for Trimmed {
    fn request(&self, _: &SimHost, _: DriveIndex, request: Request) -> Request {
        if matches!(&request, Request::Trim { key, .. } if key.space() == Keyspace::Objects) {
            self.0.set(true);
        }
        request
    }
}

#[test]
fn completion_and_tagging_succeed_without_a_spare_shard_and_do_not_trim() {
    for (drives, parity) in [(3, 1), (16, 4)] {
        let trimmed = Rc::new(Trimmed::default());
        // A part that is written beside a slow drive has fewer data shards.
        let latency = Latency { slow_ppm: 0, ..Latency::default() };
        let setting = Setting {
            drives,
            parity,
            latency,
            tamper: Some(trimmed.clone()),
            ..Setting::default()
        };
        tell(1, setting, async move |story: &ScriptedCluster| {
            story.put("key", PART_BYTES / 2).await.expect("all drives are online");
            let (store, key) = (story.store(), Bytes::from_static(b"key"));
            let uploads = store.uploads();
            let id =
                uploads.create(BUCKET, &key, NewUpload::default()).await.expect("an upload begins");
            let mut source = Whole::new(body(1, PART_BYTES));
            let part = uploads.put_part(BUCKET, &key, &id, 1, PART_BYTES as u64, &mut source).await;
            let etag = part.expect("all drives are online").etag.to_string();
            let parts = [PartName { number: 1, etag, checksums: Vec::new() }];
            story.pass(MINUTE).await;

            let offline = &story.machine.places[0][..usize::from(parity)];
            offline.iter().for_each(|place| place.unplug());
            story.pass(MINUTE).await;
            trimmed.0.set(false);
            let claims = CompletionClaims::default();
            let completed =
                uploads.complete(BUCKET, &key, &id, &parts, Condition::None, &claims).await;
            completed.expect("the part is readable");
            let tags = vec![("name".to_owned(), "value".to_owned())];
            store
                .objects()
                .set_tags(BUCKET, &key, None, &tags)
                .await
                .expect("the object is readable");
            story.pass(MINUTE).await;
            assert_eq!(story.read("key", 1, PART_BYTES).await, Ok(()));
            assert!(!trimmed.0.get(), "the overwritten object was freed without a spare shard");

            offline.iter().for_each(|place| place.plug_in());
            story.restart().await;
            story.pass(5 * MINUTE).await;
            let others = story.machine.places[0].iter().rev().take(usize::from(parity));
            others.for_each(|place| place.unplug());
            story.pass(MINUTE).await;
            assert_eq!(story.read("key", 1, PART_BYTES).await, Ok(()));
        });
    }
}

#[test]
fn tagging_a_small_object_stores_its_copies_on_online_drives() {
    for offline in 0..3 {
        tell(1, Setting { drives: 3, parity: 1, ..Setting::default() }, async move |story| {
            let (places, key) = (&story.machine.places[0], Bytes::from_static(b"key"));
            story.put("key", 100).await.expect("all drives are online");
            story.pass(MINUTE).await;
            places[offline].unplug();
            story.pass(MINUTE).await;
            let tags = vec![("name".to_owned(), "value".to_owned())];
            assert_eq!(story.store().objects().set_tags(BUCKET, &key, None, &tags).await, Ok(None));

            // The offline drive returns too late to be healed before another one fails.
            places[(offline + 1) % 3].unplug();
            places[offline].plug_in();
            story.restart().await;
            story.pass(MINUTE).await;
            assert_eq!(story.read("key", 1, 100).await, Ok(()));
        });
    }
}
