//! Counts each core's requests for the metrics.
//!
//! The counters are plain integers private to a core, so counting needs no synchronization. Totals
//! are the sum of every core's [`Counts`]. They restart at zero with the process, which Prometheus
//! allows.

pub mod replication;
pub mod request_trace;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_notify::webhook::DeliveryStats;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::error::Code;
use crate::limits::throttle::ThrottlePermit;
use request_trace::ActiveTrace;

/// Upper bounds of the time-to-first-byte histogram buckets, in milliseconds. A final bucket is
/// unbounded.
pub const FIRST_BYTE_MS: [u64; 8] = [50, 100, 250, 500, 1000, 2500, 5000, 10_000];
/// Buckets that one core counts by name. The names come from clients, so their number is bounded.
const BUCKETS_MAX: usize = 1024;

/// The reason why a request was rejected before its operation was identified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Auth,
    Time,
    Header,
    Invalid,
}

impl Rejection {
    pub const ALL: [Self; 4] = [Self::Auth, Self::Time, Self::Header, Self::Invalid];

    fn of(code: Code) -> Self {
        match code {
            Code::AccessDenied | Code::InvalidAccessKeyId | Code::SignatureDoesNotMatch => {
                Self::Auth
            }
            Code::RequestTimeTooSkewed => Self::Time,
            Code::HeadersTooLarge | Code::AuthorizationHeaderMalformed => Self::Header,
            _ => Self::Invalid,
        }
    }
}

/// The counter values of one core, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// By MinIO's name of the operation.
    pub apis: BTreeMap<&'static str, ApiCounts>,
    pub buckets: BTreeMap<String, BucketCounts>,
    /// In the order of [`Rejection::ALL`].
    pub rejected: [u64; Rejection::ALL.len()],
    /// Bytes of heads and bodies, without TLS.
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// Requests to drives, and frames to other nodes, whatever for.
    pub drive_requests: u64,
    pub frames: u64,
    pub core_messages: u64,
    pub windows: basalt_store::WindowCounts,
    pub compression: basalt_sets::compression::CompressionCounts,
    pub replicated: ReplicationCounts,
    pub replication_targets: Vec<replication::TargetMetrics>,
    /// By bucket.
    pub received_replicas: BTreeMap<String, Amount>,
    /// Memory that the indexes of drives take, and what they may take.
    pub index_bytes: u64,
    pub index_bytes_max: u64,
    /// Free space that holds read copies.
    pub read_copy_bytes: u64,
    /// Accounts of requests that were sent to webhooks, by target.
    pub audits: BTreeMap<String, DeliveryStats>,
    /// Likewise lines of the log, and events.
    pub reports: BTreeMap<String, DeliveryStats>,
    pub events: BTreeMap<String, DeliveryStats>,
    /// Scheme and host of each of those targets.
    pub endpoints: BTreeMap<String, String>,
}

/// Requests for one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiCounts {
    /// Those that were answered or given up by the client.
    pub requests: u64,
    /// Those whose answers are not sent to their end.
    pub in_flight: u64,
    pub errors_4xx: u64,
    pub errors_5xx: u64,
    /// The client left before it had its answer.
    pub canceled: u64,
    /// How many took how long to the first byte of their answers, in the classes of [`FIRST_BYTE_MS`].
    pub first_byte: [u64; FIRST_BYTE_MS.len() + 1],
}

/// Requests that name one bucket, and the bytes of their bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketCounts {
    pub apis: BTreeMap<&'static str, ApiCounts>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Self) {
        add_apis(&mut self.apis, &other.apis);
        for (name, bucket) in &other.buckets {
            let sum = self.buckets.entry(name.clone()).or_default();
            add_apis(&mut sum.apis, &bucket.apis);
            sum.received_bytes += bucket.received_bytes;
            sum.sent_bytes += bucket.sent_bytes;
        }
        for (sum, rejected) in self.rejected.iter_mut().zip(other.rejected) {
            *sum += rejected;
        }
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.drive_requests += other.drive_requests;
        self.frames += other.frames;
        self.core_messages += other.core_messages;
        self.windows += other.windows;
        self.compression += other.compression;
        self.replicated.add(other.replicated);
        self.replication_targets.extend_from_slice(&other.replication_targets);
        for (bucket, amount) in &other.received_replicas {
            self.received_replicas
                .entry(bucket.clone())
                .or_default()
                .add(amount.count, amount.bytes);
        }
        self.index_bytes += other.index_bytes;
        self.index_bytes_max += other.index_bytes_max;
        self.read_copy_bytes += other.read_copy_bytes;
        for (sums, others) in [
            (&mut self.audits, &other.audits),
            (&mut self.reports, &other.reports),
            (&mut self.events, &other.events),
        ] {
            for (target, sent) in others {
                sums.entry(target.clone()).or_default().add(sent);
            }
        }
        self.endpoints.extend(other.endpoints.clone());
    }
}

fn add_apis(
    sums: &mut BTreeMap<&'static str, ApiCounts>,
    others: &BTreeMap<&'static str, ApiCounts>,
) {
    for (name, api) in others {
        let sum = sums.entry(name).or_default();
        sum.requests += api.requests;
        sum.in_flight += api.in_flight;
        sum.errors_4xx += api.errors_4xx;
        sum.errors_5xx += api.errors_5xx;
        sum.canceled += api.canceled;
        for (sum, count) in sum.first_byte.iter_mut().zip(api.first_byte) {
            *sum += count;
        }
    }
}

impl ApiCounts {
    fn ends(&mut self, outcome: Outcome) {
        self.in_flight -= 1;
        self.requests += 1;
        match outcome {
            Outcome::Canceled => self.canceled += 1,
            Outcome::Answered(status, after) => {
                self.errors_4xx += u64::from(status.is_client_error());
                self.errors_5xx += u64::from(status.is_server_error());
                let millis = after.as_millis();
                let class = FIRST_BYTE_MS.iter().position(|&end| millis <= u128::from(end));
                self.first_byte[class.unwrap_or(FIRST_BYTE_MS.len())] += 1;
            }
        }
    }
}

/// How a request ended.
#[derive(Clone, Copy)]
enum Outcome {
    /// With this status, so long after it arrived.
    Answered(StatusCode, Duration),
    Canceled,
}

/// The counters of one core.
#[derive(Default)]
pub struct RequestCounters {
    apis: RefCell<BTreeMap<&'static str, ApiCounts>>,
    buckets: RefCell<Buckets>,
    rejected: Cell<[u64; Rejection::ALL.len()]>,
    received_bytes: Cell<u64>,
    sent_bytes: Cell<u64>,
}

/// Per-bucket counters, found by name when a request starts and by index when it ends. Only a
/// bucket's first request copies the name.
#[derive(Default)]
struct Buckets {
    places: BTreeMap<String, usize>,
    counts: Vec<BucketCounts>,
}

impl RequestCounters {
    pub fn counts(&self) -> Counts {
        let buckets = self.buckets.borrow();
        let named =
            |(name, place): (&String, &usize)| (name.clone(), buckets.counts[*place].clone());
        Counts {
            apis: self.apis.borrow().clone(),
            buckets: buckets.places.iter().map(named).collect(),
            rejected: self.rejected.get(),
            received_bytes: self.received_bytes.get(),
            sent_bytes: self.sent_bytes.get(),
            ..Counts::default()
        }
    }

    pub fn received(&self, bytes: usize) {
        self.received_bytes.set(self.received_bytes.get() + bytes as u64);
    }

    pub fn sent(&self, bytes: usize) {
        self.sent_bytes.set(self.sent_bytes.get() + bytes as u64);
    }
}

impl Buckets {
    fn find(&self, name: &str) -> Bucket {
        match self.places.get(name) {
            Some(place) => Bucket::Counted(*place),
            None if self.counts.len() < BUCKETS_MAX => Bucket::New(name.to_owned()),
            None => Bucket::None,
        }
    }

    /// Others may name anything, so a bucket is counted from the first request on that succeeds in it.
    fn of(&mut self, bucket: Bucket, succeeds: bool) -> Option<&mut BucketCounts> {
        let place = match bucket {
            Bucket::Counted(place) => place,
            // Another request in it may have come and gone meanwhile.
            Bucket::New(name) => match self.places.get(&name) {
                Some(place) => *place,
                None if succeeds && self.counts.len() < BUCKETS_MAX => {
                    self.places.insert(name, self.counts.len());
                    self.counts.push(BucketCounts::default());
                    self.counts.len() - 1
                }
                None => return None,
            },
            Bucket::None => return None,
        };
        Some(&mut self.counts[place])
    }
}

/// The bucket that a request names.
enum Bucket {
    Counted(usize),
    New(String),
    /// None, or one too many.
    None,
}

/// Tracks a request until the last byte of its response is handed over. If dropped without a
/// response, it counts as canceled by the client.
pub struct InFlightRequest {
    counters: Rc<RequestCounters>,
    /// What it asks for, once that is known.
    asked: RefCell<Option<(&'static str, Bucket)>>,
    outcome: Cell<Outcome>,
    received_bytes: Cell<u64>,
    sent_bytes: Cell<u64>,
    traced: Option<Box<ActiveTrace>>,
    ticket: Cell<Option<ThrottlePermit>>,
}

impl InFlightRequest {
    pub fn new(counters: &Rc<RequestCounters>, traced: Option<Box<ActiveTrace>>) -> Self {
        Self {
            counters: Rc::clone(counters),
            asked: RefCell::new(None),
            outcome: Cell::new(Outcome::Canceled),
            received_bytes: Cell::new(0),
            sent_bytes: Cell::new(0),
            traced,
            ticket: Cell::new(None),
        }
    }

    /// Its trace, if there is one.
    pub fn traced(&self) -> Option<&ActiveTrace> {
        self.traced.as_deref()
    }

    /// Records the request's operation.
    pub fn set_operation(&self, api: &'static str, bucket: Option<&str>) {
        let bucket = bucket.map_or(Bucket::None, |name| self.counters.buckets.borrow().find(name));
        if let Bucket::Counted(place) = bucket {
            self.counters.buckets.borrow_mut().counts[place]
                .apis
                .entry(api)
                .or_default()
                .in_flight += 1;
        }
        let before = self.asked.borrow_mut().replace((api, bucket));
        assert!(before.is_none(), "a request asks for one thing");
        self.counters.apis.borrow_mut().entry(api).or_default().in_flight += 1;
    }

    pub fn hold_throttle_permit(&self, ticket: Option<ThrottlePermit>) {
        self.ticket.set(ticket);
    }

    /// Releases the throttle permit. No more work is done for the request, however long the client
    /// keeps sending.
    pub fn release_throttle_permit(&self) {
        self.ticket.set(None);
    }

    /// Records that the request was rejected or failed.
    pub fn fails(&self, code: Code) {
        if self.asked.borrow().is_none() {
            let mut rejected = self.counters.rejected.get();
            rejected[Rejection::of(code) as usize] += 1;
            self.counters.rejected.set(rejected);
        }
    }

    pub fn is_answered(&self, status: StatusCode, after: Duration) {
        self.outcome.set(Outcome::Answered(status, after));
    }

    /// The client left before the end of the answer.
    pub(crate) fn is_cut_off(&self) {
        self.outcome.set(Outcome::Canceled);
    }

    /// Bytes of its body arrived.
    pub fn received(&self, bytes: usize) {
        self.received_bytes.set(self.received_bytes.get() + bytes as u64);
        self.counters.received(bytes);
    }

    /// Bytes of the answer's body were handed over.
    pub fn sent(&self, bytes: usize) {
        self.sent_bytes.set(self.sent_bytes.get() + bytes as u64);
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        if let Some(traced) = self.traced.take() {
            traced.ends(self.received_bytes.get(), self.sent_bytes.get());
        }
        let Some((api, bucket)) = self.asked.get_mut().take() else { return };
        let outcome = self.outcome.get();
        let mut apis = self.counters.apis.borrow_mut();
        apis.get_mut(api).expect("it was counted when it came").ends(outcome);
        let succeeds = matches!(outcome, Outcome::Answered(status, _) if status.as_u16() < 400);
        let mut buckets = self.counters.buckets.borrow_mut();
        let is_new = matches!(bucket, Bucket::New(_));
        let Some(bucket) = buckets.of(bucket, succeeds) else { return };
        bucket.received_bytes += self.received_bytes.get();
        bucket.sent_bytes += self.sent_bytes.get();
        let of_api = bucket.apis.entry(api).or_default();
        of_api.in_flight += u64::from(is_new);
        of_api.ends(outcome);
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Amount {
    pub count: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, count: u64, bytes: u64) {
        self.count += count;
        self.bytes += bytes;
    }
}

/// Counts of replicated versions and failed attempts.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ReplicationCounts {
    pub sent: Amount,
    pub failed: Amount,
}

impl ReplicationCounts {
    pub fn add(&mut self, Self { sent, failed }: Self) {
        self.sent.add(sent.count, sent.bytes);
        self.failed.add(failed.count, failed.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(counters: &Rc<RequestCounters>, bucket: &str, status: u16, millis: u64) {
        let flight = InFlightRequest::new(counters, None);
        flight.set_operation("GetObject", Some(bucket));
        flight.received(2);
        flight.sent(3);
        let status = StatusCode::from_u16(status).expect("a status");
        flight.is_answered(status, Duration::from_millis(millis));
    }

    #[test]
    fn a_request_is_counted_once_under_its_operation_and_bucket() {
        let counters = Rc::new(RequestCounters::default());
        request(&counters, "made-up", 404, 1);
        request(&counters, "bucket", 200, 50);
        request(&counters, "bucket", 404, 51);
        request(&counters, "bucket", 503, 20_000);
        let left = InFlightRequest::new(&counters, None);
        left.set_operation("GetObject", Some("bucket"));
        assert_eq!(counters.counts().apis["GetObject"].in_flight, 1);
        assert_eq!(counters.counts().buckets["bucket"].apis["GetObject"].in_flight, 1);
        drop(left);
        assert_eq!(counters.counts().buckets["bucket"].apis["GetObject"].in_flight, 0);
        let counts = counters.counts();
        let api = &counts.apis["GetObject"];
        assert_eq!((api.requests, api.in_flight), (5, 0));
        assert_eq!((api.errors_4xx, api.errors_5xx, api.canceled), (2, 1, 1));
        assert_eq!(api.first_byte, [2, 1, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(counts.buckets.keys().collect::<Vec<_>>(), ["bucket"]);
        let bucket = &counts.buckets["bucket"];
        assert_eq!((bucket.received_bytes, bucket.sent_bytes), (6, 9));
        let api = &bucket.apis["GetObject"];
        assert_eq!((api.requests, api.errors_4xx, api.errors_5xx, api.canceled), (4, 1, 1, 1));
    }

    #[test]
    fn requests_that_are_rejected_early_are_counted_by_reason() {
        let counters = Rc::new(RequestCounters::default());
        let codes =
            [Code::SignatureDoesNotMatch, Code::RequestTimeTooSkewed, Code::HeadersTooLarge];
        for code in codes.into_iter().chain([Code::InvalidUri, Code::AccessDenied]) {
            InFlightRequest::new(&counters, None).fails(code);
        }
        let known = InFlightRequest::new(&counters, None);
        known.set_operation("PutObject", None);
        known.fails(Code::AccessDenied);
        assert_eq!(counters.counts().rejected, [2, 1, 1, 1]);
    }

    #[test]
    fn names_of_buckets_are_bounded_and_counts_add_up() {
        let counters = Rc::new(RequestCounters::default());
        for number in 0..=BUCKETS_MAX {
            request(&counters, &format!("bucket-{number}"), 200, 0);
        }
        counters.received(5);
        counters.sent(7);
        let counts = counters.counts();
        let requests = BUCKETS_MAX as u64 + 1;
        assert_eq!(counts.buckets.len(), BUCKETS_MAX);
        assert_eq!((counts.received_bytes, counts.sent_bytes), (5 + 2 * requests, 7));
        let mut sum = counts.clone();
        sum.add(&counts);
        assert_eq!(sum.apis["GetObject"].requests, 2 * requests);
        assert_eq!(sum.apis["GetObject"].first_byte[0], 2 * requests);
        assert_eq!(sum.buckets["bucket-7"].apis["GetObject"].requests, 2);
        assert_eq!(sum.buckets["bucket-7"].sent_bytes, 6);
        assert_eq!(sum.sent_bytes, 14);
    }
}
