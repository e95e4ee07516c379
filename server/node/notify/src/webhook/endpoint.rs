//! One core's access to one webhook or broker: single attempts to deliver, their counters, and the
//! log of outages. The callers own the queues and the retries.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::backoff::Backoff;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use basalt_engine::units::SetIndex;
use basalt_store::LastError;
use basalt_transport::outbound::{OutboundClient, OutboundRequest, retry_after};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Uri};

use super::status::FailureState;
use super::target::{Destination, Target};
use super::{DeliveryStats, WebhookStatus};
use crate::attempt::{Attempt, Outcome};
use crate::broker::{Broker, Brokers};
use crate::events::Subject;

/// No pause between two attempts is longer.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The rest of a longer response is not read.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// A webhook gets the first number of requests at a time after a failure. That doubles up to the second.
const POSTS_IN_FLIGHT: (usize, usize) = (8, 256);
/// Slow responses for one key must not delay the events that were queued meanwhile for longer.
const POSTS_START_WITHIN: Duration = Duration::from_secs(2);

pub const NO_BROKERS: &str = "this server was built without the feature `brokers`";
pub(super) const INVALID_SETTINGS: &str = "the stored settings of the target are invalid";

/// A target's events on one erasure set.
#[derive(Clone, Copy, Default)]
pub struct Backlog {
    pub queued: u64,
    pub set_aside: u64,
}

pub struct Endpoint {
    runtime: RuntimeHandle,
    client: OutboundClient,
    target: RefCell<Target>,
    /// `None` for a webhook, and in a build without brokers.
    broker: RefCell<Option<Broker>>,
    is_removed: Cell<bool>,
    outage: FailureState,
    set_aside: FailureState,
    posts_in_flight: Cell<usize>,
    /// The keys that the next attempt posts last. Some keys' events may look like an outage.
    keys_deferred: Cell<usize>,
    /// Without `backlog`.
    stats: Cell<DeliveryStats>,
    last_error: RefCell<Option<LastError>>,
    /// For each erasure set whose worker runs on this core.
    backlog: RefCell<BTreeMap<SetIndex, Backlog>>,
}

/// It has no jitter: the operator's interval and attempts decide how long an outage may last.
pub(super) fn retry_pause(interval: Duration, retry: u32, asked: Duration) -> Duration {
    Backoff::new(interval, PAUSE_MAX).ceiling(retry).max(interval).max(asked.min(PAUSE_MAX))
}

/// What a webhook's status says about the documents of a request. `None` if it concerns all requests.
fn outcome_of(status: u16, cause: String) -> Option<Outcome> {
    match status {
        200..300 => Some(Outcome::Accepted),
        400 | 413 | 422 => Some(Outcome::Rejected(cause)),
        300..400 | 401..=405 | 407 | 408 | 429 | 502..=504 => None,
        _ => Some(Outcome::Failed(cause)),
    }
}

impl Endpoint {
    pub(super) fn new(runtime: &RuntimeHandle, client: &OutboundClient, target: &Target) -> Self {
        Self {
            runtime: runtime.clone(),
            client: Rc::clone(client),
            target: RefCell::new(target.clone()),
            broker: RefCell::default(),
            is_removed: Cell::new(false),
            outage: FailureState::new(target.name.clone()),
            set_aside: FailureState::new(format!("events of {}", target.name)),
            posts_in_flight: Cell::new(POSTS_IN_FLIGHT.0),
            keys_deferred: Cell::new(0),
            stats: Cell::default(),
            last_error: RefCell::default(),
            backlog: RefCell::default(),
        }
    }

    pub(super) fn target(&self) -> Ref<'_, Target> {
        self.target.borrow()
    }

    pub(super) fn retarget(&self, target: &Target, brokers: Option<&Brokers>) {
        if let Destination::Broker(config) = &target.destination {
            let kept = self.broker.take().filter(|broker| broker.config == *config);
            self.broker.replace(kept.or_else(|| Some(brokers?.broker(&target.name, config))));
        }
        self.target.replace(target.clone());
    }

    pub(super) fn mark_removed(&self) {
        self.is_removed.set(true);
    }

    /// Whether a change of settings has removed or replaced this target.
    pub fn is_removed(&self) -> bool {
        self.is_removed.get()
    }

    /// Whether the target is a broker that this node can use now.
    pub async fn reaches_broker(&self) -> bool {
        let Some(broker) = self.broker.borrow().clone() else { return false };
        broker.check().await.is_ok()
    }

    /// Whether a queue of this size has reached the limit of one node.
    pub fn is_full_at(&self, documents: u64, bytes: u64) -> bool {
        let target = self.target();
        documents >= target.queue as u64 || bytes >= target.queue_bytes() as u64
    }

    /// The pause after the failure of `attempt`, which was retry number `retry`.
    pub fn pause_after(&self, attempt: &Attempt, retry: u32) -> Duration {
        retry_pause(self.target().pause, retry, attempt.retry_after)
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut DeliveryStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }

    pub fn count_dropped(&self, documents: u64) {
        self.count(|stats| {
            stats.failures += documents;
            stats.skipped += documents;
        });
    }

    pub fn set_backlog(&self, set: SetIndex, backlog: Backlog) {
        self.backlog.borrow_mut().insert(set, backlog);
        if self.stats().set_aside == 0 {
            self.set_aside.ends("no event is set aside any more");
        }
    }

    /// Logs an event that is set aside, unless earlier ones still are.
    pub fn report_set_aside(&self, document: &[u8], outcome: &Outcome) {
        let (Subject { name, key }, Some(cause)) = (Subject::of(document), outcome.cause()) else {
            return;
        };
        self.set_aside.begins(&format!(
            "the event {name} of {key:?} is set aside, and will be retried: {cause}"
        ));
    }

    pub(super) fn waiting_on_node(&self) -> u64 {
        self.stats.get().waiting
    }

    pub(super) fn stats(&self) -> DeliveryStats {
        let mut stats = self.stats.get();
        for Backlog { queued, set_aside } in self.backlog.borrow().values() {
            stats.waiting += queued + set_aside;
            stats.set_aside += set_aside;
        }
        stats
    }

    pub(super) fn status(&self) -> WebhookStatus {
        let last_error = self.last_error.borrow().clone();
        WebhookStatus { origin: self.target().origin(), stats: self.stats(), last_error }
    }

    /// Sends all documents in one request.
    pub(super) async fn post(&self, documents: &[Bytes]) -> Attempt {
        let attempt = self.request(documents).await;
        self.record(&attempt, false);
        attempt
    }

    /// Sends events so that those of one key arrive in order. `keys` has the [`Subject::key_hash`] of each.
    /// The failure of events that `are_set_aside` says nothing about the target.
    pub async fn send_events(
        &self,
        documents: &[Bytes],
        keys: &[u64],
        are_set_aside: bool,
    ) -> Attempt {
        let is_webhook = matches!(self.target().destination, Destination::Webhook(_));
        let attempt = match is_webhook {
            true => self.post_each(documents, keys).await,
            false => self.request(documents).await,
        };
        self.record(&attempt, are_set_aside);
        attempt
    }

    /// Posts the events of different keys concurrently.
    async fn post_each(&self, documents: &[Bytes], keys: &[u64]) -> Attempt {
        let mut of_key = BTreeMap::<u64, Vec<usize>>::new();
        keys.iter()
            .enumerate()
            .for_each(|(index, key)| of_key.entry(*key).or_default().push(index));
        let mut of_key = Vec::from_iter(of_key.into_values());
        of_key.sort_unstable();
        let deferred = self.keys_deferred.get() % of_key.len().max(1);
        of_key.rotate_left(deferred);

        let all = RefCell::new(Attempt::all(documents.len(), Outcome::Pending));
        let (unanswered, start_by) =
            (RefCell::new(Vec::new()), self.runtime.now().plus(POSTS_START_WITHIN));
        // These are posted however soon the first of them fails.
        let probes = Vec::from_iter(of_key.iter().take(POSTS_IN_FLIGHT.0).map(|it| it[0]));
        let post_in_order = async |indexes: Vec<usize>| {
            for index in indexes {
                let has_ended = all.borrow().outage.is_some() || self.runtime.now() > start_by;
                if has_ended && !probes.contains(&index) {
                    return;
                }
                let mut one = self.request(&documents[index..=index]).await;
                let (mut all, outcome) = (all.borrow_mut(), one.outcomes.remove(0));
                let holds_key = matches!(outcome, Outcome::Pending | Outcome::Failed(_));
                all.outcomes[index] = outcome;
                if let Some(cause) = one.outage {
                    unanswered.borrow_mut().push((index, cause.clone()));
                    (all.outage, all.retry_after) = (Some(cause), one.retry_after);
                }
                if holds_key {
                    return;
                }
            }
        };
        let in_flight = self.posts_in_flight.get();
        let is_limiting = of_key.len() > in_flight;
        stream::iter(of_key).for_each_concurrent(in_flight, post_in_order).await;

        let mut all = all.into_inner();
        self.posts_in_flight.set(match all.outage {
            Some(_) => POSTS_IN_FLIGHT.0,
            None => POSTS_IN_FLIGHT.1.min(in_flight << usize::from(is_limiting)),
        });
        self.keys_deferred.set(if all.accepted() == 0 {
            deferred + unanswered.borrow().len()
        } else {
            0
        });
        // The webhook has accepted other events, so these may be the cause themselves.
        if all.accepted() > 0 && all.retry_after.is_zero() && all.outage.take().is_some() {
            for (index, cause) in unanswered.take() {
                all.outcomes[index] = Outcome::Failed(cause);
            }
        }
        all
    }

    async fn request(&self, documents: &[Bytes]) -> Attempt {
        self.count(|stats| stats.sending += 1);
        let attempt = self.attempt(documents).await;
        self.count(|stats| stats.sending -= 1);
        assert_eq!(attempt.outcomes.len(), documents.len());
        let accepted = attempt.accepted();
        self.count(|stats| {
            stats.delivered += accepted as u64;
            stats.failures += (documents.len() - accepted) as u64;
        });
        attempt
    }

    async fn attempt(&self, documents: &[Bytes]) -> Attempt {
        let count = documents.len();
        let request = match &*self.target() {
            target @ Target { destination: Destination::Webhook(url), .. } => {
                Some(outbound_request(target, url, documents))
            }
            Target { destination: Destination::Broker(_), .. } => None,
            Target { destination: Destination::Invalid, .. } => {
                return Attempt::unavailable(count, INVALID_SETTINGS);
            }
        };
        let Some(request) = request else {
            let Some(broker) = self.broker.borrow().clone() else {
                return Attempt::unavailable(count, NO_BROKERS);
            };
            return Box::pin(broker.deliver(documents)).await;
        };
        let response = match (self.client)(request).await {
            Ok(response) => response,
            Err(unanswered) => return Attempt::unavailable(count, unanswered.reason),
        };
        let cause = format!("the endpoint returned {}", response.status);
        let attempt = match outcome_of(response.status.as_u16(), cause.clone()) {
            Some(outcome) => Attempt::all(count, outcome),
            None => Attempt::unavailable(count, cause),
        };
        Attempt {
            retry_after: retry_after(&response, self.runtime.wall()).unwrap_or_default(),
            ..attempt
        }
    }

    fn record(&self, attempt: &Attempt, are_set_aside: bool) {
        if attempt.accepted() > 0 && attempt.outage.is_none() {
            self.outage.ends("delivery has resumed");
        } else if let Some(cause) = attempt.cause().filter(|_| !are_set_aside) {
            let place = self.target().place();
            self.outage
                .begins(&format!("cannot deliver to {place}, so entries stay queued: {cause}"));
        }
        if let Some(cause) = attempt.cause() {
            let error = LastError { at: self.runtime.wall(), message: cause.to_owned() };
            self.last_error.replace(Some(error));
        }
    }
}

fn outbound_request(target: &Target, url: &Uri, documents: &[Bytes]) -> OutboundRequest {
    let mut headers = HeaderMap::new();
    headers.insert(
        USER_AGENT,
        HeaderValue::from_static(concat!("Basalt/", env!("CARGO_PKG_VERSION"))),
    );
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(token) = &target.token {
        let mut value = HeaderValue::from_bytes(token.reveal().as_bytes()).expect("it was checked");
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    OutboundRequest {
        method: Method::POST,
        to: url.clone(),
        headers,
        body: documents.join(&b'\n').into(),
        flow: None,
        answer_bytes_max: ANSWER_BYTES_MAX,
        timeout: target.timeout,
        progress: Default::default(),
        may_be_slow: !target.is_timeout_configured,
    }
}
