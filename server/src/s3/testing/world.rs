//! A whole server over simulated drives, and a client that talks HTTP to it.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_engine::sim::{Ended, SimRuntime, Simulation};
use basalt_engine::units::DriveIndex;
use basalt_net::wire::message::{Told, Topic};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http::HeaderMap;
use md5::{Digest, Md5};

use super::{ACCESS, NOW_MS, Pipe, SECRET, TestRequest, users};
use crate::environment::Environment;
use crate::events::Listeners;
use crate::object::testing::{DRIVES, TestMailbox, TestStore};
use crate::object::{Algorithm, Hasher, Store};
use crate::outgoing::testing::Mock;
use crate::outgoing::{self, Destination, Errand};
use crate::s3::{
    Counts, Credentials, Domains, Health, HealthAnswer, Metrics, Node, Origins, Patience,
    PublicUrl, Server, Settings, Spool, Throttle,
};
use crate::settings::{Adjustable, Basis};
use crate::sign_in::ldap::testing::TestDirectory;
use crate::trace::Onlookers;
use crate::webhook::Part;
use crate::wrapping::WrappingKeys;

pub(crate) struct World {
    pub(crate) simulation: Rc<Simulation>,
    pub(crate) runtime: SimRuntime,
    server: Server,
    /// As upkeep has it.
    pub(crate) store: Store,
    mailbox: TestMailbox,
    /// Where connections come from.
    pub(crate) peer: Cell<IpAddr>,
    /// Whom the server can ask over HTTP: nobody, until a test says who there is.
    others: Rc<RefCell<Box<Others>>>,
    /// Answers as `directory.test`.
    pub(crate) directory: TestDirectory,
}

type Others = dyn Fn(&Errand) -> LocalBoxFuture<'static, Option<outgoing::Response>>;

/// A request: method, target, headers, body.
pub(crate) type Asked<'a> = (&'static str, &'a str, &'a [(&'a str, &'a str)], &'a [u8]);

/// An answer as the client reads it.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("text"))
    }
    /// The texts of all elements of that name.
    pub(crate) fn elements(&self, name: &str) -> Vec<&str> {
        let (open, close) = (format!("<{name}>"), format!("</{name}>"));
        let pieces = self.text().split(open.as_str()).skip(1);
        pieces.map(|piece| piece.split_once(close.as_str()).expect("it is closed").0).collect()
    }
    /// The text of the first element of that name.
    pub(crate) fn element(&self, name: &str) -> &str {
        let (_, rest) = self.text().split_once(&format!("<{name}>")).unwrap_or_default();
        rest.split_once("</").unwrap_or_default().0
    }
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self::with(seed, None, false)
    }

    /// Of a region, and with metrics that anybody may read where they `are_public`.
    pub(crate) fn with(seed: u64, region: Option<&str>, are_public: bool) -> Self {
        Self::set_up(seed, are_public, |settings| settings.region = region.map(str::to_owned))
    }

    /// As an operator sets it up who changes these settings.
    pub(crate) fn set_up(seed: u64, are_public: bool, change: impl FnOnce(&mut Settings)) -> Self {
        let now_ms = i64::try_from(NOW_MS).expect("in range");
        Self::over(TestStore::new(seed, now_ms).upgraded(), are_public, change)
    }

    pub(crate) fn over(
        store: TestStore,
        are_public: bool,
        change: impl FnOnce(&mut Settings),
    ) -> Self {
        let TestStore { simulation, mailbox, store, .. } = store;
        Self::serving((Rc::new(simulation), mailbox, store), are_public, change)
    }

    fn serving(
        (simulation, mailbox, store): (Rc<Simulation>, TestMailbox, Store),
        are_public: bool,
        change: impl FnOnce(&mut Settings),
    ) -> Self {
        let runtime = store.sim_runtime().clone();
        let mut settings = Settings {
            console: None,
            credentials: Credentials::new(ACCESS, SECRET),
            basis: Arc::new(Basis::new(vec![usize::from(DRIVES)], Environment::of(&[]))),
            wrapping: WrappingKeys::new([7; 32], Vec::new()),
            users: users(),
            region: None,
            takes_version_2: true,
            scheme: "http",
            public_url: PublicUrl::default(),
            host_id: "host".to_owned(),
            patience: Patience::default(),
            request_bytes: 64 << 20,
            spool: Spool::default(),
            throttle: Throttle::new(1),
            domains: Domains::parse("s3.test").expect("a domain"),
            trusted_proxies: Default::default(),
            origins: Origins::parse("https://*.example"),
        };
        change(&mut settings);
        let healthy = |health| HealthAnswer {
            is_good: !matches!(health, Health::Cluster | Health::ClusterWithoutNode),
            headers: vec![("x-minio-write-quorum", "3".to_owned())],
        };
        let page = |page| {
            let text = format!("of {page:?}\n");
            std::future::ready(text).boxed_local()
        };
        let metrics = Metrics { are_public, page: Box::new(page) };
        let admin = |question| {
            let text = format!("{{\"of\":\"{question:?}\"}}");
            std::future::ready(Ok(text)).boxed_local()
        };
        let others: Rc<RefCell<Box<Others>>> =
            Rc::new(RefCell::new(Box::new(|_| std::future::ready(None).boxed_local())));
        let asked = Rc::clone(&others);
        let errands = Mock::transport(move |errand| asked.borrow()(errand));
        let directory = TestDirectory::default();
        let dialing = directory.clone();
        let lines =
            Rc::new(move |to: Destination| std::future::ready(dialing.connect(&to)).boxed_local());
        let onlookers: Rc<OnceCell<(Rc<Onlookers>, Rc<Listeners>)>> = Rc::default();
        let (there, clock) = (Rc::clone(&onlookers), runtime.clone());
        let look = move |topic, after: Vec<u64>| {
            let after = after.first().copied().unwrap_or_default();
            let (onlookers, listeners) = there.get().expect("it serves");
            let lines = match topic {
                Topic::Traces(wanted) => onlookers.tell(&wanted, Moment(after), clock.now()),
                Topic::Events(awaited) => listeners.tell(awaited, Moment(after), clock.now()),
                Topic::Log => panic!("the log is not the server's"),
            };
            let lines = lines.into_iter().map(|(_, line)| line).collect();
            std::future::ready(vec![Told { until: clock.now().0, lines }]).boxed_local()
        };
        let node = Node {
            part: Part { node: "node:9000".to_owned(), core: 0, cores: 1 },
            health: Box::new(move |health| std::future::ready(healthy(health)).boxed_local()),
            metrics,
            admin: Rc::new(admin),
            look: Rc::new(look),
            errands,
            lines,
        };
        let server = Server::new(store.clone(), settings, node);
        let both = (Rc::clone(server.onlookers()), Rc::clone(server.listeners()));
        assert!(onlookers.set(both).is_ok(), "it is made once");
        let peer = Cell::new(IpAddr::V4(Ipv4Addr::LOCALHOST));
        Self {
            simulation,
            runtime,
            server,
            store: store.for_records(),
            mailbox,
            peer,
            others,
            directory,
        }
    }

    /// Another core over the same drives.
    pub(crate) fn beside(&self) -> Self {
        self.beside_with(|_| {})
    }

    /// As [`Self::beside`], with these settings changed.
    pub(crate) fn beside_with(&self, change: impl FnOnce(&mut Settings)) -> Self {
        let store = self.server.store().clone();
        Self::serving((Rc::clone(&self.simulation), self.mailbox.clone(), store), false, change)
    }

    /// From now on these answer what the server asks of others.
    pub(crate) fn connect_to(
        &self,
        others: impl Fn(&Errand) -> Option<outgoing::Response> + 'static,
    ) {
        self.connect_to_slow(move |errand| std::future::ready(others(errand)).boxed_local());
    }

    /// As [`Self::connect_to`], where the server goes on until they have answered.
    pub(crate) fn connect_to_slow(
        &self,
        others: impl Fn(&Errand) -> LocalBoxFuture<'static, Option<outgoing::Response>> + 'static,
    ) {
        *self.others.borrow_mut() = Box::new(others);
    }

    /// What the server counted.
    pub(crate) fn counts(&self) -> Counts {
        self.server.counts()
    }

    pub(crate) fn freeze(&self, is_frozen: bool) {
        self.server.freeze(is_frozen);
    }

    /// From now on the server goes by what these variables say.
    pub(crate) fn adjust(&self, variables: &[(&str, &str)]) {
        let environment = Environment::of(variables);
        let adjustable = Adjustable::decide(&[usize::from(DRIVES)], &environment);
        self.server.adjust(&adjustable.expect("it is possible"));
    }

    /// Whether somebody is told of requests.
    pub(crate) fn is_looked_on(&self) -> bool {
        self.server.onlookers().are_there()
    }

    pub(crate) fn server(&self) -> &Server {
        &self.server
    }

    /// Drives keep what somebody is reading: waits until they take nobody for a reader any more.
    pub(crate) fn let_readers_go(&self) {
        self.simulation.run_for(Duration::from_secs(60));
    }

    /// From now on requests take up to this long to their drives.
    pub(crate) fn delay_requests(&self, way: Duration) {
        self.mailbox.way.set(way);
    }

    /// Switches a drive off.
    pub(crate) fn lose(&self, drive: u8) {
        self.mailbox.off.borrow_mut().push(DriveIndex(drive));
    }

    /// Switches all drives on.
    pub(crate) fn recover(&self) {
        self.mailbox.off.borrow_mut().clear();
    }

    pub(crate) fn connect(&self) -> Pipe {
        let pipe = Pipe::default();
        let (server, stream) = (self.server.clone(), pipe.clone());
        let peer = self.peer.get();
        self.runtime.spawn(async move {
            server.serve_connection(stream, peer, 1 << 20, std::future::pending()).await;
        });
        pipe
    }

    /// One request to the console, on a connection of its own.
    pub(crate) fn send_to_console(&self, request: &TestRequest, body: &[u8]) -> Response {
        self.end(self.begin_at_console(request, body))
    }

    pub(crate) fn begin_at_console(&self, request: &TestRequest, body: &[u8]) -> Pipe {
        let (pipe, site) = (Pipe::default(), crate::console::tests::site(None, &["/data"]).0);
        let console = Rc::new(crate::s3::Console::new(site));
        let (server, from) = (self.server.clone(), (pipe.clone(), self.peer.get()));
        self.runtime.spawn(async move {
            server.serve_console(&console, from, 1 << 20, std::future::pending()).await;
        });
        pipe.send(&request.wire(body));
        pipe
    }

    /// A connection that comes when there are too many.
    pub(crate) fn connect_as_too_many(&self) -> Pipe {
        let pipe = Pipe::default();
        let (server, stream) = (self.server.clone(), pipe.clone());
        self.runtime.spawn(async move {
            let peer = IpAddr::V4(Ipv4Addr::LOCALHOST);
            server.turn_away(stream, peer, std::future::pending()).await;
        });
        pipe
    }

    /// The next answer on `pipe`.
    pub(crate) fn answer(&self, pipe: &Pipe, is_head: bool) -> Response {
        let complete = || pipe.peek(|bytes| length(bytes, is_head).is_some()) || pipe.is_closed();
        let ended = self.simulation.run_until(complete, Duration::from_secs(600));
        assert_eq!(ended, Ended::Reached, "no answer");
        let mut bytes = pipe.receive_bytes();
        let length = length(&bytes, is_head).expect("the connection ended within an answer");
        assert_eq!(bytes.len(), length, "more than an answer came");
        let body_start = head_length(&bytes).expect("it is there");
        let body = bytes.split_off(body_start);
        parse(&bytes, body)
    }

    /// One request on a connection of its own.
    pub(crate) fn send(&self, request: &TestRequest, body: &[u8]) -> Response {
        let pipe = self.connect();
        pipe.send(&request.wire(body));
        let response = self.answer(&pipe, request.method == "HEAD");
        pipe.close();
        response
    }

    /// A request with its payload hash signed.
    pub(crate) fn ask(
        &self,
        method: &'static str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        self.send(&signed(method, target, headers, body), body)
    }

    /// The answers to requests that are sent at the same moment, each on a connection of its own.
    pub(crate) fn ask_together(&self, requests: &[Asked<'_>]) -> Vec<Response> {
        let begun: Vec<Pipe> = requests
            .iter()
            .map(|(method, target, headers, body)| self.begin(method, target, headers, body))
            .collect();
        begun.into_iter().map(|pipe| self.end(pipe)).collect()
    }

    /// Sends a request, on a connection of its own.
    pub(crate) fn begin(
        &self,
        method: &'static str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Pipe {
        let pipe = self.connect();
        pipe.send(&signed(method, target, headers, body).wire(body));
        pipe
    }

    /// The answer to what was begun.
    pub(crate) fn end(&self, pipe: Pipe) -> Response {
        let answer = self.answer(&pipe, false);
        pipe.close();
        answer
    }

    /// As [`Self::ask`], by somebody else than root.
    pub(crate) fn ask_as(
        &self,
        signer: (&'static str, &'static str),
        method: &'static str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        let request = plain(method, target, headers, body).by(signer).sign();
        self.send(&request, body)
    }

    /// As [`Self::ask`], without a signature.
    pub(crate) fn ask_unsigned(
        &self,
        method: &'static str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        let request = plain(method, target, headers, body);
        self.send(&request.without("x-amz-date").without("x-amz-content-sha256"), body)
    }

    /// The answer to a request during which so many drives are lost that nothing can be written
    /// any more, this long after it was sent. The drives come back afterwards.
    pub(crate) fn ask_and_lose(
        &self,
        method: &'static str,
        target: &str,
        body: &[u8],
        after: Duration,
    ) -> Response {
        let pipe = self.connect();
        pipe.send(&signed(method, target, &[], body).wire(body));
        self.simulation.run_for(after);
        self.lose(0);
        self.lose(1);
        let answer = self.answer(&pipe, false);
        self.recover();
        pipe.close();
        answer
    }
}

fn signed(
    method: &'static str,
    target: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> TestRequest {
    plain(method, target, headers, body).sign()
}

fn plain(method: &'static str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> TestRequest {
    let hash = super::sha256_hex(body);
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut request = TestRequest::new(method, path, &hash);
    request.query = query.to_owned();
    for (name, value) in headers {
        request = request.with(name, value);
    }
    request
}

fn head_length(bytes: &[u8]) -> Option<usize> {
    bytes.windows(4).take(16 << 10).position(|four| four == b"\r\n\r\n").map(|at| at + 4)
}

/// Bytes of the first answer in `bytes`, if all of it is there.
fn length(bytes: &[u8], is_head: bool) -> Option<usize> {
    let head = head_length(bytes)?;
    let response = parse(&bytes[..head], Vec::new());
    let body = match response.header("content-length") {
        _ if is_head || response.status == 304 || response.status == 100 => 0,
        "" => 0,
        length => length.parse().expect("a length"),
    };
    (bytes.len() >= head + body).then_some(head + body)
}

fn parse(head: &[u8], body: Vec<u8>) -> Response {
    let head = std::str::from_utf8(head).expect("text");
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).expect("a status line");
    let mut headers = HeaderMap::new();
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        let name: http::HeaderName = name.parse().expect("a name");
        headers.append(name, value.parse().expect("a value"));
    }
    Response { status: status.parse().expect("a status"), headers, body }
}

/// A server with one bucket, `bucket`.
pub(crate) fn world() -> World {
    let world = World::new(1);
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    world
}

/// Bytes that differ everywhere.
pub(crate) fn bytes(length: usize) -> Vec<u8> {
    (0..length as u64)
        .map(|index| (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8)
        .collect()
}

pub(crate) fn crc32(bytes: &[u8]) -> String {
    let mut hasher = Hasher::new(Algorithm::Crc32);
    hasher.update(bytes);
    BASE64.encode(hasher.finish())
}

pub(crate) fn etag(bytes: &[u8]) -> String {
    let hex: String = Md5::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("\"{hex}\"")
}

pub(crate) fn refused(response: &Response, status: u16, code: &str) {
    assert_eq!((response.status, response.element("Code")), (status, code), "{response:?}");
    assert!(!response.element("Message").is_empty(), "{response:?}");
    assert_eq!(response.element("RequestId"), response.header("x-amz-request-id"));
}

/// Payloads on all drives together.
pub(crate) fn payloads(world: &World) -> usize {
    world.mailbox.drives.iter().map(|drive| drive.payload_count()).sum()
}
