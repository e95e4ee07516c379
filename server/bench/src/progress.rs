//! Shows progress on standard error: a line for each step, which a terminal sees updated in place.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);
const CLEAR_LINE: &str = "\r\x1b[K";

pub(crate) struct Progress {
    is_shown: bool,
    steps: usize,
    current: usize,
}

impl Progress {
    pub(crate) fn new(is_shown: bool, steps: usize) -> Self {
        Self { is_shown, steps, current: 0 }
    }

    /// Runs `work`, which may count its requests in the argument.
    pub(crate) fn step<T>(&mut self, title: &str, work: impl FnOnce(&AtomicU64) -> T) -> T {
        self.current += 1;
        let (line, requests) =
            (format!("[{}/{}] {title}", self.current, self.steps), AtomicU64::new(0));
        if !self.is_shown || !io::stderr().is_terminal() {
            self.say(&line);
            return work(&requests);
        }
        thread::scope(|scope| {
            let (_running, ended) = mpsc::channel();
            scope.spawn(|| redraw(&line, &requests, ended));
            work(&requests)
        })
    }

    pub(crate) fn say(&self, line: &str) {
        if self.is_shown {
            show(&format!("{line}\n"));
        }
    }
}

fn redraw(line: &str, requests: &AtomicU64, ended: mpsc::Receiver<()>) {
    let start = Instant::now();
    show(line);
    while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let seconds = start.elapsed().as_secs_f64();
        let rate = match requests.load(Ordering::Relaxed) {
            0 => String::new(),
            count => format!(", {:.0} requests/s", count as f64 / seconds),
        };
        show(&format!("{CLEAR_LINE}{line}: {seconds:.0} s{rate}"));
    }
    show("\n");
}

fn show(text: &str) {
    // A closed standard error must not keep the run from cleaning up.
    let _ = io::stderr().write_all(text.as_bytes());
}
