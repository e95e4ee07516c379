//! Keeps the connection of a long operation alive, as S3 does: status 200, then white space, then
//! the result or an error document. The operation's handler decides when that begins.
//!
//! Invariant: a late error does not parse as a result, even in a client that expects no late errors.

use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use basalt_encoding::admin::paths;
use basalt_encoding::xml::DECLARATION;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::keep_alive::KeepAlive;
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use bytes::Bytes;
use futures_channel::oneshot;
use futures_util::future::{Either, LocalBoxFuture, pending, select};
use futures_util::{FutureExt, Stream, StreamExt, stream};
use http::header::{CONNECTION, CONTENT_TYPE, EXPECT, HeaderName};
use http::request::Parts;
use http::{Method, Request};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::{Server, cors};

const INTERVAL: Duration = Duration::from_secs(5);
/// Many releases of minio-go take any XML for the result of a copy, and `mc mv` would then delete
/// the source. They do fail on a date that they cannot parse.
const LATE_ERROR_END: &str = "<LastModified>never: the request failed</LastModified></Error>";
/// Clients read only the status of this admin call, so it cannot be kept alive.
const SILENT_IMPORT: &str = "import-iam";

impl Server {
    /// Responds to a request from a connection.
    pub(super) async fn respond_to_client(
        &self,
        request: Request<Incoming>,
        peer: IpAddr,
        watch: &Rc<ConnectionWatchdog>,
    ) -> S3Response {
        let (parts, mut body) = request.into_parts();
        match may_take_long(&parts) {
            true => Box::pin(self.respond_in_time(parts, body, peer, Rc::clone(watch))).await,
            false => self.respond(parts, &mut body, peer, watch).await,
        }
    }

    async fn respond_in_time(
        &self,
        parts: Parts,
        mut body: Incoming,
        peer: IpAddr,
        watch: Rc<ConnectionWatchdog>,
    ) -> S3Response {
        let Parts { method, uri, headers, .. } = &parts;
        let page = cors::CorsRequest::of(method, uri, headers, &self.endpoint().domains);
        let is_beside_console = self.is_at_origin_of_console(headers);
        let closes = headers.contains_key(EXPECT);
        let is_put = method == Method::PUT;
        let detachable =
            (paths::operation(uri.path()) == Some(SILENT_IMPORT)).then(|| Rc::clone(&watch));
        let (server, id) = (self.clone(), self.runtime().random_u64());
        let (keep_alive, head) = KeepAlive::new(self.runtime());
        let work = async move {
            server.respond_as((id, keep_alive), parts, &mut body, peer, &watch).await
        };
        let work = match detachable {
            Some(watch) => spawn_detachable(self.runtime(), work.boxed_local(), watch),
            None => work.boxed_local(),
        };
        let head = pin!(async {
            let Ok(mut head) = head.await else { return pending().await };
            self.complete_headers(&mut head, &format!("{id:016X}"));
            self.add_browser_headers(&mut head, is_beside_console, page).await;
            head
        });
        let (mut head, work) = match select(work, head).await {
            Either::Left((response, _)) => return response,
            Either::Right(running) => running,
        };
        response::set(&mut head, HeaderName::from_static("x-accel-buffering"), "no");
        if closes {
            response::set(&mut head, CONNECTION, "close");
        }
        // XML allows no white space before its declaration.
        let first = stream::iter([Bytes::from(if is_xml(&head) { DECLARATION } else { " " })]);
        let body = first.chain(spaces_then_result(work, self.runtime().clone(), is_put));
        head.map(|_| S3ResponseBody::endless(body.boxed_local()))
    }
}

/// Spares reads and uploads the cost of preparing an early response.
fn may_take_long(head: &Parts) -> bool {
    const COPY_SOURCE: &str = "x-amz-copy-source";
    let names_source = |query: &str| {
        let mut names = query.split(['&', '=']);
        names.any(|name| name.eq_ignore_ascii_case(COPY_SOURCE))
    };
    match head.method {
        Method::POST => true,
        Method::PUT => {
            head.headers.contains_key(COPY_SOURCE)
                || head.uri.query().is_some_and(names_source)
                || paths::operation(head.uri.path()).is_some()
        }
        Method::GET => paths::operation(head.uri.path()).is_some(),
        _ => false,
    }
}

/// Runs `work` in its own task. Dropping the result cancels it, unless its handler has asked to finish.
fn spawn_detachable(
    runtime: &RuntimeHandle,
    work: LocalBoxFuture<'static, S3Response>,
    watch: Rc<ConnectionWatchdog>,
) -> LocalBoxFuture<'static, S3Response> {
    let (mut sender, receiver) = oneshot::channel();
    runtime.spawn(async move {
        match select(work, sender.cancellation()).await {
            Either::Left((response, _)) => drop(sender.send(response)),
            Either::Right(((), work)) if watch.must_finish() => drop(work.await),
            Either::Right(_) => {}
        }
    });
    // The task is dropped only together with its core.
    Box::pin(async move {
        let Ok(response) = receiver.await else { return pending().await };
        response
    })
}

fn is_xml(response: &S3Response) -> bool {
    response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/xml")
}

fn spaces_then_result(
    work: LocalBoxFuture<'static, S3Response>,
    runtime: RuntimeHandle,
    is_put: bool,
) -> impl Stream<Item = Bytes> {
    stream::unfold(Some((work, runtime)), move |running| async move {
        let (mut work, runtime) = running?;
        Some(match runtime.timeout(INTERVAL, &mut work).await {
            Some(response) => (late_document(response, is_put).await, None),
            None => (Bytes::from(" "), Some((work, runtime.clone()))),
        })
    })
}

async fn late_document(response: S3Response, is_put: bool) -> Bytes {
    let (is_xml, status) = (is_xml(&response), response.status());
    let body = response.into_body().collect().await.expect("a document is in memory").to_bytes();
    let document = body.strip_prefix(DECLARATION.as_bytes()).unwrap_or(&body);
    if status.is_success() {
        return body.slice_ref(document);
    }
    let mut error = String::from_utf8_lossy(document).into_owned();
    // After status 200, clients decide by the code alone whether to retry. Arrow's object_store takes
    // a copy with any other code for a success. The retry gets the real error with its status.
    if is_xml
        && (is_put || status.is_server_error())
        && let Some((start, end)) = error.find("<Code>").zip(error.find("</Code>"))
    {
        error.replace_range(start..end, "<Code>InternalError");
    }
    // Admin clients take any JSON object for a result, but not an array.
    if is_xml { error.replace("</Error>", LATE_ERROR_END) } else { format!("[{error}]") }.into()
}
