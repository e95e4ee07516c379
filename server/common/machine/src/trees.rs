//! Unpacks the sysfs and procfs trees in `trees/` for tests. The first lines of each file say
//! whether it is recorded or constructed.
//!
//! `PATH = TEXT` is a file, `PATH += TEXT` adds a line to it, and `PATH -> PATH` is a symbolic link.
//! A line with `{2..5}` is repeated for 2 to 5, and one with `{2..8..3}` for 2, 5 and 8. Later in
//! such a line, `{+1}` is the current number plus one.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use crate::cpus::parse_list;
use crate::{DeviceNumber, Disk, Machine, SystemFiles};

pub(crate) const TWO_SOCKETS: &str = include_str!("../trees/constructed-two-sockets.txt");
pub(crate) const VIRTUAL_MACHINE: &str = include_str!("../trees/recorded-virtual-machine.txt");
pub(crate) const XEON_E5: &str = include_str!("../trees/recorded-xeon-e5.txt");
pub(crate) const XEON_E7: &str = include_str!("../trees/recorded-xeon-e7.txt");
pub(crate) const XEON_SILVER: &str = include_str!("../trees/recorded-xeon-silver.txt");
pub(crate) const FOUR_THREADS: &str = include_str!("../trees/recorded-four-threads.txt");

pub(crate) struct Tree {
    pub(crate) files: SystemFiles,
    _directory: TempDir,
}

impl Tree {
    pub(crate) fn new(text: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let files = SystemFiles { root: directory.path().canonicalize().unwrap() };
        Self { files, _directory: directory }.with(text)
    }

    /// Adds or replaces files.
    pub(crate) fn with(self, text: &str) -> Self {
        let lines = text.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')).flat_map(expand)
        {
            let (path, rest) = line.split_once(' ').unwrap();
            let (operator, value) = rest.split_once(' ').unwrap_or((rest, ""));
            let path = self.files.root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let written = match operator {
                "=" => fs::write(path, format!("{value}\n")),
                "+=" => writeln!(File::options().append(true).open(path).unwrap(), "{value}"),
                "->" => {
                    let target = self.files.root.join(value);
                    fs::create_dir_all(&target).and_then(|()| symlink(target, path))
                }
                _ => panic!("unknown operator in {line}"),
            };
            written.expect(&line);
        }
        self
    }

    /// The machine as a process sees it that may use all CPUs.
    pub(crate) fn machine(&self) -> Machine {
        Machine::read(&self.files, &parse_list(&self.files.text("sys/devices/system/cpu/online")))
    }

    pub(crate) fn disks(&self, major: u32, minor: u32) -> Vec<Disk> {
        Disk::behind(&self.files, DeviceNumber { major, minor })
    }
}

fn expand(line: &str) -> Vec<String> {
    let parts: Vec<&str> = line.split(['{', '}']).collect();
    let Some(range) = parts.get(1) else { return vec![line.to_owned()] };
    let range: Vec<usize> = range.split("..").map(|number| number.parse().unwrap()).collect();
    let line_for = |number: usize| {
        let fill = |(at, part): (usize, &&str)| match at {
            1 => number.to_string(),
            _ if at % 2 == 1 => number.strict_add_signed(part.parse().unwrap()).to_string(),
            _ => (*part).to_owned(),
        };
        parts.iter().enumerate().map(fill).collect()
    };
    (range[0]..=range[1]).step_by(*range.get(2).unwrap_or(&1)).map(line_for).collect()
}
