//! The workers, with the test's thread in the place of a core.

use super::*;
use crate::runtime::tests::HANG_TIMEOUT;

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let has_held = (0..HANG_TIMEOUT.as_micros() / 100).any(|_| {
        thread::sleep(Duration::from_micros(100));
        holds()
    });
    assert!(has_held, "timed out waiting until {what}");
}

#[test]
fn every_call_gets_one_result_and_the_last_thread_closes_the_file() {
    let (workers, first) = make(tempfile::tempfile().unwrap(), Arc::new(Doorbell::new().unwrap()));
    let file = Arc::downgrade(&first.file);
    thread::Builder::new().spawn(move || first.serve()).unwrap();

    for batch in [1, 2, 3, 40, AT_ONCE_MAX as u32].into_iter().cycle().take(500) {
        let call = Call::Allocate { offset: 0, length: 0, mode: 0 };
        // SAFETY: the call points to no memory.
        let wakers =
            Vec::from_iter((0..batch).flat_map(|id| unsafe { workers.hand_over(id, call) }));
        wakers.into_iter().for_each(Waker::wake);
        wait_until("all calls have ended", || workers.shared.answers.len() == batch as usize);
        let mut answers = Vec::from_iter(std::iter::from_fn(|| workers.answer()));
        answers.sort_unstable();
        assert_eq!(answers, Vec::from_iter((0..batch).map(|id| (id, -libc::EINVAL))));
        assert!((THREADS_MIN..=THREADS_MAX).contains(&workers.shared.queue().threads));
    }
    drop(workers);
    wait_until("the file is closed", || file.strong_count() == 0);
}

#[test]
fn calls_that_block_do_not_hold_up_the_next() {
    let (workers, first) = make(tempfile::tempfile().unwrap(), Arc::new(Doorbell::new().unwrap()));
    let call = Call::Sync { metadata: false };
    // SAFETY: the call points to no memory.
    (0..2).for_each(|id| drop(unsafe { workers.hand_over(id, call) }));
    // This thread takes the first call and never returns from it.
    assert_eq!(first.next_call().unwrap().0, 0);
    wait_until("the second call has ended", || !workers.shared.answers.is_empty());
    assert_eq!(workers.answer(), Some((1, 0)));
}

#[test]
fn a_flush_overtakes_transfers_and_gets_a_thread_while_they_block() {
    let read = Call::Read { offset: 0, into: std::ptr::null_mut(), length: 0 };
    let mut queue = Queue { threads: THREADS_MAX, idle: THREADS_MAX, ..Queue::default() };
    queue.transfers.extend((0..100).map(|id| (id, read)));
    queue.others.push_back((100, Call::Sync { metadata: false }));
    let taken = Vec::from_iter(std::iter::from_fn(|| (queue.ready() > 0).then(|| queue.take().0)));
    assert_eq!(taken, Vec::from_iter([100].into_iter().chain(0..TRANSFERS_MAX as u32)));

    queue.others.push_back((101, Call::Sync { metadata: false }));
    assert!(queue.ready() == 1 && queue.idle > 0);
}

#[test]
fn threads_are_surplus_only_if_the_drive_has_long_had_idle_ones() {
    let queue =
        |threads, idle, exhausted_at| Queue { threads, idle, exhausted_at, ..Queue::default() };
    let (long_ago, just_now) = (Moment::default(), timer::now().plus(HANG_TIMEOUT));
    assert!(queue(5, 2, long_ago).has_surplus());
    assert!(!queue(5, 2, just_now).has_surplus());
    assert!(!queue(5, 1, long_ago).has_surplus());
    assert!(!queue(THREADS_MIN, THREADS_MIN, long_ago).has_surplus());
}
