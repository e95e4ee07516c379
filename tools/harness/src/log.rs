//! Collects the output of a process, line by line with the time of arrival.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) struct Log {
    output: Mutex<Output>,
    changed: Condvar,
    copy: Option<File>,
}

#[derive(Default)]
pub(crate) struct Output {
    pub(crate) lines: Vec<Line>,
    /// Zero once the process has exited and all its output has been read.
    pub(crate) open_pipes: usize,
}

pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) is_stdout: bool,
    pub(crate) arrived: Instant,
}

impl Log {
    pub(crate) fn new(copy: Option<File>) -> Arc<Self> {
        Arc::new(Self { output: Mutex::default(), changed: Condvar::new(), copy })
    }

    /// Reads a pipe to its end on a new thread.
    pub(crate) fn follow(
        self: &Arc<Self>,
        pipe: Option<impl Read + Send + 'static>,
        is_stdout: bool,
    ) {
        let Some(pipe) = pipe else { return };
        self.output().open_pipes += 1;
        let log = Arc::clone(self);
        thread::spawn(move || {
            for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
                let text = String::from_utf8_lossy(&line).into_owned();
                if let Some(mut file) = log.copy.as_ref() {
                    // A single write keeps the lines of the two pipes apart.
                    let _best_effort = file.write_all(format!("{text}\n").as_bytes());
                }
                log.output().lines.push(Line { text, is_stdout, arrived: Instant::now() });
                log.changed.notify_all();
            }
            log.output().open_pipes -= 1;
            log.changed.notify_all();
        });
    }

    pub(crate) fn output(&self) -> MutexGuard<'_, Output> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the output once `is_enough` accepts it, it has ended, or `limit` has passed.
    pub(crate) fn wait(
        &self,
        limit: Duration,
        is_enough: impl Fn(&Output) -> bool,
    ) -> MutexGuard<'_, Output> {
        let is_pending = |output: &mut Output| output.open_pipes > 0 && !is_enough(output);
        let waited = self.changed.wait_timeout_while(self.output(), limit, is_pending);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl Output {
    /// The arrival time of the first line after `mark` that contains all of `parts`.
    pub(crate) fn find(&self, mark: usize, parts: &[&str]) -> Option<Instant> {
        let matches = |line: &&Line| parts.iter().all(|part| contains_word(&line.text, part));
        self.lines[mark..].iter().find(matches).map(|line| line.arrived)
    }

    pub(crate) fn text(&self, is_wanted: impl Fn(&Line) -> bool) -> String {
        self.lines
            .iter()
            .filter(|line| is_wanted(line))
            .flat_map(|line| [&line.text, "\n"])
            .collect()
    }
}

/// Whether `line` holds `part` and not merely something longer: `d1` is not in `d12`.
pub(crate) fn contains_word(line: &str, part: &str) -> bool {
    let ends = |rest: &str| !rest.starts_with(|next: char| next.is_ascii_alphanumeric());
    line.match_indices(part).any(|(at, _)| ends(&line[at + part.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_not_found_in_a_longer_one() {
        assert!(contains_word("drive fenced path=/a/d1 reason=gone", "/a/d1"));
        assert!(contains_word("\"/a/d12\" and \"/a/d1\"", "/a/d1"));
        assert!(!contains_word("drive fenced path=/a/d12", "/a/d1"));
    }
}
