//! Prints the problems that the servers logged during a failed phase. They are printed at once,
//! because the logs are deleted with the scratch folder and a race may not recur.

use std::fs;
use std::path::{Path, PathBuf};

/// Of each server, the last ones.
const LINES: usize = 4;
/// Below a phase's folder: a cluster's, a node's, and there the log.
const DEPTH: usize = 2;

pub(super) fn tell_complaints(folder: &Path) {
    for log in logs_below(folder, DEPTH) {
        let whose = log.parent().and_then(|own| own.strip_prefix(folder).ok());
        let whose = whose.expect("it was found below").display();
        match fs::read(&log) {
            Ok(text) => {
                for line in complaints(&String::from_utf8_lossy(&text)) {
                    println!("  ! log {whose}: {line}");
                }
            }
            Err(error) => println!("  ! log {whose} cannot be read: {error}"),
        }
    }
}

fn logs_below(folder: &Path, depth: usize) -> Vec<PathBuf> {
    let mut logs = Vec::from_iter(Some(folder.join("server.log")).filter(|log| log.is_file()));
    if depth > 0 {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        logs.extend(entries.flat_map(|entry| logs_below(&entry.path(), depth - 1)));
    }
    logs.sort();
    logs
}

/// The first panic with its message, or else the last errors and warnings.
fn complaints(log: &str) -> Vec<&str> {
    let lines: Vec<&str> = log.lines().collect();
    if let Some(at) = lines.iter().position(|line| line.contains(" panicked at ")) {
        return lines[at..].iter().take(2).copied().collect();
    }
    let is_complaint = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
    let mut all: Vec<&str> = lines.into_iter().filter(is_complaint).collect();
    all.split_off(all.len().saturating_sub(LINES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_reported_instead_of_its_consequences() {
        let warnings: String = (1..=6).map(|n| format!("t WARN {n}\nt INFO fine\n")).collect();
        assert_eq!(complaints(&warnings), ["t WARN 3", "t WARN 4", "t WARN 5", "t WARN 6"]);
        let log = format!("thread 'core' panicked at a.rs:1:1:\nwhy\n{warnings}");
        assert_eq!(complaints(&log), ["thread 'core' panicked at a.rs:1:1:", "why"]);
    }

    #[test]
    fn logs_of_single_servers_and_of_nodes_are_found() {
        let folder = tempfile::tempdir().expect("a folder");
        let logs = ["8x1/n1/server.log", "n2/server.log", "server.log"];
        let logs = logs.map(|log| folder.path().join(log));
        for log in &logs {
            fs::create_dir_all(log.parent().expect("it has one")).expect("made");
            fs::write(log, "").expect("written");
        }
        assert_eq!(logs_below(folder.path(), DEPTH), logs);
    }
}
