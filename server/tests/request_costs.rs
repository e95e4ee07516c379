//! Bounds the allocations of a whole small PUT and GET.
//!
//! Requests are sent one at a time, so they share no journal write. Background work only adds to
//! the counts, so the cheapest of many rounds is compared.

#![allow(clippy::disallowed_methods, reason = "the client does not run on a core")]

#[path = "../../benches/counting_allocator.rs"]
mod counting_allocator;
#[path = "../../benches/in_process.rs"]
mod in_process;

use std::net::SocketAddr;

use counting_allocator::{Counting, allocations, leave_out_this_thread};
use in_process::{connect, free_address, request, serve};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const ROUNDS: usize = 25;
const REQUESTS: u64 = 4;

#[test]
fn small_requests_stay_within_their_allocations() {
    leave_out_this_thread();
    let folder =
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder for the drives");
    let (address, path) = (free_address(), folder.path().to_owned());
    std::thread::spawn(move || serve(address, &path, 1));
    connect(address).ask(&request("PUT", "/bucket", b""));
    let put = allocations_of(address, "PUT", &[b'x'; 4096]);
    let get = allocations_of(address, "GET", b"");

    println!("a PUT allocates {put} times, a GET {get} times");
    assert!(put <= 230 && get <= 60);
}

fn allocations_of(address: SocketAddr, method: &str, body: &[u8]) -> u64 {
    let mut connection = connect(address);
    let of_round = |round| {
        let before = allocations();
        for number in 0..REQUESTS {
            connection.ask(&request(method, &format!("/bucket/{round}/{number}"), body));
        }
        allocations() - before
    };
    (0..ROUNDS).map(of_round).min().expect("there are rounds") / REQUESTS
}
