//! Damages the images of drives, and works out what remains on them without the rescue's code.
//!
//! It errs on the side of too little: a shard remains only if all of its blocks do.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use basalt_engine::drive::inspect::Inspection;
use basalt_engine::format::{Entry, Extent};
use basalt_engine::index::PayloadLocation;
use basalt_engine::record::{PayloadForm, Record};
use basalt_engine::sim::{Prng, SimDisk, SimRuntime, SimStorage};
use basalt_engine::superblock::REGION_END;
use basalt_engine::units::{BLOCK_BYTES, BlockCount, Key, Keyspace, PayloadId, VersionId};

use crate::deployment::{History, Write};

const ALL: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Remains {
    records: BTreeMap<(Keyspace, VersionId), Record>,
    /// The numbers of the drives that have each payload's shard.
    shards: BTreeMap<PayloadId, BTreeSet<usize>>,
}

impl Remains {
    pub(crate) fn has_record(&self, space: Keyspace, write: &Write) -> bool {
        write.object.as_ref().is_some_and(|(it, _)| self.records.contains_key(&(space, it.version)))
    }

    pub(crate) fn has_shards(&self, write: &Write) -> bool {
        let Some((written, _)) = &write.object else { return false };
        let record = |space| self.records.get(&(space, written.version));
        record(Keyspace::Objects).or(record(Keyspace::Versions)).is_some_and(|record| {
            assert_eq!(record.form(), PayloadForm::Inline, "the record names all payloads");
            let shards = |payload| self.shards.get(&payload).map_or(0, BTreeSet::len);
            record.payloads().all(|it| shards(it.payload) >= it.data_shards.into())
        })
    }
}

/// A drive at one age.
pub(crate) struct Image {
    pub(crate) disk: SimDisk,
    number: usize,
    age: usize,
}

/// The blocks to damage.
struct Damage {
    blocks: BTreeSet<u64>,
    /// The drive is truncated here.
    end: u64,
    /// Whether reads fail. Otherwise they return wrong bytes.
    is_unreadable: bool,
}

impl Damage {
    fn touches(&self, blocks: Range<u64>) -> bool {
        blocks.end > self.end || self.blocks.range(blocks).next().is_some()
    }

    fn apply(&self, disk: &SimDisk, block: u64, prng: &mut Prng) {
        match self.is_unreadable {
            true => disk.make_unreadable(block..block + 1),
            // The first bit is in a frame's header, and the second is anywhere behind it.
            false => [prng.index(256), 256 + prng.index(BLOCK_BYTES * 8 - 256)][prng.index(2)..]
                .iter()
                .for_each(|bit| disk.rot(block, *bit)),
        }
    }
}

fn blocks(extent: &Extent) -> Range<u64> {
    extent.start.0..extent.end().0
}

impl Image {
    /// Leaves some drives out, and takes others at an earlier age or twice.
    pub(crate) fn select(history: &History, prng: &mut Prng) -> Vec<Self> {
        let (mut images, missing) = (Vec::new(), prng.below(4));
        let is_single = history.drives.len() == 1;
        for (number, (recording, points)) in history.drives.iter().enumerate() {
            let copies =
                if prng.below(5) < missing && !is_single { 0 } else { 1 + prng.below(5) / 4 };
            for _ in 0..copies {
                let age = if prng.coin() { points.len() - 1 } else { prng.index(points.len()) };
                images.push(Self {
                    disk: recording.image_at(points[age], prng.next_u64()),
                    number,
                    age,
                });
            }
        }
        images
    }

    /// Adds what is left to `remains`. Returns a description.
    pub(crate) async fn damage(
        &self,
        runtime: &SimRuntime,
        prng: &mut Prng,
        remains: &mut Remains,
    ) -> String {
        let storage = self.disk.open(runtime);
        let intact = Inspection::read(&storage).await.expect("it is intact");
        let (damage, kinds) = self.choose_damage(&intact, prng);
        let keys = intact.keys(None, ALL).await.expect("it is intact");
        let payloads = intact.payloads(None, ALL).await.expect("it is intact");
        let (journaled_keys, journaled_payloads) = journaled(&intact, &damage).await;
        let manifests = intact.manifest_extents();
        let has_manifest = manifests.iter().any(|it| !damage.touches(blocks(it)));

        // With only the index's pages damaged, an inspection tells which rows are readable.
        let pages = intact.index_extents().into_iter().filter(|it| !manifests.contains(it));
        let pages = BTreeSet::from_iter(pages.flat_map(|it| blocks(&it)));
        for block in pages.iter().filter(|block| damage.touches(**block..**block + 1)) {
            damage.apply(&self.disk, *block, prng);
        }
        let rows = Inspection::read(&storage).await.ok().filter(|_| has_manifest);
        for (key, digest) in keys {
            let is_there = match (journaled_keys.get(&key), &rows) {
                (Some(is_there), _) => *is_there,
                (None, Some(rows)) => rows.key(&key).await.is_ok_and(|it| it.is_some()),
                (None, None) => false,
            };
            let records =
                digest.slots.into_iter().filter_map(|it| it.accepted).filter(|_| is_there);
            remains.records.extend(records.map(|(_, it)| ((key.space(), it.version()), it)));
        }
        for (payload, held) in payloads {
            let is_listed = match (journaled_payloads.get(&payload), &rows) {
                (Some(is_there), _) => *is_there,
                (None, Some(rows)) => rows.payload(payload).await.is_ok_and(|it| it.is_some()),
                (None, None) => false,
            };
            let block_bytes = BLOCK_BYTES as u64;
            let is_hit = |(from, bytes): (u64, u64)| {
                damage.touches(from / block_bytes..(from + bytes).div_ceil(block_bytes))
            };
            let is_intact = match held.place {
                PayloadLocation::Stored(stored) => !stored.spans().any(is_hit),
                PayloadLocation::Journal { .. } => true,
            };
            if is_listed && is_intact {
                remains.shards.entry(payload).or_default().insert(self.number);
            }
        }

        damage.blocks.difference(&pages).for_each(|block| damage.apply(&self.disk, *block, prng));
        if damage.end < u64::MAX {
            self.disk.truncate(BlockCount(damage.end));
        }
        format!("{} at age {} {kinds:?}", self.number, self.age)
    }

    fn choose_damage(
        &self,
        intact: &Inspection<'_, SimStorage>,
        prng: &mut Prng,
    ) -> (Damage, Vec<&'static str>) {
        let (written, journal) = (self.disk.written_blocks(), intact.superblock().regions.journal);
        let mut damage =
            Damage { blocks: BTreeSet::new(), end: u64::MAX, is_unreadable: prng.coin() };
        let far_copy = intact.superblock().regions.far_copy().expect("it is new").0;
        let mut kinds = Vec::new();
        for _ in 0..prng.below(3) {
            let (at, rate) = (written[prng.index(written.len())], 1 + prng.below(30));
            let whole = |range: Range<u64>| vec![range];
            let extents = |all: Vec<Extent>| Vec::from_iter(all.iter().map(blocks));
            let (kind, ranges, one_in) = match prng.below(9) {
                0 => ("first MiB", whole(0..REGION_END.0), 1),
                1 => ("journal", whole(blocks(&journal)), rate),
                2 => ("manifests", extents(intact.manifest_extents()), 1 + rate % 2),
                3 | 4 => ("index", extents(intact.index_extents()), 1 + rate % 8),
                5 => ("anywhere", whole(0..u64::MAX), rate),
                7 => ("all superblocks", vec![0..REGION_END.0, far_copy..far_copy + 1], 1),
                6 => ("stretch", whole(at..at + rate * 16), 1),
                _ => {
                    damage.end = damage.end.min(at);
                    ("truncated", Vec::new(), 1)
                }
            };
            let hit = written.iter().filter(|block| ranges.iter().any(|it| it.contains(block)));
            damage.blocks.extend(hit.filter(|_| prng.below(one_in) == 0));
            kinds.push(kind);
        }
        (damage, kinds)
    }
}

/// For each key and payload in the journal, whether the batch with its last entry remains.
async fn journaled(
    intact: &Inspection<'_, SimStorage>,
    damage: &Damage,
) -> (BTreeMap<Key, bool>, BTreeMap<PayloadId, bool>) {
    let (batches, journal) = (intact.batches().await, intact.superblock().regions.journal);
    let (mut keys, mut payloads) = (BTreeMap::new(), BTreeMap::new());
    for (number, batch) in batches.iter().enumerate() {
        let next = batches.get(number + 1).map(|it| it.at).filter(|at| *at > batch.at);
        let is_there = !damage.touches(batch.at.0..next.unwrap_or(journal.end()).0);
        for entry in &batch.entries {
            match entry {
                Entry::KeySet { key, .. } => drop(keys.insert(key.clone(), is_there)),
                Entry::Placed { payload, .. } | Entry::Small { payload, .. } => {
                    payloads.insert(*payload, is_there);
                }
                _ => {}
            }
        }
    }
    (keys, payloads)
}
