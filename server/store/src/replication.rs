//! The stored state of bucket replication: the rules, and the pending replication that writes
//! record under them. This module never contacts a target. See `docs/operating/replication.md` for
//! the guarantees.
//!
//! Invariants: a version's pending replication is stored in its record and so committed with it. A
//! bucket with rules is versioned. A bucket without rules costs no extra read.

mod chores;
mod debts;
mod replica;
pub(crate) mod tab;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{ExternalVersionId, Fields, Kind, Record};
use basalt_engine::seam::{Clock, Moment, Random, Spawn};
use basalt_engine::units::{Key, SetIndex, VersionId};
use basalt_net::reader::Head;
use bytes::Bytes;

use crate::api::{Bucket, Tags, Versioning};
use crate::bucket::rules::RulesRevision;
use crate::error::{Error, Result};
use crate::key::head::KeyRead;
use crate::metadata::decode_metadata;
use crate::rules::replication::{ReplicatedChange, Rules, uuid};
use crate::store::Store;
use crate::version::archive::lineage_after;
use tab::VersionReplication;

pub use chores::PendingRemoval;
pub use debts::{BacklogScan, PendingItem, PendingSubject, PendingVersion};
pub use replica::{ReplicaOrigin, ReplicaUpdate};

/// Editions that a core has at hand.
const EDITIONS_MAX: usize = 1000;
/// Times that rules are looked for which others replace meanwhile.
const ATTEMPTS: u32 = 16;
/// What is written within this time is taken to be there when a listing for later rules begins.
const QUICK_WRITE: Duration = Duration::from_millis(500);

/// A core's cache of replication rules. Revisions are immutable.
#[derive(Default)]
pub(crate) struct ReplicationRulesCache(RefCell<BTreeMap<RulesRevision, Rc<Rules>>>);

fn setting_of(edition: RulesRevision) -> String {
    format!("replication/{:016x}", edition.0)
}

/// The id that a version gets where it is owed from the start: MinIO takes none but UUIDs.
pub(crate) fn own_id(version: VersionId) -> ExternalVersionId {
    ExternalVersionId::new(uuid(version.0).as_bytes()).expect("a UUID is short, and ASCII")
}

fn tags_of(record: &Record) -> Tags {
    decode_metadata(record.metadata()).unwrap_or_default().1
}

/// Notes what a new version owes. A delete marker goes by the `tags` of what it covers.
pub(crate) fn owe_new(fields: &mut Fields, rules: &Rules, key: &[u8], tags: &Tags) {
    let news = if fields.kind == Kind::Marker {
        ReplicatedChange::Marker
    } else {
        ReplicatedChange::Version
    };
    let owed = rules.owed(news, key, Some(tags));
    if !owed.is_empty() {
        fields.extension.external_id.get_or_insert(own_id(fields.version));
        VersionReplication { owed, ..VersionReplication::default() }.write(fields);
    }
}

/// Notes what a version owes whose tags or protection a client has changed, and that had this `tab`.
pub(crate) fn owe_change(
    fields: &mut Fields,
    mut tab: VersionReplication,
    rules: Option<&Rules>,
    key: &[u8],
) {
    if let Some(rules) = rules {
        let (_, tags) = decode_metadata(fields.metadata.clone()).unwrap_or_default();
        let news = if tab.is_replica {
            ReplicatedChange::ChangeOfReplica
        } else {
            ReplicatedChange::Version
        };
        tab.owed.extend(rules.owed(news, key, Some(&tags)));
        // Who has the version is told even of tags by which it would not have got it.
        tab.owed.extend(tab.arrived.intersection(&rules.owed(news, key, None)));
    }
    if tab != VersionReplication::default() {
        tab.write(fields);
    }
}

/// What an upload keeps of the object to be, which may be the replica of an `original`.
pub(crate) fn upload_attributes(attributes: Bytes, original: Option<ExternalVersionId>) -> Bytes {
    match original {
        Some(_) => VersionReplication { id_to_be: original, ..VersionReplication::replica() }
            .among(attributes),
        None => attributes,
    }
}

/// Makes the object of an upload the replica that it was begun as, or notes what it owes.
pub(crate) fn note_completed(
    fields: &mut Fields,
    original_ms: Option<u64>,
    rules: Option<&Rules>,
    key: &[u8],
) -> Result<()> {
    match (VersionReplication::of(fields.metadata.clone()).id_to_be, original_ms, rules) {
        (Some(id), Some(modified_ms), _) => ReplicaOrigin { id, modified_ms }.stamp(fields),
        (None, None, Some(rules)) => {
            let (_, tags) = decode_metadata(fields.metadata.clone()).unwrap_or_default();
            owe_new(fields, rules, key, &tags);
        }
        (None, None, None) => {}
        _ => {
            return Err(Error::InvalidAnnex(
                "a multipart upload must be both created and completed as a replica, or neither",
            ));
        }
    }
    Ok(())
}

/// The time of a version that follows `head`. Targets tell by times which version is current, so one that is owed is
/// later than its predecessor, whatever the clocks of their writers say.
fn time_after(record: &Record, head: Option<&Head>) -> u64 {
    let before = head.filter(|_| {
        record.is_pending() && !VersionReplication::of(record.metadata()).owed.is_empty()
    });
    record.modified_ms().max(before.map_or(0, |(_, head)| head.modified_ms() + 1))
}

impl Store {
    /// Sets the replication rules for every write that starts after this returns.
    pub async fn set_replication(&self, bucket: &str, rules: Option<&Rules>) -> Result<()> {
        let new = rules.map(|_| RulesRevision(self.runtime().random_u64()));
        if let Some((edition, rules)) = new.zip(rules) {
            self.require_sets_upgraded("replication").await?;
            let stored = serde_json::to_vec(rules).expect("texts, numbers and lists");
            self.set_bucket_setting(bucket, &setting_of(edition), Some(stored.into())).await?;
        }
        let sending_existing = new.filter(|_| rules.is_some_and(Rules::send_existing));
        if let Some(edition) = sending_existing {
            self.begin_catching_up(self.bucket(bucket).await?.incarnation, Some(edition)).await?;
        }
        let before = self.name_replication(bucket, new).await?;
        // Other rules may have been set in between, and caught up with.
        if sending_existing.is_some() {
            self.begin_catching_up(before.incarnation, None).await?;
        }
        if let Some(former) = before.replication.filter(|former| Some(*former) != new)
            && let Err(error) = self.set_bucket_setting(bucket, &setting_of(former), None).await
        {
            tracing::debug!(bucket, %error, "could not remove the previous replication rules; they have no effect");
        }
        Ok(())
    }

    /// The replication rules of the bucket as read, or newer rules that have replaced them.
    pub async fn replication(&self, bucket: &Bucket) -> Result<Option<Rc<Rules>>> {
        let mut named = bucket.replication;
        for _ in 0..ATTEMPTS {
            let Some(edition) = named else { return Ok(None) };
            if let Some(rules) = self.known_rules().0.borrow().get(&edition) {
                return Ok(Some(Rc::clone(rules)));
            }
            let setting = setting_of(edition);
            let Some(stored) = Box::pin(self.bucket_setting(&bucket.name, &setting)).await? else {
                named = Box::pin(self.bucket(&bucket.name)).await?.replication;
                continue;
            };
            let Ok(rules) = serde_json::from_slice(&stored) else { break };
            let mut known = self.known_rules().0.borrow_mut();
            if known.len() >= EDITIONS_MAX {
                known.clear();
            }
            return Ok(Some(Rc::clone(known.entry(edition).or_insert(Rc::new(rules)))));
        }
        Err(Error::ReplicationUnreadable)
    }

    /// Those that a write of this key goes by: a key that keeps no versions is not replicated.
    pub(crate) async fn replication_of(
        &self,
        bucket: &Bucket,
        key: &[u8],
    ) -> Result<Option<Rc<Rules>>> {
        match bucket.replication.is_some() && bucket.versioning_of(key) == Versioning::Enabled {
            true => self.replication(bucket).await,
            false => Ok(None),
        }
    }

    /// To be called after versions were written to a bucket that was read, with that `edition`, after they had `begun`. The
    /// listing for existing versions waits for quick writes only; behind a slow one it begins anew.
    pub(crate) fn catch_up_behind_write(
        &self,
        bucket: &str,
        edition: Option<RulesRevision>,
        begun: Moment,
    ) {
        if self.runtime().now().since(begun) < QUICK_WRITE {
            return;
        }
        let (store, name) = (self.clone(), bucket.to_owned());
        self.runtime().spawn(async move {
            let look = async {
                let now = store.bucket(&name).await?;
                if now.replication != edition
                    && store.replication(&now).await?.is_some_and(|rules| rules.send_existing())
                {
                    store.begin_catching_up(now.incarnation, None).await?;
                }
                Ok::<(), Error>(())
            };
            if let Err(error) = Box::pin(look).await {
                tracing::debug!(bucket = name, %error, "a slow write may have missed new rules");
            }
        });
    }

    /// The record of a new version as it is proposed after the head that was `read`. An id that a version of the key
    /// has already fails it as a condition does.
    pub(crate) async fn following(
        &self,
        (set, key): (SetIndex, &Key),
        read: &KeyRead,
        versioning: Versioning,
        record: &Record,
    ) -> Result<Fields> {
        let mut lineage = lineage_after(versioning, read.head());
        if let (Some(id), Some(lineage)) = (record.extension().external_id, &mut lineage) {
            if id != own_id(record.version()) {
                Box::pin(self.check_unused(set, key, read, id)).await?;
            }
            lineage.has_external_ids = true;
        }
        Ok(Fields { lineage, modified_ms: time_after(record, read.head()), ..record.fields() })
    }

    /// Notes what a delete marker owes that follows the head that was `read`.
    pub(crate) async fn owe_marker(
        &self,
        (set, key): (SetIndex, &Key),
        read: &KeyRead,
        rules: &Rules,
        marker: Record,
    ) -> Result<Record> {
        let covered = self.current_version(set, key, read, false).await?;
        let tags = covered.map(|version| tags_of(&version.record)).unwrap_or_default();
        let mut fields = marker.fields();
        owe_new(&mut fields, rules, key.name(), &tags);
        Ok(Record::encode(&fields))
    }
}
