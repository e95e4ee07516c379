//! The round of operations that each writer repeats during an upgrade. No request may fail.
//!
//! Unversioned objects go through the shared [`StrictClient`]. This file adds versions and buckets.

use anyhow::{Context, Result, ensure};

use super::balancer::{Balancer, Session};
use crate::load::{PART_BYTES, StrictClient, Upload};
use crate::random::{self, Random};
use crate::s3::{Answer, Request, text_of};

pub(super) const PLAIN: &str = "plain";
const VERSIONED: &str = "versioned";
/// The number of steps in which a writer runs every kind of operation.
pub(super) const ROUND: u64 = 14;

pub(super) fn create_buckets(balancer: &Balancer) -> Result<()> {
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let mut session = balancer.connect(Random::new(0, 0));
    let [plain, versioned] = [PLAIN, VERSIONED].map(|bucket| Request::new("PUT", bucket, ""));
    for request in [plain, versioned, versioned.query(&[("versioning", "")]).body(enabled)] {
        session.expect(request, 200).with_context(|| session.last_request.clone())?;
    }
    Ok(())
}

pub(super) struct Writer<'a> {
    objects: StrictClient<Session<'a>>,
    random: Random,
    /// The name of its one versioned key, and of its temporary bucket.
    name: String,
    /// Each version's ID and bytes, oldest first. A delete marker has no bytes.
    versions: Vec<(String, Option<Vec<u8>>)>,
    deleted_versions: Vec<String>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(balancer: &'a Balancer, seed: u64, number: u64) -> Self {
        let session = balancer.connect(Random::new(seed, 1000 + number));
        Self {
            objects: StrictClient::new(session, PLAIN, seed, number),
            random: Random::new(seed, 2000 + number),
            name: format!("writer-{number}"),
            versions: Vec::new(),
            deleted_versions: Vec::new(),
        }
    }

    pub(super) fn step(&mut self, number: u64) -> Result<()> {
        self.try_step(number).with_context(|| self.objects.transport.last_request.clone())
    }

    /// Reads everything that it ever wrote or deleted.
    pub(super) fn read_everything(&mut self) -> Result<()> {
        let read = self.objects.verify_all().and_then(|()| self.verify_versions());
        read.with_context(|| self.objects.transport.last_request.clone())
    }

    fn try_step(&mut self, number: u64) -> Result<()> {
        let key = match number % ROUND {
            0..=2 | 6 => self.objects.key_count(),
            _ => self.random.index(self.objects.key_count()),
        };
        let two_parts = PART_BYTES as u64 + self.random.below(100_000);
        match number % ROUND {
            0 => self.objects.put(key, self.random.below(8 << 10), Upload::Put)?,
            1 => self.objects.put(key, self.random.below(128 << 10), Upload::Put)?,
            2 => self.objects.put(key, self.random.below(2 << 20), Upload::Put)?,
            3 => self.objects.put(key, self.random.below(16 << 10), Upload::Put)?,
            4 | 5 => return self.put_version(),
            6 => self.objects.put(key, two_parts, Upload::Multipart)?,
            7 | 8 => self.objects.delete(key)?,
            9 => return self.put_delete_marker(),
            10 => return self.delete_version(),
            11 => {} // Only the read below.
            12 => return self.create_and_delete_bucket(),
            _ => return self.objects.verify_listing().and_then(|()| self.list_versions()),
        }
        self.objects.verify(key)
    }

    fn put_version(&mut self) -> Result<()> {
        let bytes = random::bytes(self.random.next(), self.random.index(20_000));
        let put = Request::new("PUT", VERSIONED, &self.name);
        let id = version_of(&self.objects.transport.expect(put.body(&bytes), 200)?)?;
        let tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
        let query = [("tagging", ""), ("versionId", &id)];
        self.objects.transport.expect(put.query(&query).body(tags), 200)?;
        self.get(&[("versionId", &id)], Some(&bytes))?;
        self.versions.push((id, Some(bytes)));
        Ok(())
    }

    fn put_delete_marker(&mut self) -> Result<()> {
        let delete = Request::new("DELETE", VERSIONED, &self.name);
        self.versions.push((version_of(&self.objects.transport.expect(delete, 204)?)?, None));
        self.get(&[], None)
    }

    fn delete_version(&mut self) -> Result<()> {
        let count = self.versions.len();
        let index = if self.random.one_in(2) { count - 1 } else { self.random.index(count) };
        let (id, _) = self.versions.remove(index);
        let delete = Request::new("DELETE", VERSIONED, &self.name);
        self.objects.transport.expect(delete.query(&[("versionId", &id)]), 204)?;
        self.deleted_versions.push(id);
        let current = self.versions.last().and_then(|(_, bytes)| bytes.clone());
        self.get(&[], current.as_deref())
    }

    /// Reads the versioned key, and expects these bytes or a 404.
    fn get(&mut self, query: &[(&str, &str)], bytes: Option<&[u8]>) -> Result<()> {
        let get = Request::new("GET", VERSIONED, &self.name).query(query);
        let answer = self.objects.transport.expect(get, bytes.map_or(404, |_| 200))?;
        ensure!(bytes.is_none_or(|bytes| bytes == answer.body), "the bytes are wrong");
        Ok(())
    }

    fn verify_versions(&mut self) -> Result<()> {
        let live = self.versions.clone().into_iter().filter(|(_, bytes)| bytes.is_some());
        let deleted = self.deleted_versions.clone().into_iter().map(|id| (id, None));
        for (id, bytes) in live.chain(deleted) {
            self.get(&[("versionId", &id)], bytes.as_deref())?;
        }
        self.list_versions()
    }

    /// Checks the first page.
    fn list_versions(&mut self) -> Result<()> {
        let query = [("prefix", self.name.as_str()), ("versions", "")];
        let list = Request::new("GET", VERSIONED, "").query(&query);
        let listed = text_of(&self.objects.transport.expect(list, 200)?.body, "VersionId");
        let expected = Vec::from_iter(self.versions.iter().rev().take(1000).map(|(id, _)| &**id));
        ensure!(listed == expected, "it lists {listed:?} instead of {expected:?}");
        Ok(())
    }

    fn create_and_delete_bucket(&mut self) -> Result<()> {
        for (method, key, status) in [
            ("PUT", "", 200),
            ("PUT", "key", 200),
            ("DELETE", "key", 204),
            ("DELETE", "", 204),
            ("HEAD", "", 404),
        ] {
            self.objects.transport.expect(Request::new(method, &self.name, key), status)?;
        }
        Ok(())
    }
}

fn version_of(answer: &Answer) -> Result<String> {
    Ok(answer.header("x-amz-version-id").context("an answer without a version")?.to_owned())
}
