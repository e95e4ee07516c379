//! Runs Rust tests with cargo-nextest, and reads its reports.
//!
//! The test programs are listed once after the build. A step therefore never calls the compiler, and
//! never waits for the lock of another step's build.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use quick_xml::events::Event;

use super::{SKIPPED, state_folder};
use crate::command;
use crate::verdict::Verdict;
use crate::workspace::Build;

const LIST_LIMIT: Duration = Duration::from_secs(60 * 60);

/// The arguments of cargo that select the test programs of a build.
pub(super) fn targets(build: Build) -> &'static str {
    match build {
        Build::Development => "--workspace",
        Build::Optimised => "-p basalt-http-tests -p basalt-model -p basalt-tests",
    }
}

fn program_list(build: Build) -> PathBuf {
    build.folder().join("test-programs.json")
}

pub(super) fn list_programs(build: Build) -> Result<()> {
    let mut list = build.cargo("nextest list --list-type=binaries-only --message-format=json");
    let programs = command::output(list.args(targets(build).split(' ')), LIST_LIMIT)?;
    fs::write(program_list(build), programs).context("saving the list of test programs")
}

pub(super) fn report_path(step: &str) -> PathBuf {
    state_folder().join(format!("{step}.xml"))
}

/// Runs the tests that both `filter` and the `profile` of `.config/nextest.toml` select.
pub(super) fn run(step: &str, build: Build, profile: &str, filter: &str) -> Result<Command> {
    let config = report_path(step).with_extension("toml");
    let junit = format!(
        "[profile.{profile}.junit]\npath = {:?}\nstore-success-output = true\n",
        report_path(step)
    );
    fs::write(&config, junit).with_context(|| format!("writing {}", config.display()))?;
    let mut nextest = command::cargo();
    nextest.args(["nextest", "run", "--show-progress=counter", "--profile", profile, "-E", filter]);
    nextest.arg(format!("--tool-config-file=xtask:{}", config.display()));
    nextest.arg("--binaries-metadata").arg(program_list(build));
    Ok(nextest)
}

/// Turns a JUnit report into the lines that other steps print: failures, skipped checks and the count.
pub(super) fn summary(report: &str) -> Result<Vec<String>> {
    let mut reader = quick_xml::Reader::from_str(report);
    let (mut lines, mut test, mut verdict) = (Vec::new(), String::new(), Verdict::default());
    loop {
        let (element, has_text) = match reader.read_event()? {
            Event::Start(element) => (element, true),
            Event::Empty(element) => (element, false),
            Event::Eof => break,
            _ => continue,
        };
        let attribute = |name| -> Result<String> {
            Ok(element.try_get_attribute(name)?.context("a test has no name")?.value.into_owned())
        };
        match element.name().as_ref() {
            "testcase" => {
                test = format!("{} {}", attribute("classname")?, attribute("name")?);
                verdict.passed += 1;
            }
            "failure" | "error" => {
                lines.push(format!("FAIL {test}"));
                verdict = Verdict { passed: verdict.passed - 1, failed: verdict.failed + 1 };
            }
            "system-out" if has_text => {
                let text = reader.read_text(element.name())?;
                let text = quick_xml::escape::unescape(&text)?;
                lines.extend(text.lines().filter(|line| line.contains(SKIPPED)).map(String::from));
            }
            _ => {}
        }
    }
    lines.push(verdict.to_string());
    Ok(lines)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_summary_has_failures_and_the_skips_of_passed_tests() {
        let report = r#"<testsuite><testcase name="a" classname="p"/>
            <testcase name="b" classname="p"><system-out>SKIPPED: &quot;c&quot;
            more</system-out></testcase>
            <testcase name="d" classname="p"><failure type="test timeout"/></testcase></testsuite>"#;
        let expected = ["SKIPPED: \"c\"", "FAIL p d", "2 passed, 1 failed"];
        assert_eq!(super::summary(report).unwrap(), expected);
    }
}
