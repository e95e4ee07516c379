//! Records the trace of a request, from its head to the last response byte. A trace is created only
//! if it has a subscriber.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Moment, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use http::request::Parts;
use http::{Method, StatusCode};

use super::auth::{Authenticated, Head, is_form};
use super::error::Failure;
use super::monitoring::Question;
use super::operation::{FORM, Operation};
use super::target::Target;
use super::{Server, token_service};
use crate::trace::{
    Answered, Asked, Headers, Onlookers, Service, Signer, Trace, name_of_call, secrets,
};

pub(super) struct Traced {
    trace: RefCell<Trace>,
    began: Moment,
    now: Box<dyn Fn() -> Moment>,
    onlookers: Rc<Onlookers>,
}

impl Server {
    /// Starts a trace, given the size of the request head, if there are subscribers.
    pub(super) fn trace(
        &self,
        head: &Parts,
        head_bytes: usize,
        client: IpAddr,
        request_id: &str,
    ) -> Option<Box<Traced>> {
        let onlookers = &self.inner.onlookers;
        if !onlookers.are_there() {
            return None;
        }
        let runtime = self.inner.runtime.clone();
        let trace = Trace {
            request_id: request_id.to_owned(),
            began_ms: runtime.wall().0,
            lasted: Duration::ZERO,
            client,
            asked: self.asked(head),
            method: head.method.clone(),
            version: head.version,
            path: head.uri.path().to_owned(),
            query: secrets::query(head.uri.query().unwrap_or_default()),
            headers: secrets::headers(&head.headers),
            signer: None,
            answered: None,
            error: None,
            head_bytes: head_bytes as u64,
            received_bytes: 0,
            sent_bytes: 0,
        };
        Some(Box::new(Traced {
            trace: RefCell::new(trace),
            began: runtime.now(),
            now: Box::new(move || runtime.now()),
            onlookers: Rc::clone(onlookers),
        }))
    }

    /// What a head asks for, whether or not it will get it.
    fn asked(&self, head: &Parts) -> Asked {
        let (method, uri, headers) = (&head.method, &head.uri, &head.headers);
        let of = |of, api| Asked { of, api, bucket: None, key: None, objects: Vec::new() };
        let hosted = self.inner.domains.bucket(headers);
        if hosted.is_none() {
            match Question::of(method, uri) {
                Some(Question::Health(health)) => {
                    return of(Service::Health, format!("{health:?}"));
                }
                Some(Question::Metrics(page)) => return of(Service::Metrics, format!("{page:?}")),
                Some(Question::Groups(_)) => return of(Service::Metrics, "V3".to_owned()),
                None if let Some(name) = name_of_call(method.as_str(), uri.path()) => {
                    return of(Service::Administration, name);
                }
                None if token_service::is_meant(method, uri, headers) => {
                    return of(Service::Tokens, "AssumeRole".to_owned());
                }
                None if let Some(step) = token_service::browser::Step::of(method, uri) => {
                    return of(Service::Tokens, format!("SignIn{step:?}"));
                }
                None => {}
            }
        }
        let Ok(target) = Target::of(hosted, uri) else {
            return of(Service::S3, "Unknown".to_owned());
        };
        let form = Head {
            method: method.as_str(),
            target: &target,
            headers,
            body_sha256: None,
            claimant: None,
        };
        let api = match Operation::of(method, &target, headers) {
            _ if *method == Method::OPTIONS => "Preflight",
            _ if is_form(&form) => FORM,
            Ok(operation) => operation.name(),
            Err(_) => "Unknown",
        };
        let key = target.key.map(|key| String::from_utf8_lossy(&key).into_owned());
        Asked { bucket: target.bucket, key, ..of(Service::S3, api.to_owned()) }
    }

    /// Identifies the signer of an authenticated request by the access key that it named.
    pub(super) fn signer(&self, access_key: Option<&str>, by: &Authenticated) -> Option<Signer> {
        let user = by.user().unwrap_or_else(|| self.inner.identities.root());
        let access_key = access_key.filter(|_| !by.is_anonymous())?.to_owned();
        Some(Signer { access_key, user: user.to_owned() })
    }
}

impl Traced {
    pub(super) fn is_signed_by(&self, signer: Option<Signer>) {
        self.trace.borrow_mut().signer = signer;
    }

    /// Records the operation named in the request body.
    pub(super) fn asks_for(&self, api: &str) {
        api.clone_into(&mut self.trace.borrow_mut().asked.api);
    }

    /// Records the key of a POST upload.
    pub(super) fn is_about(&self, key: &[u8]) {
        self.trace.borrow_mut().asked.key = Some(String::from_utf8_lossy(key).into_owned());
    }

    /// Records one of the keys named in the request body.
    pub(super) fn names(&self, key: &str, version: Option<&str>) {
        let object = (key.to_owned(), version.map(str::to_owned));
        self.trace.borrow_mut().asked.objects.push(object);
    }

    pub(super) fn fails(&self, failure: &Failure) {
        let error = format!("{}: {}", failure.code.name(), failure.message);
        let mut trace = self.trace.borrow_mut();
        trace.error = Some(error);
        // An anonymous request that fails may be a presigned URL that was encoded twice, and is still valid.
        if trace.signer.is_none() {
            trace.path = secrets::without_presigned_query(&trace.path);
            trace.asked.key = trace.asked.key.as_deref().map(secrets::without_presigned_query);
        }
    }

    pub(super) fn is_answered(&self, status: StatusCode, headers: Headers) {
        let after = (self.now)().since(self.began);
        let answered = Answered { status: status.as_u16(), headers, after };
        self.trace.borrow_mut().answered = Some(answered);
    }

    /// Finishes the trace with the sizes of the request and response bodies.
    pub(super) fn ends(self, received_bytes: u64, sent_bytes: u64) {
        let now = (self.now)();
        let mut trace = self.trace.into_inner();
        trace.lasted = now.since(self.began);
        trace.received_bytes = received_bytes;
        trace.sent_bytes = sent_bytes;
        self.onlookers.see(now, &trace);
    }
}
