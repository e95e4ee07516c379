//! Lists the versions of a key with external ids by position. A key whose versions fit into a page is
//! sorted in memory. A longer one is read through the core's index of its versions.

use std::cmp::Reverse;

use basalt_engine::units::Key;
use basalt_net::reader::Head;
use basalt_sets::error::Result;
use basalt_sets::register::head::KeyRead;
use basalt_sets::register::order::{Descending, is_late};
use basalt_sets::register::position::Position;
use basalt_sets::register::skipped::or_skip;
use basalt_sets::version::{VersionName, VersionSelector};

use super::{Entry, Walk};
use crate::list::Lister;

const READS_IN_FLIGHT: usize = 64;

/// The key whose versions are being read through the index.
pub(super) struct IndexedKey {
    key: Key,
    latest: Option<VersionSelector>,
    versions: Descending,
}

impl Walk {
    /// Reads the key that was just opened, and sorts its entries.
    pub(super) async fn sort_open_key(
        &mut self,
        lister: &Lister,
        key: &Key,
        head: &Head,
    ) -> Result<()> {
        while self.open.is_some() {
            if self.ready.len() > self.page_keys as usize {
                self.open = None;
                self.ready.clear();
                let opened = self.open_indexed(lister, key, head, None).await;
                return or_skip((&lister.registers(), self.skip_log.as_ref()), key, opened)
                    .await
                    .map(drop);
            }
            self.take_archive(lister).await?;
        }
        let mut highest = None;
        for entry in self.ready.iter_mut().rev() {
            let Entry::Version { slot, record, position, .. } = entry else { continue };
            *position = Some(Position::of(*slot, record, highest));
            highest = highest.max(*position);
        }
        if is_late(&head.1) {
            for entry in &mut self.ready {
                let Entry::Version { position, is_latest, .. } = entry else { continue };
                *is_latest = *position == highest;
            }
        }
        self.ready.make_contiguous().sort_by_key(|entry| match entry {
            Entry::Version { position, .. } => Reverse(*position),
            Entry::Forwarded(_) | Entry::Group(_) => unreachable!("only this key is ready"),
        });
        Ok(())
    }

    /// `after` is a listing marker or a version id. If that version is gone, the whole key is listed.
    pub(super) async fn open_indexed(
        &mut self,
        lister: &Lister,
        key: &Key,
        head: &Head,
        after: Option<VersionName>,
    ) -> Result<()> {
        let (registers, read) = (lister.registers(), KeyRead::of_head(head.clone()));
        let mut versions = Descending::new(&registers, self.set, key, head).await?;
        if let Some(after) = after {
            let mut named = registers.version_named(self.set, key, &read, after, false).await?;
            // A node of release 0.1.0 names a replica by its local slot.
            if let (None, VersionName::Id { slot, version }) = (&named, after) {
                named = versions
                    .in_slot(&registers, slot)
                    .await?
                    .filter(|one| one.record.version() == version);
            }
            versions.bound =
                named.map(|named| versions.position_of(&named)).or(Position::of_marker(after));
        }
        let latest = registers.version_to_read(self.set, key, &read, false).await?;
        self.indexed =
            Some(IndexedKey { key: key.clone(), latest: latest.map(|one| one.which), versions });
        Ok(())
    }

    /// Takes the next versions of the indexed key, or closes it.
    pub(super) async fn take_indexed(&mut self, lister: &Lister) -> Result<()> {
        let IndexedKey { key, latest, versions } = self.indexed.as_mut().expect("a key is open");
        let (registers, bound) = (lister.registers(), versions.bound);
        let mut next =
            versions.next(&registers, READS_IN_FLIGHT.min(self.page_keys as usize + 1)).await;
        if next.is_err() && self.skip_log.is_some() {
            // One unreadable version must not hide the others of its batch.
            versions.bound = bound;
            next = versions.next(&registers, 1).await;
        }
        let Some(next) = or_skip((&registers, self.skip_log.as_ref()), key, next).await? else {
            return Ok(());
        };
        self.ready.extend(next.into_iter().map(|(position, version)| Entry::Version {
            key: key.clone(),
            which: version.which,
            slot: position.slot,
            position: Some(position),
            is_latest: *latest == Some(version.which),
            record: version.record,
        }));
        if self.ready.is_empty() {
            self.indexed = None;
        }
        Ok(())
    }
}
