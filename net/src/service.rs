//! The server side of a peer connection: authenticates the peer, then serves drive requests and
//! node calls.
//!
//! Invariant: nothing beyond the handshake is read until the peer has proved that it knows the
//! secret.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_engine::request::Reply;
use basalt_engine::seam::{Runtime, WallMs};
use basalt_engine::units::DriveIndex;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::latency::LatencyClass;
use crate::link::heartbeats::Side;
use crate::link::{Frame, Link, LinkError, Stream, UNAWAITED_DELAY, read_exact, write_all};
use crate::mailbox::Replies;
use crate::node::NodeIndex;
use crate::reply_backlog::ReplyBacklog;
use crate::reply_groups::{Deadlines, ReplyGroup};
use crate::view::{View, Views};
use crate::wire::Malformed;
use crate::wire::frame::Kind;
use crate::wire::handshake::{
    Accepting, HELLO_BYTES, Identity, Negotiated, PROOF_BYTES, Refusal, offers_views, time_in,
};
use crate::wire::message::{Call, CallAnswer, RequestBatch, data_bytes, pack_call_answer};

/// How long a handshake may take.
pub const HANDSHAKE: Duration = Duration::from_secs(2);

/// The operations that a node serves for its peers.
pub trait Service: 'static {
    /// Executes requests to this node's drives. Requests to any other drive fail as unavailable.
    fn ask(&self, asked: RequestBatch) -> Replies;
    fn call(&self, from: NodeIndex, call: Call) -> LocalBoxFuture<'static, CallAnswer>;
    /// Passes a peer's [beacon](crate::changes) on. A node that is still starting ignores it.
    /// Earlier releases send no `time`.
    fn beacon(&self, _from: NodeIndex, _has_changed: bool, _time: Option<WallMs>) {}
    /// Where connections report how long their shards wait. `None` while the node starts.
    fn reply_backlog(&self) -> Option<ReplyBacklog> {
        None
    }
}

/// Why a connection was not, or is no longer, served.
#[derive(Debug, thiserror::Error)]
pub enum PeerServeError {
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// Not an error yet: the peer reports one if none of its views matches either.
    #[error("the peer lists other pools, and tries again without those that hold no data")]
    OtherPools,
    #[error("the handshake failed: {0}")]
    Handshake(std::io::Error),
    #[error("{0}")]
    Lost(LinkError),
}

impl PeerServeError {
    /// Whether the peer only tries again: with other pools, or because this node answered too late.
    pub fn is_routine(&self) -> bool {
        match self {
            Self::OtherPools => true,
            Self::Handshake(error) => error.kind() == std::io::ErrorKind::BrokenPipe,
            Self::Refused(_) | Self::Lost(_) => false,
        }
    }
}

/// Serves a connection until it ends, and drops `untrusted` once the peer is authenticated. Returns
/// the peer's identity if known.
pub async fn serve<R: Runtime, S: Stream>(
    runtime: R,
    stream: S,
    identity: Identity,
    credit_bytes: u32,
    service: Rc<impl Service>,
    untrusted: impl Sized,
) -> (Option<NodeIndex>, PeerServeError) {
    let views = identity.views.clone();
    let shaking = run_handshake(&runtime, &stream, identity, credit_bytes);
    let shaken = runtime
        .timeout(HANDSHAKE, shaking)
        .await
        .unwrap_or_else(|| Err(PeerServeError::Handshake(std::io::ErrorKind::TimedOut.into())));
    match shaken {
        Ok((agreed, view)) => {
            drop(untrusted);
            let end = serve_trusted(&runtime, &stream, agreed, (&views, view), service).await;
            (Some(agreed.peer), PeerServeError::Lost(end))
        }
        Err(ended) => (None, ended),
    }
}

async fn run_handshake<R: Runtime, S: Stream>(
    runtime: &R,
    stream: &S,
    identity: Identity,
    credit_bytes: u32,
) -> Result<(Negotiated, Option<Arc<View>>), PeerServeError> {
    let mut hello = [0; HELLO_BYTES];
    read_exact(stream, &mut hello).await.map_err(PeerServeError::Handshake)?;
    // A node that was cut off while all clocks stepped learns of that only from its peers' beacons.
    let now = runtime.times();
    let wall_ms = time_in(&hello).map_or(now.wall, |theirs| now.nearest(theirs)).0;
    let nonce = draw_nonce(runtime);
    let (view, identity) = match identity.view_for(&hello) {
        Some((view, identity)) => (Some(view), identity),
        None => (None, identity),
    };
    let (challenge, accepting) = Accepting::hello(identity, &hello, wall_ms, nonce, credit_bytes);
    write_all(stream, &challenge).await.map_err(PeerServeError::Handshake)?;
    let accepting = accepting.map_err(|refusal| match refusal {
        Refusal::Topology { .. } if offers_views(&hello) => PeerServeError::OtherPools,
        refusal => refusal.into(),
    })?;
    let mut proof = [0; PROOF_BYTES];
    read_exact(stream, &mut proof).await.map_err(PeerServeError::Handshake)?;
    let (welcome, agreed) = accepting.proved(&proof);
    write_all(stream, &welcome).await.map_err(PeerServeError::Handshake)?;
    let mut agreed = agreed?;
    if let Some(view) = &view {
        agreed.peer = view.own_node(agreed.peer).expect("the view was chosen for this node");
    }
    Ok((agreed, view))
}

pub(crate) fn draw_nonce(runtime: &impl Runtime) -> [u8; 32] {
    let mut nonce = [0; 32];
    for half in nonce.as_chunks_mut::<16>().0 {
        half.copy_from_slice(&runtime.random_u128().to_le_bytes());
    }
    nonce
}

async fn serve_trusted<R: Runtime, S: Stream>(
    runtime: &R,
    stream: &S,
    agreed: Negotiated,
    (views, view): (&Views, Option<Arc<View>>),
    service: Rc<impl Service>,
) -> LinkError {
    let link = Link::new(runtime.clone(), Side::Server, agreed.version);
    if let Some(backlog) = service.reply_backlog() {
        link.report_to(backlog, agreed.peer);
    }
    let answers = link.clone();
    let deadlines = RefCell::default();
    let responder = Rc::new(Responder { runtime: runtime.clone(), link: link.clone(), deadlines });
    let take = |frame| match frame {
        Frame::Asks(batches) => {
            view.iter().try_for_each(|view| views.check(view))?;
            batches.into_iter().for_each(|batch| responder.serve(&*service, batch));
            Ok(())
        }
        Frame::Call(number, call) if call.is_echo() => {
            let Call::Report { name } = call else { unreachable!("an echo is a report") };
            let answer = pack_call_answer(agreed.version, number, &CallAnswer::Report(name));
            answers.send(Kind::CallAnswer, answer);
            Ok(())
        }
        Frame::Call(number, call) => {
            view.iter().try_for_each(|view| views.check(view))?;
            let answer = match (view.clone(), View::intercept(&call)) {
                (None, _) => service.call(agreed.peer, call),
                (Some(_), Some(answer)) => std::future::ready(answer).boxed_local(),
                (Some(view), None) => {
                    let answer = service.call(agreed.peer, call);
                    answer.map(move |answer| view.export(answer)).boxed_local()
                }
            };
            let link = answers.clone();
            runtime.spawn(async move {
                link.send(
                    Kind::CallAnswer,
                    pack_call_answer(agreed.version, number, &answer.await),
                );
            });
            Ok(())
        }
        Frame::Beacon { has_changed, time } => {
            service.beacon(agreed.peer, has_changed, time);
            Ok(())
        }
        Frame::Answers(_) | Frame::CallAnswer(..) => {
            Err(Malformed("reply without a matching request"))
        }
    };
    link.run(stream, take).await
}

/// Sends the drives' replies on one connection.
struct Responder<R: Runtime> {
    runtime: R,
    link: Link<R>,
    deadlines: RefCell<Deadlines>,
}

impl<R: Runtime> Responder<R> {
    fn serve(self: &Rc<Self>, service: &impl Service, batch: RequestBatch) {
        let (ticket, may_wait, this) = (batch.ticket, batch.may_wait, Rc::clone(self));
        let drives = batch.requests.iter().map(|(drive, _)| *drive).collect();
        let first = batch.requests.first().filter(|_| !may_wait);
        let class = first.map(|(_, request)| LatencyClass::of(request));
        let mut group =
            class.and_then(|it| ReplyGroup::new(batch.set, it, drives, self.runtime.now()));
        let mut unanswered = batch.requests.len();
        let mut replies = service.ask(batch);
        // Sends `first`, and the replies that have arrived with it. Returns whether all are sent.
        let mut send = move |first: (DriveIndex, Reply), replies: &mut Replies| {
            let now = this.runtime.now();
            let mut next = Some(first);
            while let Some((drive, reply)) = next {
                let deadlines = &mut this.deadlines.borrow_mut();
                let deadline = match &mut group {
                    Some(group) => group.on_reply(deadlines, (drive, data_bytes(&reply)), now),
                    None => may_wait.then(|| now.plus(UNAWAITED_DELAY)),
                };
                unanswered = unanswered.saturating_sub(1);
                this.link.answer(ticket, drive, reply, deadline);
                next = replies.try_next();
            }
            unanswered == 0
        };
        if replies.try_next().is_some_and(|first| send(first, &mut replies)) {
            return;
        }
        self.runtime.spawn(async move {
            while let Some(first) = replies.next().await {
                send(first, &mut replies);
            }
        });
    }
}
