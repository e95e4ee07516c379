//! Writes generated tables into the performance page.
//!
//! The tables are between two markers; the text around them is not generated.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::Options;
use super::program::Program;
use crate::command::repository;
use crate::proc;

const PERFORMANCE: &str = "docs/reference/performance.md";
const END: &str = "<!-- end of tables -->";

/// A page without its tables.
pub(super) struct Page {
    path: PathBuf,
    before: String,
    after: String,
}

/// Prints the tables of a successful run, with its method and programs. `--record` also writes them into the page.
pub(super) fn publish(
    options: &Options,
    tables: &str,
    method: &str,
    programs: &[Program],
) -> Result<()> {
    let versions = programs.iter().map(Program::version).collect::<Result<Vec<_>>>()?.join("\n- ");
    let text = format!("{}\n{}.\n{method}\n\n- {versions}\n", tables.trim_start(), proc::machine());
    println!("\n{text}");
    if options.record { Page::of(options.mode().1)?.write(&text) } else { Ok(()) }
}

/// The same for a measurement of this server alone.
pub(super) fn publish_own(options: &Options, tables: &str, method: &str) -> Result<()> {
    publish(options, tables, method, &[Program::own(options)?])
}

fn marker(flag: &str) -> String {
    format!(
        "<!-- tables: written by `{}` -->",
        format!("cargo xtask bench --record {flag}").trim_end()
    )
}

impl Page {
    /// The place of the tables that the measurement with this flag writes.
    pub(super) fn of(flag: &str) -> Result<Self> {
        Self::open(PERFORMANCE, &marker(flag))
    }

    fn open(name: &str, marker: &str) -> Result<Self> {
        let path = repository().join(name);
        let page = fs::read_to_string(&path).with_context(|| format!("reading {name}"))?;
        let (before, rest) =
            page.split_once(marker).with_context(|| format!("{name} lacks {marker}"))?;
        let (_, after) = rest.split_once(END).with_context(|| format!("{name} lacks {END}"))?;
        Ok(Self { path, before: format!("{before}{marker}"), after: after.to_owned() })
    }

    fn write(self, tables: &str) -> Result<()> {
        let Self { path, before, after } = self;
        fs::write(&path, format!("{before}\n\n{tables}\n{END}{after}"))
            .with_context(|| format!("writing {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_between_the_markers_is_replaced() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let name = file.path().to_str().unwrap();
        let marker = marker("--sizes");
        assert!(Page::open(name, &marker).is_err());
        fs::write(name, format!("a\n{marker}old{END}\nb")).unwrap();
        Page::open(name, &marker).unwrap().write("new\n").unwrap();
        assert_eq!(fs::read_to_string(name).unwrap(), format!("a\n{marker}\n\nnew\n\n{END}\nb"));
    }

    #[test]
    fn the_page_has_a_place_for_each_measurement() {
        let flags = " --epoll --sizes --scenarios --healing --reshape --patterns --start --compression \
                     --brokers --catalog --client --space";
        flags.split(' ').for_each(|flag| drop(Page::of(flag).unwrap()));
        Page::of("--sizes --one-drive").unwrap();
    }
}
