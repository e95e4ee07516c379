//! Heal sequences (`mc admin heal` on a bucket): walks the versions, reports the drive state of
//! each, and heals missing shards. Erasure sets also heal automatically; this call gives an
//! immediate result.
//!
//! A client starts a sequence and polls for results. Each poll resumes where the previous one
//! ended. Progress is stored, so any core of any node can serve a poll, and a sequence that is no
//! longer polled does no work. Each result is reported once.

use std::time::Duration;

use basalt_admin_types::heal::{HealItem, HealPage, HealStart, ItemDrive, ItemDrives};
use basalt_cluster::layout::DeploymentInventory;
use basalt_encoding::date::iso;
use basalt_engine::seam::{Clock, Random};
use basalt_jobs::Jobs;
use basalt_jobs::examine::{Drives, ExamineOptions, ExamineReport, Health};
use basalt_sets::version::VersionName;
use basalt_store::{Error, ListVersions, ListedVersion, Result, Store, VersionsFrom};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The prefix of the stored values that hold heal sequences.
const WALKS: &str = "walk/";
/// How long one poll may work before it responds.
const AT_ONCE: Duration = Duration::from_secs(2);
/// The most items in one response, and how many are examined concurrently.
const ITEMS_MAX: u32 = 500;
const SIDE_BY_SIDE: usize = 8;
/// A sequence that is older than this is deleted when the next one starts.
const KEPT_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealSequenceRequest {
    /// Empty: all buckets.
    pub bucket: String,
    pub prefix: String,
    pub step: Step,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    Begin(Options),
    /// A poll, with the token that the start request returned.
    GoOn(String),
    Stop,
}

/// The client's heal options, which responses echo.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    recursive: bool,
    dry_run: bool,
    remove: bool,
    recreate: bool,
    /// 2: every byte is read.
    scan_mode: u8,
    update_parity: bool,
    nolock: bool,
    /// Only keys of this pool, and of the set with this number in its pool; both from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pool: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    set: Option<usize>,
}

const EVERY_BYTE: u8 = 2;

impl Options {
    fn care(&self) -> ExamineOptions {
        ExamineOptions { reads: self.scan_mode == EVERY_BYTE, mends: !self.dry_run }
    }

    /// Heals a version before it changes its parity, which needs all its drives. Also returns whether it did that.
    async fn apply(
        &self,
        store: &Store,
        bucket: &str,
        key: &Bytes,
        name: VersionName,
    ) -> Result<(ExamineReport, bool)> {
        let inspector = store.inspector();
        let report = inspector.examine(bucket, key, Some(name), self.care()).await?;
        if !self.update_parity || self.dry_run {
            return Ok((report, false));
        }
        match inspector.update_parity(bucket, key, Some(name)).await {
            Ok(true) => {}
            Ok(false) => return Ok((report, false)),
            Err(Error::Full { .. }) => {
                let cause =
                    "the drives have no room for a second copy of it, or of one of its parts";
                return Err(Error::Reshape(cause.to_owned()));
            }
            Err(Error::Unavailable { .. }) => {
                let cause =
                    "its parity changes only while all drives of its erasure set take writes";
                return Err(Error::Reshape(cause.to_owned()));
            }
            Err(error) => return Err(error),
        }
        let options = ExamineOptions { reads: false, mends: true };
        Ok((inspector.examine(bucket, key, Some(name), options).await?, true))
    }

    fn take_in(&self, (pool, set): (usize, usize)) -> bool {
        self.pool.is_none_or(|meant| meant == pool) && self.set.is_none_or(|meant| meant == set)
    }
}

/// The stored progress of a heal sequence.
#[derive(Serialize, Deserialize)]
struct HealSequence {
    bucket: String,
    prefix: String,
    options: Options,
    began_ms: u64,
    #[serde(rename = "told")]
    items_reported: u64,
    /// The current bucket, and the last version reported in it.
    at: Option<(String, Option<(String, String)>)>,
}

impl HealSequence {
    fn message(&self, summary: &str, items: Vec<HealItem>) -> Value {
        json!(HealPage {
            summary: summary.to_owned(),
            detail: String::new(),
            start_time: Some(iso(self.began_ms)),
            settings: json!(self.options),
            items,
        })
    }
}

/// Serves heal sequences on one core.
pub(crate) struct HealSequences<'a> {
    pub(crate) store: &'a Store,
    pub(crate) places: &'a DeploymentInventory,
}

impl HealSequences<'_> {
    pub(crate) async fn answer(&self, asked: HealSequenceRequest) -> Result<Value> {
        let HealSequenceRequest { bucket, prefix, step } = asked;
        let now_ms = self.store.runtime().wall().0;
        match step {
            Step::Begin(options) => {
                if !bucket.is_empty() {
                    self.store.buckets().get(&bucket).await?;
                }
                self.forget(|walk| walk.began_ms.saturating_add(KEPT_MS) < now_ms).await?;
                let walk = HealSequence {
                    bucket,
                    prefix,
                    options,
                    began_ms: now_ms,
                    items_reported: 0,
                    at: None,
                };
                let token = format!("{:032x}", self.store.runtime().random_u128());
                let before = self.store.values().get_for_update(&format!("{WALKS}{token}")).await?;
                self.store.values().update(before, Some(encode(&walk))).await?;
                Ok(begun(&token, now_ms))
            }
            Step::GoOn(token) => self.go_on(&token).await,
            Step::Stop => {
                let stopped =
                    self.forget(|walk| (&walk.bucket, &walk.prefix) == (&bucket, &prefix));
                Ok(begun(stopped.await?.as_deref().unwrap_or("unknown"), now_ms))
            }
        }
    }

    /// Deletes the selected sequences. Returns the token of one of them.
    async fn forget(&self, is_meant: impl Fn(&HealSequence) -> bool) -> Result<Option<String>> {
        let mut forgotten = None;
        for (token, value) in self.store.values().list(WALKS).await? {
            if decode(&value).is_none_or(|walk| is_meant(&walk)) {
                let before = self.store.values().get_for_update(&format!("{WALKS}{token}")).await?;
                match self.store.values().update(before, None).await {
                    // After a conflict the sequence is still being polled. It ends soon, or a later call deletes it.
                    Ok(()) | Err(Error::Conflict) => forgotten = Some(token),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(forgotten)
    }

    async fn go_on(&self, token: &str) -> Result<Value> {
        let before = self.store.values().get_for_update(&format!("{WALKS}{token}")).await?;
        let Some(mut walk) = before.bytes.as_ref().and_then(decode) else {
            return Ok(json!(HealPage {
                summary: "stopped".to_owned(),
                detail: "Unknown heal sequence: it has finished or was stopped.".to_owned(),
                settings: json!({}),
                ..HealPage::default()
            }));
        };
        let ends = self.store.runtime().now().plus(AT_ONCE);
        let mut items = Vec::new();
        let mut is_at_end = false;
        while items.len() < ITEMS_MAX as usize && self.store.runtime().now() < ends && !is_at_end {
            is_at_end = !self.step(&mut walk, &mut items).await?;
        }
        let response = walk.message(if is_at_end { "finished" } else { "running" }, items);
        let kept = (!is_at_end).then(|| encode(&walk));
        match self.store.values().update(before, kept).await {
            Ok(()) => Ok(response),
            // A concurrent request advanced the sequence and receives these results.
            Err(Error::Conflict) => Ok(walk.message("running", Vec::new())),
            Err(error) => Err(error),
        }
    }

    /// Examines the next bucket or page of versions. Returns `false` if none is left.
    async fn step(&self, walk: &mut HealSequence, items: &mut Vec<HealItem>) -> Result<bool> {
        let Some((bucket, after)) = walk.at.clone() else {
            let Some(first) = self.bucket_after(walk, "").await? else { return Ok(false) };
            self.enter(walk, first, items).await;
            return Ok(true);
        };
        let listing = match walk.options.recursive || !walk.prefix.is_empty() {
            true => self.next_versions(walk, &bucket, after).await,
            false => Ok(basalt_store::VersionListing::default()),
        };
        let listing = match listing {
            // It was removed meanwhile.
            Err(Error::NoSuchBucket) => basalt_store::VersionListing::default(),
            listing => listing?,
        };
        if listing.entries.is_empty() {
            let Some(next) = self.bucket_after(walk, &bucket).await? else { return Ok(false) };
            self.enter(walk, next, items).await;
            return Ok(true);
        }
        let options = &walk.options.clone();
        let versions = listing.entries.into_iter().filter_map(|entry| match entry {
            ListedVersion::Version { object, name, is_marker, .. } => {
                Some((object.key, name, is_marker))
            }
            ListedVersion::CommonPrefix(_) => None,
        });
        let (store, of) = (self.store, &bucket);
        let examine = |(key, name, is_marker): (Bytes, VersionName, bool)| async move {
            let is_meant =
                options.take_in(self.places.pool_of(store.registers().place(of, &key).set));
            // A marker has no bytes.
            let found = match is_marker || !is_meant {
                true => None,
                false => Some(options.apply(store, of, &key, name).await),
            };
            (key, name, found)
        };
        let mut examined = stream::iter(versions.map(examine)).buffered(SIDE_BY_SIDE);
        while let Some((key, name, found)) = examined.next().await {
            let key = String::from_utf8_lossy(&key).into_owned();
            match found {
                // The version was removed concurrently.
                None | Some(Err(Error::NoSuchKey | Error::NoSuchVersion)) => {}
                Some(found) => {
                    walk.items_reported += 1;
                    let version = (name != VersionName::Null).then(|| name.to_string());
                    let named = (&*bucket, &*key, version.unwrap_or_default());
                    let is_recoded = matches!(found, Ok((_, true)));
                    let item = item(self.places, walk.items_reported, named, found.map(|it| it.0));
                    let recoded = options.update_parity.then_some(is_recoded);
                    items.push(HealItem { recoded, ..item });
                }
            }
            walk.at = Some((bucket.clone(), Some((key, name.to_string()))));
        }
        Ok(true)
    }

    async fn next_versions(
        &self,
        walk: &HealSequence,
        bucket: &str,
        after: Option<(String, String)>,
    ) -> Result<basalt_store::VersionListing> {
        let after = after.map(|(key, name)| match VersionName::parse(&name) {
            Some(name) => VersionsFrom::Version(Bytes::from(key), name),
            None => VersionsFrom::Key(Bytes::from(key)),
        });
        let list = ListVersions {
            bucket: bucket.to_owned(),
            prefix: Bytes::from(walk.prefix.clone()),
            delimiter: None,
            after,
            limit: ITEMS_MAX / 10,
        };
        self.store.lister().list_versions(list).await
    }

    /// The first bucket after `name` that the sequence covers.
    async fn bucket_after(&self, walk: &HealSequence, name: &str) -> Result<Option<String>> {
        let buckets = self.store.buckets().list().await?.into_iter().map(|bucket| bucket.name);
        let is_meant = |one: &String| walk.bucket.is_empty() || *one == walk.bucket;
        Ok(buckets.filter(|one| is_meant(one) && **one > *name).min())
    }

    /// Reports on the bucket itself: the drives of all sets.
    async fn enter(&self, walk: &mut HealSequence, bucket: String, items: &mut Vec<HealItem>) {
        walk.items_reported += 1;
        let inspector = self.store.inspector();
        let probes = self.store.sets().indexes().map(|set| inspector.probe_set_drives(set));
        let found: Drives = join_all(probes).await.into_iter().flatten().collect();
        items.push(HealItem {
            result_id: walk.items_reported,
            kind: "bucket".to_owned(),
            bucket: bucket.clone(),
            disk_count: found.len(),
            set_count: self.places.sets_in_use().count(),
            before: drives(self.places, &found),
            after: drives(self.places, &found),
            object_size: Some(0),
            ..HealItem::default()
        });
        walk.at = Some((bucket, None));
    }
}

/// The result for one version, in the format that clients expect.
fn item(
    places: &DeploymentInventory,
    number: u64,
    (bucket, key, version): (&str, &str, String),
    found: Result<ExamineReport>,
) -> HealItem {
    let (found, detail) = match found {
        Ok(found) => (Some(found), String::new()),
        Err(error) => (None, error.to_string()),
    };
    let seen = |when: fn(&ExamineReport) -> &Drives| match &found {
        Some(found) => drives(places, when(found)),
        None => drives(places, &Drives::new()),
    };
    HealItem {
        result_id: number,
        kind: "object".to_owned(),
        bucket: bucket.to_owned(),
        object: key.to_owned(),
        version_id: version,
        detail,
        parity_blocks: Some(found.as_ref().map_or(0, |found| found.parity_shards)),
        data_blocks: Some(found.as_ref().map_or(0, |found| found.data_shards)),
        disk_count: found.as_ref().map_or(0, |found| found.before.len()),
        set_count: 1,
        before: seen(|found| &found.before),
        after: seen(|found| &found.after),
        object_size: Some(found.as_ref().map_or(0, |found| found.size as i64)),
        recoded: None,
    }
}

fn drives(places: &DeploymentInventory, found: &Drives) -> ItemDrives {
    let entries = found.iter().map(|((set, position), health)| {
        let endpoint = places.drive(*set, *position).name.clone();
        ItemDrive { uuid: String::new(), endpoint, state: state(*health).to_owned() }
    });
    ItemDrives { drives: json!(Vec::from_iter(entries)) }
}

fn state(health: Health) -> &'static str {
    match health {
        Health::Sound => "ok",
        Health::Away => "offline",
        Health::Missing => "missing",
        Health::Wrong => "corrupt",
    }
}

fn begun(token: &str, now_ms: u64) -> Value {
    let (client_token, start_time) = (token.to_owned(), iso(now_ms));
    json!(HealStart { client_token, client_address: String::new(), start_time })
}

fn encode(walk: &HealSequence) -> Bytes {
    serde_json::to_vec(walk).expect("names are texts").into()
}

fn decode(bytes: &Bytes) -> Option<HealSequence> {
    serde_json::from_slice(bytes).ok()
}

#[cfg(test)]
mod tests {
    use basalt_cluster::layout::testing::places;
    use basalt_engine::units::DriveIndex;
    use basalt_store::testing::TestStore;
    use basalt_store::{
        BytesSource, Condition, Put, StorageClass, Versioning, VersioningExclusions,
    };

    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;

    fn ask(bucket: &str, prefix: &str, step: Step) -> HealSequenceRequest {
        HealSequenceRequest { bucket: bucket.to_owned(), prefix: prefix.to_owned(), step }
    }

    /// Returns all items that a sequence reports, and the number of responses that this took.
    async fn run_to_end(
        walks: &HealSequences<'_>,
        asked: HealSequenceRequest,
    ) -> (Vec<Value>, usize) {
        let begun = walks.answer(asked.clone()).await.expect("all is well");
        let token = begun["clientToken"].as_str().expect("a token").to_owned();
        let (mut items, mut answers) = (Vec::new(), 0);
        loop {
            let step = Step::GoOn(token.clone());
            let response = walks
                .answer(HealSequenceRequest { step, ..asked.clone() })
                .await
                .expect("all is well");
            items.extend(response["Items"].as_array().expect("items").clone());
            answers += 1;
            if response["Summary"] != "running" {
                assert_eq!(response["Summary"], "finished");
                return (items, answers);
            }
        }
    }

    #[test]
    fn each_version_is_reported_once_and_healed() {
        let world = TestStore::new(1, NOW_MS);
        let (store, off) = (world.store.clone(), world.mailbox.off.clone());
        world.simulation.block_on(&world.runtime, async move {
            let places = places(1);
            let walks = HealSequences { store: &store, places: &places };
            for bucket in ["one", "two"] {
                store.buckets().create(bucket).await.expect("made");
            }
            let versioning = (Versioning::Enabled, VersioningExclusions::default());
            store.buckets().set_versioning("two", versioning.0, versioning.1).await.expect("set");
            off.borrow_mut().push(DriveIndex(3));
            let names = (0..700).map(|number| ("one", format!("a/{number:03}")));
            for (bucket, key) in names.chain([("two", "k".to_owned()), ("two", "k".to_owned())]) {
                // Small payloads are sent with their records, to the drives that are online.
                let body = vec![1; if bucket == "two" { 100_000 } else { 3 }];
                let put = Put {
                    bucket: bucket.to_owned(),
                    key: Bytes::from(key),
                    size: body.len() as u64,
                    class: StorageClass::Standard,
                    metadata: Vec::new(),
                    tags: Vec::new(),
                    condition: Condition::None,
                };
                store
                    .objects()
                    .put(put, &mut BytesSource::new(body.into()))
                    .await
                    .expect("three are enough");
            }
            off.borrow_mut().clear();
            let options = Options { recursive: true, ..Options::default() };
            let everything = ask("", "", Step::Begin(options.clone()));
            let (items, answers) = run_to_end(&walks, everything.clone()).await;
            assert!(answers > 1, "a page is not all of it");
            let numbers: Vec<_> =
                items.iter().filter_map(|item| item["resultId"].as_u64()).collect();
            assert_eq!(numbers, (1..=704).collect::<Vec<_>>(), "two buckets and their versions");
            let versions = items.iter().filter(|item| item["bucket"] == "two");
            assert_eq!(versions.filter(|item| item["versionId"] != "").count(), 2);
            let lacked = |items: &[Value], when: &str| {
                let drives = items.iter().flat_map(|item| item[when]["drives"].as_array());
                drives.flatten().filter(|drive| drive["state"] == "missing").count()
            };
            assert!(lacked(&items, "before") > 0, "a drive was away");
            assert_eq!(lacked(&items, "after"), 0);
            let (again, _) = run_to_end(&walks, everything).await;
            assert_eq!(lacked(&again, "before"), 0);
            let (some, _) = run_to_end(&walks, ask("one", "a/69", Step::Begin(options))).await;
            assert_eq!(some.len(), 11, "the bucket and what begins so");
            let bucket = Step::Begin(Options::default());
            assert_eq!(run_to_end(&walks, ask("one", "", bucket)).await.0.len(), 1);
        });
    }

    #[test]
    fn a_heal_sequence_covers_only_the_requested_pool_and_set() {
        let world = TestStore::grown(1);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            // The keys are on the only set of the first pool, and on the first of the second.
            let places = places(1);
            let walks = HealSequences { store: &store, places: &places };
            store.buckets().create("one").await.expect("made");
            let mut keys = [0; 2];
            for key in (0..120).map(|number| Bytes::from(number.to_string())) {
                keys[usize::from(store.registers().place("one", &key).set.0)] += 1;
                let put = Put {
                    bucket: "one".to_owned(),
                    key,
                    size: 1,
                    class: StorageClass::Standard,
                    metadata: Vec::new(),
                    tags: Vec::new(),
                    condition: Condition::None,
                };
                store
                    .objects()
                    .put(put, &mut BytesSource::new(vec![1].into()))
                    .await
                    .expect("stored");
            }
            for (pool, set, expected) in [
                (Some(0), None, keys[0]),
                (Some(1), Some(0), keys[1]),
                (Some(1), Some(1), 0),
                (Some(2), None, 0),
                (None, Some(0), 120),
            ] {
                let said = json!({"recursive": true, "pool": pool, "set": set});
                let begin = Step::Begin(serde_json::from_value(said).expect("options"));
                let (items, _) = run_to_end(&walks, ask("one", "", begin)).await;
                assert_eq!(items.len(), 1 + expected, "pool {pool:?}, set {set:?}");
            }
        });
    }

    #[test]
    fn a_heal_sequence_can_be_stopped() {
        let world = TestStore::new(1, NOW_MS);
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let places = places(1);
            let walks = HealSequences { store: &store, places: &places };
            store.buckets().create("one").await.expect("made");
            let begin = Step::Begin(Options::default());
            let missing = walks.answer(ask("none", "", begin.clone())).await;
            assert_eq!(missing, Err(Error::NoSuchBucket));
            let begun = walks.answer(ask("one", "", begin)).await.expect("begun");
            let stopped = walks.answer(ask("one", "", Step::Stop)).await.expect("stopped");
            assert_eq!(stopped["clientToken"], begun["clientToken"]);
            let token = begun["clientToken"].as_str().expect("a token").to_owned();
            let response =
                walks.answer(ask("one", "", Step::GoOn(token))).await.expect("an answer");
            assert_eq!(response["Summary"], "stopped");
            let none = walks.answer(ask("one", "", Step::Stop)).await.expect("an answer");
            assert_eq!(none["clientToken"], "unknown");
        });
    }
}
