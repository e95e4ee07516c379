use futures_util::FutureExt;

use super::*;

/// Four nodes have one drive each. Bit `4 * from + to` of `cuts` keeps `from` from connecting to `to`, and bit N of
/// `failed` is the drive of node N.
#[derive(Clone, Copy, Debug)]
struct Cluster {
    cuts: u16,
    failed: u16,
}

fn nodes() -> impl Iterator<Item = NodeIndex> {
    (0..4).map(NodeIndex)
}

fn every_cluster() -> impl Iterator<Item = Cluster> {
    const LOOPBACK: u16 = 0x8421;
    let cuts = (0..=u16::MAX).filter(|cuts| cuts & LOOPBACK == 0);
    cuts.flat_map(|cuts| [0, 1, 2, 4, 8].map(|failed| Cluster { cuts, failed }))
}

fn work(need: Need) -> Work {
    Work { need, sets: vec![SetLayout { nodes: nodes().collect(), write_quorum: 3 }] }
}

impl Cluster {
    /// The nodes that pass the `test`.
    fn select(self, test: impl AsyncFn(&Connectivity, SetView) -> bool) -> Vec<u16> {
        let reaches =
            move |from: NodeIndex, to: &NodeIndex| self.cuts >> (4 * from.0 + to.0) & 1 == 0;
        let connectivity = Connectivity::new(move |from| async move {
            Some(nodes().filter(|to| *to != from && reaches(from, to)).collect())
        });
        let passes = |&here: &NodeIndex| {
            let (online, offline) =
                nodes().partition(|to| reaches(here, to) && self.failed >> to.0 & 1 == 0);
            let set = SetView { here, online, offline, write_quorum: 3 };
            test(&connectivity, set).now_or_never().unwrap()
        };
        nodes().filter(passes).map(|node| node.0).collect()
    }

    fn owners(self, work: &Work) -> Vec<u16> {
        self.select(async |all, set| all.is_owner(&set, work).await)
    }

    fn candidates(self, drives: usize) -> Vec<u16> {
        self.select(async |_, set| set.online.len() >= drives && set.online.contains(&set.here))
    }

    fn cut_off(self) -> Vec<u16> {
        self.select(async |all, set| all.is_cut_off(&[set]).await)
    }
}

#[test]
fn a_node_that_can_do_the_work_is_an_owner_under_every_partition() {
    for cluster in every_cluster() {
        for (need, drives) in [(Need::Quorums, 3), (Need::AllDrives, 4)] {
            let owners = cluster.owners(&work(need));
            let is_live =
                cluster.candidates(drives).first().is_none_or(|first| owners.contains(first));
            assert!(is_live, "{cluster:x?}, {need:?}: owners {owners:?}");
        }
    }
}

#[test]
fn both_of_two_owners_know_of_the_partition() {
    for cluster in every_cluster() {
        let owners = cluster.owners(&work(Need::Quorums));
        let aware = cluster.select(async |all, set| all.may_be_partitioned(&set).await);
        assert!(owners.len() < 2 || owners.iter().all(|one| aware.contains(one)), "{cluster:x?}");
        assert_eq!(aware.is_empty(), cluster.cuts == 0 && cluster.failed == 0);
    }
}

#[test]
fn without_a_partition_the_first_online_drive_decides() {
    for failed in 0..15 {
        for need in [Need::Quorums, Need::AllDrives] {
            assert_eq!(
                Cluster { cuts: 0, failed }.owners(&work(need)),
                [failed.trailing_ones() as u16]
            );
        }
    }
}

#[test]
fn a_first_node_that_reaches_only_the_second_leaves_the_work_to_it() {
    assert_eq!(Cluster { cuts: 0x110c, failed: 0 }.owners(&work(Need::Quorums)), [1]);
}

#[test]
fn the_owner_reaches_the_data_shards_and_the_other_sets() {
    let (cluster, mut work) = (Cluster { cuts: 0x1008, failed: 0 }, work(Need::Quorums));
    assert!(cluster.owners(&work).contains(&0));
    work.sets[0].write_quorum = 4;
    assert_eq!(cluster.owners(&work), [1]);
    work.sets[0].write_quorum = 3;
    work.sets.push(SetLayout { nodes: vec![NodeIndex(3)], write_quorum: 1 });
    assert_eq!(cluster.owners(&work), [1]);
}

#[test]
fn a_node_is_cut_off_only_if_others_can_do_more() {
    for (case, cuts, failed, expected) in [
        ("it reaches only the second node", 0x110c, 0, &[0][..]),
        ("it reaches no node", 0x111e, 0, &[0]),
        ("one lost link", 0x1008, 0, &[]),
        ("one lost link and a failed drive", 0x1008, 4, &[0, 3]),
        ("two read-only halves", 0x33cc, 0, &[]),
        ("read-only for failed drives", 0, 3, &[]),
        ("all drives have failed", 0, 15, &[]),
    ] {
        assert_eq!(Cluster { cuts, failed }.cut_off(), expected, "{case}");
    }
}

#[test]
fn a_node_stays_ready_if_any_can_read() {
    for cluster in every_cluster() {
        assert!(cluster.candidates(2).is_empty() || cluster.cut_off().len() < 4, "{cluster:x?}");
    }
}
