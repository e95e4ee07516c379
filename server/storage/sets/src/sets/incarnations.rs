//! Lists the bucket incarnations that have keys on an erasure set. Only the drives know which
//! deleted buckets still have keys.

use std::collections::BTreeSet;

use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, SetIndex};

use super::ErasureSets;
use crate::error::{Error, Result};

impl ErasureSets {
    /// The incarnations of which any drive of the set knows a key in one of `spaces`, now or once.
    pub async fn incarnations(
        &self,
        set: SetIndex,
        spaces: &[Keyspace],
    ) -> Result<BTreeSet<Incarnation>> {
        let drives = u8::try_from(self.mailbox().drive_count(set)).expect("at most sixteen");
        let mut found = BTreeSet::new();
        let mut answered = 0;
        for drive in (0..drives).map(DriveIndex) {
            match self.incarnations_on(set, drive, spaces).await {
                Some(incarnations) => {
                    answered += usize::from(self.is_voting(set, drive));
                    found.extend(incarnations);
                }
                None => continue,
            }
        }
        let needed = self.quorums(set).read;
        if answered < needed {
            let short_by = u32::try_from(needed - answered).expect("at most sixteen");
            return Err(Error::Unavailable { set, action: "list its buckets", short_by });
        }
        Ok(found)
    }

    async fn incarnations_on(
        &self,
        set: SetIndex,
        drive: DriveIndex,
        spaces: &[Keyspace],
    ) -> Option<Vec<Incarnation>> {
        let mut found = Vec::new();
        for space in spaces.iter().copied() {
            let mut after = Key::new(space, Incarnation::default(), b"");
            loop {
                let request = Request::Scan { after: Some(after), limit: 1 };
                let mut replies = self.mailbox().send(set, vec![(drive, request)]);
                let Some((_, Reply::Scanned { entries, .. })) = replies.next().await else {
                    return None;
                };
                let Some(entry) = entries.first().filter(|entry| entry.key.space() == space) else {
                    break;
                };
                found.push(entry.key.bucket());
                after = entry.key.end_of_bucket();
            }
        }
        Some(found)
    }
}
