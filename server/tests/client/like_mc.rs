//! Runs the command lines of `commands.txt` with the binary and with MinIO's `mc`, each on a server of
//! its own, and compares their exit codes and JSON.

use std::fs;
use std::io::Write;
use std::path::Path;

use basalt_harness::text;
use serde_json::Value;

use crate::shell::{REPOSITORY, Shell};

/// Members whose values differ between two runs.
const VARYING: &str = "lastModified duration speed totalCount versionID id ID share expiration timestamp \
    CreateDate UpdateDate restoreId createTime timeTaken drives error anonymous";
/// Members that this client leaves out: `mc` fills them with constants, or with its own state.
const LEFT_OUT: &str = "totalCount totalSize eventTime eventType modTime updatedAt isGroup policyInfo state \
    restartDuration waitingDuration";

fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("commands.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(' ').filter(|(mark, _)| mark.len() == 1).unwrap_or(("", line)))
}

/// The output of each line, without the server's address and directory.
fn run_all(mc: Option<&Path>) -> Vec<String> {
    let hook = [
        ("MINIO_NOTIFY_WEBHOOK_ENABLE_hook", "on"),
        ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook", "http://127.0.0.1:1/"),
    ];
    let shell = Shell::new(mc).started(&["d{1...4}"], &hook);
    let (address, directory) =
        (shell.cluster.addresses[0].to_string(), shell.path("").display().to_string());
    let run = |(mark, line): (&str, &str)| {
        let output =
            shell.run(&if mark == "$" { line.to_owned() } else { format!("mc --json {line}") });
        let said = text(&output.stdout);
        assert_eq!(
            output.status.code(),
            Some((mark == "!").into()),
            "{mc:?} {line}\n{said}{}",
            text(&output.stderr)
        );
        said.replace(&address, "HOST").replace(&directory, "")
    };
    lines().map(run).collect()
}

/// Whether `ours` has all members of `theirs`, with the same values.
fn covers(ours: &Value, theirs: &Value) -> bool {
    let is_in = |list: &str, name: &str| list.split_whitespace().any(|it| it == name);
    match (ours, theirs) {
        (Value::Object(ours), Value::Object(theirs)) => {
            theirs.iter().all(|(name, theirs)| match ours.get(name) {
                Some(ours) => is_in(VARYING, name) || covers(ours, theirs),
                None => is_in(LEFT_OUT, name),
            })
        }
        (Value::Array(ours), Value::Array(theirs)) => {
            ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| covers(ours, theirs))
        }
        _ => ours == theirs,
    }
}

fn documents(output: &str) -> Vec<Value> {
    serde_json::Deserializer::from_str(output).into_iter().map(|it| it.expect(output)).collect()
}

#[test]
fn every_command_has_its_exit_code_and_prints_json() {
    for ((mark, line), output) in lines().zip(run_all(None)).filter(|((mark, _), _)| *mark != "$") {
        let has_error = documents(&output).iter().any(|document| document["status"] == "error");
        assert!(!has_error || !mark.is_empty(), "{line}: {output}");
    }
}

#[test]
#[ignore = "slow"]
fn the_results_are_those_of_the_real_mc() {
    let installed = fs::read_dir(format!("{REPOSITORY}/target/clients")).into_iter().flatten();
    let Some(mc) = installed.map(|it| it.unwrap().path().join("mc")).find(|it| it.is_file()) else {
        return writeln!(std::io::stdout(), "SKIPPED: mc. `cargo xtask ci --full` installs it.")
            .unwrap();
    };
    let mut differences = String::new();
    for (((mark, line), ours), theirs) in lines().zip(run_all(None)).zip(run_all(Some(&mc))) {
        let is_same = match mark {
            "$" => ours == theirs,
            // Parallel copies end in any order.
            "" => {
                let (ours, theirs) = (documents(&ours), documents(&theirs));
                ours.len() == theirs.len()
                    && theirs.iter().all(|theirs| ours.iter().any(|it| covers(it, theirs)))
            }
            _ => true,
        };
        differences.extend((!is_same).then(|| format!("{line}\nours:\n{ours}mc:\n{theirs}\n")));
    }
    assert!(differences.is_empty(), "{differences}");
}
