//! The layouts of a reshape: before it, after it, and the combined one that has the old and the new pool
//! (`docs/internals/rebalancing.md`). The new pool comes last, because its sets are the newest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basalt_engine::runtime::files::PREVIOUS_FOLDER;
use serde::{Deserialize, Serialize};

use super::endpoint::Endpoint;
use super::pool_list::{AtLine, PoolList};
use super::{DriveEndpoint, Pool, Topology, check_duplicates, check_style, ellipses, numbered};
use crate::error::CommandError;

/// A pool, independent of any working directory, default port or variable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PoolDrives {
    pub argument: String,
    pub set_drives: usize,
    /// Absolute paths, or URLs with a port.
    pub drives: Vec<String>,
}

/// The replacement of one pool's list of drives.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LayoutChange {
    pub before: Vec<PoolDrives>,
    /// The one in `before` that is replaced.
    pub pool: usize,
    pub new: PoolDrives,
    /// The new pool as the operator wrote it.
    pub words: Vec<String>,
}

pub struct Layouts {
    pub before: Topology,
    /// It names a directory twice if both pools have it.
    pub combined: Topology,
    pub after: Topology,
}

impl LayoutChange {
    /// Reads `words` by the rules that the pool's present source has: the command line, or a file.
    pub fn parse(
        before: Vec<PoolDrives>,
        pool: usize,
        words: Vec<String>,
        (set_drives, default_port): (Option<usize>, u16),
    ) -> Result<Self, CommandError> {
        if let Some(relative) = words.iter().find(|it| !it.starts_with('/') && !it.contains("://"))
        {
            let what = format!("`{relative}` is neither an absolute path nor a URL");
            let remedy = "name the drives as on the nodes, such as /mnt/drive{1...5}";
            return Err(CommandError::usage(what, "the nodes must find the drives", remedy));
        }
        let is_from_file = before[pool].is_from_file();
        let parsed = match is_from_file {
            true => {
                let entries = words.iter().map(|it| AtLine { line: 1, value: it.clone() });
                let list = PoolList { line: 1, entries: entries.collect(), set_drives };
                Topology::of_lists(&[list], None, Path::new("/"), default_port)
                    .map_err(|error| error.value)?
            }
            false => Topology::parse(&words, set_drives, Path::new("/"), default_port)?,
        };
        let (new, is_list) =
            (parsed.pool_drives(), !is_from_file && !ellipses::is_pattern(&words[0]));
        if new.len() > 1 || before.len() > 1 && (is_list || new[0].drives.len() == 1) {
            return Err(CommandError::usage(
                "the drives do not form one pool",
                "a reshape changes one pool, and each pool of several is one argument with a range",
                "name the drives in one argument, such as /mnt/drive{1...5}",
            ));
        }
        let change = Self { before, pool, new: new[0].clone(), words };
        change.layouts().map(|_| change)
    }

    /// Fails if the new pool does not fit the others. A node that was named by directories is the first
    /// node of the URLs that replace them.
    pub fn layouts(&self) -> Result<Layouts, CommandError> {
        let mut pools = Vec::new();
        for pool in self.before.iter().chain([&self.new]) {
            let parse = |drive: &String| Endpoint::parse(drive, Path::new("/"), 0);
            pools.push((pool, pool.drives.iter().map(parse).collect::<Result<Vec<_>, _>>()?));
        }
        let before = assemble(&pools[..self.before.len()])?;
        let mut remaining = pools.clone();
        remaining.remove(self.pool);
        let after = assemble(&remaining)?;
        check_duplicates(&[], &after.nodes, &Vec::from_iter(after.drives().cloned()))?;
        if let Some(first) = after.nodes.first() {
            for endpoint in &mut pools[self.pool].1 {
                if let Endpoint::Directory(path) = endpoint {
                    *endpoint = Endpoint::Url(first.clone(), std::mem::take(path));
                }
            }
        }
        Ok(Layouts { before, combined: assemble(&pools)?, after })
    }

    /// What the nodes are to be started with.
    pub fn command_line(&self) -> String {
        if self.new.is_from_file() {
            let (entries, size) = (&self.words, self.new.set_drives);
            return format!("- {{args: {entries:?}, set-drive-count: {size}}}");
        }
        let others = self.before.iter().enumerate().filter(|(pool, _)| *pool != self.pool);
        let arguments = others.map(|(_, pool)| pool.argument.as_str());
        Vec::from_iter(arguments.chain([self.new.argument.as_str()])).join(" ")
    }

    /// What the nodes had before.
    pub fn former_command_line(&self) -> String {
        match self.new.is_from_file() {
            true => "the former list of pools".to_owned(),
            false => Vec::from_iter(self.before.iter().map(|it| it.argument.as_str())).join(" "),
        }
    }
}

impl PoolDrives {
    pub fn is_from_file(&self) -> bool {
        self.argument.starts_with("hash:")
    }
}

fn assemble(pools: &[(&PoolDrives, Vec<Endpoint>)]) -> Result<Topology, CommandError> {
    let endpoints = Vec::from_iter(pools.iter().flat_map(|(_, endpoints)| endpoints).cloned());
    check_style(&endpoints)?;
    let (nodes, places) = numbered(endpoints)?;
    let mut places = places.into_iter();
    let pools = pools.iter().map(|(pool, endpoints)| Pool {
        argument: pool.argument.clone(),
        drives: places.by_ref().take(endpoints.len()).collect(),
        set_drives: pool.set_drives,
    });
    Ok(Topology { pools: pools.collect(), nodes })
}

impl Topology {
    pub fn pool_drives(&self) -> Vec<PoolDrives> {
        let name = |place: &DriveEndpoint| match self.nodes.get(usize::from(place.node.0)) {
            Some(node) => format!("{node}{}", place.path.display()),
            None => place.path.display().to_string(),
        };
        let describe = |pool: &Pool| PoolDrives {
            argument: pool.argument.clone(),
            set_drives: pool.set_drives,
            drives: pool.drives.iter().map(name).collect(),
        };
        self.pools.iter().map(describe).collect()
    }

    /// Whether both have the same sets, however their arguments are spelled.
    pub fn has_layout_of(&self, other: &Self) -> bool {
        self.nodes == other.nodes
            && self.pools.len() == other.pools.len()
            && self.sets().eq(other.sets())
    }

    /// The directories that two pools have.
    pub fn shared_directories(&self) -> BTreeSet<&DriveEndpoint> {
        let mut seen = BTreeSet::new();
        self.drives().filter(|place| !seen.insert(*place)).collect()
    }

    /// The topology with the paths at which the drives are. The older of two drives in a directory is in
    /// a folder there.
    pub fn located(&self) -> Self {
        let (mut shared, mut located) = (self.shared_directories(), self.clone());
        for place in located.pools.iter_mut().flat_map(|pool| &mut pool.drives) {
            if shared.remove(&*place) {
                place.path.push(PREVIOUS_FOLDER);
            }
        }
        located
    }

    /// The distinct paths of one node.
    pub fn directories_of(&self, node: basalt_net::node::NodeIndex) -> Vec<PathBuf> {
        let mut seen = BTreeSet::new();
        let own = self.drives().filter(|place| place.node == node && seen.insert(&place.path));
        own.map(|place| place.path.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(line: &str) -> Topology {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        Topology::parse(&words, None, Path::new("/"), 9000).unwrap()
    }

    fn change(before: &str, new: &str) -> Result<LayoutChange, CommandError> {
        let words = new.split(' ').map(str::to_owned).collect();
        LayoutChange::parse(topology(before).pool_drives(), 0, words, (None, 9000))
    }

    #[test]
    fn the_printed_command_line_gives_the_layout_after_the_reshape() {
        for (before, new, line) in [
            ("/d1", "/d1 /other", "/d1 /other"),
            ("/d{1...4}", "http://n{1...3}/d{1...4}", "http://n{1...3}/d{1...4}"),
            ("/d{1...4} /e{1...2}", "/d{1...5}", "/e{1...2} /d{1...5}"),
        ] {
            let change = change(before, new).unwrap();
            let layouts = change.layouts().unwrap();
            assert_eq!(change.command_line(), line);
            assert!(layouts.after.has_layout_of(&topology(line)), "{line}");
            assert!(layouts.before.has_layout_of(&topology(before)), "{before}");
        }
    }

    #[test]
    fn the_old_drive_of_a_shared_directory_is_in_a_folder() {
        let layouts = change("/d{1...2}", "http://n{1...2}/d{2...3}").unwrap().layouts().unwrap();
        let pools = layouts.combined.located().pool_drives();
        assert_eq!(pools[0].drives, ["http://n1:9000/d1", "http://n1:9000/d2/basalt.previous"]);
        assert_eq!(pools[1].drives[..2], ["http://n1:9000/d2", "http://n2:9000/d2"]);
    }

    #[test]
    fn drives_that_do_not_fit_the_other_pools_are_refused() {
        for (new, expected) in [
            ("d{1...5}", "neither an absolute path"),
            ("/d{1...2} /f{1...2}", "do not form one pool"),
            ("/d1 /d2", "do not form one pool"),
            ("/{1...2}e1 /e{1...3}", "do not form one pool"),
            ("/e{1...3}", "named more than once"),
            ("http://n{1...3}/d{1...4}", "directories and URLs are mixed"),
            ("/d{1...17}", "name 16 or 18 drives"),
        ] {
            let error = change("/d{1...4} /e{1...2}", new).unwrap_err().one_line();
            assert!(error.contains(expected), "{new}: {error}");
        }
    }
}
