//! Per-request costs that limit scaling: allocations, messages between cores and wake-ups, on 2 to
//! 64 cores regardless of the number of CPUs. The whole server runs in this process on sixteen
//! directories; the client is not counted. `cargo bench -p basalt-benches --bench requests`.
//!
//! The load uses sixteen connections, as in `cargo xtask bench`, or one per core, so that
//! concurrent requests share journal writes and event loop turns as they do there.

#![allow(clippy::disallowed_methods, reason = "the client of a measurement is no work of a core")]

mod counting_allocator;
mod in_process;
mod threads;

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use basalt_cluster::core_assignment;
use basalt_net::cores::cores_among;
use basalt_net::node::NodeIndex;

use counting_allocator::{Counting, allocations, leave_out_this_thread};
use in_process::{Connection, connect, free_address, request, serve};
use threads::{Spent, Threads};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const CONNECTIONS: usize = 16;
/// Bytes of an object, with the names and the requests of each connection.
const SIZES: [(usize, usize, usize); 2] = [(4 << 10, 20, 300), (10 << 20, 2, 6)];
/// What a PUT leaves to be done is done meanwhile.
const REST: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    // The test harness's flags say nothing here; a number says how many cores.
    let cores = std::env::args().filter_map(|word| word.parse().ok()).next();
    let Some(cores) = cores else {
        say(
            "| cores | request | allocations | messages | wake-ups | CPU, us | of that the busiest processor |",
        );
        say("|---:|---|---:|---:|---:|---:|---:|");
        return each_in_a_process_of_its_own(&["2", "8", "16", "64"]);
    };
    let folder =
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder for the drives");
    let address = free_address();
    let path = folder.path().to_owned();
    thread::spawn(move || {
        leave_out_this_thread();
        measure(address, cores);
        // The drives go with everything that is in them: nothing has to be closed.
        drop(folder);
        std::process::exit(0);
    });
    serve(address, &path, cores);
    ExitCode::FAILURE
}

/// A server runs once in a process.
fn each_in_a_process_of_its_own(counts: &[&str]) -> ExitCode {
    let program: PathBuf = std::env::current_exe().expect("this program");
    let run = |cores: &&str| {
        let status = std::process::Command::new(&program).arg(cores).status();
        status.expect("this program runs").success()
    };
    if counts.iter().all(run) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn say(line: &str) {
    writeln!(std::io::stdout(), "{line}").expect("standard output is open");
}

fn measure(address: SocketAddr, cores: u16) {
    connect(address).ask(&request("PUT", "/bucket", b""));
    let connections = CONNECTIONS.max(cores.into());
    let dealt =
        core_assignment::assign_owners(&[vec![NodeIndex(0); 16]], NodeIndex(0), cores.into());
    let owners = cores_among(&dealt[0]).len() as u64;
    for (bytes, names, requests) in SIZES {
        let body = vec![b'x'; bytes];
        for (method, body) in [("PUT", &body[..]), ("GET", b"")] {
            let client = |number| Client::new(address, number, names, method, body);
            let mut clients: Vec<Client> = (0..connections).map(client).collect();
            // The first time, connections take their buffers and names are new.
            all_ask(&mut clients, names);
            thread::sleep(REST);
            let before = (messages(address), Threads::now(), allocations());
            all_ask(&mut clients, requests);
            let each = |count: u64| count as f64 / (connections * requests) as f64;
            let allocations = each(allocations() - before.2);
            let Spent { wake_ups, micros, busiest_micros } =
                Threads::now().since(&before.1, owners);
            let messages = each(messages(address) - before.0);
            let [wake_ups, micros, busiest] = [wake_ups, micros, busiest_micros].map(each);
            say(&format!(
                "| {cores} | {method} {} KiB | {allocations:.0} | {messages:.1} | {wake_ups:.1} | {micros:.0} | {busiest:.0} |",
                bytes >> 10
            ));
        }
    }
}

fn messages(address: SocketAddr) -> u64 {
    let mut connection = connect(address);
    let page = connection.ask(b"GET /minio/v2/metrics/node HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let page = String::from_utf8_lossy(&page);
    let line = page.lines().find(|line| line.starts_with("basalt_core_messages_total"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("messages are counted")
}

/// A connection, and what it asks by turns.
struct Client {
    connection: Connection,
    requests: Vec<Vec<u8>>,
}

impl Client {
    fn new(address: SocketAddr, number: usize, names: usize, method: &str, body: &[u8]) -> Self {
        let path = |name| format!("/bucket/{number:02}-{name:08}");
        let requests = (0..names).map(|name| request(method, &path(name), body)).collect();
        Self { connection: connect(address), requests }
    }
}

/// Every client asks so many times, all at the same time.
fn all_ask(clients: &mut [Client], times: usize) {
    thread::scope(|scope| {
        for Client { connection, requests } in clients {
            scope.spawn(move || {
                leave_out_this_thread();
                for request in requests.iter().cycle().take(times) {
                    connection.ask(request);
                }
            });
        }
    });
}
