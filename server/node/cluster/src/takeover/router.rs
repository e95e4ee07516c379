//! Sends takeover calls to the node that has the drive, and gives the store MinIO's drives.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment};
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_minio::{DriveError, DriveId, Drives, Reply, Request};
use basalt_net::cores::CoreMailbox;
use basalt_net::mailbox::Mailbox;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::{self, CallAnswer};
use basalt_store::minio::{FileRemover, Removal};
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};

use super::calls::{self, Answer, Call, Failure, Outcome};
use super::description::{Description, Slot};
use super::node::LocalService;
use super::removal;
use crate::peers::connection::NodePeers;

/// How long a check waits for a node that has lost its connection.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// One core's way to every node.
pub struct Router {
    pub local: LocalService,
    pub this: NodeIndex,
    pub peers: Option<NodePeers>,
    /// The node of each drive, by set and position, at the start.
    owners: Vec<Vec<NodeIndex>>,
    /// On a running node, it knows where drives have moved since.
    mailbox: Option<CoreMailbox>,
    unreachable_since: RefCell<BTreeMap<NodeIndex, Moment>>,
}

impl Router {
    pub fn new(
        local: LocalService,
        this: NodeIndex,
        peers: Option<NodePeers>,
        owners: Vec<Vec<NodeIndex>>,
        mailbox: Option<CoreMailbox>,
    ) -> Rc<Self> {
        Rc::new(Self { local, this, peers, owners, mailbox, unreachable_since: RefCell::default() })
    }

    /// Calls this node only.
    pub fn call_here(&self, call: Call) -> LocalBoxFuture<'_, Outcome> {
        Box::pin(self.local.perform(call, Bytes::new()))
    }

    /// Calls all nodes at once, and returns each one's name and answer.
    pub fn call_all(
        &self,
        call: Call,
    ) -> LocalBoxFuture<'_, Vec<(String, Result<Answer, Failure>)>> {
        let nodes = BTreeSet::from_iter(self.owners.iter().flatten().copied());
        Box::pin(join_all(nodes.into_iter().map(|node| {
            let name = self.peers.as_ref().map_or("this node".to_owned(), |it| it.name(node));
            let calling = self.call(node, call.clone(), Bytes::new());
            async move { (name, calling.await.map(|(answer, _)| answer)) }
        })))
    }

    /// Calls all nodes at once, and describes each failure.
    pub async fn failures(&self, call: Call) -> Vec<String> {
        let answers = self.call_all(call).await.into_iter();
        answers.filter_map(|(name, answer)| Some(format!("{name}: {}", answer.err()?))).collect()
    }

    /// No client repeats the calls of a check, and a brief disconnection must not look like damage.
    async fn call(&self, node: NodeIndex, call: Call, data: Bytes) -> Outcome {
        if !matches!(call, Call::Survey | Call::Preview(_) | Call::Audit) {
            return self.call_once(node, call, data).await;
        }
        let runtime = &self.local.runtime;
        loop {
            let outcome = self.call_once(node, call.clone(), data.clone()).await;
            if !matches!(outcome, Err(Failure::Unreachable)) {
                self.unreachable_since.borrow_mut().remove(&node);
                return outcome;
            }
            let since = *self.unreachable_since.borrow_mut().entry(node).or_insert(runtime.now());
            if runtime.now().since(since) >= RECONNECT_TIMEOUT {
                return outcome;
            }
            runtime.sleep(RETRY_INTERVAL).await;
        }
    }

    /// A peer times out its own drives, and a call to a silent peer fails within seconds.
    async fn call_once(&self, node: NodeIndex, call: Call, data: Bytes) -> Outcome {
        let Some(peers) = self.peers.as_ref().filter(|_| node != self.this) else {
            return Box::pin(self.local.perform(call, data)).await;
        };
        match peers.call(node, &message::Call::Minio(calls::message(&call, data))).await {
            Some(CallAnswer::Minio(answer)) => calls::open_outcome(answer),
            Some(_) => Err(Failure::Unsupported),
            None => Err(Failure::Unreachable),
        }
    }
}

/// MinIO's drives on all nodes.
pub struct MinioDrives {
    router: Rc<Router>,
    minio: Description,
    /// Before the takeover: the drives that the survey found blank.
    blank: Option<BTreeSet<Slot>>,
}

impl MinioDrives {
    pub fn new(router: Rc<Router>, minio: Description) -> Rc<Self> {
        Rc::new(Self { router, minio, blank: None })
    }

    /// For drives that are not taken over yet.
    pub fn preview(router: Rc<Router>, minio: Description, blank: BTreeSet<Slot>) -> Rc<Self> {
        Rc::new(Self { router, minio, blank: Some(blank) })
    }

    /// The drives of a decommissioned pool are blank.
    fn locate(&self, drive: DriveId) -> Result<(NodeIndex, Slot), DriveError> {
        let slot = self.minio.slot(drive).ok_or_else(|| Failure::of("MinIO had no such drive"))?;
        let owners = self.router.owners.get(usize::from(slot.set));
        let is_blank = self.blank.as_ref().is_some_and(|blank| blank.contains(&slot));
        match owners.and_then(|owners| owners.get(usize::from(slot.position))) {
            Some(node) if !is_blank => {
                let (set, position) = (SetIndex(slot.set), DriveIndex(slot.position));
                let now = self.router.mailbox.as_ref().and_then(|it| it.remote_node(set, position));
                Ok((now.unwrap_or(*node), slot))
            }
            _ => Err(DriveError::Blank),
        }
    }
}

impl Drives for MinioDrives {
    fn request(
        &self,
        drive: DriveId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Reply, DriveError>> {
        let (router, place) = (Rc::clone(&self.router), self.locate(drive));
        let call = if self.blank.is_some() { Call::Preview } else { Call::Read };
        Box::pin(async move {
            let (node, slot) = place?;
            if node == router.this {
                return Ok(router.local.read(slot, request).await?);
            }
            let (_, reply) = router.call(node, call(slot), request.encode()).await?;
            Ok(Reply::decode(reply).map_err(Failure::of)?)
        })
    }
}

impl FileRemover for MinioDrives {
    fn remove(
        &self,
        drive: DriveId,
        removal: Removal,
    ) -> LocalBoxFuture<'static, Result<(), DriveError>> {
        let (router, place) = (Rc::clone(&self.router), self.locate(drive));
        Box::pin(async move {
            let (node, slot) = place?;
            let (call, batches) = match removal {
                Removal::Keys(keys) => (Call::RemoveKeys(slot), removal::encode(&keys)),
                Removal::EmptyDirectories(bucket) => {
                    (Call::RemoveEmptyDirectories(slot), vec![bucket.into()])
                }
                Removal::Uploads => (Call::RemoveUploads(slot), vec![Bytes::new()]),
            };
            let mut outcome = Ok(());
            for batch in batches {
                outcome = outcome.and(router.call(node, call.clone(), batch).await.map(drop));
            }
            Ok(outcome?)
        })
    }
}
