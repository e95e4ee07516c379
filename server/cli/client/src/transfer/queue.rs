//! Runs many copies on a pool of threads while their sources are being listed, and shows the progress.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use clap::{Args, value_parser};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;

use super::attributes::{Attributes, Strictness};
use super::overlap::Overlap;
use super::{Findings, Job, Transfer};
use crate::error::{Context, Error, Result};
use crate::location::Location;
use crate::session::{Program, Session};
use crate::units::{count, readable_duration, size};

/// How far the listing may be ahead. The time left is shown once it has ended.
const QUEUED_JOBS: usize = 50_000;
/// The run ends after this many copies in a row have used up their retries.
const OUTAGE_FAILURES: u32 = 8;
const WHILE_LISTING: &str = "{bytes} of {total_bytes} so far, {bytes_per_sec}, {msg}";
const WHEN_LISTED: &str = "{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left, {msg}";

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) attributes: Attributes,
    /// Files to copy at the same time
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u16).range(1..=256))]
    max_workers: u16,
}

struct Run<'a> {
    session: &'a Session,
    options: &'a Options,
    bar: ProgressBar,
    findings: Findings,
    queued: AtomicU64,
    ended: AtomicU64,
    copied: AtomicU64,
    copied_bytes: AtomicU64,
    failed: AtomicU64,
    outage_failures: AtomicU32,
}

/// The producer side of a run, which lists the sources and queues the jobs.
pub(crate) struct Queue<'a> {
    run: &'a Run<'a>,
    jobs: SyncSender<Box<Job>>,
    start_worker: &'a dyn Fn(),
    overlap: Overlap,
}

/// Runs the jobs that `list` queues, and reports each. `after` runs before the summary, unless the
/// run has ended early.
pub(crate) fn run<T>(
    session: &Session,
    options: &Options,
    overlap: Overlap,
    list: impl FnOnce(&Queue<'_>) -> T,
    after: impl FnOnce(T) -> Result<()>,
) -> Result<()> {
    crate::variables::warn();
    let is_shown = !session.flags.quiet && !session.flags.json && !session.flags.debug;
    let target = if is_shown { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let bar = ProgressBar::with_draw_target(Some(0), target).with_style(style(WHILE_LISTING));
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(250));
    }
    let (findings, queued, copied, copied_bytes, failed, outage_failures) = Default::default();
    let run = Run {
        session,
        options,
        bar,
        findings,
        queued,
        ended: 0.into(),
        copied,
        copied_bytes,
        failed,
        outage_failures,
    };
    let (jobs, waiting) = mpsc::sync_channel(QUEUED_JOBS);
    let waiting = Mutex::new(waiting);
    let listed = thread::scope(|scope| {
        let start_worker = || drop(scope.spawn(|| run.work(&waiting)));
        let listed = list(&Queue { run: &run, jobs, start_worker: &start_worker, overlap });
        run.bar.set_style(style(WHEN_LISTED));
        listed
    });
    run.bar.finish_and_clear();
    if run.is_stopped() {
        let remedy = "run the command again when the server is back";
        let stopped = Error::new("the server has stopped responding", remedy);
        return Err(stopped).context(|| "the copy is incomplete".to_owned());
    }
    after(listed)?;
    run.summarise();
    Ok(())
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is valid")
}

impl Queue<'_> {
    /// Returns false if the run has ended early.
    pub(crate) fn push(&self, job: Job) -> bool {
        if let Err(error) = self.overlap.check(&job).context(|| job.failure()) {
            self.report(&error);
            return true;
        }
        if self.run.queued.fetch_add(1, Ordering::Relaxed) < self.run.options.max_workers.into() {
            (self.start_worker)();
        }
        self.run.bar.inc_length(job.entry.size);
        self.jobs.send(Box::new(job)).is_ok() && !self.run.is_stopped()
    }

    /// Waits until the jobs so far have ended. Returns false if the run has ended early.
    pub(crate) fn wait(&self) -> bool {
        let Run { queued, ended, .. } = self.run;
        while ended.load(Ordering::Acquire) < queued.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(5));
        }
        !self.run.is_stopped()
    }

    pub(crate) fn report(&self, error: &Error) {
        self.run.bar.suspend(|| self.run.session.output.report(error));
    }

    pub(crate) fn warn(&self, error: &Error) {
        self.run.bar.suspend(|| self.run.session.output.warn(error));
    }
}

impl Run<'_> {
    fn is_stopped(&self) -> bool {
        self.outage_failures.load(Ordering::Relaxed) >= OUTAGE_FAILURES
    }

    fn work(&self, waiting: &Mutex<Receiver<Box<Job>>>) {
        let next = || waiting.lock().expect("not poisoned").recv().ok();
        // A stopped run still empties the queue, so that the listing is not blocked.
        while let Some(job) = next() {
            if !self.is_stopped() {
                self.copy(&job);
            }
            self.ended.fetch_add(1, Ordering::Release);
        }
    }

    fn copy(&self, job: &Job) {
        let (attributes, aliases, bar) =
            (&self.options.attributes, &self.session.aliases, &self.bar);
        let strictness =
            Strictness { is_move: job.is_move, is_mc: self.session.program == Program::Mc };
        let (findings, warn) =
            (&self.findings, &|it: &Error| bar.suspend(|| self.session.output.warn(it)));
        let transfer = Transfer {
            job,
            attributes,
            strictness,
            aliases,
            findings,
            warn,
            bar,
            counted: 0.into(),
            written: None.into(),
        };
        let outcome = transfer.run();
        bar.inc(job.entry.size.saturating_sub(transfer.counted.into_inner()));
        if let Err(error) = outcome.context(|| job.failure()) {
            self.failed.fetch_add(1, Ordering::Relaxed);
            let is_outage = matches!(error.kind, crate::error::Kind::Unreachable { .. });
            self.outage_failures.fetch_add(is_outage.into(), Ordering::Relaxed);
            return bar.suspend(|| self.session.output.report(&error));
        }
        let reset = |failures| (failures < OUTAGE_FAILURES).then_some(0);
        // A run that has stopped stays so, because it has dropped jobs.
        let _ = self.outage_failures.try_update(Ordering::Relaxed, Ordering::Relaxed, reset);
        self.copied_bytes.fetch_add(job.entry.size, Ordering::Relaxed);
        let (copied, queued) =
            (self.copied.fetch_add(1, Ordering::Relaxed) + 1, self.queued.load(Ordering::Relaxed));
        match bar.is_hidden() {
            true => print_copy(self.session, job, queued),
            false => bar.set_message(format!("{copied} of {}", count(queued, "file"))),
        }
    }

    fn summarise(&self) {
        let [copied, bytes, failed] =
            [&self.copied, &self.copied_bytes, &self.failed].map(|it| it.load(Ordering::Relaxed));
        let took = self.bar.elapsed();
        let speed = bytes as f64 / took.as_secs_f64().max(1e-9);
        let fields = json!({
            "total": self.bar.length(),
            "transferred": bytes,
            "duration": took.as_nanos() as u64,
            "speed": speed,
        });
        let (files, took) = (count(copied, "file"), readable_duration(took.as_secs()));
        let failures = if failed > 0 { format!("; {failed} failed") } else { String::new() };
        let text = format!(
            "Copied {files}, {}, in {took} ({}/s){failures}.",
            size(bytes),
            size(speed as u64)
        );
        self.session.output.success(fields, text);
    }
}

/// `queued` is the number of jobs so far.
pub(crate) fn print_copy(session: &Session, job: &Job, queued: u64) {
    let source = match job.source_path() {
        file @ Location::Local(_) if session.output.is_json => file.absolute(),
        source => source.to_string(),
    };
    let target = job.target_path().to_string();
    let fields =
        json!({ "source": source, "target": target, "size": job.entry.size, "totalCount": queued });
    session.output.success(fields, format!("`{source}` -> `{target}`"));
}
