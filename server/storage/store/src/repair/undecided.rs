//! Resolves the writes that failed or crashed clients have left undecided in a bucket.
//!
//! A listing does not show such a write, but a later ballot with other drives may still decide it.

use std::collections::BTreeMap;

use basalt_engine::request::{Reply, Request};
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex, Slot};
use basalt_sets::error::{Error, Result};
use futures_util::future::LocalBoxFuture;

use super::Repair;

const PAGE_KEYS: u32 = 1024;

impl Repair {
    /// Decides or discards every write to an object of `bucket` that a drive has accepted so far.
    /// Needs all voting drives, because a single one may hold such a write.
    pub fn resolve_writes(&self, bucket: Incarnation) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let this = self.for_records();
            for set in self.registers().current_sets().await? {
                let mut next = Some(Key::new(Keyspace::Objects, bucket, b""));
                while let Some(after) = next {
                    let uncertified;
                    (uncertified, next) = this.uncertified_after(set, after).await?;
                    for (key, slot) in uncertified {
                        let head = this.registers().decide_head(set, &key).await?;
                        if head.is_none_or(|(decided, _)| decided < slot) {
                            this.end_pending(set, &key).await?;
                        }
                    }
                }
            }
            Ok(())
        })
    }

    /// A page of the keys in the bucket and keyspace of `after` that have a slot without a
    /// certificate, and the key after which the next page starts.
    async fn uncertified_after(
        &self,
        set: SetIndex,
        after: Key,
    ) -> Result<(BTreeMap<Key, Slot>, Option<Key>)> {
        let is_in_range =
            |key: &Key| (key.space(), key.bucket()) == (after.space(), after.bucket());
        let drives = self.sets().voting_drives(set);
        let request = Request::Unsettled { after: Some(after.clone()), limit: PAGE_KEYS };
        let requests = drives.iter().map(|drive| (drive, request.clone())).collect();
        let mut replies = self.sets().mailbox().send(set, requests);
        let (mut keys, mut next, mut short_by) = (BTreeMap::new(), None, drives.len() as u32);
        while let Some((_, reply)) = replies.next().await {
            let Reply::Scanned { entries, more } = reply else { continue };
            short_by -= 1;
            let last = entries.last().filter(|_| more).map(|entry| entry.key.clone());
            next = next.into_iter().chain(last).min();
            for entry in entries.into_iter().filter(|one| !one.certified && is_in_range(&one.key)) {
                let slot = keys.entry(entry.key).or_insert(entry.slot);
                *slot = entry.slot.max(*slot);
            }
        }
        if short_by > 0 {
            return Err(Error::Unavailable { set, action: "resolve pending writes", short_by });
        }
        Ok((keys, next.filter(is_in_range)))
    }
}
