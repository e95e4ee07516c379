//! Finds, in a few pages, the current versions of many keys whose newest version was deleted. The
//! head of such a key only names its current version, which is stored with the noncurrent ones.

use std::collections::{BTreeMap, BTreeSet};

use basalt_engine::record::Record;
use basalt_engine::request::ListAfter;
use basalt_engine::units::{Key, Keyspace, SetIndex};

use super::{ConfirmedEntry, Range};
use crate::register::Registers;
use crate::version::{archived_in, archives_of, generation_of};

/// A page is worth requesting if it replaces at least this many reads.
const READS_REPLACED_MIN: usize = 4;
/// A page has room for this many noncurrent versions of each wanted key.
const VERSIONS_PER_KEY: usize = 16;

impl Registers {
    /// The versions stored under these version keys, each given with the generation of its head.
    /// The caller reads the missing ones individually: they may be deleted, moved, unreadable or
    /// far apart.
    pub async fn named_versions(
        &self,
        set: SetIndex,
        archives: impl Iterator<Item = (Key, u32)>,
    ) -> BTreeMap<Key, Record> {
        let current =
            archives.filter(|(archive, generation)| generation_of(archive) == *generation);
        let mut wanted = BTreeSet::from_iter(current.map(|(archive, _)| archive));
        let mut found = BTreeMap::new();
        while wanted.len() >= READS_REPLACED_MIN
            && let Some((object, _)) = wanted.first().and_then(archived_in)
        {
            let prefix = Key::new(Keyspace::Versions, object.bucket(), b"");
            let after = Some(ListAfter::Key(archives_of(&object)));
            let mut range = Range::from(set, prefix, after).with_markers().starting_small();
            range.expect(wanted.len() * VERSIONS_PER_KEY);
            let Ok(page) = range.next_page(self).await else { break };
            let (before, last) = (found.len(), page.back().map(|entry| entry.key().clone()));
            for entry in page {
                if let ConfirmedEntry::Live(archive, _, record) = entry
                    && wanted.contains(&archive)
                {
                    found.insert(archive, record);
                }
            }
            if found.len() - before < READS_REPLACED_MIN || !range.has_more() {
                break;
            }
            wanted.retain(|archive| Some(archive) > last.as_ref());
        }
        found
    }
}
