//! Carries requests between the deployments, which are `0.test`, `1.test` and `2.test`, and to the
//! tier and the webhook. Each direction of a link can have its own fault.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_fixture::node::incoming;
use basalt_fixture::world::Response;
use basalt_s3::protocol::replication::{MARKER, STATE, SourceState};
use basalt_transport::outbound::testing::Mock;
use basalt_transport::outbound::{self, OutboundRequest, Transport};

use super::canaries::{sign_again, without_headers};
use super::faults::Fault;
use super::world::{Call, World};

/// The longest delay that a fault adds to a message.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Host {
    Site(usize),
    Tier,
    Webhook,
}

#[derive(Default)]
pub(super) struct Network {
    /// By the sender and receiver of requests.
    pub faults: RefCell<BTreeMap<(usize, Host), Fault>>,
    /// When a deployment last sent an S3 request that writes.
    pub last_write: Cell<Moment>,
    /// When a deployment last sent a request for an object to another one.
    pub last_request: Cell<Moment>,
}

/// The outbound connections of the deployment `from`.
pub(super) fn transport(world: &Rc<World>, from: usize) -> Rc<dyn Transport> {
    let world = Rc::downgrade(world);
    Mock::transport(move |request| {
        let (world, (to, call)) = (world.upgrade(), parse(request));
        async move {
            let Response { status, headers, body } = exchange(world?, from, to, call).await?;
            let status = status.try_into().expect("a status");
            Some(outbound::Response { status, headers, body: body.into() })
        }
    })
}

fn parse(request: &OutboundRequest) -> (Host, Call) {
    let to = match request.to.host().and_then(|host| host.strip_suffix(".test")) {
        Some("tier") => Host::Tier,
        Some("webhook") => Host::Webhook,
        site => Host::Site(site.and_then(|site| site.parse().ok()).expect("a simulated host")),
    };
    (to, Call { head: incoming(request), body: request.body.to_vec() })
}

async fn exchange(world: Rc<World>, from: usize, to: Host, call: Call) -> Option<Response> {
    let fault = || {
        let fault = world.network.faults.borrow().get(&(from, to)).copied();
        fault.filter(|fault| *fault == Fault::Partition || world.one_in(2))
    };
    world.pause_up_to(world.options.latency).await;
    match fault() {
        Some(Fault::Partition | Fault::LostRequests) => return None,
        Some(Fault::Delays) => world.pause_up_to(DELAY_MAX).await,
        Some(Fault::LateRequests) => {
            world.runtime.clone().spawn(async move {
                world.pause_up_to(DELAY_MAX).await;
                deliver(&world, from, to, call).await;
            });
            return None;
        }
        _ => {}
    }
    let response = deliver(&world, from, to, call).await;
    world.pause_up_to(world.options.latency).await;
    match fault() {
        Some(Fault::Partition | Fault::LostReplies) => return None,
        Some(Fault::Delays) => world.pause_up_to(DELAY_MAX).await,
        _ => {}
    }
    response
}

/// Strips the state from the first delete of a version. MinIO sends a release of a legal hold
/// separately, so a delete that carries one stays as it is.
fn like_minio(world: &World, to: Host, Call { mut head, body }: Call) -> Call {
    let state = head.header(STATE).and_then(|text| serde_json::from_str::<SourceState>(text).ok());
    if let (Host::Site(site), "DELETE", None) = (to, head.method, head.header(MARKER))
        && state.is_some_and(|state| state.if_sent_as.is_none() && state.stamps.hold_ms == 0)
    {
        head = sign_again(world, site, without_headers(head, STATE));
    }
    Call { head, body }
}

async fn deliver(world: &World, from: usize, to: Host, call: Call) -> Option<Response> {
    let (to, Call { head, body }) = match world.canary {
        Some(canary) => canary.rewrite_message(world, to, call)?,
        None if world.options.deletes_like_minio => (to, like_minio(world, to, call)),
        None => (to, call),
    };
    if !matches!(head.method, "GET" | "HEAD") && !head.path.starts_with("/minio/") {
        world.network.last_write.set(world.runtime.now());
    }
    if head.path.starts_with("/bucket/") {
        world.network.last_request.set(world.runtime.now());
    }
    let response = match to {
        Host::Site(site) => world.nodes[site].send(&head, &body).await,
        Host::Tier => Some(world.tier.serve(&head, body)),
        Host::Webhook => Some(world.webhook.serve(from, &body)),
    };
    world.trace(format_args!("{from} -> {to:?}"), &head, response.as_ref());
    response
}
