//! Groups the payloads of one upload (parts and manifest) under a common id prefix, so they are
//! adjacent on drives. When a record with a manifest is superseded, its parts can thus be found and
//! checked promptly, however many other payloads exist.
//!
//! This is only an optimisation. [`super::part_release`] decides what is freed, and its scan finds
//! parts that were missed here or have other ids.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_engine::checksum::crc64;
use basalt_engine::record::{Layout, PayloadForm};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, PayloadId, SetIndex};
use basalt_net::reader::Head;

use super::Registers;

/// The random bits of a payload id; the higher bits identify the upload.
const RANDOM_BITS: u128 = (1 << 80) - 1;
/// The delay before a group is checked. By then the write that supersedes the record has finished.
const LOOK_AFTER: Duration = Duration::from_secs(20);
/// The maximum number of checks of one group. A check is repeated if drives keep parts for a
/// reader.
const LOOKS: u8 = 30;
/// The most groups that a core queues for checking.
const WAITING_MAX: usize = 16_384;

/// Gives the layout's payload id the group prefix of the upload with this key.
pub fn adopt(upload: &Key, layout: Layout) -> Layout {
    let family = u128::from(crc64(upload.as_bytes())) << 64 & !RANDOM_BITS;
    Layout { payload: PayloadId(family | layout.payload.0 & RANDOM_BITS), ..layout }
}

/// Gives the layout's payload id the group prefix of `other`.
pub fn adopt_group(other: PayloadId, layout: Layout) -> Layout {
    Layout { payload: PayloadId(other.0 & !RANDOM_BITS | layout.payload.0 & RANDOM_BITS), ..layout }
}

/// Groups whose objects may have been deleted or replaced.
#[derive(Default)]
pub(crate) struct PartGroupsToCheck {
    /// The number of remaining checks, by set and the group's first id.
    waiting: BTreeMap<(SetIndex, u128), u8>,
    is_worked_on: bool,
}

impl PartGroupsToCheck {
    fn add(&mut self, family: (SetIndex, u128), looks: u8) {
        if looks > 0 && self.waiting.len() < WAITING_MAX {
            self.waiting.insert(family, looks);
        }
    }
}

impl Registers {
    /// Schedules a check of the parts of `head`, which another record is about to supersede.
    pub(crate) fn schedule_part_release(&self, head: Option<&Head>) {
        let Some((_, record)) = head.filter(|head| head.1.form() == PayloadForm::Manifest) else {
            return;
        };
        let Some(manifest) = record.payloads().next() else { return };
        self.state
            .part_groups
            .borrow_mut()
            .add((SetIndex(manifest.set), manifest.payload.0 & !RANDOM_BITS), LOOKS);
        let is_worked_on =
            std::mem::replace(&mut self.state.part_groups.borrow_mut().is_worked_on, true);
        if !is_worked_on {
            self.runtime().spawn(self.for_records().release_ended());
        }
    }

    async fn release_ended(self) {
        while !self.state.part_groups.borrow().waiting.is_empty() {
            let waiting = std::mem::take(&mut self.state.part_groups.borrow_mut().waiting);
            self.runtime().sleep(LOOK_AFTER).await;
            for ((set, first), looks) in waiting {
                if !self.release_group(set, first).await {
                    self.state.part_groups.borrow_mut().add((set, first), looks - 1);
                }
            }
        }
        self.state.part_groups.borrow_mut().is_worked_on = false;
    }

    /// Frees the group's unreferenced parts. Returns whether no further check is needed.
    async fn release_group(&self, set: SetIndex, first: u128) -> bool {
        let drives = DriveSet::all(self.sets().mailbox().drive_count(set));
        let (mut after, last) =
            (first.checked_sub(1).map(PayloadId), PayloadId(first | RANDOM_BITS));
        let mut is_done = true;
        loop {
            let released = self.release_up_to(set, drives, after, last).await;
            after = released.next.filter(|next| *next < last);
            is_done &= !released.is_put_off;
            if after.is_none() {
                return is_done;
            }
        }
    }
}
