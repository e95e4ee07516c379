//! Records the trace of a request, from its head to the last response byte. A trace is created only
//! if it has a subscriber.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Moment};
use basalt_notify::trace::{Headers, Signer, Trace, TraceSubscribers, TracedResponse, redact};
use http::StatusCode;

use crate::error::S3Error;

pub struct ActiveTrace {
    trace: RefCell<Trace>,
    began: Moment,
    runtime: RuntimeHandle,
    trace_subscribers: Rc<TraceSubscribers>,
}

impl ActiveTrace {
    pub fn new(
        trace: Trace,
        runtime: RuntimeHandle,
        trace_subscribers: Rc<TraceSubscribers>,
    ) -> Self {
        Self { trace: RefCell::new(trace), began: runtime.now(), runtime, trace_subscribers }
    }

    pub fn is_signed_by(&self, signer: Option<Signer>) {
        self.trace.borrow_mut().signer = signer;
    }

    /// Records the operation named in the request body.
    pub fn asks_for(&self, api: &str) {
        api.clone_into(&mut self.trace.borrow_mut().asked.api);
    }

    /// Records the key of a POST upload.
    pub(crate) fn is_about(&self, key: &[u8]) {
        self.trace.borrow_mut().asked.key = Some(String::from_utf8_lossy(key).into_owned());
    }

    /// Records one of the keys named in the request body.
    pub fn names(&self, key: &str, version: Option<&str>) {
        let object = (key.to_owned(), version.map(str::to_owned));
        self.trace.borrow_mut().asked.objects.push(object);
    }

    pub fn fails(&self, failure: &S3Error) {
        self.fails_with(format!("{}: {}", failure.code.name(), failure.message));
    }

    pub fn fails_with(&self, error: String) {
        let mut trace = self.trace.borrow_mut();
        trace.error = Some(error);
        // An anonymous request that fails may be a valid link that was encoded twice, or sent to the wrong port.
        if trace.signer.is_none() {
            trace.path = redact::without_link(&trace.path);
            trace.asked.key = trace.asked.key.as_deref().map(redact::without_link);
        }
    }

    pub fn is_answered(&self, status: StatusCode, headers: Headers) {
        let after = self.runtime.now().since(self.began);
        let answered = TracedResponse { status: status.as_u16(), headers, after };
        self.trace.borrow_mut().answered = Some(answered);
    }

    /// Finishes the trace with the sizes of the request and response bodies.
    pub fn ends(self, received_bytes: u64, sent_bytes: u64) {
        let now = self.runtime.now();
        let mut trace = self.trace.into_inner();
        trace.lasted = now.since(self.began);
        trace.received_bytes = received_bytes;
        trace.sent_bytes = sent_bytes;
        self.trace_subscribers.see(now, &trace);
    }
}
