//! Reports the progress of a run: as a line for each step on standard error, which a terminal sees
//! updated in place, or to the client of a node.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

const INTERVAL: Duration = Duration::from_millis(500);
const CLEAR_LINE: &str = "\r\x1b[K";

#[derive(Clone, Copy)]
pub(crate) enum Output<'a> {
    Hidden,
    StandardError,
    Client(&'a (dyn Fn(Step<'_>) + Sync)),
}

/// The state of the step that is running.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Step<'a> {
    /// From 1.
    step: usize,
    steps: usize,
    title: &'a str,
    seconds: f64,
    requests: u64,
}

pub(crate) struct Progress<'a> {
    output: Output<'a>,
    steps: usize,
    current: usize,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(output: Output<'a>, steps: usize) -> Self {
        Self { output, steps, current: 0 }
    }

    /// Runs `work`, which may count its requests in the argument.
    pub(crate) fn step<T>(&mut self, title: &str, work: impl FnOnce(&AtomicU64) -> T) -> T {
        self.current += 1;
        let step = Step { step: self.current, steps: self.steps, title, seconds: 0.0, requests: 0 };
        match self.output {
            Output::Client(send) => step.follow(send, work),
            Output::StandardError if io::stderr().is_terminal() => {
                let result = step.follow(&redraw, work);
                show("\n");
                result
            }
            Output::StandardError | Output::Hidden => {
                self.say(&step.heading());
                work(&AtomicU64::new(0))
            }
        }
    }

    pub(crate) fn say(&self, line: &str) {
        if matches!(self.output, Output::StandardError) {
            show(&format!("{line}\n"));
        }
    }
}

impl Step<'_> {
    fn heading(&self) -> String {
        format!("[{}/{}] {}", self.step, self.steps, self.title)
    }

    /// Calls `report` at the start of `work`, and then at intervals.
    fn follow<T>(
        self,
        report: &(dyn Fn(Step<'_>) + Sync),
        work: impl FnOnce(&AtomicU64) -> T,
    ) -> T {
        let (start, counter) = (Instant::now(), &AtomicU64::new(0));
        report(self);
        thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let requests = counter.load(Ordering::Relaxed);
                    report(Step { seconds: start.elapsed().as_secs_f64(), requests, ..self });
                }
            });
            work(counter)
        })
    }
}

fn redraw(step: Step<'_>) {
    let rate = match step.requests {
        0 => String::new(),
        count => format!(", {:.0} requests/s", count as f64 / step.seconds),
    };
    show(&format!("{CLEAR_LINE}{}: {:.0} s{rate}", step.heading(), step.seconds));
}

fn show(text: &str) {
    // A closed standard error must not keep the run from cleaning up.
    let _ = io::stderr().write_all(text.as_bytes());
}
