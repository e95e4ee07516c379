//! A bucket with a fixed set of keys on a cluster whose nodes may fail: connections to its nodes,
//! single writes, and the verification of all keys.

use std::sync::Mutex;
use std::thread;

use anyhow::{Context, Error, Result, ensure};

use super::content::choose_length;
use super::register::{Effect, Register};
use super::requests::{Keys, PART_BYTES, Upload};
use super::{READERS, TIMEOUT, lock};
use crate::random::Random;
use crate::s3::Client;
use crate::server::Launch;

#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    /// The nodes that get requests.
    pub(crate) launches: &'a [Launch],
    pub(crate) bucket: &'a str,
    pub(crate) register: &'a Register,
}

#[derive(Debug)]
pub(crate) struct Connection {
    /// An index into [`Target::launches`].
    pub(crate) node: usize,
    pub(crate) client: Client,
}

impl Target<'_> {
    pub(super) fn keys(&self) -> Keys<'_> {
        Keys { bucket: self.bucket, register: self.register }
    }

    /// Numbers beyond the node count wrap around.
    pub(crate) fn connect(&self, node: usize) -> Connection {
        let node = node % self.launches.len();
        Connection { node, client: self.launches[node].client(TIMEOUT) }
    }

    /// One random write: a PUT, a conditional PUT, a multipart upload or a DELETE.
    pub(crate) fn write(
        &self,
        Connection { node, client }: &mut Connection,
        key: usize,
        random: &mut Random,
    ) -> Result<(), String> {
        let is_multipart = random.one_in(100);
        let effect = match (random.one_in(8), is_multipart) {
            (true, _) => Effect::Absent,
            (false, true) => Effect::Bytes(PART_BYTES as u64 + random.below(100_000)),
            (false, false) => Effect::Bytes(choose_length(random)),
        };
        let put = if random.one_in(10) { Upload::PutIfAbsent } else { Upload::Put };
        let upload = if is_multipart { Upload::Multipart } else { put };
        self.keys().write(client, *node, key, effect, upload)
    }

    /// One plain PUT or DELETE, which must be acknowledged.
    pub(crate) fn change(&self, to: &mut Connection, key: usize, effect: Effect) -> Result<()> {
        let sent = self.keys().write(&mut to.client, to.node, key, effect, Upload::Put);
        sent.map_err(Error::msg)
            .with_context(|| format!("changing {} to {effect:?}", self.register.name(key)))
    }

    /// Reads every key and the listing through each node. No request may fail.
    pub(crate) fn verify_all(&self) -> Result<()> {
        for node in 0..self.launches.len() {
            self.verify_through(node).with_context(|| format!("through node {}", node + 1))?;
        }
        Ok(())
    }

    /// As [`Self::verify_all`], through one node.
    pub(crate) fn verify_through(&self, node: usize) -> Result<()> {
        let failed = &Mutex::new(Vec::new());
        thread::scope(|scope| {
            for first in 0..READERS {
                scope.spawn(move || {
                    let mut client = self.connect(node).client;
                    for key in (first..self.register.len()).step_by(READERS) {
                        let read = self.keys().read(&mut client, "GET", key);
                        lock(failed).extend(read.err());
                    }
                });
            }
        });
        let failed = lock(failed);
        ensure!(failed.is_empty(), "{} reads failed, the first: {}", failed.len(), failed[0]);
        self.keys().list(&mut self.connect(node).client)
    }
}
