//! What production's health checks need of a simulated node: the names of the deployment, and calls to
//! its peers over the production connections.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_cluster::connectivity::Connectivity;
use basalt_cluster::layout::{DeploymentInventory, InventoryDrive, InventoryNode, pools};
use basalt_engine::units::SetIndex;
use basalt_net::node::NodeIndex;
use basalt_net::wire::message::{Call, CallAnswer, Description};
use basalt_store::ClassParity;
use futures_util::future::LocalBoxFuture;

use crate::node::Machine;
use crate::processes::Process;

pub fn inventory(machine: &Machine, this: usize) -> Rc<DeploymentInventory> {
    let drive = |node| InventoryDrive { node, name: String::new(), path: String::new() };
    let of_set = |set| {
        machine.wires.fleet.spread.of_set(SetIndex(set as u16)).into_iter().map(drive).collect()
    };
    let drives: Vec<Vec<_>> = (0..machine.places.len()).map(of_set).collect();
    let parity = ClassParity { standard: machine.parity, reduced_redundancy: 1 };
    Rc::new(DeploymentInventory {
        nodes: vec![InventoryNode { endpoint: String::new(), scheme: "http" }; machine.nodes()],
        this: NodeIndex(this as u16),
        pools: pools(&[drives.len()], &drives),
        arguments: Vec::new(),
        parity: RefCell::new(vec![parity; drives.len()]),
        removed: RefCell::default(),
        drives,
    })
}

pub(crate) fn describe(process: &Process) -> CallAnswer {
    let Some(peers) = process.peers.get() else {
        return CallAnswer::Refused("this node is still starting".to_owned());
    };
    let (version, connected) = (String::new(), peers.serving());
    CallAnswer::Description(Description { version, up_seconds: 0, connected })
}

/// Calls from the present process of the node `here`.
pub fn call_peer(
    machine: &Machine,
    here: usize,
) -> impl Fn(NodeIndex, Call) -> LocalBoxFuture<'static, Option<CallAnswer>> + use<> {
    let process = machine.wires.fleet.process(here).expect("it runs");
    move |node, call| {
        let process = process.clone();
        Box::pin(async move {
            match usize::from(node.0) == here {
                true => Some(describe(&process)),
                false => process.peers.get()?.call(node, &call).await,
            }
        })
    }
}

pub fn connectivity(machine: &Machine, here: usize) -> Connectivity {
    let call = call_peer(machine, here);
    let ask = move |node| {
        let answer = call(node, Call::Describe);
        async move {
            let CallAnswer::Description(description) = answer.await? else { return None };
            Some(description.connected)
        }
    };
    Connectivity::new(ask).with_calls(call_peer(machine, here))
}
