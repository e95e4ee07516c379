//! `cargo xtask console`: the pages of the console are checked, built, compared with the files that the server embeds,
//! and used in a headless Chromium against real servers.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::verdict::Verdict;
use crate::{command, server};

const LIMIT: Duration = Duration::from_secs(40 * 60);

#[derive(Args)]
pub(crate) struct Options {
    /// The server to test, in place of the one that is built here
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Run only this test file, such as `objects` (may be repeated)
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Format the sources and regenerate the embedded files, without testing
    #[arg(long)]
    write: bool,
    /// Report the size and load time of the first view, without testing
    #[arg(long, conflicts_with_all = ["write", "screenshots"])]
    first_view: bool,
    /// Save screenshots of every view in this folder: light and dark, phone and wide
    #[arg(long, value_name = "FOLDER")]
    screenshots: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<Verdict> {
    succeed(&["ci", "--ignore-scripts", "--no-audit", "--no-fund"])?;
    if options.first_view {
        let mut measure = with_browser("first-view", options)?;
        let status = command::lines(&mut measure, LIMIT, |line| println!("{line}"))?;
        return Ok(Verdict::of(status.success()));
    }
    let mut verdict = Verdict::default();
    let scripts: &[&str] = match options.write {
        true => &["format", "check:types", "build"],
        false => &["check:format", "check:types", "check:dist"],
    };
    for script in scripts {
        verdict.check(script, succeed(&["run", "--silent", script]).map(|()| String::new()));
    }
    if !options.write {
        verdict += in_browser(options)?;
    }
    println!("{verdict}");
    Ok(verdict)
}

/// What has to be installed before the console can be tested.
pub(crate) fn missing_program() -> Option<String> {
    let mut python = Command::new("python3");
    let has_venv = command::output(python.args(["-c", "import ensurepip, venv"]), LIMIT).is_ok();
    let has_all = has_venv && chromium().is_some() && command::find_program("npm").is_some();
    (!has_all).then(|| "Install Chromium, Node.js 26 and python3-venv.".to_owned())
}

/// Installs the libraries that write the preview tests' Parquet files, and returns their interpreter.
fn python_for_samples() -> Result<PathBuf> {
    let venv = std::path::absolute(command::target().join("console-python"))?;
    command::output(Command::new("python3").args(["-m", "venv"]).arg(&venv), LIMIT)
        .context("creating a Python environment: install python3-venv")?;
    let python = venv.join("bin/python");
    let requirements =
        command::repository().join("server/api/console/tests/previews/requirements.txt");
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--quiet", "--no-deps", "--requirement"]);
    command::output(pip.arg(requirements), LIMIT)?;
    Ok(python)
}

fn chromium() -> Option<PathBuf> {
    std::env::var_os("CHROMIUM").map(PathBuf::from).or_else(|| command::find_program("chromium"))
}

/// A script that starts Chromium and servers.
fn with_browser(script: &str, options: &Options) -> Result<Command> {
    let chromium =
        chromium().context("there is no chromium on PATH: install it, or set CHROMIUM")?;
    let program = std::path::absolute(server::program(options.server.as_deref())?)?;
    let mut run = npm(&["run", "--silent", script])?;
    run.env("CHROMIUM", chromium).env("SERVER", program);
    run.env("DRIVES", command::target().join("console"));
    Ok(run)
}

fn in_browser(options: &Options) -> Result<Verdict> {
    let mut tests = with_browser("test", options)?;
    let files = Vec::from_iter(options.only.iter().map(|name| format!("tests/{name}.test.js")));
    tests.env("FILES", files.join(" "));
    if files.is_empty() || options.only.iter().any(|name| name.starts_with("preview")) {
        tests.env("PYTHON", python_for_samples()?);
    }
    if let Some(folder) = &options.screenshots {
        tests.env("SCREENSHOTS", std::path::absolute(folder)?);
    }
    let mut verdict = Verdict::default();
    let status = command::lines(&mut tests, LIMIT, |line| {
        println!("{line}");
        let count = |name| line.strip_prefix(name).and_then(|count| count.parse().ok());
        verdict.passed += count("ℹ pass ").unwrap_or(0);
        verdict.failed += count("ℹ fail ").unwrap_or(0);
    })?;
    if verdict.failed == 0 && (!status.success() || verdict.passed == 0) {
        verdict += Verdict::of(false);
    }
    Ok(verdict)
}

fn succeed(arguments: &[&str]) -> Result<()> {
    let status = command::lines(&mut npm(arguments)?, LIMIT, |line| println!("{line}"))?;
    ensure!(status.success(), "npm {} has failed", arguments.join(" "));
    Ok(())
}

fn npm(arguments: &[&str]) -> Result<Command> {
    let npm =
        command::find_program("npm").context("there is no npm on PATH: install Node.js 26")?;
    let mut npm = Command::new(npm);
    npm.args(arguments).current_dir(command::repository().join("server/api/console"));
    npm.env("NO_COLOR", "1").env("PATH", command::search_path());
    Ok(npm)
}
