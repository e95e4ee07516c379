//! An ordinary run on several pools, in which changing erasure sets report that they are full. New data
//! then goes to other sets and returns, while a pool is added or decommissioned in some runs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::request::Reply;
use basalt_engine::sim::Prng;
use basalt_engine::units::{DriveIndex, Keyspace, SetIndex};
use basalt_net::quorum::Quorums;
use basalt_sets::format::overflow::{self, Overflow};
use basalt_sets::format::upload::upload_key;
use basalt_sets::register::range::Range;
use basalt_store::{Result, Store};

use super::mailbox::{SimHost, Tamper};
use super::node::Growth;
use super::{Options, Ran, decommission};

/// One bit for each set whose drives report no free space.
#[derive(Default, Debug)]
pub struct FullSets(Cell<u64>);

impl FullSets {
    pub(super) fn change(&self, prng: &mut Prng, sets: usize) {
        if prng.below(8) == 0 {
            self.0.set(prng.below(1 << sets));
        }
    }

    pub(super) fn fill(&self, set: SetIndex) {
        self.0.update(|full| full | 1 << set.0);
    }

    pub(super) fn clear(&self) {
        self.0.set(0);
    }
}

impl Tamper for FullSets {
    fn reply(&self, host: &SimHost, _: DriveIndex, mut reply: Reply) -> Reply {
        if let Reply::Status(status) = &mut reply
            && self.0.get() >> host.set().0 & 1 == 1
        {
            status.free_bytes = 0;
        }
        reply
    }
}

pub fn run(seed: u64) -> Ran {
    let mut prng = Prng::new(seed ^ 0x0f10_0000);
    let full = Rc::new(FullSets(Cell::new(1 + prng.below(2))));
    let tamper: Option<Rc<dyn Tamper>> = Some(full.clone());
    let shape = |options: &mut Options| {
        decommission::shape(seed, options);
        match prng.coin() {
            true => options.decommission = None,
            false => options.decommission.iter_mut().for_each(|it| it.delay(&mut prng)),
        }
        let after = prng.duration(Duration::ZERO..Duration::from_secs(60));
        options.growth = Growth { after, ..options.growth };
        // Slow the run down, so that clients and faults are still active when the first overflow
        // records are old enough to be removed.
        options.workload.pause = Duration::from_secs(4 + prng.below(6));
        options.workload.bytes_max = options.workload.bytes_max.max(70_000);
        options.workload.weights.put += 6;
        options.workload.weights.multipart += 2;
        options.strike_interval = Duration::from_secs(5 + prng.below(25));
        options.full_sets = Some(full);
    };
    match seed.is_multiple_of(3) {
        true => super::run_with(seed, tamper, Quorums::of, shape),
        false => super::run_cluster_with(seed, tamper, Quorums::of, shape),
    }
}

/// Finds an overflow record that should have been removed. The record of a part may stay while its
/// upload exists, or if it is on the set that its key is assigned to.
pub(super) async fn remaining(store: &Store) -> Result<Option<Overflow>> {
    let registers = store.for_records().registers();
    let assignment = registers.current_assignment().await?;
    for set in store.sets().indexes().filter(|_| assignment.excludes_older_releases()) {
        let mut records = Range::all(set, overflow::prefix());
        while let Some((key, record)) = records.next(&registers).await? {
            let found = Overflow::decode(key, record).expect("it is an overflow record");
            let is_part = found.owner.space() == Keyspace::Parts;
            let partition = registers.partition_of_key(&found.owner).await?;
            let Some((partition, upload)) =
                partition.zip(upload_key(&found.owner)).filter(|_| is_part)
            else {
                return Ok(Some(found));
            };
            let home = assignment.set(partition);
            if home != set && registers.read_key(home, &upload).await?.live().is_none() {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}
