//! Limits a node to its share of `api requests_max`. Excess requests are rejected immediately, as
//! in MinIO.
//!
//! Cores share one counter, which is untouched if there is no limit. A request counts from the
//! verification of the signature in its head, if any, until its response is handed over. Anonymous
//! requests with a body may use only half of the share, because their senders control how long they
//! last.

use super::tally::Flight;
use std::cell::Cell;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use http::HeaderName;

use super::error::{Code, Failure};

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
pub(super) struct Ticket {
    _serving: Counted,
    _anonymous_upload: Option<Counted>,
}

struct Counted(Arc<AtomicUsize>);

impl Throttle {
    /// Creates the limiter for one node of a cluster of the given size.
    pub fn new(nodes: usize) -> Self {
        Self { nodes, serving: Arc::default(), anonymous_uploads: Arc::default() }
    }

    /// Acquires a permit. `requests_max` is the limit for the whole cluster.
    pub(super) fn ticket(
        &self,
        requests_max: NonZero<usize>,
        is_anonymous_upload: bool,
    ) -> Result<Ticket, Failure> {
        let share = (requests_max.get() / self.nodes).max(1);
        let anonymous_upload = match is_anonymous_upload {
            true => Counted::below(share.div_ceil(2), &self.anonymous_uploads).map(Some),
            false => Some(None),
        };
        let reason = match anonymous_upload {
            Some(upload) => match Counted::below(share, &self.serving) {
                Some(serving) => {
                    return Ok(Ticket { _serving: serving, _anonymous_upload: upload });
                }
                None => format!("This node is at its share of api requests_max, which is {share}."),
            },
            None => format!(
                "Anonymous uploads may take half of this node's share of api requests_max, which is {share}."
            ),
        };
        let mut failure =
            Failure::told(Code::TooManyRequests, "Please reduce your request rate", reason);
        failure.headers.extend([(LIMIT, share.into()), (REMAINING, 0.into())]);
        Err(failure)
    }
}

impl Counted {
    fn below(limit: usize, count: &Arc<AtomicUsize>) -> Option<Self> {
        let one_more = |count| (count < limit).then_some(count + 1);
        count.fetch_update(Relaxed, Relaxed, one_more).ok().map(|_| Self(Arc::clone(count)))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// One core's view of `api requests_max`.
pub(crate) struct RequestLimit {
    pub(super) throttle: Throttle,
    pub(super) requests_max: Cell<Option<NonZero<usize>>>,
}

impl RequestLimit {
    pub(crate) fn throttle(
        &self,
        flight: &Flight,
        is_anonymous_upload: bool,
    ) -> Result<(), Failure> {
        if let Some(requests_max) = self.requests_max.get() {
            flight.holds(self.throttle.ticket(requests_max, is_anonymous_upload)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::s3::testing::world::{refused, world};
    use crate::s3::testing::{ACCESS, SECRET, TestRequest};

    #[test]
    fn cores_have_the_share_of_their_node_together() {
        for (requests_max, share) in [(13, 3), (1, 1)] {
            let cores = vec![Throttle::new(4); 2];
            let ticket = |core: &Throttle| core.ticket(NonZero::new(requests_max)?, false).ok();
            let held: Vec<Ticket> = cores.iter().cycle().take(20).filter_map(ticket).collect();
            assert_eq!(held.len(), share);
        }
    }

    #[test]
    fn an_archive_of_the_console_waits_for_its_turn() {
        let world = world();
        world.ask("PUT", "/bucket/a", &[], b"content of a");
        let of_page =
            |path| TestRequest::new("POST", path, "").with("x-console-token", &"a".repeat(64));
        let shown = serde_json::json!({"name": ACCESS, "secret": SECRET}).to_string();
        let session = world.send_to_console(&of_page("/api/session"), shown.as_bytes());
        let cookie = session.header("set-cookie").split(';').next().expect("a cookie");
        world.adjust(&[("MINIO_API_REQUESTS_MAX", "1")]);
        let ticket = world.server().request_limit().throttle.ticket(NonZero::<usize>::MIN, false);
        let wanted = br#"wanted={"bucket":"bucket","prefix":"","names":["a"]}"#;
        let pipe = world.begin_at_console(&of_page("/api/archive").with("cookie", cookie), wanted);
        let has_arrived = || {
            world.simulation.run_for(Duration::from_secs(40));
            String::from_utf8_lossy(&pipe.receive_bytes()).contains("content of a")
        };
        assert!(!has_arrived());
        drop(ticket);
        assert!(has_arrived());
    }

    #[test]
    fn requests_beyond_the_limit_are_refused() {
        let world = world();
        world.adjust(&[("MINIO_API_REQUESTS_MAX", "1")]);
        let wire = TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD").sign().wire(b"ab");
        let unfinished = || {
            let pipe = world.connect();
            pipe.send(&wire[..wire.len() - 1]);
            world.simulation.run_for(Duration::from_secs(1));
            pipe
        };
        let list = || world.ask("GET", "/bucket", &[], b"");

        let upload = unfinished();
        refused(&list(), 429, "TooManyRequests");
        assert_eq!(list().header("x-ratelimit-limit"), "1");
        assert_eq!(world.ask("GET", "/minio/admin/v3/info", &[], b"").status, 200);
        assert_eq!(world.ask_unsigned("GET", "/minio/health/live", &[], b"").status, 200);
        upload.send(b"b");
        assert_eq!(world.answer(&upload, false).status, 200);
        assert_eq!(list().status, 200, "an idle connection does not count");

        unfinished().close();
        world.simulation.run_for(Duration::from_secs(1));
        assert_eq!(list().status, 200, "nor does a request that was given up");

        for head in ["PUT /bucket/key", "POST /bucket"] {
            let (stranger, kind) = (world.connect(), "multipart/form-data; boundary=b");
            let fields = format!("host: h\r\ncontent-type: {kind}\r\ncontent-length: 99\r\n");
            stranger.send(format!("{head} HTTP/1.1\r\n{fields}\r\n").as_bytes());
            world.simulation.run_for(Duration::from_secs(1));
            assert_eq!(list().status, 200, "nor a stranger who stalls in a {head}");
        }

        let _upload = unfinished();
        world.adjust(&[("MINIO_API_REQUESTS_MAX", "0")]);
        assert_eq!(list().status, 200);
    }
}
