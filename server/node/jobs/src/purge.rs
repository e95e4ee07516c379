//! Purges deleted keys from one erasure set. Each round notes the keys that are purgeable on all
//! drives, advances the generation, and has drives drop the keys noted two generation changes ago.
//! See `docs/internals/membership.md`, "Purge", for the safety argument.
//!
//! Invariant: a key is purged only if it was purgeable on every drive under an expired generation,
//! and is still purgeable in the same slot under the current one. Notes are kept in memory, and
//! losing them only restarts the process. Several purges may run concurrently.

mod buckets;
mod deleted_parts;
mod exemptions;
mod generation;
pub(crate) mod scan;

use std::hash::{DefaultHasher, Hash, Hasher};

use basalt_engine::generation::{has_expired, is_turning};
use basalt_engine::request::{Reply, Request};
use basalt_engine::seam::Random;
use basalt_engine::units::{Incarnation, Key, Keyspace, SetIndex};
use basalt_sets::error::Result;
use basalt_store::Store;
use futures_util::future::LocalBoxFuture;

use crate::Jobs;
use deleted_parts::DeletedParts;
use scan::{PAGE_KEYS, PurgeableKey};

const SPACES: [Keyspace; 5] =
    [Keyspace::System, Keyspace::Objects, Keyspace::Uploads, Keyspace::Parts, Keyspace::Versions];
/// One round notes a key of each keyspace for so many bytes of payload that its core may be writing. Notes have eight bytes
/// and are kept for two rounds, so that all of them take less memory than that payload.
const BYTES_FOR_NOTE: u64 = 128;
const NOTED_MAX: u64 = 1 << 20;
/// Keys of a keyspace that one round looks at only to find that they stay. The parts of
/// deleted objects do not wait behind them ([`deleted_parts`]).
const KEPT_MAX: usize = 1 << 16;
/// Keys that are looked up at the same time.
pub(crate) const IN_FLIGHT: usize = 32;

/// What the purge of a set remembers from round to round.
pub struct Purge {
    purger: Purger,
    set: SetIndex,
    /// So that nobody can choose names whose hashes are the same.
    salt: u128,
    /// Keys of a keyspace that one round notes.
    notes_max: usize,
    /// Behind which the next round goes on, in each keyspace.
    after: [Key; SPACES.len()],
    noted: Vec<PurgeCandidates>,
    /// Buckets that were seen to be deleted, and under which generation.
    buckets: Vec<(Incarnation, u32)>,
    buckets_after: Option<Incarnation>,
}

/// The keys of a range that were purgeable on all drives.
struct PurgeCandidates {
    generation: u32,
    /// Found by the scan of the whole keyspace.
    is_of_scan: bool,
    after: Key,
    last: Key,
    /// Of each key with its slot, ascending.
    hashes: Vec<u64>,
}

/// The result of a purge round.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Purged {
    pub keys: usize,
    /// More may be purgeable than this round has looked at.
    pub has_more: bool,
}

/// What stands before all keys of the incarnation in a keyspace: no key has an empty name.
fn start_of(space: Keyspace, bucket: Incarnation) -> Key {
    Key::new(space, bucket, b"")
}

impl Purge {
    pub fn new(purger: &Purger, set: SetIndex) -> Self {
        Self {
            purger: purger.store.for_records().purger(),
            set,
            salt: purger.store.runtime().random_u128(),
            notes_max: (purger.store.stager().write_budget().limit_bytes() / BYTES_FOR_NOTE)
                .min(NOTED_MAX) as usize,
            after: SPACES.map(|space| start_of(space, Incarnation::default())),
            noted: Vec::new(),
            buckets: Vec::new(),
            buckets_after: None,
        }
    }

    /// Runs one round, which needs every drive in the map. The map is unchanged if no key is
    /// purgeable.
    pub fn round(&mut self) -> LocalBoxFuture<'_, Result<Purged>> {
        Box::pin(async move {
            let (purger, set) = (self.purger.clone(), self.set);
            let mut purged = Purged::default();
            if is_turning(purger.store.sets().generation(set)) {
                return purger.finish_advance(set).await.map(|()| purged);
            }
            let generation = purger.store.sets().generation(set);
            if generation == 0 || purger.may_move(set).await? {
                return Ok(purged);
            }
            // Tombstones hide MinIO's files until conversion has removed them.
            if purger.store.minio().is_unconverted().await? {
                return Ok(purged);
            }
            purger.store.sets().require_current(set).await?;
            // What a round has left that did not come to its end.
            purged.keys += self.purge_expired().await?;
            for space in 0..SPACES.len() {
                purged.has_more |= self.note(space, generation).await?;
            }
            self.note_buckets(generation).await?;
            if !self.noted.is_empty() || !self.buckets.is_empty() {
                let epoch = purger.store.sets().epoch(set);
                // A move that begins from now on renews the map, and so comes after this turn or ends it.
                if !purger.may_move(set).await? {
                    purger.advance_generation(set, epoch).await?;
                    purged.keys += self.purge_expired().await?;
                }
            }
            Ok(purged)
        })
    }

    /// Notes what is purgeable in the next range of a keyspace. Returns whether the next round should come early: there was more
    /// than one takes, or this was the rest of a walk, behind which more may have been deleted.
    async fn note(&mut self, space: usize, generation: u32) -> Result<bool> {
        let after = self.after[space].clone();
        let is_of_round = |noted: &PurgeCandidates| {
            noted.is_of_scan
                && noted.generation == generation
                && noted.after.space() == after.space()
        };
        if self.noted.iter().any(is_of_round) {
            return Ok(false);
        }
        let mut noted = PurgeCandidates {
            generation,
            is_of_scan: true,
            last: after.clone(),
            after: after.clone(),
            hashes: Vec::new(),
        };
        let (most, start) = (self.notes_max, start_of(SPACES[space], Incarnation::default()));
        let is_resumed = after != start;
        let (mut next, mut kept) = (Some(after), 0);
        let mut parts = DeletedParts::new(generation);
        while let Some(after) =
            next.take_if(|_| noted.hashes.len() + parts.count() < most && kept < KEPT_MAX)
        {
            let mut page =
                self.purger.purgeable_page(self.set, generation, &after, PAGE_KEYS).await?;
            self.drop_noted(&mut page.keys);
            let count = page.keys.len();
            let going = self.purger.without_exempt(self.set, page.keys).await;
            kept += count - going.len();
            noted.hashes.extend(going.iter().map(|spent| self.hash(spent)));
            if let Some(last) = going.last() {
                noted.last = last.key.clone();
            }
            if SPACES[space] != Keyspace::Parts {
                parts.find(self, &going).await?;
            }
            next = page.next;
        }
        let ends_a_walk = is_resumed && next.is_none();
        self.after[space] = next.unwrap_or(start);
        let count = noted.hashes.len() + parts.count();
        for mut noted in parts.into_ranges().chain([noted]).filter(|noted| !noted.hashes.is_empty())
        {
            noted.hashes.sort_unstable();
            noted.hashes.shrink_to_fit();
            self.noted.push(noted);
        }
        Ok(count >= most || ends_a_walk)
    }

    /// Purges what was noted long enough ago. Returns how many keys that were.
    async fn purge_expired(&mut self) -> Result<usize> {
        let (set, generation) = (self.set, self.purger.store.sets().generation(self.set));
        let mut purged = 0;
        while let Some(noted) =
            self.noted.first().filter(|noted| has_expired(noted.generation, generation))
        {
            let page = self.purger.purgeable_page(set, generation, &noted.after, PAGE_KEYS).await?;
            let keys = page.keys.into_iter().filter(|spent| self.is_among(noted, spent));
            let keys: Vec<_> = keys.map(|spent| (spent.key, spent.slot)).collect();
            if !keys.is_empty() {
                let purge = |epoch| Request::Purge { epoch, keys: keys.clone() };
                self.purger.store.sets().ask_all(set, generation, purge, done).await?;
                purged += keys.len();
            }
            match page.next.filter(|next| *next < noted.last) {
                Some(next) => self.noted[0].after = next,
                None => drop(self.noted.remove(0)),
            }
        }
        self.forget_buckets(generation).await?;
        Ok(purged)
    }

    /// Removes the keys that are noted already from an ascending list.
    fn drop_noted(&self, keys: &mut Vec<PurgeableKey>) {
        for noted in &self.noted {
            let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return };
            if noted.after < last.key && first.key <= noted.last {
                keys.retain(|spent| !self.is_among(noted, spent));
            }
        }
    }

    fn hash(&self, spent: &PurgeableKey) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.salt, spent).hash(&mut hasher);
        hasher.finish()
    }

    fn is_among(&self, noted: &PurgeCandidates, spent: &PurgeableKey) -> bool {
        noted.after < spent.key
            && spent.key <= noted.last
            && noted.hashes.binary_search(&self.hash(spent)).is_ok()
    }
}

pub(crate) fn done(reply: Reply) -> Option<()> {
    matches!(reply, Reply::Done).then_some(())
}

/// Purges deleted keys and advances the generations of sets.
#[derive(Clone)]
pub struct Purger {
    pub(crate) store: Store,
}

impl Purger {
    /// Whether the purge of `set` has to wait for logs that move, or are about to.
    async fn may_move(&self, set: SetIndex) -> Result<bool> {
        if !self.store.sets().may_rebalance() {
            return Ok(false);
        }
        let now = self.store.registers().current_assignment().await?;
        Ok(now.takes_part(set) || now.sets() < usize::from(self.store.sets().formed_count()))
    }
}

#[cfg(test)]
mod tests {
    use basalt_sets::api::{Condition, Deletion, Put, StorageClass};
    use basalt_sets::staging::stage::BytesSource;
    use basalt_store::testing::{TestStore, settle_all};
    use bytes::Bytes;

    use super::scan;
    use super::*;

    #[test]
    fn a_key_deleted_behind_a_long_scan_is_purged_after_at_most_one_pause() {
        let world = TestStore::new(1, 1_700_000_000_000).upgraded();
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            store.buckets().create("bucket").await.expect("all is well");
            let come_and_go = async |name: String| {
                let put = Put {
                    bucket: "bucket".to_owned(),
                    key: name.clone().into(),
                    size: 0,
                    class: StorageClass::Standard,
                    metadata: Vec::new(),
                    tags: Vec::new(),
                    condition: Condition::None,
                };
                store
                    .objects()
                    .put(put, &mut BytesSource::new(Bytes::new()))
                    .await
                    .expect("all is well");
                store
                    .objects()
                    .delete("bucket", &Deletion::of(name.into()))
                    .await
                    .expect("all is well");
            };
            let count = scan::PAGE_KEYS as usize + 10;
            for number in 0..count {
                come_and_go(format!("key {number:04}")).await;
            }
            settle_all(&store.for_records()).await;
            let mut purge = Purge::new(&store.purger(), SetIndex(0));
            purge.notes_max = scan::PAGE_KEYS as usize;
            let mut round = purge.round().await.expect("all answer");
            assert_eq!(round, Purged { keys: 0, has_more: true });

            come_and_go("before all others".to_owned()).await;
            settle_all(&store.for_records()).await;
            let mut purged = 0;
            while round.has_more {
                round = purge.round().await.expect("all answer");
                purged += round.keys;
            }
            let after_the_pause = purge.round().await.expect("all answer");
            assert_eq!(purged + after_the_pause.keys, count + 1);
        });
    }
}
