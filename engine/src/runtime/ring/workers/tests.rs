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
    assert_eq!(first.next_call(first.shared.queue()).unwrap().0, 0);
    wait_until("the second call has ended", || !workers.shared.answers.is_empty());
    assert_eq!(workers.answer(), Some((1, 0)));
}
