//! A deployment of one erasure set with one bucket of many objects, whose evenly spread names are derived
//! from their numbers. Errors are counted without stopping the work, so a long run still reports
//! all its figures.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};

use super::deployment::{Deployment, metrics, plan};
use super::load::Measured;
use super::work::{BUCKET, DELETED_AT_ONCE, with_deletion};
use crate::chaos::{remove, sum_of};
use crate::s3::{Client, Request, text_of};
use crate::server::Layout;
use crate::{proc, random};

pub(super) const CONNECTIONS: usize = 128;
const DELETERS: usize = 4;
const START_LIMIT: Duration = Duration::from_secs(1800);
const HEAL_LIMIT: Duration = Duration::from_secs(6 * 3600);
const PROGRESS_EVERY: Duration = Duration::from_secs(15);
/// Nodes look at their drives every second.
const LOOK: Duration = Duration::from_secs(2);
/// With so many requests unanswered the server is gone.
const UNANSWERED_MAX: u64 = 1000;
/// Keys that a drive may have got for the store's own ends.
const OWN_KEYS: f64 = 8.0;

pub(super) struct Crowd {
    pub(super) nodes: Deployment,
    /// What went wrong, and how often.
    troubles: Mutex<BTreeMap<String, u64>>,
    /// By processes that have ended.
    fenced: usize,
    /// The drives that were taken offline on purpose.
    replaced: AtomicUsize,
}

/// The rate of a step, and the servers' CPU time for each object.
pub(super) struct Cost {
    pub(super) per_second: f64,
    pub(super) cpu_us: f64,
}

impl Cost {
    pub(super) fn of(measured: &Measured) -> Self {
        Self { per_second: measured.load.per_second(), cpu_us: measured.server_cpu * 1e6 }
    }
}

pub(super) fn name(number: u64) -> String {
    let mixed = random::mix(number + 1);
    format!("{mixed:016x}{:016x}", random::mix(mixed))
}

impl Crowd {
    pub(super) fn start(
        program: &Path,
        folder: &Path,
        (nodes, layout): (usize, Layout),
        budget: &str,
    ) -> Result<Self> {
        let mut fleet = plan(program, folder, nodes, layout)?;
        for launch in &mut fleet.launches {
            launch.environment.push(("BASALT_MEMORY", budget.to_owned()));
        }
        let mut nodes = Deployment::start(fleet)?;
        nodes.target.addresses = nodes.fleet.launches.iter().map(|launch| launch.address).collect();
        Ok(Self { nodes, troubles: Mutex::default(), fenced: 0, replaced: AtomicUsize::new(0) })
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        self.fenced = self.fenced();
        self.nodes.fleet.kill(self.nodes.fleet.nodes())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        self.settle()?;
        self.fenced = self.fenced();
        self.nodes.fleet.stop(self.nodes.fleet.nodes())
    }

    /// Answers how long it took until all nodes served.
    pub(super) fn start_again(&mut self) -> Result<Duration> {
        let begun = Instant::now();
        self.nodes.resume(START_LIMIT)?;
        let took = begun.elapsed();
        self.nodes.fleet.await_whole(START_LIMIT)?;
        Ok(took)
    }

    pub(super) fn settle(&self) -> Result<()> {
        self.nodes.fleet.settle(START_LIMIT).map(drop)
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
                ensure!(
                    count < UNANSWERED_MAX,
                    "{error:?}; {}",
                    self.nodes.fleet.server(0).last_lines()
                );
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
        let up = self.nodes.fleet.nodes().filter(|node| self.nodes.fleet.is_up(*node));
        self.fenced
            + up.map(|node| self.nodes.fleet.server(node).count_lines("drive fenced"))
                .sum::<usize>()
    }

    /// Of everything so far.
    pub(super) fn check(&self) -> Result<String> {
        let (troubles, fenced) =
            (self.troubles.lock().expect("counting does not panic"), self.fenced());
        let fenced = fenced - self.replaced.load(Ordering::Relaxed);
        let wrong: u64 = troubles.values().sum();
        let summary = format!("{wrong} answers not 200 or wrong, {fenced} drives fenced");
        ensure!(wrong == 0 && fenced == 0, "{summary}: {troubles:?}");
        Ok(summary)
    }

    /// Calls `step` for every number, and prints the progress.
    fn load(
        &self,
        numbers: Range<u64>,
        connections: usize,
        step: impl Fn(&mut Client, u64) -> Result<()> + Sync,
    ) -> Result<Measured> {
        let (next, end) = (&AtomicU64::new(numbers.start), numbers.end);
        thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || self.tell_progress(next, end, &ended));
            self.nodes.target.for_each(numbers, connections, Duration::MAX, |client, number| {
                next.fetch_add(1, Ordering::Relaxed);
                step(client, number).map(|()| 1)
            })
        })
    }

    fn tell_progress(&self, next: &AtomicU64, end: u64, ended: &mpsc::Receiver<()>) {
        let mut before = next.load(Ordering::Relaxed);
        while ended.recv_timeout(PROGRESS_EVERY) == Err(mpsc::RecvTimeoutError::Timeout) {
            let done = next.load(Ordering::Relaxed);
            let rate = (done - std::mem::replace(&mut before, done)) / PROGRESS_EVERY.as_secs();
            let resident = self.most(proc::resident_bytes).unwrap_or(0) >> 20;
            println!("  {done} of {end} requests, {rate}/s, {resident} MiB resident");
        }
    }

    pub(super) fn put(&self, numbers: Range<u64>, body: &[u8]) -> Result<Measured> {
        self.load(numbers, CONNECTIONS, |client, number| {
            self.ask(client, &Request::new("PUT", BUCKET, &name(number)).body(body)).map(drop)
        })
    }

    /// Runs a step that handles this many objects.
    pub(super) fn cost_of(&self, objects: u64, step: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let pids = self.nodes.target.pids.iter().copied();
        let cpu = || pids.clone().map(proc::cpu_seconds).sum::<Result<f64>>();
        let (before, start, objects) = (cpu()?, Instant::now(), objects as f64);
        step()?;
        let per_second = objects / start.elapsed().as_secs_f64();
        Ok(Cost { per_second, cpu_us: (cpu()? - before) * 1e6 / objects })
    }

    /// Lists the whole bucket, which must have `count` keys in ascending order.
    pub(super) fn list_all(&self, count: u64) -> Result<()> {
        let (mut client, mut token) = (self.nodes.target.client(), None);
        let (mut listed, mut last) = (0, String::new());
        loop {
            let page = client.list_page(BUCKET, token.as_deref())?;
            for key in text_of(&page, "Key") {
                ensure!(key > last, "{key} is listed after {last}");
                (listed, last) = (listed + 1, key);
            }
            token = text_of(&page, "NextContinuationToken").pop();
            if token.is_none() {
                ensure!(listed == count, "{listed} of {count} objects are listed");
                return Ok(());
            }
        }
    }

    /// Replaces the first drive by an empty one, and waits until it has all keys again.
    pub(super) fn replace_drive(&self) -> Result<()> {
        let (server, drive) = (self.nodes.fleet.server(0), self.nodes.fleet.drive(0, 0));
        let (mark, keys) = (server.log_mark(), self.keys()?);
        remove(&drive)?;
        server.await_line(mark, &["drive fenced"], START_LIMIT)?;
        self.replaced.fetch_add(1, Ordering::Relaxed);
        fs::create_dir(&drive).context("replacing a drive")?;
        server.await_line(mark, &["drive healed"], HEAL_LIMIT)?;
        self.settle()?;
        let missing = keys - self.keys()?;
        ensure!(missing <= OWN_KEYS * self.drives(), "the healed drive lacks {missing} keys");
        Ok(())
    }

    /// Deletes the first `count` objects in the order of their names, as a client that lists them does.
    pub(super) fn delete(&self, count: u64) -> Result<Measured> {
        let mut numbers = Vec::from_iter(0..count);
        numbers.sort_by_cached_key(|number| random::mix(number + 1));
        let batches = Vec::from_iter(numbers.chunks(DELETED_AT_ONCE as usize));
        self.load(0..batches.len() as u64, DELETERS, |client, batch| {
            let keys = batches[batch as usize].iter().copied().map(name);
            let answer = with_deletion(keys, |request| self.ask(client, request))?;
            for code in text_of(&answer.unwrap_or_default(), "Code") {
                self.note(format!("a key of DeleteObjects: {code}"));
            }
            Ok(())
        })
    }

    /// Waits until drives have as few keys as they had, and says how fast that went. Fails after `limit`.
    pub(super) fn await_purge(&self, keys_before: f64, limit: Duration) -> Result<String> {
        let (begun, mut last_logged) = (Instant::now(), Instant::now());
        // The last look at which no key had gone: until then the purge has waited for its round.
        let (mut most, mut most_at) = (self.keys()? - keys_before, begun);
        loop {
            thread::sleep(LOOK);
            let (left, seconds) = (self.keys()? - keys_before, begun.elapsed().as_secs());
            if left <= OWN_KEYS * self.drives() {
                let rate = (most - left) / self.drives() / most_at.elapsed().as_secs_f64();
                return Ok(format!("purged after {seconds} s, {rate:.0} keys a second"));
            }
            if left >= most {
                (most, most_at) = (left, Instant::now());
            }
            let state = format!("{left} keys not purged after {seconds} s");
            ensure!(begun.elapsed() < limit, "{state}");
            if last_logged.elapsed() >= PROGRESS_EVERY {
                last_logged = Instant::now();
                println!("  {state}");
            }
        }
    }

    fn drives(&self) -> f64 {
        self.nodes.fleet.launches[0].layout.drives as f64
    }

    pub(super) fn keys(&self) -> Result<f64> {
        self.of_all_drives("basalt_drive_keys")
    }

    pub(super) fn of_all_drives(&self, metric: &str) -> Result<f64> {
        sum_of(&metrics(&self.nodes.fleet.launches[0], "cluster")?, metric)
            .with_context(|| format!("no metric {metric}"))
    }

    /// Of the node that has most of it.
    pub(super) fn most(&self, of: fn(u32) -> Result<u64>) -> Result<u64> {
        self.nodes.target.pids.iter().try_fold(0, |most, pid| Ok(of(*pid)?.max(most)))
    }
}
