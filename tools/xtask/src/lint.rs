//! `cargo xtask lint`: checks the Rust dependencies, and runs the usual linter on TypeScript, JavaScript, Python, shell and
//! workflow files. The files in `.ci/unlinted.txt` are older than these checks and exempt. A linter is installed when a file
//! needs it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::command;
use crate::verdict::Verdict;

const EXEMPT: &str = include_str!("../../../.ci/unlinted.txt");
const OXLINT: &str = "oxlint@1.101.0";
const PYTHON_TOOLS: [&str; 2] = ["ruff==0.17.9", "mypy==2.5.0"];
const LIMIT: Duration = Duration::from_secs(30 * 60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Language {
    Python,
    Shell,
    TypeScript,
    Workflow,
}

impl Language {
    fn of(path: &str, content: &str) -> Option<Self> {
        if path.starts_with(".github/workflows/") {
            return Some(Self::Workflow);
        }
        let interpreter = content.lines().next().filter(|line| line.starts_with("#!/"));
        let mut words = interpreter.unwrap_or_default().split(['/', ' ']);
        let named = |word: &str| match word {
            "py" | "python3" => Some(Self::Python),
            "sh" | "bash" => Some(Self::Shell),
            "ts" | "tsx" | "js" | "mjs" | "node" => Some(Self::TypeScript),
            _ => None,
        };
        Path::new(path).extension().and_then(|it| named(it.to_str()?)).or(words.find_map(named))
    }
}

pub(crate) fn run() -> Result<Verdict> {
    let mut verdict = Verdict::default();
    verdict.check("no unused dependencies", unused_dependencies());
    verdict.check("all packages share one build", one_build());
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    match command::output(git.current_dir(command::repository()), LIMIT) {
        Ok(listed) => verdict += lint_scripts(&String::from_utf8(listed)?),
        Err(error) => println!("SKIPPED: the linters. They need a git checkout: {error}"),
    }
    println!("{verdict}");
    Ok(verdict)
}

fn lint_scripts(listed: &str) -> Verdict {
    let language_of = |path: &str| {
        Language::of(path, &fs::read_to_string(command::repository().join(path)).ok()?)
    };
    let new = listed.split('\0').filter(|path| EXEMPT.lines().all(|exempt| exempt != *path));
    let mut verdict = Verdict::default();
    for (language, program) in [
        (Language::Python, "python3"),
        (Language::Shell, "shellcheck"),
        (Language::TypeScript, "npx"),
        (Language::Workflow, "actionlint"),
    ] {
        let files: Vec<_> =
            new.clone().filter(|path| language_of(path) == Some(language)).collect();
        if files.is_empty() {
            continue;
        }
        let Some(program) = command::find_program(program) else {
            println!("SKIPPED: linting {language:?}. Install {program}.");
            continue;
        };
        let mut linter = Command::new(program);
        let outcome = match language {
            Language::Python => python(&files),
            Language::Shell | Language::Workflow => succeed(linter.args(&files)),
            Language::TypeScript => {
                succeed(linter.args(["--yes", OXLINT, "--deny-warnings"]).args(&files))
            }
        };
        verdict.check(&format!("{language:?} files: {}", files.len()), outcome);
    }
    verdict
}

fn python(files: &[&str]) -> Result<String> {
    let venv = command::target().join("linters");
    let tool = |name| Command::new(venv.join("bin").join(name));
    succeed(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
    succeed(tool("pip").args(["install", "--quiet"]).args(PYTHON_TOOLS))?;
    succeed(tool("ruff").args(["check", "--no-cache", "--target-version=py314"]).args(files))?;
    let is_test = |path: &str| path.contains("tests/") || path.starts_with("tools/xtask/clients/");
    for source in files.iter().filter(|path| !is_test(path)) {
        succeed(tool("mypy").args(["--strict", "--cache-dir=/dev/null", source]))?;
    }
    Ok(String::new())
}

fn unused_dependencies() -> Result<String> {
    let is_installed =
        command::output(command::cargo().args(["machete", "--version"]), LIMIT).is_ok();
    ensure!(is_installed, "cargo-machete is missing; run tools/xtask/install.sh");
    // `tools/dependencies` is left out, because it uses none of its dependencies.
    let folders = ["benches", "engine", "net", "server", "tests", "tools/harness", "tools/xtask"];
    succeed(command::cargo().arg("machete").args(folders))
}

/// Checks that the tests of each package, and the server alone, give every crate the workspace's features.
fn one_build() -> Result<String> {
    let crates = |selection: &str| -> Result<BTreeSet<String>> {
        let mut tree = command::cargo();
        tree.args([
            "tree",
            "--prefix=none",
            "--format={p} [{f}]",
            "--target=x86_64-unknown-linux-gnu",
        ]);
        let output = String::from_utf8(command::output(tree.args(selection.split(' ')), LIMIT)?)?;
        Ok(output.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
    };
    let (shared, packages) = (crates("--workspace")?, crates("--workspace --depth=0")?);
    let tests = packages.iter().filter_map(|line| Some(format!("-p {}", line.split_once(' ')?.0)));
    for selection in tests.chain(["-p basalt-server --edges=no-dev".to_owned()]) {
        let own = &crates(&selection)? - &shared;
        ensure!(
            own.is_empty(),
            "`{selection}` compiles these crates again, with other features: {own:?}. \
             Each package needs the development dependency basalt-dependencies, which must list every third-party crate, \
             and tests may enable no feature that the server lacks"
        );
    }
    Ok(String::new())
}

fn succeed(tool: &mut Command) -> Result<String> {
    tool.current_dir(command::repository());
    let status = command::lines(tool, LIMIT, |line| println!("{line}"))?;
    ensure!(status.success(), "{}: {status}", tool.get_program().display());
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_language_comes_from_the_extension_or_the_interpreter() {
        assert_eq!(Language::of("a/page.tsx", ""), Some(Language::TypeScript));
        assert_eq!(Language::of("a.py", ""), Some(Language::Python));
        assert_eq!(Language::of(".ci/run", "#!/usr/bin/env bash\n"), Some(Language::Shell));
        assert_eq!(Language::of("postinst", "#!/bin/sh -e\n"), Some(Language::Shell));
        assert_eq!(Language::of("lib.rs", "#![no_std] // sh\n"), None);
    }
}
