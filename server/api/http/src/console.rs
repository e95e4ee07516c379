//! Serves the console port: public static files, and the console's API under `/api/`.
//!
//! The console is a client of this server that signs requests for the signed-in user ([`relay`]).
//! It makes no authorization decisions and accesses no objects directly. Only its own files may run
//! as scripts. Every other response is sandboxed, and none is readable from another origin.

mod archive;
mod assets;
pub mod history;
mod permissions;
mod relay;
mod reply;
mod session;
mod share;
mod sign_in;
pub mod sign_out;
mod signing;

use std::cell::RefCell;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;

use basalt_admin::metrics::MetricsPage;
use basalt_admin::status::traffic::ClusterTraffic;
use basalt_cluster::health::Health;
use basalt_iam::policy::{Action, Policy, PolicyOwner};
use basalt_s3::auth::Arrival;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::body::{BodyExpectations, ChecksumScope, RequestBody};
use basalt_s3::protocol::payload::Payload;
use basalt_s3::protocol::response;
use basalt_s3::protocol::target::{Query, Target, parse_decimal};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http::Method;
use http::header::CONNECTION;
use http::request::Parts;
use http_body::Body;
use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper::service::service_fn;
use serde_json::json;

use crate::console_endpoint::ConsoleEndpoint;
use crate::headers::{host, text};
use crate::server::{Server, connection};
use crate::sts::browser::{CALLBACK_PATH, is_console_callback};
use assets::Asset;
use history::History;
use reply::Reply;
use session::PageToken;
use sign_out::SignOuts;
use signing::ConsoleUser;

/// Of what pages send that is no object.
const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// The console of a node, on the one core that serves it.
pub struct Console {
    pub site: ConsoleEndpoint,
    pub history: RefCell<History>,
    traffic: Option<ClusterTraffic>,
    server: Server,
    sign_outs: Rc<SignOuts>,
    sealings: Permits,
    archives: Permits,
}

impl Console {
    pub fn new(server: Server, site: ConsoleEndpoint) -> Self {
        let (history, sealings, archives) = Default::default();
        let sign_outs = Rc::new(SignOuts::new(&server, site.session_lifetime));
        Self { site, history, traffic: None, server, sign_outs, sealings, archives }
    }

    /// Sets the source of the counters in the graphs.
    #[must_use]
    pub fn with_traffic(self, traffic: ClusterTraffic) -> Self {
        Self { traffic: Some(traffic), ..self }
    }

    /// The samples of a graph. It asks all nodes for their counters since the last view.
    async fn samples_since(&self, from_ms: u64) -> Vec<history::Sample> {
        let moments = self.history.borrow().wanted();
        let (moments, nodes) = match self.traffic.as_ref().filter(|_| !moments.is_empty()) {
            Some(traffic) => (&moments[..], traffic.at(&moments).await),
            None => Default::default(),
        };
        self.history.borrow_mut().view(moments, &nodes, from_ms)
    }

    /// As [`Server::serve_connection`], on the console port.
    pub async fn serve_connection<S>(
        self: &Rc<Self>,
        stream: S,
        peer: IpAddr,
        buffer_bytes: usize,
        stop: impl Future<Output = ()>,
    ) where
        S: Read + Write + Unpin + 'static,
    {
        let watch = &self.server.watch_connection(peer);
        let service = service_fn(|request: http::Request<Incoming>| {
            watch.request_begins();
            async move { Ok(self.respond(request, peer, watch).await) }
        });
        let observers = self.server.stream_observers(watch);
        connection::serve(stream, self.server.runtime(), observers, buffer_bytes, service, stop)
            .await;
    }

    fn respond<'a>(
        self: &'a Rc<Self>,
        request: http::Request<Incoming>,
        peer: IpAddr,
        watch: &'a Rc<ConnectionWatchdog>,
    ) -> LocalBoxFuture<'a, Reply> {
        // Boxed, so that the handlers are compiled in this crate and not in the caller's.
        Box::pin(self.handle(request, peer, watch))
    }

    async fn handle(
        self: &Rc<Self>,
        request: http::Request<Incoming>,
        peer: IpAddr,
        watch: &Rc<ConnectionWatchdog>,
    ) -> Reply {
        let (head, mut body) = request.into_parts();
        let arrival = self.server.authorizer().arrival(&head, peer);
        watch.comes_from(arrival.peer);
        let work = async {
            let visit = ConsoleRequest {
                server: self.server.clone(),
                console: Rc::clone(self),
                query: Target::parse("/", head.uri.query())?.query,
                arrival,
                head,
                watch: Rc::clone(watch),
            };
            visit.answer(&mut body).await
        };
        let outcome = AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| {
            tracing::error!("a request to the console panicked");
            Err(S3Error::new(
                Code::InternalError,
                "The request failed because of an internal server error.",
            ))
        });
        let mut reply = outcome.unwrap_or_else(|failure| reply::refusal(&failure));
        if !body.is_end_stream() {
            response::set(&mut reply, CONNECTION, "close");
            watch.leaves_rest();
        }
        reply::finish(reply, Rc::clone(watch))
    }
}

/// Limits work that starts before authorization. A permit counts until it is dropped.
#[derive(Default)]
struct Permits(Arc<()>);

impl Permits {
    const AT_ONCE: usize = 8;

    fn take(&self) -> Result<Arc<()>, S3Error> {
        let permit = (Arc::strong_count(&self.0) <= Self::AT_ONCE).then(|| Arc::clone(&self.0));
        permit.ok_or_else(|| S3Error::new(Code::SlowDown, "The console is busy; try again later."))
    }
}

/// One request to the console, without its body.
struct ConsoleRequest {
    server: Server,
    console: Rc<Console>,
    head: Parts,
    query: Query,
    arrival: Arrival,
    watch: Rc<ConnectionWatchdog>,
}

impl ConsoleRequest {
    async fn answer(self, body: &mut Incoming) -> Result<Reply, S3Error> {
        if let Some(wrapped) = self.head.uri.path().strip_prefix(share::PATH)
            && matches!(self.head.method, Method::GET | Method::HEAD)
        {
            // The URL is presigned for GET. The connection sends no body in response to HEAD.
            return self.download_shared(wrapped, body).await;
        }
        let Some(call) = self.head.uri.path().strip_prefix("/api/") else { return self.file() };
        let asked = (self.head.method.as_str(), call);
        let page = self.page_token(asked)?;
        match asked {
            ("GET", "health") => return Ok(self.health().await),
            ("GET", "session") => return self.session_info(&page).await,
            ("POST", "session") => return self.sign_in(&page, body).await,
            ("DELETE", "session") => return self.sign_out(&page).await,
            ("POST", "provider") => return self.send_to_provider(&page).await,
            _ => {}
        }
        let Some(console_user) = self.console_user(&page).await? else {
            return Ok(reply::no_session());
        };
        match asked {
            ("GET" | "HEAD" | "PUT" | "POST" | "DELETE", "relay") => {
                self.relay(&console_user, body).await
            }
            ("POST", "archive") => self.archive(console_user, body).await,
            ("POST", "link") => self.link(console_user).await,
            ("POST", "check") => self.check_policy(body).await,
            ("GET", "permissions") => self.permissions(&console_user).await,
            ("GET", "figures") => self.figures(&console_user).await,
            _ => Err(S3Error::not_implemented(&format!("The console API call {call:.32}"))),
        }
    }

    fn file(&self) -> Result<Reply, S3Error> {
        let (path, query) = (self.head.uri.path(), self.head.uri.query().unwrap_or_default());
        let reads = matches!(self.head.method, Method::GET | Method::HEAD);
        let is_signed = self.header("authorization").is_some_and(|one| one.starts_with("AWS"));
        if !reads || is_signed || self.query.has("X-Amz-Signature") {
            let text = format!("This is the console; S3 is served at {}.", self.url_of_s3()?);
            let failure = S3Error::new(Code::InvalidArgument, text);
            return Ok(reply::refusal_of_s3(&failure, path));
        }
        Ok(match (Asset::at(path), path) {
            (Some(asset), _) => reply::asset(asset, &self.head.headers),
            (None, CALLBACK_PATH) if is_console_callback(query) => {
                reply::redirect(&format!("./#/returned?{query}"))
            }
            (None, CALLBACK_PATH) => {
                reply::redirect(&format!("{}{CALLBACK_PATH}?{query}", self.url_of_s3()?))
            }
            // Bookmarks of another console, as `/login`.
            (None, _) => {
                let depth = path.matches('/').count().saturating_sub(1);
                reply::redirect(&format!("./{}", "../".repeat(depth)))
            }
        })
    }

    /// The token is in a header, which no other origin can send. For requests that the browser
    /// makes itself (images, downloads), its hash is in the URL and permits only reading from
    /// buckets.
    fn page_token(&self, asked: (&str, &str)) -> Result<PageToken, S3Error> {
        let only_reads = match asked {
            ("GET", "relay") => self.query.get("to").is_some_and(|to| !to.starts_with("/minio/")),
            other => other == ("POST", "archive"),
        };
        let in_address =
            self.query.get("token").filter(|_| only_reads).and_then(PageToken::of_hash);
        let token = self.header("x-console-token").and_then(PageToken::parse).or(in_address);
        // Browsers say so over HTTPS and on loopback.
        let is_own = matches!(self.header("sec-fetch-site"), None | Some("same-origin" | "none"));
        token.filter(|_| is_own).ok_or_else(|| {
            S3Error::new(
                Code::AccessDenied,
                "This API accepts requests only from the console's own pages.",
            )
        })
    }

    /// By the reader that will take the policy when it is saved.
    async fn check_policy(&self, body: &mut Incoming) -> Result<Reply, S3Error> {
        let document = self.read(body, DOCUMENT_BYTES_MAX).await?;
        let home = self.query.filled("bucket").map_or(PolicyOwner::User, PolicyOwner::Bucket);
        let policy = Policy::accept(&document, home);
        let warning = policy.as_ref().ok().and_then(Policy::bucket_pattern_warning);
        let fault = policy.err().map(|flaw| flaw.reason);
        Ok(reply::json(&json!({ "fault": fault, "warning": warning })))
    }

    /// The headers of the public health check. It needs no session, which an outage may end.
    async fn health(&self) -> Reply {
        let check = (self.server.monitoring().health)(Health::Cluster).await;
        reply::json(&check.headers.into_iter().collect())
    }

    /// Current metrics and their history. Requires permission to read metrics.
    async fn figures(&self, console_user: &ConsoleUser) -> Result<Reply, S3Error> {
        if !self.may(console_user, Action::Prometheus).await? {
            return Err(S3Error::new(
                Code::AccessDenied,
                "Viewing metrics requires the admin:Prometheus permission.",
            ));
        }
        let span_ms = self.number("seconds")?.saturating_mul(1000);
        let from_ms = self.arrival.now_ms.saturating_sub(span_ms);
        let metrics = (self.server.monitoring().metrics.page)(MetricsPage::Cluster).await;
        let samples = self.console.samples_since(from_ms).await;
        Ok(reply::json(&json!({ "metrics": metrics, "samples": samples })))
    }

    fn url_of_s3(&self) -> Result<String, S3Error> {
        if let Some(url) = self.server.endpoint().public_url() {
            return Ok(url.to_owned());
        }
        let host = host(&self.head.headers).ok_or_else(|| unclear("host"))?;
        Ok(self.console.site.url_of_s3(self.server.endpoint().scheme, &host))
    }

    async fn read(&self, body: &mut Incoming, bytes_max: usize) -> Result<Bytes, S3Error> {
        let expected =
            BodyExpectations::new(Payload::Unsigned, &self.head.headers, ChecksumScope::BODY)?;
        let long = || {
            S3Error::new(
                Code::InvalidRequest,
                format!("The request body exceeds {bytes_max} bytes."),
            )
        };
        RequestBody::new(body, &self.watch, expected).document_within(bytes_max, long).await
    }

    fn header(&self, name: &str) -> Option<&str> {
        text(&self.head.headers, name)
    }

    fn number(&self, name: &str) -> Result<u64, S3Error> {
        self.query.get(name).and_then(parse_decimal).ok_or_else(|| unclear(name))
    }
}

fn unclear(what: &str) -> S3Error {
    S3Error::new(Code::InvalidRequest, format!("The request's {what} is missing or not valid."))
}
