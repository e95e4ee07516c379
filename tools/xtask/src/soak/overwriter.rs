//! Chooses the keys and sizes of one fast client of the soak, and tracks its live bytes.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;

use crate::load::{StrictClient, Upload};
use crate::random::Random;
use crate::s3::Client;
use crate::server::Launch;

pub(super) const BUCKET: &str = "overwrites";
const TIMEOUT: Duration = Duration::from_secs(60);
/// Sizes are drawn evenly on a logarithmic scale.
const SIZES: Range<f64> = (4 << 10) as f64..(12 << 20) as f64;

pub(super) struct Overwriter {
    client: StrictClient<Client>,
    random: Random,
    /// The size of each live object, by key. All higher keys are deleted.
    sizes: Vec<u64>,
}

impl Overwriter {
    pub(super) fn new(node: &Launch, seed: u64, number: u64) -> Self {
        let client = StrictClient::new(node.client(TIMEOUT), BUCKET, seed, number);
        Self { client, random: Random::new(seed, number), sizes: Vec::new() }
    }

    pub(super) fn connect_to(&mut self, node: &Launch) {
        self.client.transport = node.client(TIMEOUT);
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.sizes.iter().sum()
    }

    /// Writes a new object if `grows`, and else replaces one. Returns its size.
    pub(super) fn put(&mut self, grows: bool) -> Result<u64> {
        let key = if grows || self.sizes.is_empty() {
            self.sizes.push(0);
            self.sizes.len() - 1
        } else {
            self.random.index(self.sizes.len())
        };
        let exponent = self.random.below(1 << 20) as f64 / f64::from(1 << 20);
        self.sizes[key] = (SIZES.start * (SIZES.end / SIZES.start).powf(exponent)) as u64;
        self.client.put(key, self.sizes[key], Upload::Put).map(|()| self.sizes[key])
    }

    pub(super) fn delete_newest(&mut self) -> Result<()> {
        self.sizes.pop().map_or(Ok(()), |_| self.client.delete(self.sizes.len()))
    }

    pub(super) fn verify_one(&mut self) -> Result<()> {
        self.client.verify(self.random.index(self.sizes.len()))
    }

    /// Opens a new connection, because the server closes idle ones.
    pub(super) fn verify_all(&mut self, node: &Launch) -> Result<()> {
        self.connect_to(node);
        self.client.verify_all()
    }
}
