//! Checks the tables of docs/operating/hardware.md against the default layouts and the quorums.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use basalt_config::topology::storage_class::StorageClasses;
use basalt_config::topology::{DriveEndpoint, Topology, capacity};
use basalt_engine::request::{Member, SetMap};
use basalt_engine::units::{DriveId, SET_DRIVES_MAX, SetIndex};
use basalt_store::ClassParity;

use crate::health::SetState;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/operating/hardware.md");

#[test]
fn parity_and_usable_space() {
    assert_table((1..=SET_DRIVES_MAX).map(|drives| {
        let ClassParity { standard, reduced_redundancy } = parity(drives);
        let [standard, reduced] = [standard, reduced_redundancy]
            .map(|parity| format!("{}+{parity}", drives - usize::from(parity)));
        let (usable, [reads, writes]) = (usable_share(drives), spare_drives(drives));
        format!("| {drives} | {standard} | {usable} | {reads} | {writes} | {reduced} |\n")
    }));
}

#[test]
fn node_failures() {
    let layouts =
        [(2, 4), (2, 8), (3, 4), (3, 8), (4, 1), (4, 4), (4, 12), (6, 4), (8, 8), (16, 8)];
    assert_table(layouts.map(|(nodes, drives)| {
        let argument = format!("http://node{{1...{nodes}}}:9000/mnt/drive{{1...{drives}}}");
        let topology = Topology::parse(&[argument], None, Path::new("/"), 9000).expect("a layout");
        let (sets, size) = (topology.sets().count(), topology.pools[0].set_drives);
        let [reads, writes] = spare_drives(size)
            .map(|spare| topology.sets().map(|set| spare_nodes(set, spare)).min().expect("a set"));
        let usable = usable_share(size);
        format!("| {nodes} | {drives} | {sets} × {size} | {usable} | {reads} | {writes} |\n")
    }));
}

fn assert_table(rows: impl IntoIterator<Item = String>) {
    let rows = String::from_iter(rows);
    let whole_table = format!("---:|\n{rows}\n");
    let page = std::fs::read_to_string(PAGE).expect("the manual");
    assert!(page.contains(&whole_table), "docs/operating/hardware.md should show:\n{rows}");
}

fn parity(drives: usize) -> ClassParity {
    StorageClasses::default().on_set(drives).expect("the defaults fit every set")
}

fn usable_share(drives: usize) -> String {
    let capacity = capacity::of_set(&vec![1; drives], drives, parity(drives).standard);
    format!("{:.1}%", 100.0 * capacity.usable_bytes as f64 / capacity.raw_bytes as f64)
}

/// How many drives a set can lose and keep its read quorum, and its write quorum.
fn spare_drives(drives: usize) -> [usize; 2] {
    let members = (0..drives as u128).map(|id| Member { drive: DriveId(id), voting: true });
    let map = SetMap { drives: members.collect(), ..SetMap::default() };
    let set = SetState::new(SetIndex(0), parity(drives).standard.into(), &map, Default::default());
    [set.read_quorum(), set.write_quorum()].map(|quorum| drives - quorum)
}

/// Assumes the worst case, in which the nodes with the most drives fail.
fn spare_nodes(set: &[DriveEndpoint], spare_drives: usize) -> usize {
    let mut by_node = BTreeMap::<_, usize>::new();
    for drive in set {
        *by_node.entry(drive.node).or_default() += 1;
    }
    let mut counts = Vec::from_iter(by_node.into_values());
    counts.sort_by_key(|count| Reverse(*count));
    (1..=counts.len()).filter(|lost| counts[..*lost].iter().sum::<usize>() <= spare_drives).count()
}
