//! Asks the drives of a set for the keys that have pending replication.

use std::collections::BTreeMap;

use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{DriveIndex, Key, SetIndex, Slot};

use super::ErasureSets;

const PAGE: u32 = 256;

impl ErasureSets {
    /// The next keys that any drive lists as pending, whether more follow, and the drives that replied.
    pub async fn pending_of_drives(
        &self,
        set: SetIndex,
        after: Option<Key>,
    ) -> (BTreeMap<Key, Slot>, bool, DriveSet) {
        self.pending_page(set, after, PAGE).await
    }

    /// As [`Self::pending_of_drives`], with up to `limit` keys from each drive.
    pub async fn pending_page(
        &self,
        set: SetIndex,
        after: Option<Key>,
        limit: u32,
    ) -> (BTreeMap<Key, Slot>, bool, DriveSet) {
        let (mut keys, mut bound) = (BTreeMap::<Key, Slot>::new(), None::<Key>);
        let mut heard = DriveSet::EMPTY;
        if !self.has_generation(set).await {
            return (keys, false, heard);
        }
        let request = Request::Pending { after, limit };
        let drives = (0..self.drive_count(set) as u8).map(DriveIndex);
        let requests = drives.map(|drive| (drive, request.clone())).collect();
        let mut replies = self.mailbox().send(set, requests);
        while let Some((drive, reply)) = replies.next().await {
            let Reply::Scanned { entries, more } = reply else { continue };
            heard.insert(drive);
            let last = entries.last().filter(|_| more).map(|entry| entry.key.clone());
            bound = bound.into_iter().chain(last).min();
            for entry in entries {
                let slot = keys.entry(entry.key).or_insert(entry.slot);
                *slot = entry.slot.max(*slot);
            }
        }
        keys.retain(|key, _| bound.as_ref().is_none_or(|bound| key <= bound));
        (keys, bound.is_some(), heard)
    }
}
