//! A client that adds, overwrites, reads and deletes random objects of its own, and never retries.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::random::{self, Random};
use crate::s3::{Client, Request};
use crate::server::Launch;
use crate::slow::succeeded;

pub(crate) const BUCKET: &str = "overwrites";
const TIMEOUT: Duration = Duration::from_secs(60);
/// Every object is a slice of these bytes.
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| random::bytes(2, 16 << 20));

pub(crate) struct Overwriter {
    node: Launch,
    client: Client,
    last_used: Instant,
    number: u64,
    random: Random,
    /// Sizes are drawn evenly on a logarithmic scale.
    sizes: Range<u64>,
    objects: Vec<&'static [u8]>,
    pub(crate) live_bytes: u64,
}

impl Overwriter {
    pub(crate) fn new(node: &Launch, seed: u64, number: u64, sizes: Range<u64>) -> Self {
        let (client, random) = (node.client(TIMEOUT), Random::new(seed, number));
        Self {
            node: node.clone(),
            client,
            last_used: Instant::now(),
            number,
            random,
            sizes,
            objects: Vec::new(),
            live_bytes: 0,
        }
    }

    pub(crate) fn connect_to(&mut self, node: &Launch) {
        (self.node, self.client) = (node.clone(), node.client(TIMEOUT));
    }

    /// Writes a new object if `grows`, and else replaces one. Returns its size.
    pub(crate) fn put(&mut self, grows: bool) -> Result<u64> {
        let at = if grows || self.objects.is_empty() {
            self.objects.push(&[]);
            self.objects.len() - 1
        } else {
            self.random.index(self.objects.len())
        };
        let (least, most) = (self.sizes.start as f64, self.sizes.end as f64);
        let size = (least
            * (most / least).powf(self.random.below(1 << 20) as f64 / f64::from(1 << 20)))
            as usize;
        let body = &CONTENT[self.random.index(CONTENT.len() - size)..][..size];
        self.call("PUT", at, body)?;
        self.live_bytes += size as u64;
        self.live_bytes -= std::mem::replace(&mut self.objects[at], body).len() as u64;
        Ok(size as u64)
    }

    pub(crate) fn delete_newest(&mut self) -> Result<()> {
        let Some(deleted) = self.objects.pop() else { return Ok(()) };
        self.live_bytes -= deleted.len() as u64;
        self.call("DELETE", self.objects.len(), &[]).map(drop)
    }

    pub(crate) fn check_one(&mut self) -> Result<()> {
        let at = self.random.index(self.objects.len());
        self.check(at)
    }

    pub(crate) fn check_all(&mut self) -> Result<()> {
        (0..self.objects.len()).try_for_each(|at| self.check(at))
    }

    fn check(&mut self, at: usize) -> Result<()> {
        ensure!(
            self.call("GET", at, &[])? == self.objects[at],
            "{}/{at} has wrong bytes",
            self.number
        );
        Ok(())
    }

    fn call(&mut self, method: &'static str, at: usize, body: &[u8]) -> Result<Vec<u8>> {
        // The server closes idle connections.
        if std::mem::replace(&mut self.last_used, Instant::now()).elapsed() > TIMEOUT {
            self.client = self.node.client(TIMEOUT);
        }
        let key = format!("{}/{at}", self.number);
        let answer = succeeded(self.client.call(&Request::new(method, BUCKET, &key).body(body)));
        Ok(answer.with_context(|| format!("{method} {key}"))?.body)
    }
}
