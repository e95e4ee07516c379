//! Runs the production peer connections over simulated streams. As in the server, each core
//! connects to every other node. This module provides the two endpoints.

use std::io;
use std::rc::Rc;

use basalt_engine::seam::{Spawn, WallMs};
use basalt_engine::sim::SimRuntime;
use basalt_engine::units::{DriveIndex, SetIndex};
use basalt_net::mailbox::Replies;
use basalt_net::node::NodeIndex;
use basalt_net::peers::{Dial, Peers};
use basalt_net::reachability::Reachability;
use basalt_net::reply_backlog::ReplyBacklog;
use basalt_net::service::{self, Service};
use basalt_net::wire::handshake::{Identity, Secret, Versions};
use basalt_net::wire::message::{Call, CallAnswer, RequestBatch};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::mailbox::serve;
use super::node::Machine;
use super::processes::Process;
use super::start::carry_out;
use super::streams::{self, SimStream};

/// The usual flow-control credit of a connection. It is small, so that requests have to wait for credit.
pub const CREDIT_BYTES: u32 = 300_000;
/// The message version of release 0.2.0.
const RELEASED_VERSION: u8 = 10;

pub type SimPeers = Peers<SimRuntime, SimDial>;

/// Opens connections from one node to the others.
pub struct SimDial {
    machine: Machine,
    here: usize,
}

/// The peer connections of one core of the node `here`.
pub fn peers(
    machine: &Machine,
    here: usize,
    core: &SimRuntime,
    reach: &Reachability,
    process: &Process,
) -> SimPeers {
    let dial = SimDial { machine: machine.clone(), here };
    Peers::new(core.clone(), dial, identity(process, here), reach.clone(), false)
}

fn identity(process: &Process, node: usize) -> Identity {
    let (machine, deployment) = (&process.machine, process.serving.get().map(|(id, _)| *id));
    let views = process.pools.get().map_or(&process.starting_views, |pools| &pools.views).clone();
    let (this, secret) = (NodeIndex(node as u16), Secret::new([2; 32]));
    let versions = match machine.has_older_node && node == 0 {
        true => Versions { newest: RELEASED_VERSION, ..Versions::SUPPORTED },
        false => Versions::SUPPORTED,
    };
    Identity { this, versions, topology: machine.topology_hash(), deployment, secret, views }
}

impl Dial for SimDial {
    type Stream = SimStream;

    async fn dial(&self, to: NodeIndex) -> io::Result<SimStream> {
        let (machine, to) = (self.machine.clone(), usize::from(to.0));
        let network = &self.machine.wires.fleet.network;
        let accept = move |stream| accept(&machine, to, stream);
        streams::connect(network, (self.here, to), accept).await
    }

    fn name(&self, of: NodeIndex) -> String {
        format!("node {}", of.0)
    }
}

/// Accepts a connection on one of the node's cores, or in its bootstrap tasks while it starts.
/// Between these two phases, connections are refused.
fn accept(machine: &Machine, node: usize, stream: SimStream) -> io::Result<()> {
    let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
    let process = machine.wires.fleet.process(node).ok_or_else(refused)?;
    let core = match process.serving.get() {
        Some((_, cores)) => cores[process.group.draw(|prng| prng.index(cores.len()))].clone(),
        None => process.forming.borrow().clone().ok_or_else(refused)?,
    };
    let identity = identity(&process, node);
    let service = Here { machine: process.machine.clone(), node, process, core: core.clone() };
    let served =
        service::serve(core.clone(), stream, identity, machine.credit_bytes, Rc::new(service), ());
    core.spawn(served.map(move |(peer, ended)| tracing::debug!(node, ?peer, %ended, "served")));
    Ok(())
}

/// Serves the requests of a node's peers.
struct Here {
    machine: Machine,
    node: usize,
    process: Rc<Process>,
    core: SimRuntime,
}

impl Service for Here {
    fn ask(&self, asked: RequestBatch) -> Replies {
        let (answers, replies) = Replies::expect(asked.requests.len());
        for (drive, request) in asked.requests {
            let wires = self.machine.wires.clone();
            let delay = wires.wire.borrow().delay(&self.core);
            let (process, answers) = (self.process.clone(), answers.clone());
            let set_position: (SetIndex, DriveIndex) = (asked.set, drive);
            self.core.schedule(delay, move || {
                let answer = move |reply| answers.send(drive, reply);
                process.reach.changes().note_request(&request);
                serve(&wires, process.hosts.get(), set_position, request, answer);
            });
        }
        replies
    }

    fn reply_backlog(&self) -> Option<ReplyBacklog> {
        Some(self.process.reach.reply_backlog().clone())
    }

    fn beacon(&self, from: NodeIndex, has_changed: bool, time: Option<WallMs>) {
        self.process.reach.note_beacon(from, (has_changed, time), &self.core);
    }

    fn call(&self, from: NodeIndex, call: Call) -> LocalBoxFuture<'static, CallAnswer> {
        let (machine, node, process) = (self.machine.clone(), self.node, self.process.clone());
        async move { carry_out(&machine, node, &process, from, call).await }.boxed_local()
    }
}
