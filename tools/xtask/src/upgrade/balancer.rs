//! A load balancer that drains a node before it stops, and sends each request to a random other node.
//!
//! It retries only for a weakness that format 1 builds have even without an upgrade: such a build
//! continues without a drive that is milliseconds late, and answers 503 if another drive of that
//! payload goes offline before the write is decided. Such a write is retried, as SDKs do, and
//! counted.

use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::load::PLAIN;
use crate::load::describe;
use crate::random::Random;
use crate::s3::{Answer, Request, Transport, Unanswered};
use crate::server::Launch;

const TIMEOUT: Duration = Duration::from_secs(60);
const BACK_OFF: Duration = Duration::from_millis(200);

pub(super) struct Balancer {
    /// Each node, and whether it takes requests. A request holds the read lock while it runs.
    nodes: Vec<(Launch, RwLock<bool>)>,
    are_released: Vec<AtomicBool>,
    /// Each request to a released server holds this for reading.
    pause: RwLock<()>,
    /// Whether a large write that the released server refuses is sent again.
    may_send_again: bool,
    pub(super) requests: AtomicU64,
    /// Writes that the released server refused.
    pub(super) sent_again: AtomicU64,
}

impl Balancer {
    pub(super) fn new(launches: &[Launch], may_send_again: bool) -> Self {
        Self {
            nodes: launches.iter().map(|launch| (launch.clone(), RwLock::new(true))).collect(),
            are_released: launches.iter().map(|_| true.into()).collect(),
            pause: RwLock::default(),
            may_send_again,
            requests: 0.into(),
            sent_again: 0.into(),
        }
    }

    pub(super) fn set_released(&self, node: usize, is_released: bool) {
        self.are_released[node].store(is_released, SeqCst);
    }

    /// Waits for the requests to released servers, and holds further ones until the result is dropped.
    pub(super) fn pause_released(&self) -> RwLockWriteGuard<'_, ()> {
        self.pause.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns once the node's requests in flight are answered.
    pub(super) fn set_serving(&self, node: usize, is_serving: bool) {
        *self.nodes[node].1.write().unwrap_or_else(PoisonError::into_inner) = is_serving;
    }

    pub(super) fn connect(&self, random: Random) -> Session<'_> {
        Session { balancer: self, random, last_request: String::new() }
    }
}

/// One client's requests through the balancer.
pub(super) struct Session<'a> {
    balancer: &'a Balancer,
    random: Random,
    /// Names the request, its node, and whether that ran the old or the new program.
    pub(super) last_request: String,
}

impl Session<'_> {
    /// Fails unless the response has `status`.
    pub(super) fn expect(&mut self, request: Request<'_>, status: u16) -> Result<Answer> {
        match self.call(&request) {
            Ok(answer) if answer.status == status => Ok(answer),
            answer => bail!("expected {status}, but got: {}", describe(&answer)),
        }
    }
}

impl Transport for Session<'_> {
    fn call(&mut self, request: &Request<'_>) -> Result<Answer, Unanswered> {
        let (balancer, (path, query)) = (self.balancer, request.target());
        balancer.requests.fetch_add(1, SeqCst);
        self.last_request = format!("{} {path}?{query}", request.method);
        let count = balancer.nodes.len();
        let nodes = balancer.nodes.iter().enumerate().cycle().skip(self.random.index(count));
        let serving = nodes.take(count).find_map(|(node, (launch, serves))| {
            Some((node, launch, serves.try_read().ok().filter(|serves| **serves)?))
        });
        let (node, launch, _held) = serving
            .ok_or_else(|| Unanswered::NotSent(io::Error::other("every node is drained")))?;
        let is_released = balancer.are_released[node].load(SeqCst);
        let _unpaused = is_released.then(|| balancer.pause.read());
        let program = if is_released { "old" } else { "new" };
        self.last_request += &format!(" at node {} ({program} program)", node + 1);
        let send = || launch.client(TIMEOUT).call(request);
        let (start, mut answer) = (Instant::now(), send()?);
        let stages_runs = request.bucket == PLAIN && matches!(request.method, "PUT" | "POST");
        if answer.status == 503 && stages_runs && is_released && balancer.may_send_again {
            println!("the released server answers 503 to {}", self.last_request);
            balancer.sent_again.fetch_add(1, SeqCst);
            while answer.status == 503 && start.elapsed() < TIMEOUT {
                std::thread::sleep(BACK_OFF);
                answer = send()?;
            }
        }
        Ok(answer)
    }
}
