//! Limits a node to its share of `api requests_max`. Excess requests are rejected immediately, as
//! in MinIO.
//!
//! Cores share one counter, which is untouched if there is no limit. A request counts from the
//! verification of the signature in its head, if any, until its response is handed over. Anonymous
//! requests with a body may use only half of the share, because their senders control how long they
//! last.

use std::cell::Cell;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use http::HeaderName;

use crate::error::{Code, S3Error};

const LIMIT: HeaderName = HeaderName::from_static("x-ratelimit-limit");
const REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");

/// A node's request limiter. Clones share it.
#[derive(Clone, Debug)]
pub struct Throttle {
    nodes: usize,
    serving: Arc<AtomicUsize>,
    anonymous_uploads: Arc<AtomicUsize>,
}

/// A request counts towards the limit while it holds this permit.
pub struct ThrottlePermit {
    _serving: CounterGuard,
    _anonymous_upload: Option<CounterGuard>,
}

struct CounterGuard(Arc<AtomicUsize>);

impl Throttle {
    /// Creates the limiter for one node of a cluster of the given size.
    pub fn new(nodes: usize) -> Self {
        Self { nodes, serving: Arc::default(), anonymous_uploads: Arc::default() }
    }

    /// Acquires a permit. `requests_max` is the limit for the whole cluster.
    pub fn ticket(
        &self,
        requests_max: NonZero<usize>,
        is_anonymous_upload: bool,
    ) -> Result<ThrottlePermit, S3Error> {
        let share = (requests_max.get() / self.nodes).max(1);
        let anonymous_upload = match is_anonymous_upload {
            true => CounterGuard::below(share.div_ceil(2), &self.anonymous_uploads).map(Some),
            false => Some(None),
        };
        let reason = match anonymous_upload {
            Some(upload) => match CounterGuard::below(share, &self.serving) {
                Some(serving) => {
                    return Ok(ThrottlePermit { _serving: serving, _anonymous_upload: upload });
                }
                None => format!("This node is at its share of api requests_max, which is {share}."),
            },
            None => format!(
                "Anonymous uploads may take half of this node's share of api requests_max, which is {share}."
            ),
        };
        let mut failure =
            S3Error::with_reason(Code::TooManyRequests, "Please reduce your request rate", reason);
        failure.headers.extend([(LIMIT, share.into()), (REMAINING, 0.into())]);
        Err(failure)
    }
}

impl CounterGuard {
    fn below(limit: usize, count: &Arc<AtomicUsize>) -> Option<Self> {
        let one_more = |count| (count < limit).then_some(count + 1);
        count.try_update(Relaxed, Relaxed, one_more).ok().map(|_| Self(Arc::clone(count)))
    }
}

impl Drop for CounterGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// One core's view of `api requests_max`.
pub struct RequestLimit {
    pub throttle: Throttle,
    pub requests_max: Cell<Option<NonZero<usize>>>,
}

impl RequestLimit {
    /// Admits one request. Without a limit it needs no permit.
    pub fn admit(&self, is_anonymous_upload: bool) -> Result<Option<ThrottlePermit>, S3Error> {
        self.requests_max
            .get()
            .map(|max| self.throttle.ticket(max, is_anonymous_upload))
            .transpose()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn all_cores_of_a_node_share_its_request_limit() {
        for (requests_max, share) in [(13, 3), (1, 1)] {
            let cores = vec![Throttle::new(4); 2];
            let ticket = |core: &Throttle| core.ticket(NonZero::new(requests_max)?, false).ok();
            let held: Vec<ThrottlePermit> =
                cores.iter().cycle().take(20).filter_map(ticket).collect();
            assert_eq!(held.len(), share);
        }
    }
}
