//! Defines the measured cases and sends their requests, with the PUTs and GETs of `basalt bench`.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use basalt_bench::Objects;
use basalt_bench::units::{number, size};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};

use super::MIB;
use super::load::{Measured, Target};
use crate::random::{self, Random};
use crate::s3::{Client, Payload, Request, sha256_hex, text_of};

pub(super) const CONNECTIONS: usize = 16;
pub(super) const BUCKET: &str = "bench";
pub(super) const LISTED_BUCKET: &str = "bench-listed";
pub(super) const SMALL_BYTES: u64 = 4 << 10;
pub(super) const LARGE_BYTES: u64 = 10 << 20;
/// The PUTs of a comparison by size overwrite their keys beyond this amount of data.
const DATA_BYTES: u64 = 480 << 20;
const SAMPLE_BYTES: u64 = 110 << 10;
const RANGE_BYTES: u64 = 1 << 20;
/// The number of downloads that fill a slow network.
pub(super) const DOWNLOADS: u64 = 8;
/// The most keys that S3 allows in one DeleteObjects.
pub(super) const DELETED_AT_ONCE: u64 = 1000;
const READ_KEYS_MAX: u64 = 250;
/// The length of a range is that of its object, halved up to this many times.
const RANGE_HALVINGS: f64 = 8.0;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Work {
    /// 10 MiB objects, unsigned payload
    PutLarge,
    /// 10 MiB objects, signed payload
    PutLargeSigned,
    /// 1 GiB objects on one connection, unsigned payload
    PutStream,
    GetLarge,
    /// 1 MiB objects, unsigned payload
    PutMedium,
    GetMedium,
    /// 4 KiB objects, new keys, signed payload
    PutSmall,
    GetSmall,
    Head,
    List,
    /// Random ranges of 10 MiB objects, with log-uniform lengths from 40 KiB to 10 MiB
    GetRanges,
    /// A 1 GiB object on one connection
    GetStream,
    /// get-large while other threads write and read on the volume
    GetBusy,
    /// get-large over TLS
    GetTls,
    /// get-large without one of the drives
    GetOneLost,
    /// get-large without four of the drives
    GetFourLost,
    /// get-large on four nodes with TLS, on half the connections
    NodesGet,
    /// Ranges of 1 MiB, on four nodes with TLS
    NodesRange,
    /// The first GET of objects of 110 KiB, on four nodes with TLS
    NodesSample,
    /// get-small on four nodes with TLS
    NodesGetSmall,
    /// put-large on four nodes with TLS, on half the connections
    NodesPut,
    /// put-small on four nodes with TLS
    NodesPutSmall,
    /// The same on keys that exist
    NodesOverwrite,
    /// DeleteObjects of 1,000 small objects on one connection, on four nodes with TLS
    NodesDelete,
    /// put-large-signed on four nodes without TLS, on half the connections
    NodesPutSigned,
    /// The last 8 bytes of large objects, while downloads fill the network of four nodes
    BusyFooter,
    /// nodes-sample while downloads fill the network
    BusySample,
}

impl Work {
    pub(super) fn case(self, connections: usize) -> Case {
        use Verb::{
            Delete, Get, GetFooter, GetMebibyte, GetOnce, GetRange, Head, List, Put, PutSigned,
        };
        let large = Case::new(Get, LARGE_BYTES, 48, connections);
        let medium = Case { bytes: 1 << 20, ..large };
        let small = Case::new(Get, SMALL_BYTES, 2_000, connections);
        let stream = Case::new(Get, 1 << 30, 1, 1);
        let on = |setup| Case { setup, ..large };
        let nodes = on(Setup::Nodes(Links::Tls));
        let nodes_large = Case { connections: connections.div_ceil(2), ..nodes };
        let nodes_small = Case { setup: nodes.setup, keys: READ_KEYS_MAX, ..small };
        let busy = Case { connections: 1, keys: 2 * DOWNLOADS, ..on(Setup::Nodes(Links::Full)) };
        let (title, verb, case) = match self {
            Self::PutLarge => ("PUT 10 MiB unsigned", Put, large),
            Self::PutLargeSigned => ("PUT 10 MiB signed", PutSigned, large),
            Self::PutStream => ("PUT 1 GiB stream", Put, stream),
            Self::GetLarge => ("GET 10 MiB", Get, large),
            Self::PutMedium => ("PUT 1 MiB unsigned", Put, medium),
            Self::GetMedium => ("GET 1 MiB", Get, medium),
            Self::PutSmall => ("PUT 4 KiB", PutSigned, Case { keys: u64::MAX, ..small }),
            Self::GetSmall => ("GET 4 KiB", Get, small),
            Self::Head => ("HEAD", Head, small),
            Self::List => {
                ("LIST keys", List, Case { bytes: 4, keys: 3_000, connections: 4, ..small })
            }
            Self::GetRanges => ("GET of random ranges", GetRange, large),
            Self::GetStream => ("GET 1 GiB stream", Get, stream),
            Self::GetBusy => ("GET 10 MiB, volume busy", Get, Case { is_busy: true, ..large }),
            Self::GetTls => ("GET 10 MiB over TLS", Get, on(Setup::Tls)),
            Self::GetOneLost => ("GET 10 MiB, one drive lost", Get, on(Setup::Lost(1))),
            Self::GetFourLost => ("GET 10 MiB, four drives lost", Get, on(Setup::Lost(4))),
            Self::NodesGet => ("GET 10 MiB", Get, nodes_large),
            Self::NodesRange => ("GET of a 1 MiB range", GetMebibyte, nodes),
            Self::NodesSample => {
                ("First GET 110 KiB", GetOnce, Case { bytes: SAMPLE_BYTES, keys: 3_000, ..nodes })
            }
            Self::NodesGetSmall => ("GET 4 KiB", Get, nodes_small),
            Self::NodesPut => ("PUT 10 MiB", Put, nodes_large),
            Self::NodesPutSmall => ("PUT 4 KiB", Put, Case { keys: u64::MAX, ..nodes_small }),
            Self::NodesOverwrite => ("PUT 4 KiB, overwrite", Put, nodes_small),
            Self::NodesDelete => {
                let keys = 18 * DELETED_AT_ONCE;
                (
                    "DeleteObjects of 1,000 keys",
                    Delete,
                    Case { keys, connections: 1, ..nodes_small },
                )
            }
            Self::NodesPutSigned => {
                let setup = Setup::Nodes(Links::Plain);
                ("PUT 10 MiB, signed, without TLS", PutSigned, Case { setup, ..nodes_large })
            }
            Self::BusyFooter => ("Parquet footer", GetFooter, busy),
            Self::BusySample => {
                ("First GET 110 KiB", GetOnce, Case { bytes: SAMPLE_BYTES, keys: 300, ..busy })
            }
        };
        Case { scenario: Some(title), verb, ..case }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verb {
    Get,
    /// Each turn reads objects that have not been read before.
    GetOnce,
    GetRange,
    GetMebibyte,
    /// The last 8 bytes of the objects that no download reads.
    GetFooter,
    Head,
    List,
    Put,
    PutSigned,
    /// Each request deletes the next [`DELETED_AT_ONCE`] objects.
    Delete,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Setup {
    Plain,
    Tls,
    /// Four nodes share the drives.
    Nodes(Links),
    /// This many drives are removed after the objects have been written.
    Lost(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Links {
    Plain,
    Tls,
    /// With TLS. Downloads through the only core of the first node fill a slow network.
    Full,
}

impl Setup {
    pub(super) fn is_cluster(self) -> bool {
        matches!(self, Self::Nodes(_))
    }
}

/// One row of a comparison. The order of the fields sorts a comparison by size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Case {
    pub(super) verb: Verb,
    pub(super) bytes: u64,
    /// The objects are written again first, so that Basalt also reads them from memory.
    pub(super) is_just_written: bool,
    pub(super) connections: usize,
    pub(super) keys: u64,
    pub(super) setup: Setup,
    /// Other threads use the volume during the turn.
    pub(super) is_busy: bool,
    /// The title of a [`Work`]; `None` in a comparison by size.
    pub(super) scenario: Option<&'static str>,
}

impl Case {
    pub(super) fn new(verb: Verb, bytes: u64, keys: u64, connections: usize) -> Self {
        let (setup, is_just_written, is_busy) = (Setup::Plain, false, false);
        Self { verb, bytes, is_just_written, connections, keys, setup, is_busy, scenario: None }
    }

    /// The GETs come first, so that no read pays for the work that writes defer.
    pub(super) fn of_size(bytes: u64, connections: usize) -> Vec<Self> {
        let keys = DATA_BYTES.div_ceil(bytes);
        let get = Self::new(Verb::Get, bytes, keys.min(READ_KEYS_MAX), connections);
        let just_written = Self { is_just_written: true, ..get };
        let mut cases = vec![get];
        cases.extend([SMALL_BYTES, 256 << 10].contains(&bytes).then_some(just_written));
        if bytes == SMALL_BYTES && connections != 1 {
            // On one connection, a server cannot batch requests.
            cases.push(Self { connections: 1, ..just_written });
        }
        cases.push(Self { verb: Verb::Put, keys: keys.max(connections as u64), ..get });
        cases
    }

    pub(super) fn writes(self) -> bool {
        matches!(self.verb, Verb::Put | Verb::PutSigned)
    }

    pub(super) fn method(self) -> &'static str {
        if self.writes() { "PUT" } else { "GET" }
    }

    fn counts_bytes(self) -> bool {
        self.scenario.is_some() && !self.setup.is_cluster() && SMALL_BYTES < self.bytes
    }

    /// The downloads that run during its turns.
    pub(super) fn downloads(self) -> Option<Self> {
        let large = Self::new(Verb::Get, LARGE_BYTES, 2 * DOWNLOADS, DOWNLOADS as usize);
        (self.setup == Setup::Nodes(Links::Full)).then_some(Self { setup: self.setup, ..large })
    }

    /// The units of [`Case::figures`].
    pub(super) fn units(self) -> [&'static str; 2] {
        if self.counts_bytes() { ["s/GiB", "MiB/s"] } else { ["us", "1/s"] }
    }

    /// The server's CPU time, and the rate.
    pub(super) fn figures(self, measured: &Measured) -> [f64; 2] {
        let divisor = if self.counts_bytes() { MIB } else { 1.0 };
        [self.cpu(measured.server_cpu), measured.load.per_second() / divisor]
    }

    fn cpu(self, seconds: f64) -> f64 {
        seconds * if self.counts_bytes() { 1024.0 * MIB } else { 1e6 }
    }

    pub(super) fn summary(self, measured: &Measured) -> String {
        let ([cpu, rate], [cpu_unit, unit]) = (self.figures(measured).map(number), self.units());
        let [p50, p99] = [0.5, 0.99].map(|share| number(measured.percentile_ms(share)));
        let (client, unit) = (number(self.cpu(measured.client_cpu)), unit.trim_start_matches('1'));
        format!(
            "{self}: {cpu} {cpu_unit} (client {client}), {rate} {unit}, p50 {p50}, p99 {p99} ms"
        )
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(title) = self.scenario {
            return f.write_str(title);
        }
        let note = if self.connections == 1 { ", one connection" } else { "" };
        let age = if self.is_just_written { ", just written" } else { "" };
        write!(f, "{} {}{age}{note}", self.method(), size(self.bytes))
    }
}

/// A case with the data that its requests need.
pub(super) struct Workload {
    pub(super) case: Case,
    pub(super) objects: Objects<'static>,
    pub(super) body: Vec<u8>,
    /// The body's SHA-256, if the case signs it.
    hash: String,
}

impl Workload {
    pub(super) fn new(case: Case) -> Self {
        let Case { verb, bytes, keys, .. } = case;
        let bucket = if verb == Verb::List { LISTED_BUCKET } else { BUCKET };
        let prefix = if case.writes() { "written-" } else { "read-" };
        let body = random::bytes(bytes, bytes as usize);
        let hash = if verb == Verb::PutSigned { sha256_hex(&body) } else { String::new() };
        Self { case, objects: Objects { bucket, prefix, bytes, keys }, body, hash }
    }

    /// Writes all objects, and reads one back.
    pub(super) fn fill(&self, target: &Target) -> Result<()> {
        target.for_each(0..self.case.keys, CONNECTIONS, Duration::MAX, |client, number| {
            repeat(target, || self.send(Verb::Put, client, number))
        })?;
        let key = self.objects.key(self.case.keys / 2);
        let answer = target.client().call(&Request::new("GET", self.objects.bucket, &key));
        ensure!(answer.map_err(std::io::Error::from)?.body == self.body, "{key} has other bytes");
        Ok(())
    }

    pub(super) fn measure(&self, target: &Target, window: Duration) -> Result<Measured> {
        self.measure_some(target, 0..u64::MAX, window)
    }

    /// Ends early when the requests with these numbers have been sent.
    pub(super) fn measure_some(
        &self,
        target: &Target,
        numbers: Range<u64>,
        window: Duration,
    ) -> Result<Measured> {
        target.for_each(numbers, self.case.connections, window, |client, mut number| {
            if self.case.writes() {
                number = target.written.fetch_add(1, Ordering::Relaxed);
            }
            repeat(target, || self.send(self.case.verb, client, number))
        })
    }

    /// Returns the amount of work: bytes, listed keys, or 1 for a request.
    pub(super) fn send(&self, verb: Verb, client: &mut Client, number: u64) -> Result<u64> {
        let Self { case, objects, body, hash } = self;
        let mut length = case.bytes;
        let get_range = |client: &mut Client, number, first: u64, length: u64| {
            let (key, range) =
                (objects.key(number), format!("bytes={first}-{}", first + length - 1));
            client
                .transfer(&Request::new("GET", BUCKET, &key).headers(&[("range", &range)]), length)
        };
        // Every server gets the same sequence of ranges.
        let mut random = Random::new(0, number);
        let retries = match verb {
            Verb::Put => objects.put(client, number, Payload::Unsigned(body)),
            Verb::PutSigned => objects.put(client, number, Payload::Hashed(body, hash)),
            Verb::Get | Verb::GetOnce => objects.get(client, number),
            Verb::Head => client.transfer(&Request::new("HEAD", BUCKET, &objects.key(number)), 0),
            Verb::GetRange => {
                let halvings = RANGE_HALVINGS * random.next() as f64 / u64::MAX as f64;
                length = (case.bytes as f64 / halvings.exp2()) as u64;
                get_range(client, number, random.below(case.bytes - length + 1), length)
            }
            Verb::GetMebibyte => {
                get_range(client, number, random.below(case.bytes - RANGE_BYTES), RANGE_BYTES)
            }
            Verb::GetFooter => get_range(client, DOWNLOADS + number % DOWNLOADS, case.bytes - 8, 8),
            Verb::List => return list_bucket(client, case.keys),
            Verb::Delete => {
                let numbers = number * DELETED_AT_ONCE..(number + 1) * DELETED_AT_ONCE;
                return delete(client, numbers.map(|number| objects.key(number))).map(|()| 1);
            }
        }?;
        let allowed = if matches!(verb, Verb::Put | Verb::PutSigned) { 3 } else { 0 };
        ensure!(
            case.scenario.is_none() || retries <= allowed,
            "{case}: {retries} retries after status 503"
        );
        if 0 < retries {
            println!("  {case}: {retries} retries after status 503");
        }
        Ok(if case.counts_bytes() { length } else { 1 })
    }
}

pub(super) fn repeat<T>(target: &Target, mut send: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 0..target.repeats {
        match send() {
            Ok(result) => return Ok(result),
            Err(error) => println!("  a request is repeated: {error:#}"),
        }
    }
    send()
}

/// Calls `send` with a DeleteObjects of these keys, whose response names only the keys that failed.
pub(super) fn with_deletion<T>(
    keys: impl Iterator<Item = String>,
    send: impl FnOnce(&Request<'_>) -> T,
) -> T {
    let objects: String = keys
        .flat_map(|key| ["<Object><Key>".to_owned(), key, "</Key></Object>".to_owned()])
        .collect();
    let document = format!("<Delete><Quiet>true</Quiet>{objects}</Delete>");
    let checksum = BASE64.encode(Sha256::digest(&document));
    let headers = [("x-amz-checksum-sha256", checksum.as_str())];
    let request = Request::new("POST", BUCKET, "").query(&[("delete", "")]);
    send(&request.headers(&headers).body(document.as_bytes()))
}

fn delete(client: &mut Client, keys: impl Iterator<Item = String>) -> Result<()> {
    let answer =
        with_deletion(keys, |request| client.call(request)).map_err(std::io::Error::from)?;
    let codes = text_of(&answer.body, "Code");
    ensure!(answer.status == 200 && codes.is_empty(), "DeleteObjects: {} {codes:?}", answer.status);
    Ok(())
}

/// Lists the whole bucket, page by page, and returns the number of keys.
fn list_bucket(client: &mut Client, expected: u64) -> Result<u64> {
    let (mut listed, mut token) = (0, None);
    loop {
        let page = client.list_page(LISTED_BUCKET, token.as_deref())?;
        listed += page.windows(5).filter(|window| window == b"<Key>").count() as u64;
        token = text_of(&page, "NextContinuationToken").pop();
        if token.is_none() {
            ensure!(listed == expected, "a listing of {listed} of {expected} keys");
            return Ok(listed);
        }
    }
}
