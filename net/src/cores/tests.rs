//! Core 0 sends requests to a drive of core 1.

use std::sync::{Arc, Mutex};

use basalt_engine::runtime::{Options, outbox, start};
use basalt_engine::units::{Incarnation, Key, Keyspace};
use futures_channel::oneshot;

use super::*;

const SET: SetIndex = SetIndex(0);

/// Runs `test` on core 0. Core 1 reads its queue of `capacity` envelopes only after `send` has
/// returned. Its drive replies to a digest request at once, and to any other later.
fn on_two_cores<T: 'static>(
    capacity: usize,
    send: fn(&CoreMailbox) -> T,
    test: impl AsyncFn(&CoreMailbox, T) + Copy + Send + Sync + 'static,
) {
    let (outbox, receivers) = outbox(2, capacity);
    let receivers = Arc::new(Mutex::new(Vec::from_iter(receivers.into_iter().map(Some))));
    let ((has_sent, sent), (has_ended, ended)) =
        (oneshot::channel::<()>(), oneshot::channel::<()>());
    let (signals, waits) =
        (Arc::new(Mutex::new(Some((has_sent, has_ended)))), (sent.shared(), ended.shared()));
    let running = start(&Options::new(2, 1 << 20), move |runtime| {
        let receiver = receivers.lock().expect("no panic")[usize::from(runtime.core().0)].take();
        let (outbox, signals, (sent, ended)) = (outbox.clone(), signals.clone(), waits.clone());
        async move {
            let serve: Serve = Rc::new(|_, drive, request, to| match request {
                Request::Digest { .. } => {
                    to.send(drive, Reply::Done);
                    None
                }
                _ => Some(Box::pin(async { Reply::Done })),
            });
            let forward: Forward = Rc::new(|_, _, _, _| panic!("there is no other node"));
            let owners = vec![vec![Owner::Core(CoreId(1))]];
            let mailbox = CoreMailbox::new(runtime.clone(), owners, outbox, serve, forward);
            let (receiver, receiving) = (receiver.expect("one for each core"), mailbox.clone());
            let attach = || receiver.attach(&runtime, move |envelope| receiving.receive(envelope));
            if runtime.core() == CoreId(0) {
                let (has_sent, _has_ended) =
                    signals.lock().expect("no panic").take().expect("once");
                attach();
                let replies = send(&mailbox);
                drop(has_sent);
                test(&mailbox, replies).await;
            } else {
                let _ = sent.await;
                attach();
                let _ = ended.await;
            }
        }
    });
    running.expect("the cores start").join().expect("the test passes");
}

fn digest() -> Vec<(DriveIndex, Request)> {
    let key = Key::new(Keyspace::Objects, Incarnation(1), b"key");
    vec![(DriveIndex(0), Request::Digest { key, payload: false })]
}

/// How many of the batches succeeded. Each must get exactly one reply.
async fn successes(batches: impl IntoIterator<Item = Replies>) -> usize {
    let mut count = 0;
    for mut replies in batches {
        count += usize::from(matches!(replies.next().await.expect("a reply"), (_, Reply::Done)));
        assert!(replies.next().await.is_none());
    }
    count
}

#[test]
fn the_requests_of_one_turn_share_envelopes() {
    let send = |mailbox: &CoreMailbox| [(); 40].map(|()| mailbox.send(SET, digest()));
    on_two_cores(64, send, async |_, batches| {
        assert_eq!(successes(batches).await, 40);
        assert_eq!(messages_received(), 2);
    });
}

#[test]
fn notifications_get_no_replies() {
    let send = |mailbox: &CoreMailbox| (0..100).for_each(|_| mailbox.notify(SET, digest()));
    on_two_cores(64, send, async |mailbox, ()| {
        assert_eq!(successes([mailbox.send(SET, digest())]).await, 1);
        assert_eq!((mailbox.asked(), messages_received()), (101, 1));
    });
}

#[test]
fn other_requests_are_posted_at_once_and_fail_on_a_full_queue() {
    let send = |mailbox: &CoreMailbox| {
        [(); 5].map(|()| mailbox.send(SET, vec![(DriveIndex(0), Request::Status)]))
    };
    on_two_cores(2, send, async |_, batches| assert_eq!(successes(batches).await, 2));
}
