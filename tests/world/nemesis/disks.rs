//! Disk faults: bit rot, read errors, and writes that never reached their location.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimDisk};

use super::{Fault, Nemesis};
use crate::drive_location::Place;
use crate::node::{JOURNAL_START, Places, SEGMENTS_START};

impl Nemesis {
    pub(super) fn spoil(&mut self, disk: &SimDisk, rot: bool) {
        let blocks = 1 + self.prng.below(4);
        spoil(&mut self.prng, disk, rot, blocks);
    }

    pub(super) fn harm(&mut self, disk: &SimDisk, fault: Fault, node: usize) {
        let written = disk.written_blocks();
        let segments = SEGMENTS_START..u64::MAX;
        match fault {
            Fault::LostWrite => disk.lose_next_write_in(segments),
            Fault::MisdirectedWrite => {
                let payload: Vec<u64> =
                    written.into_iter().filter(|block| segments.contains(block)).collect();
                if !payload.is_empty() {
                    let to = payload[self.prng.index(payload.len())];
                    disk.misdirect_next_write_in(segments, to);
                }
            }
            Fault::JournalRot => self.spoil_journal(disk, &written, node),
            _ => {
                let copies: Vec<u64> =
                    written.into_iter().filter(|&block| block < JOURNAL_START).collect();
                if copies.is_empty() {
                    // A new drive that is not formatted yet.
                    return;
                }
                let block = copies[self.prng.index(copies.len())];
                disk.rot(block, self.prng.index(4096 * 8));
            }
        }
    }

    /// Corrupts a journal block after a delay, so that it is no longer the tail: a drive cannot
    /// detect the loss of its last batch until it has written something after that batch.
    fn spoil_journal(&mut self, disk: &SimDisk, written: &[u64], node: usize) {
        let journal: Vec<u64> = written
            .iter()
            .copied()
            .filter(|block| (JOURNAL_START..SEGMENTS_START).contains(block))
            .collect();
        if journal.is_empty() {
            return;
        }
        let block = journal[self.prng.index(journal.len())];
        let (bit, before, disk) = (self.prng.index(4096 * 8), disk.peek(block), disk.clone());
        let fleet = self.machine.wires.fleet.clone();
        let then = fleet.process(node);
        self.later(Duration::from_secs(3), move || {
            let same_life = match (&then, &fleet.process(node)) {
                (Some(then), Some(now)) => Rc::ptr_eq(then, now),
                _ => false,
            };
            if same_life && *disk.peek(block) == *before {
                disk.rot(block, bit);
            }
        });
    }

    /// Drops the next journal write. On reopening, the drive can detect that only from later
    /// writes. Until it has made one, it is therefore replaced instead of reopened.
    pub(super) fn lose_journal_write(&self, place: &Rc<Place>) {
        let Some(disk) = place.disk().filter(|_| !place.forgets.get()) else { return };
        place.forgets.set(true);
        let journal = |disk: &SimDisk| -> Vec<_> {
            (JOURNAL_START..SEGMENTS_START).map(|block| disk.peek(block)).collect()
        };
        let before = journal(&disk);
        disk.lose_next_write_in(JOURNAL_START..SEGMENTS_START);
        let (runtime, place) = (self.runtime.clone(), place.clone());
        self.runtime.spawn(async move {
            while disk.pending_write_faults() > 0 {
                runtime.sleep(Duration::from_millis(100)).await;
            }
            let mut sound = 0;
            while sound < 3 {
                runtime.sleep(Duration::from_secs(1)).await;
                sound = if disk.is_stalled() { 0 } else { sound + 1 };
            }
            // A drive that has lost its power, or was unplugged, has written nothing in that time.
            while place.forgets.get() && journal(&disk) == before {
                runtime.sleep(Duration::from_secs(1)).await;
            }
            place.forgets.set(false);
        });
    }
}

/// Corrupts payload and index blocks, or makes them unreadable. Spares the superblock and journal.
fn spoil(prng: &mut Prng, disk: &SimDisk, rot: bool, blocks: u64) {
    let payload: Vec<u64> =
        disk.written_blocks().into_iter().filter(|&block| block >= SEGMENTS_START).collect();
    if payload.is_empty() {
        return;
    }
    for _ in 0..blocks {
        let block = payload[prng.index(payload.len())];
        if rot {
            disk.rot(block, prng.index(4096 * 8));
        } else {
            disk.make_unreadable(block..block + 1);
        }
    }
}

/// Injects the worst fault that a set must survive once everything is settled: up to `harmed`
/// drives are unplugged or heavily corrupted. They include the earlier victim, whose payloads were
/// not all verified since. Returns whether the drives were unplugged.
pub fn harm_settled(prng: &mut Prng, places: &Places, harmed: usize) -> bool {
    let away = prng.coin();
    for places in places.iter() {
        let (mut chosen, mut left): (Vec<_>, Vec<_>) =
            places.iter().partition(|place| place.may_fail.get());
        while chosen.len() < harmed.min(places.len().saturating_sub(1)) {
            chosen.push(left.swap_remove(prng.index(left.len())));
        }
        for place in chosen.into_iter().take(harmed) {
            match place.disk() {
                _ if away => place.unplug(),
                Some(disk) => {
                    let (rot, blocks) = (prng.coin(), 1 + prng.below(200));
                    spoil(prng, &disk, rot, blocks);
                    // Index pages may be hit too, in which case the drive must be replaced.
                    place.may_fail.set(true);
                }
                None => {}
            }
        }
    }
    away
}
