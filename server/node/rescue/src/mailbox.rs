//! Presents the drives of a rescue to the store as a healthy deployment.
//!
//! Shards are read at their real set and position. All records appear in the first set, to which
//! the store assigns every key. Its first position is the only one that votes, and a read quorum
//! is that one vote. Every other request fails.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::Error;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::level::FeatureLevel;
use basalt_engine::request::{
    Digest, ListPage, Member, PageFingerprint, Reply, Request, SetMap, SlotDigest,
};
use basalt_engine::seam::{Spawn, Storage};
use basalt_engine::units::{
    Ballot, DriveId, DriveIndex, Epoch, Incarnation, Key, SET_DRIVES_MAX, SetIndex,
};
use basalt_net::mailbox::{Mailbox, Replies};
use basalt_net::node::NodeIndex;
use basalt_net::quorum::Quorums;
use basalt_store::{ClassParity, Deployment, LOST_AFTER, PART_BYTES_MIN, Store};
use futures_channel::mpsc;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};

use crate::drives::Drives;
use crate::records::{Choice, Records};

const EPOCH: Epoch = Epoch(1);
/// In a later one, the store would not look for an absent key among MinIO's files.
const GENERATION: u32 = 1;
const RECORD_SET: SetIndex = SetIndex(0);

/// Where records come from, and where the keys go in which a read has met a corrupt shard.
pub(crate) type RecordSource<S> = (Rc<Records<S>>, mpsc::Sender<Key>);

struct RescueMailbox<S> {
    runtime: RuntimeHandle,
    drives: Rc<Drives<S>>,
    records: Option<Rc<Records<S>>>,
    suspects: RefCell<Option<mpsc::Sender<Key>>>,
}

/// A store over `drives`. Without a `source` it has payloads and no keys.
pub(crate) fn store<S: Storage>(
    runtime: &RuntimeHandle,
    drives: &Rc<Drives<S>>,
    source: Option<RecordSource<S>>,
    payload_bytes: u64,
) -> Store {
    let member = |position| Member { drive: DriveId(position + 1), voting: position == 0 };
    let members = (0..SET_DRIVES_MAX as u128).map(member).collect();
    let sets = drives.widths.len();
    let deployment = Deployment {
        id: drives.deployment.unwrap_or_default(),
        founded_sets: 1,
        has_several_pools: false,
        removed: Default::default(),
        maps: vec![SetMap { epoch: EPOCH, generation: GENERATION, drives: members }; sets],
        parity: vec![ClassParity { standard: 0, reduced_redundancy: 0 }; sets],
        part_bytes_min: PART_BYTES_MIN,
        lost_after: LOST_AFTER,
        admitted_bytes_max: payload_bytes,
    };
    let (records, suspects) = source.unzip();
    let mailbox = RescueMailbox {
        runtime: runtime.clone(),
        drives: Rc::clone(drives),
        records,
        suspects: RefCell::new(suspects),
    };
    let quorums = vec![Quorums { read: 1, ..Quorums::of(SET_DRIVES_MAX) }; sets];
    let store = Store::with_quorums(mailbox, runtime.clone(), deployment, quorums);
    store.sets().learn_stored_level(FeatureLevel::NEWEST);
    store.payload_io().enable_read_copies(false);
    store
}

type SharedDigest = Shared<LocalBoxFuture<'static, Digest>>;

impl<S: Storage> RescueMailbox<S> {
    fn records(&self, set: SetIndex) -> Option<Rc<Records<S>>> {
        self.records.clone().filter(|_| set == RECORD_SET)
    }

    /// The requests of one batch concern one key, and share its `digest`.
    fn answer(
        &self,
        (set, position): (SetIndex, DriveIndex),
        request: Request,
        digest: &mut Option<(Key, SharedDigest)>,
    ) -> LocalBoxFuture<'static, Reply> {
        let (drives, records) = (Rc::clone(&self.drives), self.records(set));
        let reply = match request {
            Request::Digest { key, .. } | Request::DigestWithShard { key, .. } => {
                digest.take_if(|(known, _)| *known != key);
                let (_, shared) = digest.get_or_insert_with(|| {
                    (key.clone(), look_up(records, key).boxed_local().shared())
                });
                return shared.clone().map(Reply::Digest).boxed_local();
            }
            Request::List(list) if list.prefix.bucket() != Incarnation::ANY => {
                return Box::pin(async move {
                    let (entries, next) = match records {
                        Some(records) => records.list(&list).await,
                        None => Default::default(),
                    };
                    let fingerprint = PageFingerprint { epoch: EPOCH, hash: 0, next };
                    Reply::Listed(ListPage { entries, fingerprint })
                });
            }
            Request::ReadSmall { payload } => {
                return Box::pin(async move { drives.read_small((set, position), payload).await });
            }
            Request::ReadRun { payload, first_block, blocks, .. } => {
                let blocks = (first_block, blocks);
                return Box::pin(
                    async move { drives.read_run((set, position), payload, blocks).await },
                );
            }
            // Nothing frees a payload, and the chosen record's shards were looked up.
            Request::Keep { payloads } => Reply::Holds(vec![true; payloads.len()]),
            Request::DoubtShard { key, .. } => {
                // A key that finds the queue full is queued by its next read.
                self.suspects.borrow_mut().iter_mut().for_each(|it| drop(it.try_send(key.clone())));
                Reply::Done
            }
            _ => Reply::Failed(Error::Unavailable { reason: "it is open for a rescue" }),
        };
        Box::pin(std::future::ready(reply))
    }
}

async fn look_up<S: Storage>(records: Option<Rc<Records<S>>>, key: Key) -> Digest {
    let choice = match records {
        Some(records) => records.look_up(&key).await,
        None => None,
    };
    let decided = |Choice { slot, record, .. }| SlotDigest {
        slot,
        promised: Ballot::FAST,
        accepted: Some((Ballot::FAST, record)),
        certified: true,
        settled: true,
        has_shards: true,
    };
    let slots = choice.into_iter().map(decided).collect();
    Digest { slots, copy: None, generation: GENERATION, epoch: EPOCH }
}

impl<S: Storage> Mailbox for RescueMailbox<S> {
    fn drive_count(&self, _: SetIndex) -> usize {
        SET_DRIVES_MAX
    }

    fn remote_node(&self, _: SetIndex, _: DriveIndex) -> Option<NodeIndex> {
        None
    }

    fn send(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        let ((sender, replies), mut digest) = (Replies::expect(requests.len()), None);
        for (position, request) in requests {
            let (reply, sender) =
                (self.answer((set, position), request, &mut digest), sender.clone());
            self.runtime.spawn(async move { sender.send(position, reply.await) });
        }
        replies
    }

    fn send_required(&self, set: SetIndex, requests: Vec<(DriveIndex, Request)>) -> Replies {
        self.send(set, requests)
    }
}
