//! The load of an upgrade: writers that each have keys of their own, and so know what every answer has to be.
//!
//! Each request goes to any node that is not drained, the steps of one upload included. None may
//! fail, except for a weakness that format 1 builds have even without an upgrade: such a build
//! continues without a drive that is milliseconds late, and answers 503 if another drive of that
//! payload goes offline before the write is decided. Such a write is retried, as SDKs do, and
//! counted.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::random::{self, Random};
use crate::s3::{Answer, Request, text_of};
use crate::server::Launch;

pub(super) const PLAIN: &str = "plain";
pub(super) const VERSIONED: &str = "versioned";
const PART_BYTES: usize = 5 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);
const BACK_OFF: Duration = Duration::from_millis(200);
/// Steps after which a writer has done everything once.
pub(super) const ROUND: u64 = 14;

/// What stands before the nodes.
pub(super) struct Balancer {
    /// With whether it takes requests. A request holds that for as long as it runs.
    nodes: Vec<(Launch, RwLock<bool>)>,
    are_released: Vec<AtomicBool>,
    /// Each request to a released server holds this for reading.
    pause: RwLock<()>,
    /// Whether a large write that the released server refuses is sent again.
    may_send_again: bool,
    /// Writes that the released server refused.
    pub(super) sent_again: AtomicU64,
}

impl Balancer {
    pub(super) fn new(launches: &[Launch], may_send_again: bool) -> Self {
        Self {
            nodes: launches.iter().map(|launch| (launch.clone(), RwLock::new(true))).collect(),
            are_released: launches.iter().map(|_| true.into()).collect(),
            pause: RwLock::default(),
            may_send_again,
            sent_again: 0.into(),
        }
    }

    pub(super) fn set_released(&self, node: usize, is_released: bool) {
        self.are_released[node].store(is_released, SeqCst);
    }

    /// Waits for the requests to released servers, and holds further ones until the result is dropped.
    pub(super) fn pause_released(&self) -> RwLockWriteGuard<'_, ()> {
        self.pause.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the requests that the node has are answered.
    pub(super) fn set_serving(&self, node: usize, is_serving: bool) {
        *self.nodes[node].1.write().unwrap_or_else(PoisonError::into_inner) = is_serving;
    }

    /// Asks the first node from `first` on that takes requests; fails unless it answers with `status`.
    pub(super) fn call(&self, first: usize, request: Request<'_>, status: u16) -> Result<Answer> {
        let mut nodes = self.nodes.iter().zip(1..).cycle().skip(first).take(self.nodes.len());
        let serving = nodes.find_map(|((launch, serves), number)| {
            Some((launch, number, serves.try_read().ok().filter(|serves| **serves)?))
        });
        let (launch, number, _held) = serving.context("every node is drained")?;
        let (path, query) = request.target();
        let is_released = self.are_released[number - 1].load(SeqCst);
        let _unpaused = is_released.then(|| self.pause.read());
        let program = if is_released { "old" } else { "new" };
        let what =
            format!("{} {path}?{query} at node {number} ({program} program)", request.method);
        let send = || {
            launch
                .client(TIMEOUT)
                .call(&request)
                .map_err(std::io::Error::from)
                .context(what.clone())
        };
        let (start, mut answer) = (Instant::now(), send()?);
        let stages_runs = request.bucket == PLAIN && matches!(request.method, "PUT" | "POST");
        if answer.status == 503 && stages_runs && is_released && self.may_send_again {
            println!("the released server answers 503 to {what}");
            self.sent_again.fetch_add(1, SeqCst);
            while answer.status == 503 && start.elapsed() < TIMEOUT {
                std::thread::sleep(BACK_OFF);
                answer = send()?;
            }
        }
        let said = text_of(&answer.body, "Message").concat();
        ensure!(answer.status == status, "{what}: {} and not {status}: {said}", answer.status);
        Ok(answer)
    }
}

#[derive(Clone, Copy)]
struct Content {
    seed: u64,
    length: usize,
}

impl Content {
    fn bytes(self) -> Vec<u8> {
        random::bytes(self.seed, self.length)
    }
}

pub(super) struct Writer<'a> {
    balancer: &'a Balancer,
    random: Random,
    /// What its keys begin with; and its one key with versions.
    name: String,
    /// `None`: deleted.
    objects: BTreeMap<String, Option<Content>>,
    /// By their ids, the oldest first; `None`: a marker.
    versions: Vec<(String, Option<Content>)>,
    removed: Vec<String>,
    pub(super) requests: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(balancer: &'a Balancer, seed: u64, number: u64) -> Self {
        Self {
            balancer,
            random: Random::new(seed, number),
            name: format!("writer-{number}"),
            objects: BTreeMap::new(),
            versions: Vec::new(),
            removed: Vec::new(),
            requests: 0,
        }
    }

    pub(super) fn step(&mut self, number: u64) -> Result<()> {
        let fresh = format!("{}/{number:06}", self.name);
        let known = self.random.index(self.objects.len().max(1));
        let known = self.objects.keys().nth(known).unwrap_or(&fresh).clone();
        match number % ROUND {
            0 => self.put(fresh, 8 << 10),
            1 => self.put(fresh, 128 << 10),
            2 => self.put(fresh, 2 << 20),
            3 => self.put(known, 16 << 10),
            4 | 5 => self.put_version(),
            6 => self.upload(fresh),
            7 | 8 => {
                self.call(Request::new("DELETE", PLAIN, &known), 204)?;
                self.note(known, None)
            }
            9 => self.mark_deleted(),
            10 => self.remove_version(),
            11 => self.read(&known),
            12 => self.pass_through_a_bucket(),
            _ => self.list(),
        }
    }

    /// Asks for all that it ever wrote or deleted.
    pub(super) fn read_everything(&mut self) -> Result<()> {
        for key in self.objects.clone().keys() {
            self.read(key)?;
        }
        let there = self.versions.clone().into_iter().filter(|(_, content)| content.is_some());
        for (id, content) in there.chain(self.removed.clone().into_iter().map(|id| (id, None))) {
            self.read_version(&id, content)?;
        }
        self.list()
    }

    fn call(&mut self, request: Request<'_>, status: u16) -> Result<Answer> {
        self.requests += 1;
        self.balancer.call(self.random.index(self.balancer.nodes.len()), request, status)
    }

    fn content(&mut self, length_max: usize) -> Content {
        Content { seed: self.random.next(), length: self.random.index(length_max) }
    }

    fn put(&mut self, key: String, length_max: usize) -> Result<()> {
        let content = self.content(length_max);
        self.call(Request::new("PUT", PLAIN, &key).body(&content.bytes()), 200)?;
        self.note(key, Some(content))
    }

    fn upload(&mut self, key: String) -> Result<()> {
        let mut content = self.content(100_000);
        content.length += PART_BYTES;
        let post = Request::new("POST", PLAIN, &key);
        let begun = self.call(post.query(&[("uploads", "")]), 200)?;
        let id = text_of(&begun.body, "UploadId").concat();
        let mut parts = String::new();
        for (bytes, number) in content.bytes().chunks(PART_BYTES).zip(["1", "2"]) {
            let query = [("partNumber", number), ("uploadId", &id)];
            let etag =
                self.call(Request::new("PUT", PLAIN, &key).query(&query).body(bytes), 200)?.etag;
            parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        self.call(post.query(&[("uploadId", &id)]).body(parts.as_bytes()), 200)?;
        self.note(key, Some(content))
    }

    fn note(&mut self, key: String, content: Option<Content>) -> Result<()> {
        self.objects.insert(key.clone(), content);
        self.read(&key)
    }

    fn put_version(&mut self) -> Result<()> {
        let (key, content) = (self.name.clone(), self.content(20_000));
        let put = Request::new("PUT", VERSIONED, &key);
        let id = version_of(&self.call(put.body(&content.bytes()), 200)?)?;
        let tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
        self.call(put.query(&[("tagging", ""), ("versionId", &id)]).body(tags), 200)?;
        self.versions.push((id.clone(), Some(content)));
        self.read_version(&id, Some(content))
    }

    fn mark_deleted(&mut self) -> Result<()> {
        let key = self.name.clone();
        let id = version_of(&self.call(Request::new("DELETE", VERSIONED, &key), 204)?)?;
        self.versions.push((id, None));
        self.expect(Request::new("GET", VERSIONED, &key), None)
    }

    fn remove_version(&mut self) -> Result<()> {
        let (key, count) = (self.name.clone(), self.versions.len());
        let index = if self.random.one_in(2) { count - 1 } else { self.random.index(count) };
        let (id, _) = self.versions.remove(index);
        self.call(Request::new("DELETE", VERSIONED, &key).query(&[("versionId", &id)]), 204)?;
        self.removed.push(id);
        let current = self.versions.last().and_then(|(_, content)| *content);
        self.expect(Request::new("GET", VERSIONED, &key), current)
    }

    fn pass_through_a_bucket(&mut self) -> Result<()> {
        let bucket = self.name.clone();
        for (method, key, status) in [
            ("PUT", "", 200),
            ("PUT", "key", 200),
            ("DELETE", "key", 204),
            ("DELETE", "", 204),
            ("HEAD", "", 404),
        ] {
            self.call(Request::new(method, &bucket, key), status)?;
        }
        Ok(())
    }

    fn read(&mut self, key: &str) -> Result<()> {
        self.expect(Request::new("GET", PLAIN, key), self.objects[key])
    }

    fn read_version(&mut self, id: &str, content: Option<Content>) -> Result<()> {
        let key = self.name.clone();
        self.expect(Request::new("GET", VERSIONED, &key).query(&[("versionId", id)]), content)
    }

    fn expect(&mut self, get: Request<'_>, content: Option<Content>) -> Result<()> {
        let answer = self.call(get, if content.is_some() { 200 } else { 404 })?;
        let is_right = content.is_none_or(|content| content.bytes() == answer.body);
        ensure!(is_right, "{} has other bytes than were written", get.key);
        Ok(())
    }

    fn list(&mut self) -> Result<()> {
        let name = self.name.clone();
        let live = self.objects.iter().filter(|(_, content)| content.is_some());
        let keys: Vec<String> = live.map(|(key, _)| key.clone()).collect();
        let ids: Vec<String> = self.versions.iter().rev().map(|(id, _)| id.clone()).collect();
        for (bucket, query, element, mut expected) in [
            (PLAIN, [("list-type", "2"), ("prefix", &name)], "Key", keys),
            (VERSIONED, [("prefix", &name), ("versions", "")], "VersionId", ids),
        ] {
            // The first page.
            expected.truncate(1000);
            let listed = text_of(
                &self.call(Request::new("GET", bucket, "").query(&query), 200)?.body,
                element,
            );
            ensure!(listed == expected, "{bucket} lists {listed:?} and has {expected:?}");
        }
        Ok(())
    }
}

fn version_of(answer: &Answer) -> Result<String> {
    Ok(answer.header("x-amz-version-id").context("an answer without a version")?.to_owned())
}
