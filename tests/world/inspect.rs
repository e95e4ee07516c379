//! Inspects the drives directly: periodically during faults, and after convergence to check that
//! every drive is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::record::{Kind, Record};
use basalt_engine::request::{Digest, Orphan, Reply, Request};
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::SimRuntime;
use basalt_engine::units::{DriveIndex, Incarnation, Key, Keyspace, OperationId, SetIndex, Slot};
use basalt_engine::usage::Usage;
use basalt_sets::watermark::Watermark;
use futures_channel::oneshot;
use futures_util::future::{Either, join_all, select};

use super::mailbox::{Hosts, SimHost};
use super::observer::Observer;

/// A drive that does not reply within this time is skipped.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// Reads every key from every responsive drive, so that the replies are checked against the
/// invariants.
pub async fn look(hosts: &Hosts, observer: &Rc<Observer>) {
    for ((set, position), (owner, host)) in hosts.iter() {
        // A damaged drive does not take part in the protocol.
        if owner.is_paused() || host.drive().is_none_or(|drive| drive.damaged().is_some()) {
            continue;
        }
        let drive = Seen { owner, host, observer, set: *set, position: *position };
        for key in keys(&drive).await {
            if drive.ask(Request::Digest { key, payload: false }).await.is_none() {
                break;
            }
        }
    }
}

/// Makes every drive verify its index pages, which takes the scrub days. Corrupt pages are thus
/// found, and the drive is rebuilt or replaced, before a request needs them.
pub async fn verify_indexes(hosts: &Hosts) {
    for (owner, host) in hosts.values() {
        let drive = host.drive().filter(|drive| drive.damaged().is_none() && !owner.is_paused());
        let Some(drive) = drive else { continue };
        let (sender, receiver) = oneshot::channel();
        owner.spawn(async move {
            // A drive that fails this fences itself.
            let _ = sender.send(drive.verify_index().await);
        });
        let limit = std::pin::pin!(owner.sleep(ANSWER_MAX));
        select(receiver, limit).await;
    }
}

/// The digests of one key, by drive.
type DriveDigests = BTreeMap<DriveIndex, Digest>;

/// Direct access to a drive, bypassing the node's request path.
struct Seen<'a> {
    owner: &'a SimRuntime,
    host: &'a Rc<SimHost>,
    observer: &'a Rc<Observer>,
    set: SetIndex,
    position: DriveIndex,
}

impl Seen<'_> {
    /// Sends `request` on the drive's owner core. `None` if the node dies, or the node or the drive
    /// hangs.
    async fn ask(&self, request: Request) -> Option<Reply> {
        let (sender, receiver) = oneshot::channel();
        let (host, observer) = (self.host.clone(), self.observer.clone());
        let (set, position) = (self.set, self.position);
        self.owner.spawn(async move {
            // The caller may have timed out.
            let _ = sender.send(observer.overhear(&host, set, position, request).await);
        });
        let limit = std::pin::pin!(self.owner.sleep(ANSWER_MAX));
        match select(receiver, limit).await {
            Either::Left((reply, _)) => reply.ok(),
            Either::Right(_) => None,
        }
    }
}

/// Every key that the drive knows.
async fn keys(drive: &Seen<'_>) -> Vec<Key> {
    let mut keys = Vec::new();
    let mut after = None;
    loop {
        let request = Request::Scan { after: after.clone(), limit: 512 };
        let Some(Reply::Scanned { entries, more }) = drive.ask(request).await else {
            return keys;
        };
        keys.extend(entries.into_iter().map(|entry| entry.key));
        if !more {
            return keys;
        }
        after = keys.last().cloned();
    }
}

/// What the workers of a run do while its clients are idle.
#[derive(Clone, Copy, Default)]
pub struct Background {
    /// They abort idle uploads, so no remains of a multipart upload may stay.
    pub uploads_end: bool,
    /// They store the position of a widening pass more often than slow drives can be inspected one after another.
    pub widens: bool,
}

/// Describes everything that has not converged yet.
pub async fn unrest(hosts: &Hosts, observer: &Rc<Observer>, background: Background) -> Vec<String> {
    let Background { uploads_end, widens } = background;
    let may_stay = |key: &Key| is_of_upload(key) && !uploads_end;
    let mut unrest = Vec::new();
    let sets: BTreeSet<SetIndex> = hosts.keys().map(|(set, _)| *set).collect();
    for set in sets {
        let drives: Vec<(DriveIndex, Seen<'_>)> = hosts
            .iter()
            .filter(|((of, _), _)| *of == set)
            .map(|((set, position), (owner, host))| {
                (*position, Seen { owner, host, observer, set: *set, position: *position })
            })
            .collect();
        let mut digests: BTreeMap<Key, DriveDigests> = BTreeMap::new();
        let mut maps = Vec::new();
        for (position, seen) in &drives {
            let Some(drive) = seen.host.drive() else {
                unrest.push(format!("set {} drive {} is down", set.0, position.0));
                continue;
            };
            if let Some(damage) = drive.damaged() {
                unrest.push(format!("set {} drive {} is damaged: {damage}", set.0, position.0));
                continue;
            }
            if drive.has_index_faults() {
                unrest.push(format!("set {} drive {} has unreadable pages", set.0, position.0));
                continue;
            }
            maps.push(drive.map());
            let mut usages = BTreeMap::<Incarnation, Usage>::new();
            for key in keys(seen).await {
                let request = Request::Digest { key: key.clone(), payload: false };
                if let Some(Reply::Digest(digest)) = seen.ask(request).await {
                    let usage = usages.entry(key.bucket()).or_default();
                    *usage = usage.plus(usage_of(&key, &digest));
                    digests.entry(key).or_default().insert(*position, digest);
                }
            }
            usages.retain(|_, usage| *usage != Usage::default());
            let usages = Vec::from_iter(usages);
            let request = Request::Usage { after: None, limit: 512 };
            if let Some(Reply::Usage { buckets, .. }) = seen.ask(request).await
                && buckets != usages
            {
                let at = format!("set {} drive {}", set.0, position.0);
                unrest.push(format!("{at} counts {buckets:?}, and has {usages:?}"));
            }
            let request = Request::Orphans { after: None, limit: 512 };
            if let Some(Reply::Orphans { entries, .. }) = seen.ask(request).await {
                let is_unrest = |orphan: &&Orphan| orphan.sealed && !may_stay(&orphan.key);
                unrest.extend(
                    entries.iter().filter(is_unrest).map(|orphan| {
                        format!("set {} drive {} keeps {orphan:?}", set.0, position.0)
                    }),
                );
            }
        }
        if let [first, rest @ ..] = &maps[..] {
            if rest.iter().any(|map| map != first) {
                unrest.push(format!("the maps of set {} differ", set.0));
            }
            if first.drives.iter().any(|member| !member.voting) {
                unrest.push(format!("a drive of set {} does not vote", set.0));
            }
        }
        for (key, digests) in &mut digests {
            if widens && is_rewritten_by_widening(key) {
                digests.extend(digests_at_once(&drives, key).await);
            }
            unrest.extend(restless(key, digests, drives.len()));
            if !may_stay(key) {
                unrest.extend(digests.values().find_map(|digest| left_payload(set, key, digest)));
            }
            if is_of_upload(key) && uploads_end && digests.values().any(is_live) {
                unrest.push(format!("{key:?} of set {} is left of an upload", set.0));
            }
        }
    }
    unrest
}

/// Whether `key` is the worker's position, or a watermark, which follows every write.
fn is_rewritten_by_widening(key: &Key) -> bool {
    Watermark::is_key(key)
        || key.space() == Keyspace::System && key.name().starts_with(b"widening/")
}

/// Asks all drives for `key` at the same moment.
async fn digests_at_once(drives: &[(DriveIndex, Seen<'_>)], key: &Key) -> DriveDigests {
    let replies = drives.iter().map(|(position, seen)| async move {
        match seen.ask(Request::Digest { key: key.clone(), payload: false }).await {
            Some(Reply::Digest(digest)) => Some((*position, digest)),
            _ => None,
        }
    });
    join_all(replies).await.into_iter().flatten().collect()
}

/// Describes the purgeable keys that should have been purged. Parts, and objects with uploads, may
/// stay.
pub async fn unpurged(hosts: &Hosts, observer: &Rc<Observer>) -> Vec<String> {
    let mut left = Vec::new();
    for ((set, position), (owner, host)) in hosts.iter() {
        let drive = Seen { owner, host, observer, set: *set, position: *position };
        let epoch = host.map().map(|map| map.epoch).unwrap_or_default();
        let Some(Reply::Scanned { entries, .. }) =
            drive.ask(Request::Spent { epoch, after: None, limit: 512 }).await
        else {
            left.push(format!("{set:?} {position:?} does not tell what is spent"));
            continue;
        };
        let all = keys(&drive).await;
        let has_upload = |key: &Key| {
            let uploads = Key::new(Keyspace::Uploads, key.bucket(), &[key.name(), &[0]].concat());
            all.iter().any(|other| other.as_bytes().starts_with(uploads.as_bytes()))
        };
        let spent = entries
            .iter()
            .filter(|entry| entry.key.space() != Keyspace::Parts && !has_upload(&entry.key));
        left.extend(spent.map(|entry| format!("{set:?} {position:?} has not purged {entry:?}")));
    }
    left
}

/// The deployment's cluster records whose ballots are not the same on every drive of `sets`.
pub async fn differing_records(
    hosts: &Hosts,
    observer: &Rc<Observer>,
    sets: &[SetIndex],
) -> Vec<Key> {
    let hosts = Vec::from_iter(hosts.iter().filter(|((set, _), _)| sets.contains(set)));
    let is_of_deployment =
        |key: &Key| key.space() == Keyspace::System && key.bucket() == Incarnation::default();
    let drives = Vec::from_iter(hosts.iter().map(|((set, position), (owner, host))| Seen {
        owner,
        host,
        observer,
        set: *set,
        position: *position,
    }));
    let mut all = BTreeSet::new();
    for drive in &drives {
        all.extend(keys(drive).await.into_iter().filter(is_of_deployment));
    }
    let mut differing = Vec::new();
    for key in all {
        let ballots_on = async |drive: &Seen<'_>| {
            let request = Request::Digest { key: key.clone(), payload: false };
            let Some(Reply::Digest(digest)) = drive.ask(request).await else { return None };
            // A copy stores its ballots in the checksums field. A set's own keys leave it empty.
            head(&digest).map(Record::checksums).filter(|stored| !stored.is_empty())
        };
        // A worker may rewrite its record more often than slow drives can be asked one after another.
        let ballots = join_all(drives.iter().map(&ballots_on)).await;
        differing.extend(ballots.iter().any(|one| *one != ballots[0]).then_some(key));
    }
    differing
}

/// The bucket incarnations that have a live key, according to one drive of each set (I15).
pub async fn live_buckets(hosts: &Hosts, observer: &Rc<Observer>) -> BTreeSet<Incarnation> {
    let mut live = BTreeSet::new();
    for ((set, position), (owner, host)) in hosts.iter().filter(|((_, at), _)| at.0 == 0) {
        let drive = Seen { owner, host, observer, set: *set, position: *position };
        for key in keys(&drive).await.into_iter().filter(|key| key.space() == Keyspace::Objects) {
            let request = Request::Digest { key: key.clone(), payload: false };
            if let Some(Reply::Digest(digest)) = drive.ask(request).await
                && is_live(&digest)
            {
                live.insert(key.bucket());
            }
        }
    }
    live
}

/// The newest decided record.
fn head(digest: &Digest) -> Option<&Record> {
    let head = digest.slots.iter().rev().find(|slot| slot.certified);
    Some(&head?.accepted.as_ref()?.1)
}

fn is_live(digest: &Digest) -> bool {
    head(digest).is_some_and(|record| record.kind().is_live())
}

/// A key's contribution to its bucket's usage.
fn usage_of(key: &Key, digest: &Digest) -> Usage {
    let is_object = key.space() == Keyspace::Objects;
    match head(digest) {
        Some(record) if is_object || key.space() == Keyspace::Versions => match record.kind() {
            Kind::Data | Kind::Lost => {
                let objects = u64::from(is_object);
                Usage { objects, versions: 1, markers: 0, bytes: record.size() }
            }
            Kind::Marker => Usage { markers: 1, ..Usage::default() },
            Kind::Removed => Usage { objects: u64::from(is_object), ..Usage::default() },
            Kind::Tombstone | Kind::Relocated | Kind::Moved => Usage::default(),
        },
        _ => Usage::default(),
    }
}

/// Whether the key belongs to a multipart upload. Its overwritten parts, and the manifest of an
/// interrupted completion, may stay until the upload ends.
fn is_of_upload(key: &Key) -> bool {
    matches!(key.space(), Keyspace::Parts | Keyspace::Uploads)
}

/// Reports a key that has moved without its payload, or an object with payload on another set. An
/// upload's payloads move only when it ends.
fn left_payload(set: SetIndex, key: &Key, digest: &Digest) -> Option<String> {
    let mut records =
        digest.slots.iter().filter_map(|slot| Some((slot, &slot.accepted.as_ref()?.1)));
    let is_left = |record: &Record| match record.kind() {
        Kind::Moved => record.payload_count() > 0,
        _ => record.payloads().any(|layout| layout.set != set.0),
    };
    let (slot, record) = records.rfind(|(_, record)| is_left(record))?;
    let (at, kind, certified) = (slot.slot, record.kind(), slot.certified);
    let message =
        format!("set {} has payload of {key:?}, which has moved: {kind:?} in {at:?}", set.0);
    Some(format!("{message}, certified {certified}"))
}

/// Why the key has not converged, if it has not.
fn restless(key: &Key, digests: &DriveDigests, drives: usize) -> Option<String> {
    let slots = |digest: &Digest| {
        digest
            .slots
            .iter()
            .filter(|slot| slot.accepted.is_some())
            .map(|slot| {
                let operation = slot.accepted.as_ref().map(|(_, record)| record.operation());
                (slot.slot, operation, slot.certified, slot.settled, slot.has_shards)
            })
            .collect::<Vec<_>>()
    };
    let all: Vec<_> = digests.iter().map(|(drive, digest)| (*drive, slots(digest))).collect();
    let settled = |slots: &Vec<(Slot, Option<OperationId>, bool, bool, bool)>| {
        matches!(slots[..], [(_, _, true, true, true)] | [])
    };
    let first = &all.first()?.1;
    let same = all.iter().all(|(_, slots)| slots == first && settled(slots));
    let everywhere = all.len() == drives || first.is_empty();
    (!same || !everywhere).then(|| format!("{key:?} is not settled: {all:?}"))
}
