//! Process and machine statistics from Linux. CPU is in seconds, sizes in bytes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};

/// User and system time of all threads of a process since it started.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    basalt_bench::probe::cpu::seconds(format!("/proc/{pid}").as_ref())
}

/// As [`cpu_seconds`], of all children that this process has waited for.
pub(crate) fn cpu_seconds_of_children() -> Result<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit_once(") ").context("/proc/self/stat has no name")?.1.split(' ');
    let ticks: Result<f64, _> = fields.skip(13).take(2).map(str::parse::<f64>).sum();
    Ok(ticks? / TICKS_PER_SECOND)
}

/// As [`cpu_seconds`], to the nanosecond, of the threads that are there now.
pub(crate) fn exact_cpu_seconds(pid: u32) -> Result<f64> {
    let mut nanos = 0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        // It may have ended meanwhile.
        let Ok(text) = fs::read_to_string(thread?.path().join("schedstat")) else { continue };
        nanos += text.split(' ').next().unwrap_or_default().parse::<u64>()?;
    }
    Ok(nanos as f64 / 1e9)
}

/// What a process has in memory.
pub(crate) fn resident_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// The most that it ever had.
pub(crate) fn peak_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "VmHWM:")
}

/// The resident memory of a process without its program and other mapped files.
pub(crate) fn anonymous_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, "RssAnon:")
}

/// What a process has written to block devices.
pub(crate) fn written_bytes(pid: u32) -> Result<u64> {
    io_bytes(pid, "write_bytes: ")
}

/// What a process has read from block devices.
pub(crate) fn read_bytes(pid: u32) -> Result<u64> {
    io_bytes(pid, "read_bytes: ")
}

/// The reads of all processes on the block device that holds `path`, before the kernel merged them.
pub(crate) fn volume_reads(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let (major, minor) = (libc::major(device), libc::minor(device));
    let text = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    // The first two fields count completed and merged reads.
    text.split_whitespace().take(2).map(|field| field.parse::<u64>().ok()).sum()
}

fn io_bytes(pid: u32, field: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io"))?;
    Ok(text
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .context("no I/O accounting")?
        .parse()?)
}

fn status_bytes(pid: u32, field: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    parse_bytes(&text, field).with_context(|| format!("parsing {path}"))
}

fn parse_bytes(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The processor, the number of cores this process may use, and the kernel.
pub(crate) fn machine() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown processor", |(_, name)| name.trim());
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    // Virtual machines give processors of different generations the same name.
    let is_older = cfg!(target_arch = "x86_64") && !cpuinfo.contains(" vaes");
    let age = if is_older { " without VAES" } else { "" };
    format!("{model}{age}, {cores} cores, Linux {}", kernel.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_kibibytes() {
        assert_eq!(parse_bytes("VmPeak: 9 kB\nVmRSS:\t 12 kB\n", "VmRSS:"), Some(12_288));
    }

    #[test]
    fn this_process_can_be_read() {
        assert!(cpu_seconds(std::process::id()).expect("own stat") >= 0.0);
        assert!(resident_bytes(std::process::id()).expect("own status") > 0);
        assert!(machine().contains("cores"));
    }
}
