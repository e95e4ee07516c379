//! Observes drive replies and passes them to [`super::invariants`]. Also checks the payload rule
//! (I7): when a write succeeds, drives have reported enough shards of each payload as durable to lose
//! any drive or node, and those reports were true when sent.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use basalt_engine::record::{Kind, Layout, Record};
use basalt_engine::request::{Reply, Request};
use basalt_engine::subset::DriveSet;
use basalt_engine::units::{
    DriveId, DriveIndex, Key, Keyspace, OperationId, PayloadId, SetIndex, VersionId,
};
use basalt_store::{Store, Written};

use super::invariants::{InvariantChecker, Speaker};
use super::mailbox::SimHost;
use super::processes::Spread;

#[derive(Default)]
pub struct Observer {
    /// The records proposed for each version. A version that moves to another set gets a new
    /// record.
    versions: RefCell<BTreeMap<VersionId, BTreeMap<OperationId, Record>>>,
    /// For each payload, the drives that truthfully reported their shard as durable, and those
    /// whose report reached the requester.
    holders: RefCell<BTreeMap<PayloadId, Holders>>,
    pub(crate) spread: Cell<Option<Spread>>,
    judge: RefCell<InvariantChecker>,
    /// The number of rebuild jobs that produced a shard, by node and core.
    pub decodes: RefCell<BTreeMap<(usize, usize), usize>>,
}

#[derive(Clone, Copy, Default)]
struct Holders {
    true_of: DriveSet,
    confirmed: DriveSet,
    /// Those that confirmed their shard again after staging.
    recounted: DriveSet,
}

/// A drive, and the payloads whose shards a request asks it to confirm.
pub struct Asked(DriveIndex, Vec<PayloadId>);

impl Asked {
    /// `None` if the request asks about no shards.
    fn of(set: SetIndex, drive: DriveIndex, request: &Request) -> Option<Self> {
        let payloads = match request {
            Request::Accept { record, .. } | Request::Learn { record, .. } => {
                // The drive is not asked for shards that the record does not need.
                if !record.needs_payload() {
                    return None;
                }
                of_drive(record, set, drive).map(|layout| layout.payload).collect()
            }
            Request::Holds { payloads } | Request::Keep { payloads } => payloads.clone(),
            Request::StageSmall { payload, .. }
            | Request::StageWhole { payload, .. }
            | Request::StageSeal { payload } => vec![*payload],
            _ => return None,
        };
        Some(Self(drive, payloads))
    }

    /// The payloads whose shards the drive says that it holds.
    fn said<'a>(&'a self, reply: &'a Reply) -> impl Iterator<Item = PayloadId> + 'a {
        self.1.iter().enumerate().filter_map(move |(at, payload)| match reply {
            Reply::Accepted { has_shards: true } | Reply::Done => Some(*payload),
            Reply::Holds(holds) => holds.get(at).is_some_and(|holds| *holds).then_some(*payload),
            _ => None,
        })
    }
}

impl Observer {
    /// Passes a request to the drive, and checks its reply against the invariants.
    pub async fn overhear(
        &self,
        host: &Rc<SimHost>,
        set: SetIndex,
        position: DriveIndex,
        request: Request,
    ) -> Reply {
        let speaker = Speaker::of(host, set, position);
        let asked = speaker.and_then(|speaker| self.judge.borrow_mut().asks(speaker, &request));
        let holds = Asked::of(set, position, &request);
        let doubts = |payload: &PayloadId| {
            host.drive().is_some_and(|drive| drive.is_marked_corrupt(*payload))
        };
        let payloads = holds.iter().flat_map(|asked| &asked.1).copied();
        let mut doubted: BTreeSet<_> = payloads.filter(doubts).collect();
        let installs = match &request {
            Request::InstallMap { map } => speaker.zip(Some(map.generation)),
            _ => None,
        };
        let discards = match request {
            Request::Discard { payload } => Some(payload),
            _ => None,
        };
        let (mut handling, mut still_doubted) =
            (pin!(host.clone().handle(request)), doubted.clone());
        let reply = poll_fn(|context| {
            let reply = handling.as_mut().poll(context);
            still_doubted.retain(|payload| host.drive().is_none() || doubts(payload));
            reply
        })
        .await;
        if let (Some(payload), Reply::Done) = (discards, &reply) {
            self.holders.borrow_mut().entry(payload).or_default().confirmed.remove(position);
        }
        if let (Some((speaker, generation)), Reply::Done) = (installs, &reply) {
            self.judge.borrow_mut().installed(speaker.drive, generation);
        }
        if matches!(reply, Reply::Done) {
            // A delayed report about the old shard can mark its replacement while that is flushed.
            doubted = still_doubted;
        }
        if let Some(asked) = holds {
            self.note_holders(host, &asked, &doubted, &reply);
        }
        // The reply counts even if the drive has just been fenced.
        if let Some(asked) = asked
            && let Some(speaker) = Speaker::of(host, set, position).or(speaker)
        {
            self.judge.borrow_mut().answered(speaker, &asked, &reply);
        }
        reply
    }

    /// See [`InvariantChecker::roll_back`].
    pub fn excuse(&self, drive: DriveId) {
        self.judge.borrow_mut().roll_back(drive);
    }

    /// Forgets all recorded replies. For a set that is restored from a snapshot, and may decide its
    /// later slots differently.
    pub fn forget_history(&self) {
        self.judge.take();
    }

    /// The number of versions declared lost, and the number of replies checked.
    pub fn verdict(&self) -> (usize, u64) {
        let judge = self.judge.borrow();
        (judge.lost.len(), judge.answers)
    }

    /// Records that a request is sent to a drive.
    pub fn asks(&self, set: SetIndex, drive: DriveIndex, request: &Request) -> Option<Asked> {
        if let Request::Accept { record, .. } | Request::Learn { record, .. } = request
            && record.kind() != Kind::Moved
        {
            let mut versions = self.versions.borrow_mut();
            let records = versions.entry(record.version()).or_default();
            records.entry(record.operation()).or_insert_with(|| record.clone());
        }
        Asked::of(set, drive, request)
    }

    /// Checks, at the moment of the reply, that the drive has the shards that it reports. Exempt
    /// are superseded records, a fenced drive, and shards that were marked corrupt only after the
    /// request arrived (those not in `doubted`).
    fn note_holders(
        &self,
        host: &SimHost,
        asked: &Asked,
        doubted: &BTreeSet<PayloadId>,
        reply: &Reply,
    ) {
        let drive = asked.0;
        let open = host.drive();
        for payload in asked.said(reply) {
            // A drive that was fenced meanwhile cannot be inspected.
            let is_true = open.as_ref().is_none_or(|open| {
                !open.lacks(payload)
                    || (open.is_marked_corrupt(payload) && !doubted.contains(&payload))
            });
            assert!(is_true, "I7: {drive:?} says that it has {payload}");
            self.holders.borrow_mut().entry(payload).or_default().true_of.insert(drive);
        }
    }

    /// Records that the reply has reached the requester.
    pub fn reply_delivered(&self, asked: &Asked, reply: &Reply) {
        // A report from staging stops counting if the drive no longer has that shard.
        if let (Reply::Accepted { has_shards: false }, [_]) | (Reply::Holds(_), _) =
            (reply, &asked.1[..])
        {
            for payload in &asked.1 {
                let mut holders = self.holders.borrow_mut();
                let holders = holders.entry(*payload).or_default();
                holders.confirmed -= DriveSet::one(asked.0) - holders.recounted;
            }
        }
        for payload in asked.said(reply) {
            let mut holders = self.holders.borrow_mut();
            let holders = holders.entry(payload).or_default();
            let drive = holders.true_of & DriveSet::one(asked.0);
            holders.confirmed |= drive;
            if !matches!(reply, Reply::Done) {
                holders.recounted |= drive;
            }
        }
    }

    /// Checks that an acknowledged `version` is decided and, unless it has been overwritten, has
    /// enough durable shards.
    pub fn acknowledged(&self, version: VersionId) {
        self.judge.borrow_mut().acknowledged(version);
        let lacking = self.lacking_shards(version);
        assert!(
            lacking.is_none(),
            "I7: version {version} is acknowledged with too few durable shards of {lacking:?}"
        );
    }

    /// Runs a PUT on `store`, and checks its result as [`Self::acknowledged`] does. If it has shared
    /// a commit, that check must hold for an object of its key that was decided while it ran.
    pub async fn put(
        &self,
        (store, bucket, name): (&Store, &str, &[u8]),
        put: impl Future<Output = basalt_store::Result<Written>>,
    ) -> basalt_store::Result<Written> {
        let before = self.judge.borrow().decision_count();
        let cached = || store.registers().cached_bucket(bucket);
        let was_versioned = cached().is_some_and(|it| it.keeps_versions);
        let written = put.await?;
        let mut version = written.version;
        if written.is_replaced {
            assert!(!was_versioned, "I5: version {version} of a versioned key is replaced");
            let is_key = |key: &Key| {
                (key.space(), key.name()) == (Keyspace::Objects, name)
                    && cached().is_none_or(|it| it.incarnation == key.bucket())
            };
            let others = self.judge.borrow_mut().replaced(version, is_key, before);
            let is_object = |other: &VersionId| {
                let versions = self.versions.borrow();
                versions
                    .get(other)
                    .is_some_and(|all| all.values().any(|it| it.kind() == Kind::Data))
            };
            let durable =
                others.into_iter().filter(is_object).rfind(|it| self.lacking_shards(*it).is_none());
            version =
                durable.unwrap_or_else(|| panic!("I5: no durable object has replaced {version}"));
        }
        self.acknowledged(version);
        Ok(written)
    }

    /// `None` if the version has enough durable shards, or has been overwritten.
    fn lacking_shards(&self, version: VersionId) -> Option<Vec<Layout>> {
        let versions = self.versions.borrow();
        let records = versions.get(&version).expect("what is acknowledged was proposed");
        let lacks = |record: &Record| record.payloads().find(|layout| !self.is_durable(layout));
        let lacking: Option<Vec<Layout>> = records.values().map(lacks).collect();
        lacking.filter(|_| !self.judge.borrow().is_overwritten(version))
    }

    /// Whether the shards that were reported as durable outlast the loss of any drive, and of any
    /// node if the parity covers the drives of each.
    fn is_durable(&self, layout: &Layout) -> bool {
        let holders = self.holders.borrow().get(&layout.payload).copied().unwrap_or_default();
        // Staged shards may be swept before the record is proposed.
        if !layout.is_co_staged() && holders.recounted.len() < layout.data_shards.into() {
            return false;
        }
        let (holders, spread) = (holders.confirmed, self.spread.get().expect("a node has started"));
        let (data, parity) = (usize::from(layout.data_shards), usize::from(layout.parity_shards));
        let mut nodes = (0..spread.nodes).map(|node| -> DriveSet {
            let is_on_node = |drive: &DriveIndex| spread.node(SetIndex(layout.set), *drive) == node;
            DriveSet::all(spread.drives).iter().filter(is_on_node).collect()
        });
        let is_covered = nodes.clone().all(|drives| drives.len() <= parity);
        holders.len() >= data + parity.min(1)
            && (!is_covered || nodes.all(|lost| (holders - lost).len() >= data))
    }
}

fn of_drive(
    record: &Record,
    set: SetIndex,
    drive: DriveIndex,
) -> impl Iterator<Item = Layout> + '_ {
    let is_here = move |layout: &Layout| layout.set == set.0 && layout.shard_of(drive.0).is_some();
    record.payloads().filter(is_here)
}
