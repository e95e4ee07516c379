//! Starts the trace of a request, with the name of the API and the operation that it addresses.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use basalt_admin::monitoring::MonitoringRequest;
use basalt_engine::seam::Clock;
use basalt_notify::trace::{Service, Trace, TracedOperation, name_of_call, redact};
use basalt_s3::auth::{AuthHead, is_form};
use basalt_s3::protocol::operation::{FORM, Operation};
use basalt_s3::protocol::target::Target;
use basalt_s3::stats::request_trace::ActiveTrace;
use http::Method;
use http::request::Parts;

use super::Server;
use crate::sts::{self, browser};

impl Server {
    /// Starts a trace, given the size of the request head, if there are subscribers.
    pub fn trace(
        &self,
        head: &Parts,
        head_bytes: usize,
        client: IpAddr,
        request_id: &str,
    ) -> Option<Box<ActiveTrace>> {
        let trace_subscribers = &self.inner.trace_subscribers;
        if !trace_subscribers.is_active() {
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
            query: redact::query(head.uri.query().unwrap_or_default()),
            headers: redact::headers(&head.headers),
            signer: None,
            answered: None,
            error: None,
            head_bytes: head_bytes as u64,
            received_bytes: 0,
            sent_bytes: 0,
        };
        Some(Box::new(ActiveTrace::new(trace, runtime, Rc::clone(trace_subscribers))))
    }

    /// What a head asks for, whether or not it will get it.
    fn asked(&self, head: &Parts) -> TracedOperation {
        let (method, uri, headers) = (&head.method, &head.uri, &head.headers);
        let of =
            |of, api| TracedOperation { of, api, bucket: None, key: None, objects: Vec::new() };
        let hosted = self.inner.endpoint.domains.bucket(headers);
        if hosted.is_none() {
            match MonitoringRequest::of(method, uri) {
                Some(MonitoringRequest::Health(health)) => {
                    return of(Service::Health, format!("{health:?}"));
                }
                Some(MonitoringRequest::Metrics(page)) => {
                    return of(Service::Metrics, format!("{page:?}"));
                }
                Some(MonitoringRequest::Groups(_)) => return of(Service::Metrics, "V3".to_owned()),
                None if let Some(name) = name_of_call(method.as_str(), uri.path()) => {
                    return of(Service::Administration, name);
                }
                None if sts::is_sts_request(method, uri, headers) => {
                    return of(Service::Tokens, "AssumeRole".to_owned());
                }
                None if let Some(step) = browser::Step::of(method, uri) => {
                    return of(Service::Tokens, format!("SignIn{step:?}"));
                }
                None if let Some((api, bucket, key)) = basalt_iceberg::describe(method, uri) => {
                    return TracedOperation { bucket, key, ..of(Service::Iceberg, api.to_owned()) };
                }
                None => {}
            }
        }
        let Ok(mut target) = Target::of(hosted, uri) else {
            return of(Service::S3, "Unknown".to_owned());
        };
        if self.inner.auth.drops_leading_slash(headers) {
            let _ = target.drop_leading_slash();
        }
        let form = AuthHead {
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
        TracedOperation { bucket: target.bucket, key, ..of(Service::S3, api.to_owned()) }
    }
}
