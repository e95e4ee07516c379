//! Stores, lists and removes restrictions on the drives.
//!
//! Each restriction has a random key of its own, and no other record is ever proposed for that
//! key's first slot. Drives can therefore learn it without a ballot, also in a read-only set.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::Error as DriveError;
use basalt_engine::record::{RECORD_BYTES_MAX, Record};
use basalt_engine::request::{
    ListAfter, ListEntry, ListPage, ListRequest, Refusal, Reply, Request,
};
use basalt_engine::seam::Clock;
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{Key, SetIndex, Slot};
use futures_util::future::join_all;
use futures_util::{FutureExt, TryFutureExt};

use super::{ById, ClusterRecords, system_key};
use crate::error::{Error, Result};
use crate::format::epoch::lacks_records;
use crate::format::restriction::Restriction;
use crate::format::set_keys::RESTRICTIONS;
use crate::register::cluster::gather::Targets;
use crate::sets::maps::MAPS_MAX;
use crate::sets::query::{HEDGE_DELAY_MAX, STEP_DEADLINE};

/// How many sets a core lists. Only sets that were offline at the time lack a restriction.
const SETS_LISTED: usize = 5;
const PAGE_KEYS: u32 = 64;
/// The maximum size of an encoded restriction. It leaves room for the record's other fields.
const BYTES_MAX: usize = RECORD_BYTES_MAX - 1024;

fn key_of(id: u128) -> Key {
    system_key(&format!("{RESTRICTIONS}{id:032x}"))
}

fn decode(entry: &ListEntry) -> Option<(u128, Rc<Restriction>)> {
    let record = entry.slots.first()?.accepted.as_ref()?;
    Some((record.operation().0, Rc::new(serde_json::from_slice(&record.metadata()).ok()?)))
}

impl ClusterRecords {
    /// Sends the restriction to all drives of all sets, and returns its id. A read quorum of at
    /// least one set must store it.
    pub(super) async fn store_on_drives(&self, restriction: &Restriction) -> Result<u128> {
        let encoded = serde_json::to_vec(restriction).expect("strings and numbers");
        if encoded.len() > BYTES_MAX {
            return Err(Error::InvalidAnnex(
                "the change is too large to be made without a write quorum; make a smaller one",
            ));
        }
        let record = self.registers.system_record(encoded.into());
        let store = |set| self.store_on_set(set, &record).boxed_local();
        let targets = Targets::all(self.sets().indexes());
        let stored = self.gather(targets, &store, &|sets| !sets.is_empty()).await;
        if stored.replies.is_empty() { Err(stored.error()) } else { Ok(record.operation().0) }
    }

    async fn store_on_set(&self, set: SetIndex, record: &Record) -> Result<()> {
        let (sets, key) = (self.sets(), key_of(record.operation().0));
        let (mut asked, mut stored) = (DriveSet::all(sets.drive_count(set)), 0);
        for _ in 0..MAPS_MAX {
            let (epoch, slot) = (sets.epoch(set), Slot::first(1));
            let learn = || Request::Learn {
                epoch,
                key: key.clone(),
                slot,
                record: record.clone(),
                copy: None,
            };
            let mut with_other_map = DriveSet::EMPTY;
            for (drive, reply) in sets.poll(set, asked, STEP_DEADLINE, learn).await {
                match reply {
                    Reply::Accepted { .. } => stored += 1,
                    Reply::Refused { refusal, .. } => {
                        with_other_map.insert(drive);
                        if let Refusal::OldEpoch(map) = refusal {
                            sets.learn_map(set, *map);
                        }
                    }
                    _ => {}
                }
            }
            if with_other_map.is_empty() {
                break;
            }
            sets.send_map(set, with_other_map).await;
            asked = with_other_map;
        }
        match sets.quorums(set).read.saturating_sub(stored) as u32 {
            0 => Ok(()),
            short_by => Err(Error::Unavailable { set, action: "write", short_by }),
        }
    }

    /// The restrictions that any of the queried drives has.
    pub(super) async fn list_on_drives(&self) -> Result<ById> {
        let found = RefCell::default();
        let list =
            |set: SetIndex| self.list_on_set(set, &found).map_ok(move |()| set).boxed_local();
        // The empty replacement of a lost set must not shorten the wait for the others.
        let suffice =
            |sets: &[SetIndex]| sets.iter().any(|set| !lacks_records(self.sets().epoch(*set)));
        let targets = self.some_of(self.sets().indexes().collect(), SETS_LISTED);
        let listed = self.gather(targets, &list, &suffice).await;
        if listed.replies.is_empty() { Err(listed.error()) } else { Ok(found.take()) }
    }

    async fn list_on_set(&self, set: SetIndex, found: &RefCell<ById>) -> Result<()> {
        let mut after = None;
        loop {
            let request = ListRequest {
                prefix: system_key(RESTRICTIONS),
                after: after.map(ListAfter::Key),
                delimiter: None,
                markers: false,
                forwarded: false,
                limit: PAGE_KEYS,
            };
            let mut ends = Vec::new();
            let take = |page: ListPage| {
                found.borrow_mut().extend(page.entries.iter().filter_map(decode));
                if let Some(ListAfter::Key(end)) = page.fingerprint.next {
                    ends.push(end);
                }
            };
            self.list_page(set, &request, take).await?;
            after = ends.into_iter().min();
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Lists one page on the set's drives. A restriction is stored on a read quorum, so only a
    /// write quorum is certain to include it. A degraded set must still be readable, so a read
    /// quorum of replies suffices and the other drives get only a short wait.
    async fn list_page(
        &self,
        set: SetIndex,
        request: &ListRequest,
        mut take: impl FnMut(ListPage),
    ) -> Result<()> {
        let (sets, quorums) = (self.sets(), self.sets().quorums(set));
        let (mut replied, mut listed) = (DriveSet::EMPTY, DriveSet::EMPTY);
        for send in sets.tries() {
            let drives = (DriveSet::all(quorums.drives) - replied).iter();
            let requests = drives.map(|drive| (drive, Request::List(request.clone()))).collect();
            let mut replies = send(sets.mailbox(), set, requests);
            let mut deadline = self.runtime().now().plus(STEP_DEADLINE);
            while (listed & sets.voting_drives(set)).len() < quorums.accept
                && let Some((drive, reply)) = sets.next_before(&mut replies, deadline).await
            {
                match reply {
                    Reply::Listed(page) => {
                        listed.insert(drive);
                        take(page);
                    }
                    Reply::Failed(DriveError::Unavailable { .. }) => continue,
                    // A damaged index page must not lock out every user.
                    _ => {}
                }
                replied.insert(drive);
                // A failed or empty drive gives no evidence about restrictions.
                let voters = listed & sets.voting_drives(set);
                if voters.contains(drive) && voters.len() == quorums.read {
                    deadline = self.runtime().now().plus(HEDGE_DELAY_MAX);
                }
            }
            if replied.len() >= quorums.read {
                return Ok(());
            }
        }
        let short_by = (quorums.read - replied.len()) as u32;
        Err(Error::Unavailable { set, action: "read", short_by })
    }

    /// Deletes a finished restriction on the writable sets. The other sets keep listing it, so it
    /// is deleted there later.
    pub(super) async fn remove_from_drives(&self, id: u128) {
        let key = key_of(id);
        let remove = async |set| {
            let copy = self.read_copy_to_write(set, &key).await?;
            self.require_writable(&copy)?;
            match copy.record() {
                Some(_) => self.write_plain(&key, &copy, copy.unchanged(), None).await,
                None => Ok(()),
            }
        };
        let results = join_all(self.sets().indexes().map(remove)).await;
        for error in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "could not remove a finished restriction from a set");
        }
    }
}
