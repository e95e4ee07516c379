//! Handles `GET ?events=…`, which streams the events of all nodes, one per line.
//!
//! Invariant: the request is authorized again after events are collected and before they are sent.
//! Events of buckets that the caller may not listen to are never sent.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_net::wire::message::{StreamBatch, Topic};
use basalt_notify::events::{Filter, Kinds, ListenerFilter};
use basalt_notify::subscription::unsent_lines;
use basalt_sets::shared_memory::Purpose;
use basalt_store::Feature;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, Response};

use super::Notifier;
use crate::auth::{Arrival, AuthHead, Authorized, RequiredPermission};
use crate::error::{Code, S3Error};
use crate::protocol::notification::with_kind;
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response, S3ResponseBody};
use crate::protocol::target::parse_decimal;

/// Between two looks at the nodes.
const INTERVAL: Duration = Duration::from_millis(250);
/// No connection is silent for longer, whatever `ping` says.
const PING_SECONDS_MAX: u64 = 10;
/// Maximum listeners per core. Each listener polls every core of every node.
pub const LISTENERS_MAX: usize = 64;

/// The data needed, besides the target, to authenticate a listener again.
pub(crate) struct SignedListenRequest {
    headers: HeaderMap,
    body_sha256: Option<String>,
    arrival: Arrival,
}

impl SignedListenRequest {
    /// Returns `None` unless this is a listen request.
    pub(crate) fn of(head: &AuthHead<'_>, arrival: Arrival) -> Option<Box<Self>> {
        head.target.query.has("events").then(|| {
            let body_sha256 = head.body_sha256.map(str::to_owned);
            Box::new(Self { headers: head.headers.clone(), body_sha256, arrival })
        })
    }
}

struct Listener {
    notifier: Rc<Notifier>,
    request: Request,
    signed: Box<SignedListenRequest>,
    needs: Vec<RequiredPermission>,
    interest: ListenerFilter,
    /// After so long a silence, this is sent.
    ping: (Duration, &'static str),
    /// The stream position of each node.
    seen: Vec<u64>,
    _counted: Rc<()>,
}

impl Notifier {
    pub(crate) async fn listen(
        self: &Rc<Self>,
        (request, signed, needs): (Request, Box<SignedListenRequest>, Vec<RequiredPermission>),
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let (interest, ping) = (interest(&request)?, ping(&request)?);
        if let Some(bucket) = &interest.bucket {
            self.store.buckets().get(bucket).await?;
        }
        self.store.sets().require(Feature::EVENT_LISTENERS).await?;
        if Rc::strong_count(&self.listening) > LISTENERS_MAX {
            let text =
                format!("A core serves {LISTENERS_MAX} event listeners; use fewer, or a webhook.");
            return Err(S3Error::new(Code::SlowDown, text));
        }
        let (notifier, seen, _counted) = (self.clone(), Vec::new(), Rc::clone(&self.listening));
        let mut listener =
            Listener { notifier, request, signed, needs, interest, ping, seen, _counted };
        // From here on cores keep events, before the client learns that it listens.
        (_, listener.seen) = listener.poll_nodes().await;
        let news = stream::unfold(listener, |mut listener| async move {
            Some((listener.next().await?, listener))
        });
        let mut answer = Response::new(S3ResponseBody::endless(news.boxed_local()));
        response::set(&mut answer, CONTENT_TYPE, "text/event-stream");
        response::set(&mut answer, CACHE_CONTROL, "no-cache");
        // Or nginx would hold lines back.
        response::set(&mut answer, HeaderName::from_static("x-accel-buffering"), "no");
        Ok(answer)
    }
}

impl Listener {
    /// `None` once it may not listen any more.
    async fn next(&mut self) -> Option<Bytes> {
        let runtime = self.notifier.store.runtime().clone();
        let (due, ping) = (runtime.now().plus(self.ping.0), Bytes::from(self.ping.1));
        loop {
            runtime.sleep(INTERVAL).await;
            let (batches, seen) = self.poll_nodes().await;
            let lines = self.interest.lines(&batches);
            if lines.is_empty() && runtime.now() < due {
                self.seen = seen;
                continue;
            }
            return match self.allowed(&lines).await {
                Ok(lines) => {
                    self.seen = seen;
                    if lines.is_empty() && runtime.now() < due {
                        continue;
                    }
                    let pool = self.notifier.store.shared_memory();
                    Some(if lines.is_empty() {
                        ping
                    } else {
                        unsent_lines(lines, &pool, Purpose::Events)
                    })
                }
                // Nothing is decided: the same events are asked for again.
                Err(failure) if failure.code.status().is_server_error() => Some(ping),
                Err(_) => None,
            };
        }
    }

    async fn poll_nodes(&self) -> (Vec<StreamBatch>, Vec<u64>) {
        let topic = Topic::Events(self.interest.awaited());
        let batches = (self.notifier.poll_nodes)(topic, self.seen.clone()).await;
        let seen = batches.iter().map(|batches| batches.until).collect();
        (batches, seen)
    }

    /// The lines that it may hear, by the keys and policies of now. Only the age of the signature is that of its arrival.
    async fn allowed(&self, lines: &[(&str, &str)]) -> Result<String, S3Error> {
        let Self { notifier, request, signed, .. } = self;
        let mut head = AuthHead {
            method: "GET",
            target: &request.target,
            headers: &signed.headers,
            body_sha256: signed.body_sha256.as_deref(),
            claimant: None,
        };
        let claimant = notifier.auth.claimant(&head).await?;
        head.claimant = claimant.as_ref();
        let authenticated =
            notifier.auth.authenticator.authenticate(&head, signed.arrival.now_ms)?;
        let arrival = Arrival { now_ms: notifier.store.runtime().wall().0, ..signed.arrival };
        let mut admitted = notifier.auth.admit(authenticated, request, arrival).await?;
        let mut open = BTreeSet::new();
        for bucket in BTreeSet::from_iter(lines.iter().map(|(bucket, _)| *bucket)) {
            if notifier
                .auth
                .allows_in(&mut admitted.requester, Action::ListenBucketNotification, bucket)
                .await?
            {
                open.insert(bucket);
            }
        }
        notifier.auth.authorize(admitted, &self.needs).await?;
        Ok(lines
            .iter()
            .filter(|(bucket, _)| open.contains(bucket))
            .map(|(_, line)| *line)
            .collect())
    }
}

fn interest(request: &Request) -> Result<ListenerFilter, S3Error> {
    let query = &request.target.query;
    let mut names = query.iter().filter(|one| one.name == "events");
    let kinds = names.try_fold(Kinds::default(), |kinds, one| with_kind(kinds, &one.value))?;
    let [prefix, suffix] = ["prefix", "suffix"].map(|name| query.get(name).map(str::to_owned));
    Ok(ListenerFilter {
        kinds,
        bucket: request.target.bucket.clone(),
        filter: Filter { prefix, suffix },
    })
}

fn ping(request: &Request) -> Result<(Duration, &'static str), S3Error> {
    let Some(text) = request.parameter("ping") else { return Ok((Duration::from_secs(1), " ")) };
    let seconds = parse_decimal(text).filter(|seconds| *seconds > 0);
    let wrong = || S3Error::argument("ping", text, "ping must be a number of seconds, at least 1.");
    let seconds = seconds.ok_or_else(wrong)?.min(PING_SECONDS_MAX);
    Ok((Duration::from_secs(seconds), "{\"Records\":null}\n"))
}
