//! The lines of a step's output that say what failed and how to run it again.
//!
//! They are repeated at the end of the run, because often only the tail of a long log is kept or
//! read.

/// Of one step. What fails first is the cause of the rest, mostly.
const LINES_MAX: usize = 24;

#[derive(Default)]
pub(super) struct Blame {
    lines: Vec<String>,
    /// The last rerun command that a step printed.
    rerun: Option<String>,
    left_out: usize,
    /// The line before named a panic, so this one is its message.
    is_in_panic: bool,
    /// The task has ended with an error, to which all further lines belong.
    is_in_error: bool,
}

impl Blame {
    pub(super) fn read(&mut self, line: &str) {
        let begins_panic = line.starts_with("thread '") && line.contains(" panicked at ");
        let is_message = std::mem::replace(&mut self.is_in_panic, begins_panic);
        let is_check = line.starts_with("FAIL ") || line.starts_with("  ! ");
        let is_test = line.starts_with("test ") && line.ends_with(" FAILED");
        self.is_in_error |= line.starts_with("xtask: ");
        if line.contains("to run it again: ") {
            self.rerun = Some(line.to_owned());
        } else if begins_panic || is_message || is_check || is_test || self.is_in_error {
            self.add(line.to_owned());
        }
    }

    pub(super) fn add(&mut self, line: String) {
        if self.lines.len() < LINES_MAX {
            self.lines.push(line);
        } else {
            self.left_out += 1;
        }
    }

    /// The servers' long log lines come first, so that a short tail still names the failed check.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let more = (self.left_out > 0).then(|| format!("and {} more lines", self.left_out));
        let mut lines = self.lines.clone();
        lines.sort_by_key(|line| !line.starts_with("  ! log "));
        lines.into_iter().chain(more).chain(self.rerun.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(output: &str) -> Vec<String> {
        let mut blame = Blame::default();
        output.lines().for_each(|line| blame.read(line));
        blame.lines().collect()
    }

    #[test]
    fn keeps_failed_checks_and_the_seed() {
        let output = "seed 7; to run it again: cargo xtask chaos --seed 7\n\
                      PASS formed\n  ! k1 is lost\nFAIL settles: not after 9 s\n1 passed, 1 failed";
        let expected = [
            "  ! k1 is lost",
            "FAIL settles: not after 9 s",
            "seed 7; to run it again: cargo xtask chaos --seed 7",
        ];
        assert_eq!(blamed(output), expected);
    }

    #[test]
    fn a_failed_check_follows_the_logs_of_the_servers() {
        assert_eq!(blamed("FAIL a: no\n  ! log n1: WARN"), ["  ! log n1: WARN", "FAIL a: no"]);
    }

    #[test]
    fn keeps_failed_tests_and_why_they_panicked() {
        let output = "test a ... ok\ntest b ... FAILED\n\
                      thread 'b' (5) panicked at b.rs:1:1:\n1 is not 2\nstack backtrace:\n\
                      test result: FAILED. 1 passed; 1 failed";
        let expected = ["test b ... FAILED", "thread 'b' (5) panicked at b.rs:1:1:", "1 is not 2"];
        assert_eq!(blamed(output), expected);
    }

    #[test]
    fn keeps_the_error_of_a_task_that_reached_no_check() {
        let output = "building the images\nxtask: podman: exit status: 1\nno such image";
        assert_eq!(blamed(output), ["xtask: podman: exit status: 1", "no such image"]);
    }

    #[test]
    fn many_failures_do_not_push_out_the_first_or_the_seed() {
        let failures: String = (0..100).map(|n| format!("FAIL {n}: no\n")).collect();
        let lines = blamed(&(failures + "to run it again: this"));
        assert_eq!(lines[0], "FAIL 0: no");
        assert_eq!(lines[LINES_MAX..], ["and 76 more lines", "to run it again: this"]);
    }
}
