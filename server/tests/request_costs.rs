//! Bounds the allocations of a whole small PUT and GET.
//!
//! Requests are sent one at a time, so they share no journal write. Background work only adds to
//! the counts, so the cheapest of many rounds is compared.
//!
//! glommio's reactor allocates about 24 times whenever a core sleeps. How often that happens during
//! a request depends on when the drives respond, so the reactor's allocations are left out.

#![allow(clippy::disallowed_methods, reason = "the client does not run on a core")]

#[path = "../../benches/counting_allocator.rs"]
#[expect(dead_code, reason = "this test counts call stacks")]
mod counting_allocator;
#[path = "../../benches/in_process.rs"]
mod in_process;

use std::backtrace::Backtrace;
use std::net::SocketAddr;
use std::sync::mpsc::Receiver;

use counting_allocator::{Counting, leave_out_this_thread, record_stacks};
use in_process::{connect, free_address, request, serve};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const ROUNDS: usize = 25;
const REQUESTS: usize = 4;
const REACTOR: [&str; 2] = ["glommio::reactor::", "glommio::sys::"];

#[test]
fn small_requests_stay_within_their_allocations() {
    leave_out_this_thread();
    let folder =
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder for the drives");
    let (address, path) = (free_address(), folder.path().to_owned());
    std::thread::spawn(move || serve(address, &path, 1));
    connect(address).ask(&request("PUT", "/bucket", b""));
    let stacks = record_stacks();
    let put = allocations_of(&stacks, address, "PUT", &[b'x'; 4096]);
    let get = allocations_of(&stacks, address, "GET", b"");

    assert!(put <= 230 && get <= 60, "a PUT allocates {put} times, a GET {get} times");
}

fn allocations_of(
    stacks: &Receiver<Backtrace>,
    address: SocketAddr,
    method: &str,
    body: &[u8],
) -> usize {
    let mut connection = connect(address);
    let of_round = |round| -> Vec<Backtrace> {
        for number in 0..REQUESTS {
            connection.ask(&request(method, &format!("/bucket/{round}/{number}"), body));
        }
        stacks.try_iter().collect()
    };
    // Resolving names holds up the server's allocations, so it comes after all rounds.
    let rounds: Vec<_> = (0..ROUNDS).map(of_round).collect();
    let counts = rounds.iter().map(|round| round.iter().filter(|it| !is_in_reactor(it)).count());
    counts.min().expect("there are rounds") / REQUESTS
}

fn is_in_reactor(stack: &Backtrace) -> bool {
    let frames = stack.to_string();
    REACTOR.iter().any(|module| frames.contains(module))
}
