//! Shows the progress, rate and time left of a command that copies data, on standard error. A
//! terminal sees one line updated in place, and anything else a new line now and then.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use basalt_config::topology::capacity;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const CLEAR_LINE: &str = "\r\x1b[K";

pub(crate) struct Progress {
    title: &'static str,
    done_bytes: u64,
    total_bytes: u64,
    began: Instant,
    /// When the next line is due. `None` if none is shown.
    due: Option<Duration>,
    is_terminal: bool,
}

#[expect(clippy::disallowed_methods, reason = "a command shows the time that really passes")]
impl Progress {
    pub(crate) fn new(title: &'static str, total_bytes: u64, is_shown: bool) -> Self {
        let (is_terminal, due) =
            (is_shown && io::stderr().is_terminal(), is_shown.then_some(TERMINAL_INTERVAL));
        Self { title, done_bytes: 0, total_bytes, began: Instant::now(), due, is_terminal }
    }

    /// For work whose size is learnt on the way.
    pub(crate) fn set_total(&mut self, total_bytes: u64) {
        self.total_bytes = total_bytes;
    }

    pub(crate) fn advance(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        let elapsed = self.began.elapsed();
        if self.due.is_none_or(|due| elapsed < due) {
            return;
        }
        self.due = Some(elapsed + if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL });
        let rate = (self.done_bytes as f64 / elapsed.as_secs_f64()) as u64;
        let speed = speed(rate, self.total_bytes.saturating_sub(self.done_bytes));
        let [done, total] = [self.done_bytes, self.total_bytes].map(capacity::text);
        let line = format!("{}: {done} of {total}, {speed}", self.title);
        show(&if self.is_terminal { format!("{CLEAR_LINE}{line}") } else { line + "\n" });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal {
            show(CLEAR_LINE);
        }
    }
}

/// The `rate` in bytes per second, and the time that the rest takes at it.
pub(crate) fn speed(rate: u64, left_bytes: u64) -> String {
    let left = match left_bytes.checked_div(rate) {
        None => "an unknown time".to_owned(),
        Some(seconds @ ..120) => format!("{seconds} s"),
        Some(seconds @ ..7200) => format!("{} min", seconds / 60),
        Some(seconds) => format!("{} h", seconds / 3600),
    };
    format!("{}/s, {left} left", capacity::text(rate))
}

pub(crate) fn show(text: &str) {
    // A closed standard error must not stop the work.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Shows a line in place of any progress on a terminal.
pub(crate) fn show_line(line: &str) {
    show(&format!("{}{line}\n", if io::stderr().is_terminal() { CLEAR_LINE } else { "" }));
}
