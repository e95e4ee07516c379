//! Runs errands: one connection for each, over TLS where the address says so.

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use basalt_engine::runtime::GlommioRuntime;
use basalt_engine::runtime::net::{self, TcpStream};
use basalt_engine::seam::Clock;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use http::header::{HOST, HeaderValue};
use http::uri::{Scheme, Uri};
use http_body::{Body, Frame, SizeHint};
use hyper::client::conn::http1;
use hyper::rt::{Read, Write};
use rustls::ClientConfig;

use super::secure::SecureStream;
use super::stream::HttpStream;
use crate::outgoing::{Errand, Flow, Response, Runner, Unanswered};
use crate::tls::Authorities;

/// To one address; a name may have several.
const CONNECT: Duration = Duration::from_secs(5);
/// By ALPN.
const HTTP: &[u8] = b"http/1.1";

/// A runner for one core.
pub(super) fn runner(runtime: &GlommioRuntime, authorities: Authorities) -> Runner {
    let errands =
        Rc::new(Errands { runtime: runtime.clone(), authorities, trust: RefCell::default() });
    Rc::new(move |errand| {
        let errands = Rc::clone(&errands);
        async move {
            let to = errand.to.to_string();
            errands.run(errand).await.map_err(|error| Unanswered { to, reason: reason(&error) })
        }
        .boxed_local()
    })
}

struct Errands {
    runtime: GlommioRuntime,
    authorities: Authorities,
    /// Read once: all that a machine trusts is much to read.
    trust: RefCell<Option<Arc<ClientConfig>>>,
}

impl Errands {
    async fn run(&self, errand: Errand) -> io::Result<Response> {
        let limit = pin!(self.runtime.sleep(errand.patience));
        match select(pin!(self.ask(errand)), limit).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")),
        }
    }

    async fn ask(&self, errand: Errand) -> io::Result<Response> {
        let host = errand.to.host().ok_or_else(|| io::Error::other("the address has no host"))?;
        let host = host.trim_matches(['[', ']']);
        let is_secure = errand.to.scheme() == Some(&Scheme::HTTPS);
        let port = errand.to.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let stream = connect(host, port).await?;
        if is_secure {
            let stream = SecureStream::connect(stream, self.trust()?, host).await?;
            exchange(stream, errand).await
        } else {
            exchange(HttpStream::new(stream), errand).await
        }
    }

    fn trust(&self) -> io::Result<Arc<ClientConfig>> {
        let mut trust = self.trust.borrow_mut();
        if let Some(config) = &*trust {
            return Ok(Arc::clone(config));
        }
        let config = self.authorities.load(HTTP).map_err(io::Error::other)?;
        Ok(Arc::clone(trust.insert(config)))
    }
}

pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut trouble = io::Error::from(io::ErrorKind::NotFound);
    for found in net::resolve(host, port).await? {
        match TcpStream::connect(found, CONNECT).await {
            Ok(stream) => return Ok(stream),
            Err(error) => trouble = error,
        }
    }
    Err(trouble)
}

async fn exchange(
    stream: impl Read + Write + Unpin + 'static,
    errand: Errand,
) -> io::Result<Response> {
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    let answer = async {
        let answer = sender.send_request(request(&errand)?).await.map_err(io::Error::other)?;
        let (head, mut body) = answer.into_parts();
        let mut bytes = BytesMut::new();
        while let Some(frame) =
            std::future::poll_fn(|task| Pin::new(&mut body).poll_frame(task)).await
        {
            let Ok(data) = frame.map_err(io::Error::other)?.into_data() else { continue };
            if bytes.len() + data.len() > errand.answer_bytes_max {
                return Err(io::Error::other("the answer is too long"));
            }
            bytes.extend_from_slice(&data);
        }
        Ok(Response { status: head.status, headers: head.headers, body: bytes.freeze() })
    };
    // The connection moves only while it is polled; it may end before the answer was taken from it.
    match select(pin!(answer), pin!(connection)).await {
        Either::Left((answer, _)) => answer,
        Either::Right((_, answer)) => answer.await,
    }
}

fn request(errand: &Errand) -> io::Result<http::Request<Carried>> {
    let path = errand.to.path_and_query().map_or("/", |path| path.as_str());
    let whole = || Carried::Whole(Some(errand.body.clone()));
    let mut request = http::Request::new(errand.flow.clone().map_or_else(whole, Carried::Flowing));
    *request.method_mut() = errand.method.clone();
    *request.uri_mut() = path.parse::<Uri>().map_err(io::Error::other)?;
    *request.headers_mut() = errand.headers.clone();
    let authority = errand.to.authority().map_or("", |authority| authority.as_str());
    let host = authority.rsplit('@').next().unwrap_or_default();
    let host = HeaderValue::from_str(host).map_err(io::Error::other)?;
    request.headers_mut().insert(HOST, host);
    Ok(request)
}

/// The body of an errand.
enum Carried {
    Whole(Option<Bytes>),
    Flowing(Flow),
}

impl Carried {
    fn left(&self) -> u64 {
        match self {
            Self::Whole(bytes) => bytes.as_ref().map_or(0, |bytes| bytes.len() as u64),
            Self::Flowing(flow) => flow.left(),
        }
    }
}

impl Body for Carried {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let piece = match &mut *self {
            Self::Whole(bytes) => {
                Poll::Ready(bytes.take().filter(|bytes| !bytes.is_empty()).map(Ok))
            }
            Self::Flowing(flow) => flow.poll_piece(task),
        };
        piece.map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.left() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left())
    }
}

/// With all that led to it: hyper's own words alone say little.
fn reason(error: &io::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.get_ref().and_then(|inner| inner.source());
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests;
