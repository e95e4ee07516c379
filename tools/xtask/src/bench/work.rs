//! The benchmark workloads.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::history::Row;
use super::load::{self, Measured};
use super::{profile, row};
use crate::proc::cpu_seconds;
use crate::random;
use crate::s3::sha256_hex;
use crate::s3::{Answer, Client, Credentials, Payload, Request, Trust, text_of};
use crate::server::Launch;

pub(crate) const CONNECTIONS: usize = 16;
const LISTERS: usize = 4;
const LARGE_BYTES: usize = 10 << 20;
const MEDIUM_BYTES: usize = 1 << 20;
const SMALL_BYTES: usize = 4 << 10;
const STREAM_BYTES: usize = 1 << 30;
/// Large objects are written over and over under so many names, which bounds the space needed.
const LARGE_NAMES: u64 = 48;
const SMALL_NAMES: u64 = 2_000;
const LISTED_BYTES: usize = 4;
pub(super) const BUCKET: &str = "bench";
const LISTED_BUCKET: &str = "bench-listed";
const FILL_LIMIT: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRIES: usize = 3;
const GIB: f64 = (1 << 30) as f64;
const MIB: f64 = (1 << 20) as f64;
/// The length of a range is that of a large object, halved up to so many times: 40 KiB to 10 MiB.
const RANGE_HALVINGS: f64 = 8.0;

static STREAM: LazyLock<Vec<u8>> = LazyLock::new(|| random::bytes(4, STREAM_BYTES));

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Work {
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
    /// 4 KiB objects, new names
    PutSmall,
    GetSmall,
    Head,
    List,
    /// Random ranges of 10 MiB objects, with log-uniform lengths from 40 KiB to 10 MiB
    GetRanges,
    /// A 1 GiB object on one connection
    GetStream,
    /// With --beside: get-large while others write and read on the volume
    GetBusy,
    /// With --beside: get-large over TLS
    GetTls,
    /// With --beside: get-large without one of the drives
    GetOneLost,
    /// With --beside: get-large without four of the drives
    GetFourLost,
    /// With --beside: get-large on four nodes
    NodesGet,
    /// With --beside: put-large on four nodes
    NodesPut,
}

/// How long and how much.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) window: Duration,
    pub(crate) listed_keys: u64,
    pub(crate) profile: bool,
    /// Connections, but for listing and the one stream.
    pub(crate) connections: usize,
}

/// A server, and what has been put into it for reading.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    pub(crate) credentials: Credentials,
    /// Its processes, where they are known: one for each node.
    pub(crate) pids: Vec<u32>,
    trust: Option<Trust>,
    large: Body,
    small: Body,
    prepared: Vec<Work>,
}

#[derive(Debug)]
struct Body {
    bytes: Vec<u8>,
    hash: String,
}

impl Body {
    fn new(seed: u64, length: usize) -> Self {
        let bytes = random::bytes(seed, length);
        let hash = sha256_hex(&bytes);
        Self { bytes, hash }
    }
}

impl Target {
    pub(crate) fn new(
        address: SocketAddr,
        credentials: Credentials,
        pids: Vec<u32>,
    ) -> Result<Self> {
        Self::open(address, credentials, None, pids)
    }

    pub(crate) fn launched(launch: &Launch, pids: Vec<u32>) -> Result<Self> {
        let trust = launch.authority.as_ref().map(|authority| authority.trust.clone());
        Self::open(launch.address, launch.credentials.clone(), trust, pids)
    }

    fn open(
        address: SocketAddr,
        credentials: Credentials,
        trust: Option<Trust>,
        pids: Vec<u32>,
    ) -> Result<Self> {
        let target = Self { trust, ..Self::without_buckets(address, credentials, pids) };
        for bucket in [BUCKET, LISTED_BUCKET] {
            target.client().make_bucket(bucket)?;
        }
        Ok(target)
    }

    pub(super) fn without_buckets(
        address: SocketAddr,
        credentials: Credentials,
        pids: Vec<u32>,
    ) -> Self {
        let (large, small) = (Body::new(1, LARGE_BYTES), Body::new(2, SMALL_BYTES));
        Self { address, credentials, pids, trust: None, large, small, prepared: Vec::new() }
    }

    pub(crate) fn client(&self) -> Client {
        let client = Client::new(self.address, &self.credentials, TIMEOUT);
        match &self.trust {
            Some(trust) => client.trusting(trust.clone()),
            None => client,
        }
    }

    fn medium(&self) -> Payload<'_> {
        Payload::Unsigned(&self.large.bytes[..MEDIUM_BYTES])
    }

    /// CPU seconds of all its processes so far; absent where they are not known.
    pub(crate) fn cpu_seconds(&self) -> Result<Option<f64>> {
        let all: Result<Vec<f64>> = self.pids.iter().map(|pid| cpu_seconds(*pid)).collect();
        Ok(Some(all?.iter().sum()).filter(|_| !self.pids.is_empty()))
    }
}

impl Work {
    pub(crate) const ALL: [Self; 10] = [
        Self::PutLarge,
        Self::PutLargeSigned,
        Self::PutStream,
        Self::GetLarge,
        Self::PutMedium,
        Self::GetMedium,
        Self::PutSmall,
        Self::GetSmall,
        Self::Head,
        Self::List,
    ];

    const MIXED: [Self; 7] = [
        Self::PutLarge,
        Self::PutLargeSigned,
        Self::GetLarge,
        Self::PutSmall,
        Self::GetSmall,
        Self::Head,
        Self::List,
    ];

    pub(crate) fn run(self, target: &mut Target, plan: &Plan, round: u32) -> Result<Vec<Row>> {
        self.prepare(target, plan)?;
        Ok(self.rows(&self.watch(target, plan, round)?))
    }

    /// Measures, and prints what came of it.
    pub(super) fn watch(self, target: &Target, plan: &Plan, round: u32) -> Result<Measured> {
        let recording = profile::Recording::start(plan.profile, &target.pids)?;
        let measured = self.measure(target, plan, round).with_context(|| format!("{self:?}"))?;
        self.tell(&measured);
        if let Some(recording) = recording {
            recording.finish(self.title())?;
        }
        Ok(measured)
    }

    /// The kind that sends the same requests under ordinary circumstances.
    pub(super) fn plain(self) -> Self {
        match self {
            Self::GetBusy
            | Self::GetTls
            | Self::GetOneLost
            | Self::GetFourLost
            | Self::NodesGet => Self::GetLarge,
            Self::NodesPut => Self::PutLarge,
            other => other,
        }
    }

    pub(super) fn measure(self, target: &Target, plan: &Plan, round: u32) -> Result<Measured> {
        let window = plan.window;
        let connections = match self {
            Self::List => LISTERS,
            Self::PutStream | Self::GetStream => 1,
            _ => plan.connections,
        };
        load::run(target, connections, window, |client, connection, count| {
            let step = connection as u64 + CONNECTIONS as u64 * count;
            match self {
                Self::PutSmall => put_small(client, target, &format!("new/{round}/{step:08}"))?,
                Self::PutStream => put(client, "stream", Payload::Unsigned(&STREAM))?,
                Self::GetStream => get(client, "read-stream", STREAM_BYTES)?,
                Self::GetRanges => return get_range(client, round, step).map(Some),
                Self::List => return list_bucket(client, plan.listed_keys).map(Some),
                other => other.plain().once(client, target, step)?,
            }
            Ok(Some(1))
        })
    }

    /// One request to one of the names that are used over and over.
    fn once(self, client: &mut Client, target: &Target, step: u64) -> Result<()> {
        let (large, small) = (step % LARGE_NAMES, step % SMALL_NAMES);
        match self {
            Self::PutLarge => {
                put(client, &format!("large/{large}"), Payload::Unsigned(&target.large.bytes))
            }
            Self::PutLargeSigned => {
                let body = Payload::Hashed(&target.large.bytes, &target.large.hash);
                put(client, &format!("large/{large}"), body)
            }
            Self::PutMedium => put(client, &format!("medium/{large}"), target.medium()),
            Self::GetMedium => get(client, &format!("read-medium/{large}"), MEDIUM_BYTES),
            Self::PutSmall => put_small(client, target, &format!("small/{small}")),
            Self::GetLarge => get(client, &format!("read-large/{large}"), LARGE_BYTES),
            Self::GetSmall => get(client, &format!("small/{small}"), SMALL_BYTES),
            Self::Head => head(client, &format!("small/{small}")),
            Self::List => client.list_page(BUCKET, None).map(drop),
            _ => unreachable!("{self:?} has requests of its own"),
        }
    }

    /// All kinds of work by turns, on names that are used over and over.
    pub(crate) fn mixed(target: &Target, window: Duration) -> Result<Measured> {
        load::run(target, CONNECTIONS, window, |client, connection, count| {
            let step = connection as u64 + CONNECTIONS as u64 * count;
            let kind = Self::MIXED[step as usize % Self::MIXED.len()];
            kind.once(client, target, step / Self::MIXED.len() as u64)?;
            Ok(Some(1))
        })
    }

    /// Writes what the mixed work reads.
    pub(crate) fn prepare_mixed(target: &Target) -> Result<()> {
        fill(target, BUCKET, "read-large/", LARGE_NAMES, &target.large.bytes)?;
        fill(target, BUCKET, "small/", SMALL_NAMES, &target.small.bytes)
    }

    /// Writes what it reads, unless that is there.
    pub(super) fn prepare(self, target: &mut Target, plan: &Plan) -> Result<()> {
        let reader = match self {
            Self::GetRanges => Self::GetLarge,
            Self::Head => Self::GetSmall,
            other => other.plain(),
        };
        if !target.prepared.contains(&reader) {
            reader.stock(target, plan).with_context(|| format!("preparing {self:?}"))?;
            target.prepared.push(reader);
        }
        Ok(())
    }

    fn stock(self, target: &Target, plan: &Plan) -> Result<()> {
        match self {
            Self::PutStream => {
                LazyLock::force(&STREAM);
                Ok(())
            }
            Self::GetStream => put(&mut target.client(), "read-stream", Payload::Unsigned(&STREAM)),
            Self::GetLarge => fill(target, BUCKET, "read-large/", LARGE_NAMES, &target.large.bytes),
            Self::GetMedium => {
                let body = &target.large.bytes[..MEDIUM_BYTES];
                fill(target, BUCKET, "read-medium/", LARGE_NAMES, body)
            }
            Self::GetSmall => fill(target, BUCKET, "small/", SMALL_NAMES, &target.small.bytes),
            Self::List => {
                println!("  writing {} keys to list", plan.listed_keys);
                let body = random::bytes(3, LISTED_BYTES);
                fill(target, LISTED_BUCKET, "some/folder/", plan.listed_keys, &body)
            }
            _ => Ok(()),
        }
    }

    /// Of one operation, where bytes are what costs. Of ranges each byte counts as one.
    fn counted_bytes(self) -> Option<f64> {
        match self.plain() {
            Self::GetRanges => Some(1.0),
            Self::PutLarge | Self::PutLargeSigned | Self::GetLarge => Some(LARGE_BYTES as f64),
            Self::PutStream | Self::GetStream => Some(STREAM_BYTES as f64),
            Self::PutMedium | Self::GetMedium => Some(MEDIUM_BYTES as f64),
            _ => None,
        }
    }

    /// Seconds of CPU as seconds per GiB, or as microseconds for each operation.
    pub(super) fn cpu(self, measured: &Measured, seconds: f64) -> Row {
        let each = seconds / measured.operations as f64;
        match self.counted_bytes() {
            Some(bytes) => row(self.names().cpu, "s/GiB", each * GIB / bytes),
            None => row(self.names().cpu, "us", each * 1e6),
        }
    }

    pub(super) fn rate(self, measured: &Measured) -> Row {
        match self.counted_bytes() {
            Some(bytes) => row(self.names().rate, "MiB/s", measured.per_second() * bytes / MIB),
            None => row(self.names().rate, "1/s", measured.per_second()),
        }
    }

    fn tell(self, measured: &Measured) {
        let client = self.cpu(measured, measured.client_cpu);
        let server = self.cpu(measured, measured.server_cpu.unwrap_or(f64::NAN));
        println!("  {self:?}: {}, CPU: server {server}, client {client}", self.rate(measured));
    }

    fn rows(self, measured: &Measured) -> Vec<Row> {
        let names = self.names();
        let mut rows = vec![self.rate(measured)];
        rows.extend(measured.server_cpu.map(|seconds| self.cpu(measured, seconds)));
        rows.push(row(names.p50, "ms", measured.percentile_us(0.50) / 1e3));
        rows.push(row(names.p99, "ms", measured.percentile_us(0.99) / 1e3));
        rows
    }

    pub(super) fn title(self) -> &'static str {
        self.names().title
    }

    fn names(self) -> Names {
        macro_rules! names {
            ($work:literal) => {
                Names {
                    title: $work,
                    rate: concat!($work, " rate"),
                    cpu: concat!($work, " CPU"),
                    p50: concat!($work, " p50"),
                    p99: concat!($work, " p99"),
                }
            };
        }
        match self {
            Self::PutLarge => names!("PUT 10 MiB unsigned"),
            Self::PutLargeSigned => names!("PUT 10 MiB signed"),
            Self::PutStream => names!("PUT 1 GiB stream"),
            Self::GetLarge => names!("GET 10 MiB"),
            Self::PutMedium => names!("PUT 1 MiB unsigned"),
            Self::GetMedium => names!("GET 1 MiB"),
            Self::PutSmall => names!("PUT 4 KiB"),
            Self::GetSmall => names!("GET 4 KiB"),
            Self::Head => names!("HEAD"),
            Self::List => names!("LIST keys"),
            Self::GetRanges => names!("GET of random ranges"),
            Self::GetStream => names!("GET 1 GiB stream"),
            Self::GetBusy => names!("GET 10 MiB, volume busy"),
            Self::GetTls => names!("GET 10 MiB over TLS"),
            Self::GetOneLost => names!("GET 10 MiB, one drive lost"),
            Self::GetFourLost => names!("GET 10 MiB, four drives lost"),
            Self::NodesGet => names!("GET 10 MiB, four nodes"),
            Self::NodesPut => names!("PUT 10 MiB, four nodes"),
        }
    }
}

/// Metric names as they stand in the history: they never change their meaning.
struct Names {
    title: &'static str,
    rate: &'static str,
    cpu: &'static str,
    p50: &'static str,
    p99: &'static str,
}

fn put(client: &mut Client, key: &str, payload: Payload<'_>) -> Result<()> {
    write(client, &Request { payload, ..Request::new("PUT", BUCKET, key) })
}

/// Tries again where the server asks for that, as clients do, and says so. All attempts count as one operation.
fn write(client: &mut Client, request: &Request<'_>) -> Result<()> {
    let mut answer = client.call(request).map_err(std::io::Error::from)?;
    for _ in 0..RETRIES {
        if answer.status != 503 {
            break;
        }
        println!("  PUT is tried again after 503: {}", text_of(&answer.body, "Message").concat());
        answer = client.call(request).map_err(std::io::Error::from)?;
    }
    ensure_ok(&answer, "PUT")
}

fn put_small(client: &mut Client, target: &Target, key: &str) -> Result<()> {
    put(client, key, Payload::Hashed(&target.small.bytes, &target.small.hash))
}

/// Reads the body and throws it away; what it holds is the business of other tests.
fn get(client: &mut Client, key: &str, length: usize) -> Result<()> {
    let request = Request::new("GET", BUCKET, key);
    let answer = client.stream(&request, &mut |_| {}).map_err(std::io::Error::from)?;
    ensure_ok(&answer, "GET")?;
    ensure!(answer.body_bytes == length as u64, "GET: {} of {length} bytes", answer.body_bytes);
    Ok(())
}

/// Reads a range that is the same for every server at this step, and returns its length.
fn get_range(client: &mut Client, round: u32, step: u64) -> Result<u64> {
    let mut random = random::Random::new(round.into(), step);
    let halvings = RANGE_HALVINGS * random.next() as f64 / u64::MAX as f64;
    let length = (LARGE_BYTES as f64 / halvings.exp2()) as u64;
    let first = random.below(LARGE_BYTES as u64 - length + 1);
    let key = format!("read-large/{}", step % LARGE_NAMES);
    let range = format!("bytes={first}-{}", first + length - 1);
    let headers = [("range", range.as_str())];
    let request = Request::new("GET", BUCKET, &key).headers(&headers);
    let Answer { status, body_bytes, .. } =
        client.stream(&request, &mut |_| {}).map_err(std::io::Error::from)?;
    ensure!((status, body_bytes) == (206, length), "GET of {range}: {status}, {body_bytes} bytes");
    Ok(length)
}

fn head(client: &mut Client, key: &str) -> Result<()> {
    let request = Request::new("HEAD", BUCKET, key);
    ensure_ok(&client.call(&request).map_err(std::io::Error::from)?, "HEAD")
}

fn ensure_ok(answer: &Answer, what: &str) -> Result<()> {
    ensure!(
        answer.status == 200,
        "{what}: {} {}",
        answer.status,
        String::from_utf8_lossy(&answer.body)
    );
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

/// Writes about so many bytes as large objects. Answers how many they are.
pub(super) fn fill_large(target: &Target, bytes: u64) -> Result<u64> {
    let count = bytes.div_ceil(LARGE_BYTES as u64);
    fill(target, BUCKET, "fill/", count, &target.large.bytes)?;
    Ok(count * LARGE_BYTES as u64)
}

/// Writes so many small objects.
pub(super) fn fill_small(target: &Target, count: u64) -> Result<()> {
    fill(target, BUCKET, "fill-small/", count, &target.small.bytes)
}

/// Writes `count` objects and reads one back.
pub(super) fn fill(
    target: &Target,
    bucket: &str,
    prefix: &str,
    count: u64,
    body: &[u8],
) -> Result<()> {
    let next = AtomicU64::new(0);
    let name = |index: u64| {
        if bucket == LISTED_BUCKET {
            format!("{prefix}{index:09}")
        } else {
            format!("{prefix}{index}")
        }
    };
    let filled = load::run(target, CONNECTIONS, FILL_LIMIT, |client, _, _| {
        let index = next.fetch_add(1, Ordering::Relaxed);
        if index >= count {
            return Ok(None);
        }
        let key = name(index);
        write(client, &Request::new("PUT", bucket, &key).body(body))?;
        Ok(Some(1))
    })?;
    ensure!(filled.operations == count, "wrote {} of {count} objects in time", filled.operations);
    let key = name(count / 2);
    let answer =
        target.client().call(&Request::new("GET", bucket, &key)).map_err(std::io::Error::from)?;
    ensure!(answer.body == body, "{key} came back with other bytes");
    Ok(())
}
