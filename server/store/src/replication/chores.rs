//! Replication tasks that no version's record can hold: replicating a version's deletion, and
//! scanning versions that predate the rules. Each task is a system key that includes the bucket's
//! incarnation and is marked as pending replication, so drives list it like a pending version.
//!
//! Invariant: a deletion's task is durable before the version is deleted. It records that the
//! deletion was requested, not that it happened. A site that may have sent a version to another
//! site also sends it the deletion, whatever its origin.

use basalt_engine::record::{Fields, Kind, PendingFlags, Record, RecordExtension};
use basalt_engine::seam::{Clock, Random};
use basalt_engine::units::{Incarnation, Key, Keyspace};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::tab::VersionReplication;
use super::{QUICK_WRITE, own_id, tags_of};
use crate::api::{
    Bucket, Condition, Deletion, ListVersions, ListedVersion, Tags, Versioning, VersionsFrom,
};
use crate::bucket::SYSTEM_SET;
use crate::bucket::rules::RulesRevision;
use crate::delete::DeleteOrigin;
use crate::error::{Error, Result};
use crate::home::RoutedKey;
use crate::key::head::KeyRead;
use crate::key::register::Write;
use crate::list::Range;
use crate::rules::replication::{ReplicatedChange, Rules, TargetId, Targets};
use crate::set_aside::SkippedItems;
use crate::store::Store;
use crate::version::VersionName;
use crate::version::archive::Version;

pub(super) const REMOVALS: &str = "replication-removal/";
pub(super) const CATCHING_UP: &str = "replication-existing";
const PAGE: u32 = 500;
const KEYS_IN_FLIGHT: usize = 16;
/// Rules that their bucket does not name after this have failed to be set.
const NAMING_TAKES_MS: u64 = 10 * 60 * 1000;
/// Between a walk that has skipped versions and the next one.
const REPEAT_AFTER_MS: u64 = 60 * 1000;

/// A version deletion that is pending replication.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingRemoval {
    pub key: String,
    pub name: String,
    /// What the version is called at a target that does not take its name. Each arrival here has another.
    pub alias: String,
    pub owed: Targets,
    pub asked_ms: u64,
}

/// The key and version after which the scan of existing versions resumes.
type Bookmark = Option<(String, String)>;

/// The bookmark of a walk that has skipped versions, and is repeated after its end. An empty key stands for the pause
/// before that. Earlier releases cannot parse it, and start again.
type AfterSkipping = (String, String, bool);

fn chore_key(bucket: Incarnation, name: &str) -> Key {
    Key::new(Keyspace::System, bucket, name.as_bytes())
}

impl Store {
    /// `None` ends it.
    async fn write_chore(
        &self,
        key: Key,
        (before, condition): (&KeyRead, Condition),
        chore: Option<&impl Serialize>,
    ) -> Result<()> {
        let Some(chore) = chore else {
            let write = Write::tombstone(key, self.tombstone(), condition, before);
            return self.write_key(SYSTEM_SET, write).await;
        };
        let value = serde_json::to_vec(chore).expect("texts and numbers");
        let extension =
            RecordExtension { pending: PendingFlags::REPLICATION, ..RecordExtension::default() };
        let record =
            Record::encode(&Fields { extension, ..self.system_record(value.into()).fields() });
        self.write_key(SYSTEM_SET, Write::staged(key, record, condition, before, None)).await
    }

    async fn set_chore(&self, key: Key, chore: Option<&impl Serialize>) -> Result<()> {
        let store = self.for_records();
        let before = store.read_key(SYSTEM_SET, &key).await?;
        store.write_chore(key, (&before, Condition::None), chore).await
    }

    /// To be called before a version of `object` is removed.
    pub(crate) async fn owe_removal(
        &self,
        object: &Key,
        version: &Version,
        rules: &Rules,
        deleter: DeleteOrigin,
    ) -> Result<()> {
        let (record, tab) = (&version.record, VersionReplication::of(version.record.metadata()));
        let owed = match deleter {
            DeleteOrigin::Client => {
                let is_filtered = record.kind() != Kind::Marker && tab.arrived.is_empty();
                let tags = is_filtered.then(|| tags_of(record));
                rules.owed(ReplicatedChange::Removal, object.name(), tags.as_ref())
            }
            // What was sent from here may have reached a site after the removal did.
            DeleteOrigin::OtherStore => {
                let is_sent =
                    |site: &TargetId| !tab.is_replica || rules.hand_on(*site, record.modified_ms());
                rules.sites().into_iter().filter(is_sent).collect()
            }
            DeleteOrigin::Lifecycle(_) => Targets::new(),
        };
        let removal = PendingRemoval {
            key: String::from_utf8_lossy(object.name()).into_owned(),
            name: version.name().to_string(),
            alias: own_id(record.version()).as_str().to_owned(),
            owed,
            asked_ms: self.runtime().wall().0,
        };
        if removal.owed.is_empty() {
            return Ok(());
        }
        let name = format!("{REMOVALS}{:032x}", self.runtime().random_u128());
        self.set_chore(chore_key(object.bucket(), &name), Some(&removal)).await
    }

    pub async fn pending_removal(
        &self,
        bucket: &Bucket,
        chore: &str,
    ) -> Result<Option<PendingRemoval>> {
        let read = self.read_key(SYSTEM_SET, &chore_key(bucket.incarnation, chore)).await?;
        Ok(read.live().and_then(|record| serde_json::from_slice(&record.metadata()).ok()))
    }

    /// Whether the version is deleted. If the deletion `is_for_sites` and a site has replicated the
    /// version here again, it is deleted again unless it is now under retention or legal hold. With
    /// other targets it may have been restored on purpose.
    pub async fn has_removed(
        &self,
        bucket: &Bucket,
        removal: &PendingRemoval,
        is_for_sites: bool,
    ) -> Result<bool> {
        let Some(name) = VersionName::parse(&removal.name) else { return Ok(false) };
        let key = Bytes::from(removal.key.clone());
        let object = Key::new(Keyspace::Objects, bucket.incarnation, &key);
        let find = async |home: RoutedKey| {
            let read = home.read_key(home.place.set, &object).await?;
            home.version_named(home.place.set, &object, &read, name, false).await
        };
        let Some(Version { record, .. }) = self.at_home(&bucket.name, &key, find).await? else {
            return Ok(true);
        };
        let has_returned = VersionReplication::of(record.metadata()).is_replica
            && own_id(record.version()).as_str() != removal.alias;
        if !has_returned || !is_for_sites {
            return Ok(false);
        }
        let deletion = Deletion { version: Some(name), ..Deletion::of(key) };
        match self.remove_replica(&bucket.name, &deletion).await {
            Err(Error::Protected { .. }) => return Ok(false),
            removed => removed?,
        };
        tracing::info!(
            bucket = bucket.name,
            key = removal.key,
            version = removal.name,
            "a site replicated a version that a client had deleted; deleting it again"
        );
        Ok(true)
    }

    pub async fn has_pending_removals(&self, bucket: &Bucket) -> Result<bool> {
        let mut chores = Range::all(SYSTEM_SET, chore_key(bucket.incarnation, REMOVALS));
        Ok(chores.next(self).await?.is_some())
    }

    /// Stores what is `left` of a deletion task. The task ends when no target is pending.
    pub async fn note_removal(
        &self,
        bucket: &Bucket,
        chore: &str,
        left: &PendingRemoval,
    ) -> Result<()> {
        let left = Some(left).filter(|left| !left.owed.is_empty());
        self.set_chore(chore_key(bucket.incarnation, chore), left).await
    }

    /// It waits for rules that are `awaited`: who names them may be cut off right after that.
    pub(super) async fn begin_catching_up(
        &self,
        bucket: Incarnation,
        awaited: Option<RulesRevision>,
    ) -> Result<()> {
        let awaited = awaited.map(|edition| edition.0);
        self.set_chore(chore_key(bucket, CATCHING_UP), Some(&awaited)).await
    }

    /// Whether some existing versions may not be marked as pending yet.
    pub async fn is_catching_up(&self, bucket: &Bucket) -> Result<bool> {
        let key = chore_key(bucket.incarnation, CATCHING_UP);
        Ok(bucket.replication.is_some() && self.read_key(SYSTEM_SET, &key).await?.live().is_some())
    }

    /// Marks the next page of existing versions as pending under rules that are newer than they
    /// are. Returns whether the scan can continue.
    pub async fn catch_up_with_rules(&self, bucket: &Bucket) -> Result<bool> {
        let key = chore_key(bucket.incarnation, CATCHING_UP);
        let before = self.read_key(SYSTEM_SET, &key).await?;
        let Some(chore) = before.live() else { return Ok(false) };
        let (bookmark, has_skipped) =
            match serde_json::from_slice::<AfterSkipping>(&chore.metadata()) {
                Ok((key, name, _)) if !key.is_empty() => (Some((key, name)), true),
                Ok(_) if self.runtime().wall().0 < chore.modified_ms() + REPEAT_AFTER_MS => {
                    return Ok(false);
                }
                _ => (
                    serde_json::from_slice::<Bookmark>(&chore.metadata()).unwrap_or_default(),
                    false,
                ),
            };
        // In this order: rules are named before their chore is written.
        let bucket = self.bucket(&bucket.name).await?;
        if let Ok(awaited) = serde_json::from_slice(&chore.metadata())
            && bucket.replication != Some(RulesRevision(awaited))
            && self.runtime().wall().0 < chore.modified_ms() + NAMING_TAKES_MS
        {
            return Ok(false);
        }
        if bookmark.is_none() {
            self.runtime().sleep(2 * QUICK_WRITE).await;
        }
        let aside = SkippedItems::new("replication of existing versions");
        let next = match self.replication(&bucket).await?.filter(|rules| rules.send_existing()) {
            Some(rules) => self.catch_up_behind(&bucket, &rules, bookmark, &aside).await?,
            None => None,
        };
        let after = (&before, before.condition());
        let written = if has_skipped || aside.count() > 0 {
            let (behind, name) = next.clone().unwrap_or_default();
            self.write_chore(key, after, Some(&(behind, name, true))).await
        } else {
            self.write_chore(key, after, next.is_some().then_some(&next)).await
        };
        match written {
            // It has begun anew.
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(true),
            written => written.map(|()| next.is_some()),
        }
    }

    async fn catch_up_behind(
        &self,
        bucket: &Bucket,
        rules: &Rules,
        bookmark: Bookmark,
        aside: &SkippedItems,
    ) -> Result<Bookmark> {
        let after = bookmark.and_then(|(key, name)| {
            Some(VersionsFrom::Version(key.into(), VersionName::parse(&name)?))
        });
        let (name, prefix) = (bucket.name.clone(), Bytes::new());
        let list = ListVersions { bucket: name, prefix, delimiter: None, after, limit: PAGE };
        let listing = self.list_versions_for(list, Some(aside)).await?;
        let lacking = lacking(bucket, rules, listing.entries);
        let keys: Vec<_> = lacking.chunk_by(|one, next| one.0 == next.0).collect();
        let named = rules.targets();
        let owe = async |versions: &[(Bytes, VersionName, Targets)]| {
            for (key, name, owed) in versions {
                let noted = self.change_tab(bucket, key, *name, |tab, _| {
                    tab.arrived.retain(|target| named.contains(target));
                    tab.owed.extend(owed);
                });
                match noted.await {
                    Err(Error::InvalidAnnex(why)) => {
                        tracing::warn!(
                            bucket = bucket.name,
                            ?key,
                            why,
                            "a version is not replicated; write it again"
                        );
                    }
                    Err(error) => {
                        let key = Key::new(Keyspace::Objects, bucket.incarnation, key);
                        aside.add(self, &key, &error).await;
                    }
                    Ok(()) => {}
                }
            }
        };
        for keys in keys.chunks(KEYS_IN_FLIGHT) {
            join_all(keys.iter().map(|versions| owe(versions))).await;
        }
        Ok(match listing.next {
            Some(VersionsFrom::Version(key, name)) => {
                Some((String::from_utf8_lossy(&key).into_owned(), name.to_string()))
            }
            _ => None,
        })
    }
}

/// Which targets lack which of these versions, and are not owed them yet. The oldest of a key comes first.
fn lacking(
    bucket: &Bucket,
    rules: &Rules,
    entries: Vec<ListedVersion>,
) -> Vec<(Bytes, VersionName, Targets)> {
    let mut lacking = Vec::new();
    // A delete marker goes by the tags of what it covers.
    let mut covered = (Bytes::new(), Tags::new());
    for entry in entries.into_iter().rev() {
        let ListedVersion::Version { object, name, is_marker, .. } = entry else { continue };
        if !is_marker || covered.0 != object.key {
            covered = (object.key.clone(), object.attributes().1);
        }
        let tab = VersionReplication::of(object.kept);
        let mut owed =
            rules.owed(ReplicatedChange::Existing { is_marker }, &object.key, Some(&covered.1));
        owed.retain(|target| !tab.owed.contains(target) && !tab.arrived.contains(target));
        owed.retain(|target| !tab.is_replica || rules.hand_on(*target, object.modified_ms));
        let is_versioned = bucket.versioning_of(&object.key) == Versioning::Enabled;
        if is_versioned && !object.is_lost && !owed.is_empty() {
            lacking.push((object.key, name, owed));
        }
    }
    lacking
}
