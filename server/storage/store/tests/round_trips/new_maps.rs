//! Writers of one key learn their outcome although new maps interrupt them, on a machine so busy that
//! other writers overtake them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use basalt_engine::request::Reply;
use basalt_engine::seam::{Clock, Random};
use basalt_engine::sim::{check_seeds, scaled};
use basalt_engine::units::SetIndex;
use basalt_sets::api::Condition;
use basalt_store::{Error, Store};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use crate::set::{BUCKET, Set, on_set_of, put, try_put};

static KEY: Bytes = Bytes::from_static(b"key");
const WRITERS: usize = 6;
const WRITES_EACH: usize = 8;
/// One size is stored with the record, and the other as shards.
const SIZES: [u64; 2] = [100, 20_000];
const STALL_MAX: Duration = Duration::from_millis(200);

/// Most messages take up to 2 ms, and one in `stalls_one_in` far longer. The first drives are `offline`.
fn delay_messages(set: &Set, stalls_one_in: u64, offline: u8) {
    let runtime = set.runtime.clone();
    let delay = async move || {
        let is_stalled = runtime.random_u64().is_multiple_of(stalls_one_in);
        let longest = if is_stalled { STALL_MAX } else { Duration::from_millis(2) };
        runtime.sleep(runtime.delay(Duration::ZERO..longest)).await;
    };
    set.inject(async move |index, drive, request| {
        delay().await;
        if index.0 < offline {
            return Reply::Failed(basalt_engine::Error::Unavailable { reason: "it is offline" });
        }
        let reply = drive.handle(request).await;
        delay().await;
        reply
    });
}

/// `replaced` has the ETags that conditional writes have replaced.
async fn write(set: &Set, store: &Store, replaced: &RefCell<BTreeSet<String>>) {
    let body = set.random_body(SIZES[set.runtime.random_u64() as usize % SIZES.len()]);
    if set.runtime.random_u64().is_multiple_of(3) {
        return put(store, "key", &body).await;
    }
    let etag = store.objects().head(BUCKET, &KEY, None).await.expect("found").etag.to_string();
    match try_put(store, "key", body, Condition::Matches(etag.clone())).await {
        Ok(()) => assert!(replaced.borrow_mut().insert(etag), "one version was replaced twice"),
        refused => assert_eq!(refused, Err(Error::PreconditionFailed)),
    }
}

#[test]
fn racing_writes_learn_their_outcome_while_maps_change() {
    check_seeds("racing_writes_learn_their_outcome_while_maps_change", scaled(40), |seed| {
        on_set_of([4, 16][seed as usize % 2], seed, async move |set, store| {
            put(&store, "key", &set.random_body(1)).await;
            delay_messages(&set, 8 << (seed / 2 % 3), u8::from(seed % 3 > 0));
            let (replaced, has_ended) = (RefCell::default(), Cell::new(false));
            let writer = async |_| {
                for _ in 0..WRITES_EACH {
                    // A core that has not seen the key contended races, and takes no turn.
                    write(&set, &set.store(), &replaced).await;
                }
            };
            let writing = async {
                join_all((0..WRITERS).map(writer)).await;
                has_ended.set(true);
            };
            let renewing = async {
                while !has_ended.get() {
                    set.runtime.sleep(set.runtime.delay(Duration::ZERO..2 * STALL_MAX)).await;
                    let membership = store.for_records().membership();
                    membership.renew_map(SetIndex(0)).await.expect("all drives answer");
                }
            };
            join(writing, renewing).await;
        });
    });
}
