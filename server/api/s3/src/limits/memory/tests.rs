//! Requests over HTTP against a node with the smallest memory budget.

use super::*;
use crate::testing::{TestRuntime, run};

const BUDGET: u64 = 16 << 20;

fn address(host: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, host])
}

#[test]
fn one_oversized_request_is_served_at_a_time_and_delays_no_other() {
    use futures_util::FutureExt;
    let (memory, clock) =
        (RequestMemory::new(BUDGET, &SharedMemory::unlimited()), TestRuntime::default().handle());
    let [first, second, third] = [1, 2, 3].map(|host| memory.account(address(host)));
    assert_eq!(run(first.reserve(BUDGET, &clock)), Ok(()));
    let mut waiting = std::pin::pin!(second.reserve(BUDGET, &clock));
    assert_eq!((&mut waiting).now_or_never(), None);
    assert!(first.is_in_the_way());
    assert_eq!(run(third.reserve(BUDGET / 16, &clock)), Ok(()));
    first.release();
    assert_eq!(waiting.now_or_never(), Some(Ok(())));
}

#[test]
fn reads_are_refused_while_unsent_responses_exceed_the_share() {
    let memory = RequestMemory::new(BUDGET, &SharedMemory::unlimited());
    let accounts = [1, 1, 1, 2].map(|host| memory.account(address(host)));
    let hold = |account: usize, may_fail| accounts[account].hold_response(600 << 10, may_fail);
    assert_eq!([hold(0, true), hold(1, true)], [Ok(()), Ok(())]);
    assert_eq!(hold(2, true).map_err(|failure| failure.code), Err(Code::SlowDown));
    assert_eq!([hold(2, false), hold(3, true)], [Ok(()), Ok(())]);
}

#[test]
fn responses_that_outgrow_their_reservations_do_not_add_up() {
    let (memory, clock) =
        (RequestMemory::new(BUDGET, &SharedMemory::unlimited()), TestRuntime::default().handle());
    let accounts = [1; 8].map(|host| memory.account(address(host)));
    accounts.iter().for_each(|account| run(account.reserve(BUDGET / 128, &clock)).expect("room"));
    let held = accounts.iter().filter(|account| account.hold_response(BUDGET / 20, true).is_ok());
    assert_eq!(held.count(), 2);
}
