//! Derives the topology from pools that list their drives, as in the file of `--config`.
//!
//! The order of the drives, the set size and the pool's name are those that MinIO computes, so that
//! Basalt can take over its drives. They differ from the rules for arguments: consecutive drives
//! are taken from each host in turn, and the set size is the largest divisor.

use std::collections::BTreeSet;
use std::path::Path;

use xxhash_rust::xxh64::xxh64;

use super::endpoint::Endpoint;
use super::set_size::{self, SetSizeError, Shape};
use super::{Pool, Topology, check_style, ellipses, group_of_pattern, numbered};
use crate::error::CommandError;

/// A value and the line of the file that it comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AtLine<T> {
    pub line: u64,
    pub value: T,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolList {
    pub line: u64,
    /// Each is a drive, a pattern with ranges, or a pattern with one list such as `{a,b}`.
    pub entries: Vec<AtLine<String>>,
    pub set_drives: Option<usize>,
}

/// The drives of one host in a pool. Directories have the empty host name.
struct Host {
    name: String,
    /// Of the host's last entry.
    line: u64,
    drives: Vec<(String, Endpoint)>,
}

impl Topology {
    /// `set_drives` overrides the set size of every pool. `lists` must not be empty.
    pub fn of_lists(
        lists: &[PoolList],
        set_drives: Option<usize>,
        working_directory: &Path,
        default_port: u16,
    ) -> Result<Self, AtLine<CommandError>> {
        let mut seen = BTreeSet::new();
        let mut parse = |text: &str| {
            let endpoint = Endpoint::parse(text, working_directory, default_port)?;
            check_style(&[seen.first().unwrap_or(&endpoint).clone(), endpoint.clone()])?;
            if !seen.insert(endpoint.clone()) {
                return Err(super::named_twice(text));
            }
            Ok(endpoint)
        };
        let (mut endpoints, mut shapes) = (Vec::new(), Vec::new());
        for list in lists {
            let drives = interleave(hosts(list, &mut parse)?)?;
            let size = match (drives.len(), shapes.len()) {
                (1, 0) => 1,
                (drives, _) => {
                    size(drives, set_drives.or(list.set_drives)).map_err(at(list.line))?
                }
            };
            let names: String = drives.iter().map(|(text, _)| text.as_str()).collect();
            shapes.push((format!("hash:{:016x}", xxh64(names.as_bytes(), 0)), drives.len(), size));
            endpoints.extend(drives.into_iter().map(|(_, endpoint)| endpoint));
        }
        let last_line = lists.last().expect("there is a pool").line;
        let (nodes, places) = numbered(endpoints).map_err(at(last_line))?;
        let mut places = places.into_iter();
        let pools = shapes.into_iter().map(|(argument, drives, set_drives)| Pool {
            argument,
            drives: places.by_ref().take(drives).collect(),
            set_drives,
        });
        let topology = Self { pools: pools.collect(), nodes };
        topology.check_number_of_sets().map_err(at(last_line))?;
        Ok(topology)
    }
}

fn at(line: u64) -> impl Fn(CommandError) -> AtLine<CommandError> {
    move |value| AtLine { line, value }
}

/// In the order of their first appearance.
fn hosts(
    list: &PoolList,
    parse: &mut impl FnMut(&str) -> Result<Endpoint, CommandError>,
) -> Result<Vec<Host>, AtLine<CommandError>> {
    let mut hosts: Vec<Host> = Vec::new();
    for &AtLine { line, ref value } in &list.entries {
        for text in expand(value).map_err(at(line))? {
            let endpoint = parse(&text).map_err(at(line))?;
            let authority = text.split_once("://").and_then(|(_, rest)| rest.split('/').next());
            let name = authority.unwrap_or_default();
            let index = hosts.iter().position(|host| host.name == name).unwrap_or_else(|| {
                hosts.push(Host { name: name.to_owned(), line, drives: Vec::new() });
                hosts.len() - 1
            });
            hosts[index].line = line;
            hosts[index].drives.push((text, endpoint));
        }
    }
    Ok(hosts)
}

fn expand(entry: &str) -> Result<Vec<String>, CommandError> {
    let braces =
        entry.split_once('{').and_then(|(prefix, rest)| Some((prefix, rest.split_once('}')?)));
    let list = braces.filter(|(_, (items, _))| items.contains(','));
    match list {
        Some((prefix, (items, suffix))) => {
            let drives = Vec::from_iter(items.split(',').map(|it| format!("{prefix}{it}{suffix}")));
            let is_plain = |drive: &String| !drive.contains(['{', '}']) && !drive.contains("...");
            let is_name = |item: &str| !item.is_empty() && !item.contains(char::is_whitespace);
            if drives.iter().all(is_plain) && items.split(',').all(is_name) {
                return Ok(drives);
            }
            Err(CommandError::usage(
                format!("`{entry}` cannot be expanded"),
                "a list has no spaces or empty items, and is the only pattern of its entry",
                "write it as /mnt/{oak,elm}, with one entry for each host",
            ))
        }
        None if ellipses::is_pattern(entry) => Ok(group_of_pattern(entry)?.expanded),
        None => Ok(vec![entry.to_owned()]),
    }
}

/// The first drive of each host, then the second of each, and so on. As in MinIO, the last round
/// may end early.
fn interleave(hosts: Vec<Host>) -> Result<Vec<(String, Endpoint)>, AtLine<CommandError>> {
    let rounds = hosts.first().map_or(0, |host| host.drives.len());
    for [previous, host] in hosts.array_windows() {
        let count = host.drives.len();
        if count > previous.drives.len() || count + 1 < rounds {
            let other = if count + 1 < rounds { &hosts[0] } else { previous };
            return Err(at(host.line)(CommandError::usage(
                "the hosts of a pool have different numbers of drives",
                format!("{} has {count}, and {} has {}", host.name, other.name, other.drives.len()),
                "give each host of the pool the same number. If MinIO ran with this file, remove \
                 the drives that have no .minio.sys: it did not use them",
            )));
        }
    }
    let round = |index| hosts.iter().filter_map(move |host: &Host| host.drives.get(index).cloned());
    Ok((0..rounds).flat_map(round).collect())
}

fn size(drives: usize, wanted: Option<usize>) -> Result<usize, CommandError> {
    // With one node, the rule for odd numbers of nodes does not apply.
    set_size::set_size(Shape { drives, leftmost: None, nodes: 1 }, wanted).map_err(|error| {
        let remedy = match error {
            SetSizeError::Impossible { .. } => {
                "set set-drive-count to one of these, or leave it out; \
                 MINIO_ERASURE_SET_DRIVE_COUNT overrides it"
                    .to_owned()
            }
            _ => format!("list {} drives in this pool", set_size::divisible_near(drives).1.max(2)),
        };
        CommandError::usage("a pool cannot be divided into erasure sets", error.to_string(), remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries are numbered as lines, from 1 across all pools.
    fn of(
        pools: &[(&[&str], Option<usize>)],
        wanted: Option<usize>,
    ) -> Result<Topology, AtLine<CommandError>> {
        let mut lines = 1..;
        let lists = pools.iter().map(|&(entries, set_drives)| PoolList {
            line: lines.start,
            entries: Vec::from_iter(
                entries
                    .iter()
                    .zip(&mut lines)
                    .map(|(it, line)| AtLine { line, value: it.to_string() }),
            ),
            set_drives,
        });
        Topology::of_lists(&Vec::from_iter(lists), wanted, Path::new("/work"), 9000)
    }

    fn names(entries: &[&str]) -> String {
        let topology = of(&[(entries, None)], None).unwrap();
        let names = Vec::from_iter(topology.drives().map(|drive| topology.name(drive)));
        names.join(" ").replace("http://", "").replace(":9000", "")
    }

    #[test]
    fn drives_are_taken_from_each_host_in_turn() {
        assert_eq!(
            names(&["http://oak/d{1...2}/", "http://n{1...2}/x", "http://n{2,1}/y"]),
            "oak/d1 n1/x n2/x oak/d2 n1/y n2/y"
        );
        assert_eq!(names(&["http://a/d{1...2}", "http://b/d1"]), "a/d1 b/d1 a/d2");
        assert_eq!(names(&["/{oak,elm}", "ash"]), "/oak /elm /work/ash");
    }

    #[test]
    fn the_set_size_is_the_largest_divisor_unless_one_is_given() {
        let sizes = |pools: &[(&[&str], Option<usize>)], wanted| {
            Vec::from_iter(of(pools, wanted).unwrap().pools.iter().map(|pool| pool.set_drives))
        };
        assert_eq!(sizes(&[(&["http://n{1...5}/d{1...8}"], None)], None), [10]);
        assert_eq!(sizes(&[(&["http://n{1...3}/d{1...16}"], None)], None), [16]);
        assert_eq!(sizes(&[(&["/a"], Some(4))], None), [1]);
        let pools: [(&[&str], _); 2] = [(&["/a{1...8}"], Some(4)), (&["/b{1...8}"], None)];
        assert_eq!(sizes(&pools, None), [4, 8]);
        assert_eq!(sizes(&pools, Some(2)), [2, 2]);
    }

    #[test]
    fn errors_have_the_line_of_their_entry() {
        let first: &[&str] = &["http://a/1", "http://b/1"];
        for (second, set_drives, line, expected) in [
            (&["http://c/1", "http://a:9000/1/"][..], None, 4, "more than once"),
            (&["http://c/1", "/d"], None, 4, "directories and URLs"),
            (&["http://c/1", "https://d/1"], None, 4, "http and https"),
            (&["http://c/1", "http://d/{1..2}"], None, 4, "three dots"),
            (&["http://c/1", "http://{d,e}/{1...2}"], None, 4, "only pattern"),
            (&["http://c/{1, 2}"], None, 3, "no spaces"),
            (&["http://c/1", "http://d/{1,2}"], None, 4, "d has 2, and c has 1"),
            (&["http://c/{1...3}", "http://d/1"], None, 4, "d has 1, and c has 3"),
            (&["http://c/{1...17}"], None, 3, "list 18 drives"),
            (&["http://c/1"], None, 3, "list 2 drives"),
            (&[], None, 3, "list 2 drives"),
            (&["http://c/{1...4}"], Some(3), 3, "possible sizes: 2, 4"),
        ] {
            let error = of(&[(first, None), (second, set_drives)], None).unwrap_err();
            assert!(error.line == line && error.value.to_string().contains(expected), "{error:?}");
        }
    }
}
