//! Profiles the server with `perf`, if it is installed.

use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;

const SHOWN: usize = 25;
const REPORT_LIMIT: Duration = Duration::from_secs(120);

pub(crate) struct Recording {
    perf: Child,
    file: PathBuf,
}

impl Recording {
    pub(crate) fn start(pids: &[u32]) -> Result<Self> {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let perf = command::find_program("perf")
            .context("a profile needs perf, which is not installed")?;
        let file = command::target().join("bench-perf.data");
        let mut perf = Command::new(perf)
            .args(["record", "--quiet", "--no-buildid", "--no-bpf-event", "--freq", "1999"])
            .args(["--pid", &pids.join(","), "--output"])
            .arg(&file)
            // It records until its input is closed, which waiting for it does.
            .args(["--", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting perf")?;
        // It has begun once `cat` answers.
        perf.stdin.as_mut().expect("piped").write_all(b"\n").context("perf has ended")?;
        perf.stdout.as_mut().expect("piped").read_exact(&mut [0]).context("perf has ended")?;
        Ok(Self { perf, file })
    }

    pub(crate) fn finish(mut self, workload: &str) -> Result<()> {
        self.perf.wait().context("waiting for perf")?;
        println!("  {workload}, where the server's time goes:");
        self.print_shares("dso")?;
        self.print_shares("symbol,dso")?;
        std::fs::remove_file(&self.file)?;
        Ok(())
    }

    fn print_shares(&self, sort_keys: &str) -> Result<()> {
        let mut report = Command::new("perf");
        report.args(["report", "--stdio", "--sort", sort_keys, "--percent-limit", "0.5"]);
        let output = command::output(report.arg("--input").arg(&self.file), REPORT_LIMIT)?;
        let output = String::from_utf8_lossy(&output);
        let lines = output.lines().filter(|line| line.contains('%') && !line.starts_with('#'));
        for line in lines.take(SHOWN) {
            println!(
                "    {}",
                line.split_whitespace().filter(|word| *word != "-").collect::<Vec<_>>().join(" ")
            );
        }
        Ok(())
    }
}
