//! A transport whose servers are a closure of the test, for simulations.

use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http::{HeaderMap, HeaderName, Method, Uri};

use super::{Cause, Fault, OutboundRequest, Response, Route, Transport};

/// The only host that [`Transport::probe`] reaches.
const LISTENING: &str = "hook.example";

pub struct Mock<F>(F);

impl<F, Answer> Mock<F>
where
    F: Fn(&OutboundRequest) -> Answer + 'static,
    Answer: Future<Output = Option<Response>> + 'static,
{
    /// `servers` gets each request with its whole body. `None` is a connection that ends without a response.
    pub fn transport(servers: F) -> Rc<dyn Transport> {
        Rc::new(Self(servers))
    }
}

impl<F, Answer> Transport for Mock<F>
where
    F: Fn(&OutboundRequest) -> Answer,
    Answer: Future<Output = Option<Response>> + 'static,
{
    fn send(
        &self,
        mut request: OutboundRequest,
        _: Route,
    ) -> LocalBoxFuture<'_, Result<Response, Fault>> {
        async move {
            if let Some(flow) = request.flow.take() {
                let mut body = Vec::new();
                while let Some(Ok(piece)) = poll_fn(|task| flow.poll_piece(task)).await {
                    body.extend_from_slice(&piece);
                }
                request.body = body.into();
            }
            self.0(&request).await.ok_or_else(|| Fault::new(Cause::Interrupted, "nobody is there"))
        }
        .boxed_local()
    }

    fn probe(&self, to: &Uri) -> LocalBoxFuture<'_, Result<(), Fault>> {
        let refused = || Fault::new(Cause::NotSent, "connection refused");
        std::future::ready((to.host() == Some(LISTENING)).then_some(()).ok_or_else(refused))
            .boxed_local()
    }
}

/// With the body `body`, for a response of up to 100 bytes.
pub fn request(method: Method, url: &str) -> OutboundRequest {
    OutboundRequest {
        method,
        to: url.parse().expect("a URL"),
        headers: HeaderMap::new(),
        body: Bytes::from_static(b"body"),
        flow: None,
        answer_bytes_max: 100,
        timeout: Duration::from_secs(30),
        progress: Default::default(),
        may_be_slow: false,
    }
}

pub fn response(status: u16, headers: &[(&'static str, &str)], body: &str) -> Response {
    let header = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), value.parse().expect("a header value"))
    };
    Response {
        status: status.try_into().expect("a status"),
        headers: headers.iter().map(header).collect(),
        body: body.to_owned().into(),
    }
}
