//! Identifies this node in the topology: its host resolves to an address of this machine and its
//! port is the listening port.
//!
//! Name resolution is separate from the decision, which is a pure function so that every case can
//! be tested.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use basalt_net::node::NodeIndex;

use super::node_address::NodeAddress;
use super::{DriveEndpoint, Topology};
use crate::error::CommandError;

/// Between two looks at names that do not lead here yet.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Where this node listens.
#[derive(Clone, Copy, Debug)]
pub struct Listening {
    pub clients: SocketAddr,
    pub peers: Option<SocketAddr>,
}

impl Listening {
    fn for_peers(self) -> SocketAddr {
        self.peers.unwrap_or(self.clients)
    }
}

/// The runtime environment, which determines how reliable host names are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostEnvironment {
    /// Names are as the operator set them up.
    Machine,
    /// Kubernetes or a container: names come and go with containers, and the own one may come late.
    Containers,
}

impl HostEnvironment {
    pub fn of(is_kubernetes: bool) -> Self {
        let marks = ["/.dockerenv", "/run/.containerenv"];
        if is_kubernetes || marks.iter().any(|mark| Path::new(mark).exists()) {
            Self::Containers
        } else {
            Self::Machine
        }
    }
}

/// The result of resolving a node's host.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ResolvedHost {
    /// Or why there are none.
    addresses: Result<Vec<IpAddr>, String>,
    /// One of them is this machine's.
    is_here: bool,
}

#[derive(Debug)]
enum Verdict {
    This(NodeIndex),
    /// Not yet, for this reason.
    Wait(String),
}

/// Finds this node. In a container environment, waits for its name to resolve and logs the wait.
pub fn find(
    topology: &Topology,
    listening: Listening,
    surroundings: HostEnvironment,
) -> Result<NodeIndex, CommandError> {
    loop {
        let seen = look(&topology.nodes);
        match decide(topology, &seen, listening, surroundings)? {
            Verdict::This(node) => return Ok(node),
            Verdict::Wait(reason) => {
                tracing::info!("waiting for this node's name: {reason}");
                std::thread::sleep(LOOK_INTERVAL);
            }
        }
    }
}

/// Looks up all hosts concurrently, each once, so that unanswered names cost one timeout in total.
fn look(nodes: &[NodeAddress]) -> Vec<ResolvedHost> {
    let hosts = BTreeMap::from_iter(nodes.iter().map(|node| (&node.host, node)));
    let hosts: BTreeMap<_, _> = std::thread::scope(|scope| {
        let start = |(host, node)| (host, scope.spawn(move || resolve(node)));
        let lookups = Vec::from_iter(hosts.into_iter().map(start)).into_iter();
        lookups.map(|(host, lookup)| (host, lookup.join().expect("it does not panic"))).collect()
    });
    nodes.iter().map(|node| hosts[&node.host].clone()).collect()
}

fn resolve(node: &NodeAddress) -> ResolvedHost {
    match node.resolve() {
        Err(error) => ResolvedHost { addresses: Err(error.to_string()), is_here: false },
        Ok(found) => {
            let addresses: Vec<IpAddr> = found.iter().map(SocketAddr::ip).collect();
            let is_here = addresses.iter().any(|address| is_of_this_machine(*address));
            ResolvedHost { addresses: Ok(addresses), is_here }
        }
    }
}

/// The route to a local address has that address as its source. Nothing is sent. Binding would
/// prove nothing, because a machine may be set up to bind any address.
fn is_of_this_machine(address: IpAddr) -> bool {
    if address.is_loopback() {
        return true;
    }
    let any: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let own = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((address, 9))?;
        socket.local_addr()
    };
    !address.is_unspecified() && own().is_ok_and(|own| own.ip() == address)
}

fn decide(
    topology: &Topology,
    seen: &[ResolvedHost],
    listening: Listening,
    surroundings: HostEnvironment,
) -> Result<Verdict, CommandError> {
    let nodes = &topology.nodes;
    let among_containers = surroundings == HostEnvironment::Containers;
    if !among_containers {
        check_names(nodes, seen)?;
        check_distinct(nodes, seen)?;
    }
    check_paths(topology, seen, surroundings)?;
    let port = listening.clients.port();
    let mut here: Vec<usize> =
        (0..nodes.len()).filter(|&node| seen[node].is_here && nodes[node].port == port).collect();
    // Several addresses of one machine may each be a node.
    if here.len() > 1 && !listening.for_peers().ip().is_unspecified() {
        here.retain(|&node| leads_to(&seen[node], listening.for_peers().ip()));
    }
    match here[..] {
        [node] => {
            if nodes.len() > 1 {
                check_reachable(&nodes[node], &seen[node], listening)?;
            }
            let node = u16::try_from(node).expect("as many nodes as have a number");
            Ok(Verdict::This(NodeIndex(node)))
        }
        // An address does not change while one waits.
        [] if among_containers && nodes.iter().any(|node| node.ip().is_none()) => {
            Ok(Verdict::Wait(nobody_here(nodes, seen, port)))
        }
        [] => Err(CommandError::machine(
            "none of the drive URLs refers to this node",
            nobody_here(nodes, seen, port),
            "name this node by an address or name of this machine and the port of --address; every \
             node is given the same arguments, its own drives among them",
        )),
        [one, other, ..] => Err(CommandError::machine(
            format!("{} and {} are both this node", nodes[one], nodes[other]),
            format!("both resolve to this machine and have its listening port, {port}"),
            "use one host name per node, or give each node its own address with --address \
             HOST:PORT",
        )),
    }
}

fn leads_to(seen: &ResolvedHost, address: IpAddr) -> bool {
    seen.addresses.as_ref().is_ok_and(|addresses| addresses.contains(&address))
}

/// Every name leads somewhere.
fn check_names(nodes: &[NodeAddress], seen: &[ResolvedHost]) -> Result<(), CommandError> {
    for (node, seen) in nodes.iter().zip(seen) {
        if let Err(error) = &seen.addresses {
            return Err(CommandError::machine(
                format!("the host of {node} cannot be found"),
                format!("`{}` cannot be resolved: {error}", node.host),
                "give the name an address, in DNS or in /etc/hosts of every node, or name the \
                 node by its address",
            ));
        }
    }
    Ok(())
}

/// No two nodes are one process by two names.
fn check_distinct(nodes: &[NodeAddress], seen: &[ResolvedHost]) -> Result<(), CommandError> {
    let mut known: BTreeMap<(IpAddr, u16), &NodeAddress> = BTreeMap::new();
    for (node, seen) in nodes.iter().zip(seen) {
        for address in seen.addresses.iter().flatten() {
            let other = known.insert((*address, node.port), node);
            let Some(other) = other.filter(|other| *other != node) else { continue };
            return Err(CommandError::machine(
                format!("{other} and {node} are the same node"),
                format!("both resolve to {}", SocketAddr::new(*address, node.port)),
                "use one host name per node",
            ));
        }
    }
    Ok(())
}

/// Two nodes of one machine that name the same path would both open it. Among containers the path
/// may be another one in each of them, and their host's names say nothing: there only what is at
/// this machine counts.
fn check_paths(
    topology: &Topology,
    seen: &[ResolvedHost],
    surroundings: HostEnvironment,
) -> Result<(), CommandError> {
    let mut known: BTreeMap<(&Path, IpAddr), &DriveEndpoint> = BTreeMap::new();
    for place in topology.drives() {
        let of = |place: &DriveEndpoint| &topology.nodes[usize::from(place.node.0)];
        let seen = &seen[usize::from(place.node.0)];
        if surroundings == HostEnvironment::Containers && !seen.is_here {
            continue;
        }
        for address in seen.addresses.iter().flatten() {
            // All addresses of this machine are one machine.
            let address = if seen.is_here { Ipv4Addr::LOCALHOST.into() } else { *address };
            let other = known.insert((&place.path, address), place);
            let Some(other) = other.filter(|other| other.node != place.node) else { continue };
            return Err(CommandError::usage(
                format!("{} is named on {} and on {}", place.path.display(), of(other), of(place)),
                "both are on one machine, so two nodes would share one drive",
                "give each node of a machine directories of its own",
            ));
        }
    }
    Ok(())
}

/// The others connect to where the URL leads.
fn check_reachable(
    node: &NodeAddress,
    seen: &ResolvedHost,
    listening: Listening,
) -> Result<(), CommandError> {
    let listens = listening.for_peers().ip();
    if listens.is_unspecified() || leads_to(seen, listens) {
        return Ok(());
    }
    let flag = if listening.peers.is_some() { "--peer-address" } else { "--address" };
    Err(CommandError::machine(
        format!("other nodes would not reach this one, {node}"),
        format!("its host does not resolve to {listens}, the address given by {flag}"),
        format!(
            "listen on all addresses with {flag} :PORT, or use the listening address in the node's \
         URLs"
        ),
    ))
}

fn nobody_here(nodes: &[NodeAddress], seen: &[ResolvedHost], port: u16) -> String {
    let unknown = nodes.iter().zip(seen).find_map(|(node, seen)| {
        seen.addresses.as_ref().err().map(|error| format!("; `{}`: {error}", node.host))
    });
    let ports: Vec<String> = nodes
        .iter()
        .zip(seen)
        .filter(|(_, seen)| seen.is_here)
        .map(|(node, _)| node.port.to_string())
        .collect();
    if ports.is_empty() {
        let unknown = unknown.unwrap_or_default();
        return format!("none of their hosts resolves to an address of this machine{unknown}");
    }
    format!(
        "the URLs for this machine have port {}, but --address has port {port}",
        ports.join(", ")
    )
}

#[cfg(test)]
mod tests;
