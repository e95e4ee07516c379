//! Cleans up after deleted buckets: uploads, settings, dead archive keys, and each drive's closed
//! mark.
//!
//! Invariants: nothing is deleted from an incarnation that has an object version. The mark is
//! removed only when no drive has a key of the incarnation and the generation under which the
//! deletion was observed has expired. From then on writers detect the deletion themselves.

use std::collections::BTreeSet;

use basalt_engine::generation::has_expired;
use basalt_engine::record::Kind;
use basalt_engine::request::{Reply, Request};
use basalt_engine::units::Incarnation;
use basalt_net::reader::Head;
use basalt_net::update::WriteIntent;
use basalt_sets::error::{Error, Result};
use basalt_sets::register::cluster::Consistency;
use basalt_sets::register::range::Range;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::scan::scanned;
use super::{IN_FLIGHT, Purge, SPACES, done, start_of};

/// The most closed marks that one round requests from a drive.
const MARKS_MAX: u32 = 1024;

impl Purge {
    /// Notes the deleted buckets that a drive has marked as closed, and deletes their remaining keys.
    pub(super) async fn note_buckets(&mut self, generation: u32) -> Result<()> {
        let (purger, set, after) = (&self.purger, self.set, self.buckets_after);
        let closed = |reply| match reply {
            Reply::Closed(buckets) => Some(buckets),
            _ => None,
        };
        let pages = purger
            .store
            .sets()
            .ask_all(set, generation, |_| Request::Closed { after, limit: MARKS_MAX }, closed)
            .await?;
        self.buckets_after =
            pages.iter().filter_map(|(_, page)| page.get(MARKS_MAX as usize - 1)).min().copied();
        let mut gone: BTreeSet<Incarnation> =
            pages.into_iter().flat_map(|(_, page)| page).collect();
        for (noted, _) in &self.buckets {
            gone.remove(noted);
        }
        if gone.is_empty() {
            return Ok(());
        }
        // Read the buckets after the marks, because a bucket is created before it is closed.
        let existing = match purger.store.registers().scan_buckets(Consistency::Linearizable).await
        {
            // The keys of this set can be purged without the others.
            Err(Error::Unavailable { set: other, .. }) if other != set => return Ok(()),
            existing => existing?,
        };
        if !existing.is_complete() {
            return Ok(());
        }
        for bucket in existing.buckets {
            gone.remove(&bucket.incarnation);
        }
        // Confirm that no drive was in a later generation while these buckets still existed.
        purger
            .store
            .sets()
            .ask_all(
                set,
                generation,
                |epoch| Request::Spent { epoch, after: None, limit: 1 },
                scanned,
            )
            .await?;
        for bucket in gone {
            match self.end_what_is_left(bucket).await {
                Ok(true) => self.buckets.push((bucket, generation)),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(set = set.0, ?bucket, %error, "deleted bucket not cleaned up yet")
                }
            }
        }
        Ok(())
    }

    /// Deletes the bucket's remaining keys. Returns whether it had no versions, as a deleted bucket should.
    async fn end_what_is_left(&self, bucket: Incarnation) -> Result<bool> {
        let (purger, set) = (&self.purger, self.set);
        if purger.store.lister().has_versions(set, bucket).await? {
            return Ok(false);
        }
        for space in SPACES {
            let mut left = Range::all(set, start_of(space, bucket)).with_markers();
            loop {
                let page = left.next_page(&purger.store.registers()).await?;
                if page.is_empty() {
                    break;
                }
                let ends = page.iter().map(|found| async move {
                    let wish = |head: Option<&Head>| match head.map(|(_, record)| record.kind()) {
                        Some(kind) if kind.is_version() || kind == Kind::Removed => {
                            WriteIntent::Write
                        }
                        _ => WriteIntent::Nothing,
                    };
                    let read = purger.store.registers().read_key_here(set, found.key()).await?;
                    purger
                        .store
                        .registers()
                        .write_after(
                            set,
                            found.key(),
                            purger.store.registers().tombstone(),
                            read.found,
                            wish,
                        )
                        .await
                });
                stream::iter(ends).buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
            }
        }
        Ok(true)
    }

    /// Removes the marks that were noted long enough ago. Those of buckets that still have keys are noted again.
    pub(super) async fn forget_buckets(&mut self, generation: u32) -> Result<()> {
        while let Some(&(incarnation, seen)) = self.buckets.first()
            && has_expired(seen, generation)
        {
            if !self.has_keys(incarnation, generation).await? {
                let forget = |_| Request::ReopenBucket { incarnation, by: None };
                self.purger.store.sets().ask_all(self.set, generation, forget, done).await?;
            }
            self.buckets.remove(0);
        }
        Ok(())
    }

    async fn has_keys(&self, bucket: Incarnation, generation: u32) -> Result<bool> {
        for space in SPACES {
            let first = |_| Request::Scan { after: Some(start_of(space, bucket)), limit: 1 };
            let pages =
                self.purger.store.sets().ask_all(self.set, generation, first, scanned).await?;
            if pages
                .iter()
                .flat_map(|(_, (entries, _))| entries)
                .any(|entry| entry.key.bucket() == bucket)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
