//! The client above a [`Transport`]: credentials from the URL, redirects, retries and the limit on responses.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::Clock;
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use http::header::AUTHORIZATION;

use super::progress::time_for;
use super::redirect::{self, REDIRECTS_MAX, Scope};
use super::retry::{Retries, is_transient};
use super::{
    Cause, Fault, OutboundClient, OutboundError, OutboundRequest, Response, Route, Transport, url,
};

/// Attempts of a GET to an identity provider. A person is waiting, so the pauses are short.
const PROVIDER_RETRIES: Retries = Retries::new(3, Duration::from_secs(5));
/// An allowance for the headers and handshakes of one attempt.
const OVERHEAD_BYTES: usize = 64 << 10;

/// The kind of remote service, which determines the retry and redirect rules. Signed S3 requests
/// have their own client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Service {
    /// Delivery is at least once, and the queue of the webhook retries. Only the status of a response matters.
    Webhook,
    /// A POST has the client's secret and a code for one use in its body, so it is neither retried nor redirected.
    IdentityProvider,
}

/// A runner that sends through `transport` by the rules for `service`.
pub fn client(
    runtime: &RuntimeHandle,
    transport: &Rc<dyn Transport>,
    service: Service,
) -> OutboundClient {
    let (runtime, transport) = (runtime.clone(), Rc::clone(transport));
    let client = Rc::new(Client { runtime, transport, service });
    Rc::new(move |request| {
        let client = Rc::clone(&client);
        async move {
            let outcome = client.send(&request).await;
            let to = || url::redacted(&request.to);
            outcome.map_err(|fault| OutboundError { to: to(), reason: fault.reason })
        }
        .boxed_local()
    })
}

/// Fails if a successful response is longer than `bytes_max`. Of any other response the beginning is enough.
pub fn within_limit(response: Response, bytes_max: usize) -> Result<Response, Fault> {
    if response.status.is_success() && response.body.len() > bytes_max {
        let reason = format!("the response is longer than the limit of {bytes_max} bytes");
        return Err(Fault::new(Cause::Final, reason));
    }
    Ok(response)
}

struct Client {
    runtime: RuntimeHandle,
    transport: Rc<dyn Transport>,
    service: Service,
}

impl Client {
    async fn send(&self, request: &OutboundRequest) -> Result<Response, Fault> {
        let mut request = request.clone();
        if let Some(credentials) = url::basic_credentials(&request.to) {
            request.headers.entry(AUTHORIZATION).or_insert(credentials);
        }
        request.to = url::without_userinfo(&request.to);
        let bytes_max = request.answer_bytes_max;
        let stall_timeout = request.may_be_slow.then_some(request.timeout);
        if request.may_be_slow {
            // Ends an exchange whose traffic is neither request nor response, such as endless 1xx responses.
            request.timeout += time_for((request.body.len() + bytes_max + OVERHEAD_BYTES) as u64);
        }
        match self.service {
            Service::Webhook => {
                let mut response = self.follow_redirects(request, stall_timeout).await?;
                response.body.truncate(bytes_max);
                Ok(response)
            }
            Service::IdentityProvider if request.method.is_safe() => within_limit(
                self.retry(&request, stall_timeout, PROVIDER_RETRIES).await?,
                bytes_max,
            ),
            Service::IdentityProvider => {
                let route = Route { scope: Scope::Any, is_idempotent: false };
                within_limit(self.exchange(request, route, stall_timeout).await?, bytes_max)
            }
        }
    }

    async fn retry(
        &self,
        request: &OutboundRequest,
        stall_timeout: Option<Duration>,
        mut retries: Retries,
    ) -> Result<Response, Fault> {
        loop {
            let outcome = self.follow_redirects(request.clone(), stall_timeout).await;
            let response = outcome.as_ref().ok();
            if !is_transient(&outcome, true) || !retries.wait(&self.runtime, response).await {
                return outcome;
            }
        }
    }

    /// The time-out of the request covers all of its redirects.
    async fn follow_redirects(
        &self,
        mut request: OutboundRequest,
        stall_timeout: Option<Duration>,
    ) -> Result<Response, Fault> {
        let deadline = self.runtime.now().plus(request.timeout);
        let mut scope = Scope::Any;
        for _ in 0..=REDIRECTS_MAX {
            let route = Route { scope, is_idempotent: true };
            let response = self.exchange(request.clone(), route, stall_timeout).await?;
            if !redirect::is_redirect(&response) {
                return Ok(response);
            }
            (request, scope) = redirect::follow(request, scope, &response)
                .map_err(|reason| Fault::new(Cause::Final, reason))?;
            request.timeout = deadline.since(self.runtime.now());
        }
        Err(Fault::new(Cause::Final, format!("it redirects more than {REDIRECTS_MAX} times")))
    }

    async fn exchange(
        &self,
        request: OutboundRequest,
        route: Route,
        stall_timeout: Option<Duration>,
    ) -> Result<Response, Fault> {
        let progress = request.progress.clone();
        let response = self.transport.send(request, route);
        let Some(timeout) = stall_timeout else { return response.await };
        match select(response, pin!(progress.too_slow(&self.runtime, timeout))).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right((reason, _)) => Err(Fault::new(Cause::Final, reason)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use basalt_engine::sim::Simulation;
    use http::Method;

    use super::*;
    use crate::outbound::testing::{Mock, request, response};

    /// The outcome, and each request that was sent. The last of `responses` is repeated.
    fn run(
        service: Service,
        (method, url): (Method, &str),
        responses: Vec<Option<Response>>,
    ) -> (Result<Response, OutboundError>, Vec<String>) {
        let sent = Rc::new(RefCell::new(Vec::new()));
        let log = Rc::clone(&sent);
        let transport = Mock::transport(move |request| {
            let mut log = log.borrow_mut();
            let credentials = request.headers.get(AUTHORIZATION).map(|value| value.to_str());
            let credentials = credentials.map_or("-", Result::unwrap);
            log.push(format!("{} {} {credentials}", request.method, request.to));
            std::future::ready(responses[log.len().min(responses.len()) - 1].clone())
        });
        let simulation = Simulation::new(1);
        let runtime = simulation.group();
        let outcome = client(&runtime.clone().into(), &transport, service)(request(method, url));
        (simulation.block_on(&runtime, outcome), sent.take())
    }

    /// Whether a request succeeds whose connection carries `bytes(second)` in total and responds after 60 s.
    fn survives(service: Service, method: Method, bytes: fn(u64) -> u64) -> bool {
        let simulation = Simulation::new(1);
        let runtime = simulation.group();
        let clock = runtime.clone();
        let transport = Mock::transport(move |request| {
            assert!(request.timeout > Duration::from_secs(60) && request.timeout.as_secs() < 100);
            let (clock, counting, began) = (clock.clone(), clock.clone(), clock.now());
            let seconds = move || counting.now().since(began).as_secs();
            request.progress.attach(Rc::new(move || Some(bytes(seconds()))));
            async move {
                clock.sleep(Duration::from_secs(60)).await;
                status(200)
            }
        });
        let (timeout, usual) = (Duration::from_secs(5), request(method, "http://a.test/"));
        let request = OutboundRequest { timeout, may_be_slow: true, ..usual };
        let outcome = client(&runtime.clone().into(), &transport, service)(request);
        simulation.block_on(&runtime, outcome).is_ok()
    }

    #[test]
    fn a_slow_exchange_succeeds_and_one_that_stalls_or_trickles_times_out() {
        for (service, method) in [
            (Service::Webhook, Method::POST),
            (Service::IdentityProvider, Method::GET),
            (Service::IdentityProvider, Method::POST),
        ] {
            assert!(survives(service, method.clone(), |second| second * 1100));
            assert!(survives(service, method.clone(), |second| second / 4 * 8000));
            assert!(!survives(service, method.clone(), |second| second * 100));
            assert!(!survives(service, method, |second| second.min(40) << 20));
        }
    }

    fn status(status: u16) -> Option<Response> {
        Some(response(status, &[], ""))
    }

    fn redirect(to: &str) -> Option<Response> {
        Some(response(307, &[("location", to)], ""))
    }

    #[test]
    fn userinfo_is_sent_as_basic_to_its_origin_only_and_is_not_in_errors() {
        let responses = vec![redirect("/b"), redirect("//b.test/"), redirect("//a.test/c"), None];
        let (outcome, sent) =
            run(Service::Webhook, (Method::POST, "http://u:secret@a.test/a?k=v"), responses);
        let expected = [
            "POST http://a.test/a?k=v Basic dTpzZWNyZXQ=",
            "POST http://a.test/b Basic dTpzZWNyZXQ=",
            "POST http://b.test/ -",
            "POST http://a.test/c -",
        ];
        assert_eq!(sent, expected);
        assert_eq!(outcome.unwrap_err().to_string(), "http://a.test/a: nobody is there");
    }

    #[test]
    fn ten_redirects_are_followed_and_no_more() {
        let after = |count| {
            let responses = [vec![redirect("/next"); count], vec![status(200)]].concat();
            run(Service::Webhook, (Method::POST, "http://a.test/"), responses).0
        };
        assert_eq!(after(10).unwrap().status, 200);
        assert_eq!(after(11).unwrap_err().reason, "it redirects more than 10 times");
    }

    #[test]
    fn a_get_to_a_provider_has_three_attempts_and_a_post_has_one() {
        let ask = |method, responses| {
            let (outcome, sent) =
                run(Service::IdentityProvider, (method, "http://a.test/"), responses);
            (outcome.ok().map(|response| response.status.as_u16()), sent.len())
        };
        assert_eq!(ask(Method::GET, vec![None, status(502), status(200)]), (Some(200), 3));
        assert_eq!(ask(Method::GET, vec![status(503)]), (Some(503), 3));
        assert_eq!(ask(Method::GET, vec![status(404)]), (Some(404), 1));
        assert_eq!(ask(Method::GET, vec![redirect("/b"), status(200)]), (Some(200), 2));
        assert_eq!(ask(Method::POST, vec![status(503)]), (Some(503), 1));
        assert_eq!(ask(Method::POST, vec![redirect("/b")]), (Some(307), 1));
    }

    #[test]
    fn a_long_response_is_truncated_for_a_webhook_and_refused_from_a_provider() {
        let ask = |service, length| {
            let responses = vec![Some(response(200, &[], &"a".repeat(length)))];
            let (outcome, _) = run(service, (Method::GET, "http://a.test/"), responses);
            outcome.map(|response| response.body.len()).map_err(|error| error.reason)
        };
        assert_eq!(ask(Service::Webhook, 101), Ok(100));
        assert_eq!(ask(Service::IdentityProvider, 100), Ok(100));
        let refusal = "the response is longer than the limit of 100 bytes".to_owned();
        assert_eq!(ask(Service::IdentityProvider, 101), Err(refusal));
    }
}
