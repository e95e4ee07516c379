//! A four-drive deployment with one bucket of many objects, whose evenly spread names are derived
//! from their numbers. Errors are counted without stopping the work, so a long run still reports
//! all its figures.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest, Sha256};

use super::load::{self, Measured};
use super::work::Target;
use crate::chaos::{Ground, sum_of};
use crate::fleet::{Fleet, Shape};
use crate::s3::{Client, Request, text_of};
use crate::{proc, random};

pub(super) const BUCKET: &str = "crowd";
pub(super) const CONNECTIONS: usize = 128;
pub(super) const DRIVES: usize = 4;
const DELETERS: usize = 4;
const DELETED_AT_ONCE: u64 = 1000;
const TIMEOUT: Duration = Duration::from_secs(120);
const START_LIMIT: Duration = Duration::from_secs(1800);
const WORK_LIMIT: Duration = Duration::from_secs(7 * 24 * 3600);
const PROGRESS_EVERY: Duration = Duration::from_secs(15);
/// Nodes look at their drives every second.
const LOOK: Duration = Duration::from_secs(2);
/// With so many requests unanswered the server is gone.
const UNANSWERED_MAX: u64 = 1000;
/// Keys that a drive may have got for the store's own ends.
const OWN_KEYS: f64 = 8.0;

pub(super) struct Crowd {
    pub(super) fleet: Fleet,
    target: Target,
    /// What went wrong, and how often.
    troubles: Mutex<BTreeMap<String, u64>>,
    /// By processes that have ended.
    fenced: usize,
}

pub(super) fn name(number: u64) -> String {
    let mixed = random::mix(number + 1);
    format!("{mixed:016x}{:016x}", random::mix(mixed))
}

impl Crowd {
    pub(super) fn start(program: &Path, folder: &Path, nodes: usize, budget: &str) -> Result<Self> {
        let shape = Shape { nodes, drives: DRIVES / nodes, parity: 2 };
        let mut fleet = Fleet::new(program, folder, shape, Ground::prepare(nodes)?)?;
        for launch in &mut fleet.launches {
            launch.environment.push(("BASALT_MEMORY", budget.to_owned()));
            if nodes == 1 {
                launch.drives =
                    (0..DRIVES).map(|drive| launch.drive(drive).display().to_string()).collect();
            }
        }
        fleet.start(fleet.nodes())?;
        fleet.await_ready(START_LIMIT)?;
        fleet.await_whole(START_LIMIT)?;
        let first = &fleet.launches[0];
        let target = Target::new(first.address, first.credentials.clone(), pids(&fleet))?;
        target.client().make_bucket(BUCKET)?;
        Ok(Self { fleet, target, troubles: Mutex::default(), fenced: 0 })
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        self.fenced = self.fenced();
        self.fleet.kill(self.fleet.nodes())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.settle()?;
        self.fenced = self.fenced();
        self.fleet.stop(self.fleet.nodes())
    }

    /// Answers how long it took until all nodes served.
    pub(super) fn start_again(&mut self) -> Result<Duration> {
        let begun = Instant::now();
        self.fleet.start(self.fleet.nodes())?;
        self.fleet.await_ready(START_LIMIT)?;
        let took = begun.elapsed();
        self.fleet.await_whole(START_LIMIT)?;
        self.target.pids = pids(&self.fleet);
        Ok(took)
    }

    pub(super) fn settle(&self) -> Result<()> {
        self.fleet.settle(START_LIMIT).map(drop)
    }

    pub(super) fn client(&self, connection: usize) -> Client {
        self.fleet.launches[connection % self.fleet.shape.nodes].client(TIMEOUT)
    }

    /// Answers the body, where the status is 200.
    pub(super) fn ask(
        &self,
        client: &mut Client,
        request: &Request<'_>,
    ) -> Result<Option<Vec<u8>>> {
        match client.call(request) {
            Ok(answer) if answer.status == 200 => return Ok(Some(answer.body)),
            Ok(answer) => {
                let code = text_of(&answer.body, "Code").concat();
                self.note(format!("{} {} {code}", request.method, answer.status));
            }
            Err(error) => {
                let count = self.note(format!("{} unanswered", request.method));
                ensure!(count < UNANSWERED_MAX, "{error:?}; {}", self.fleet.server(0).last_lines());
            }
        }
        Ok(None)
    }

    /// Answers how often that has happened.
    pub(super) fn note(&self, trouble: String) -> u64 {
        let mut troubles = self.troubles.lock().expect("counting does not panic");
        *troubles.entry(trouble).and_modify(|count| *count += 1).or_insert(1)
    }

    fn fenced(&self) -> usize {
        let up = self.fleet.nodes().filter(|node| self.fleet.is_up(*node));
        self.fenced
            + up.map(|node| self.fleet.server(node).count_lines("drive fenced")).sum::<usize>()
    }

    /// Of everything so far.
    pub(super) fn check(&self) -> Result<String> {
        let (troubles, fenced) =
            (self.troubles.lock().expect("counting does not panic"), self.fenced());
        let wrong: u64 = troubles.values().sum();
        let told = format!("{wrong} answers not 200 or wrong, {fenced} drives fenced");
        ensure!(wrong == 0 && fenced == 0, "{told}: {troubles:?}");
        Ok(told)
    }

    /// Does `step` for one number after the other, on connections to all nodes, for `window` at most.
    pub(super) fn load(
        &self,
        numbers: Range<u64>,
        connections: usize,
        window: Duration,
        step: impl Fn(&mut Client, u64) -> Result<()> + Sync,
    ) -> Result<Measured> {
        let (next, end) = (&AtomicU64::new(numbers.start), numbers.end);
        let (running, ended) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let _running = running;
            if window == WORK_LIMIT {
                scope.spawn(move || self.tell_progress(next, end, &ended));
            }
            load::run(&self.target, connections, window, |client, connection, count| {
                if count == 0 {
                    *client = self.client(connection);
                }
                let number = next.fetch_add(1, Ordering::Relaxed);
                (number < end).then(|| step(client, number).map(|()| 1)).transpose()
            })
        })
    }

    fn tell_progress(&self, next: &AtomicU64, end: u64, ended: &mpsc::Receiver<()>) {
        let mut before = next.load(Ordering::Relaxed);
        while ended.recv_timeout(PROGRESS_EVERY) == Err(mpsc::RecvTimeoutError::Timeout) {
            let done = next.load(Ordering::Relaxed);
            let rate = (done - std::mem::replace(&mut before, done)) / PROGRESS_EVERY.as_secs();
            let resident = self.most(proc::resident_bytes).unwrap_or(0) >> 20;
            println!("  {} of {end} requests, {rate}/s, {resident} MiB resident", done.min(end));
        }
    }

    pub(super) fn put(&self, numbers: Range<u64>, body: &[u8]) -> Result<Measured> {
        self.load(numbers, CONNECTIONS, WORK_LIMIT, |client, number| {
            self.ask(client, &Request::new("PUT", BUCKET, &name(number)).body(body)).map(drop)
        })
    }

    /// Deletes the first so many objects.
    pub(super) fn delete(&self, count: u64) -> Result<Measured> {
        self.load(0..count.div_ceil(DELETED_AT_ONCE), DELETERS, WORK_LIMIT, |client, batch| {
            let numbers = batch * DELETED_AT_ONCE..count.min((batch + 1) * DELETED_AT_ONCE);
            let object = |number| format!("<Object><Key>{}</Key></Object>", name(number));
            let objects: String = numbers.map(object).collect();
            let document = format!("<Delete><Quiet>true</Quiet>{objects}</Delete>");
            let checksum = BASE64.encode(Sha256::digest(&document));
            let headers = [("x-amz-checksum-sha256", checksum.as_str())];
            let request = Request::new("POST", BUCKET, "").query(&[("delete", "")]);
            let answer = self.ask(client, &request.headers(&headers).body(document.as_bytes()))?;
            for code in text_of(&answer.unwrap_or_default(), "Code") {
                self.note(format!("a key of DeleteObjects: {code}"));
            }
            Ok(())
        })
    }

    /// Waits until drives have as few keys as they had, and says how fast that went. Fails after `limit`.
    pub(super) fn await_purge(&self, keys_before: f64, limit: Duration) -> Result<String> {
        let (begun, mut told) = (Instant::now(), Instant::now());
        // The last look at which no key had gone: until then the purge has waited for its round.
        let (mut most, mut most_at) = (self.keys()? - keys_before, begun);
        loop {
            thread::sleep(LOOK);
            let (left, seconds) = (self.keys()? - keys_before, begun.elapsed().as_secs());
            if left <= OWN_KEYS * DRIVES as f64 {
                let rate = (most - left) / DRIVES as f64 / most_at.elapsed().as_secs_f64();
                return Ok(format!("purged after {seconds} s, {rate:.0} keys a second"));
            }
            if left >= most {
                (most, most_at) = (left, Instant::now());
            }
            let state = format!("{left} keys not purged after {seconds} s");
            ensure!(begun.elapsed() < limit, "{state}");
            if told.elapsed() >= PROGRESS_EVERY {
                told = Instant::now();
                println!("  {state}");
            }
        }
    }

    pub(super) fn keys(&self) -> Result<f64> {
        self.of_all_drives("basalt_drive_keys")
    }

    pub(super) fn of_all_drives(&self, metric: &str) -> Result<f64> {
        let page =
            self.client(0).probe("/minio/v2/metrics/cluster").map_err(std::io::Error::from)?;
        sum_of(&String::from_utf8_lossy(&page.body), metric)
            .with_context(|| format!("no metric {metric}"))
    }

    /// Of the node that has most of it.
    pub(super) fn most(&self, of: fn(u32) -> Result<u64>) -> Result<u64> {
        self.target.pids.iter().try_fold(0, |most, pid| Ok(of(*pid)?.max(most)))
    }
}

fn pids(fleet: &Fleet) -> Vec<u32> {
    fleet.nodes().map(|node| fleet.server(node).pid()).collect()
}
