//! Static cluster configuration: the node addresses, this node's index and the peer authentication
//! key.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;

use basalt_config::topology::node_address::NodeAddress;
use basalt_config::topology::{DriveEndpoint, Topology};
use basalt_net::node::NodeIndex;
use basalt_net::view::View;
use basalt_net::wire::handshake::{self, Versions};
use basalt_sets::wrapping::slow_key;
use basalt_store::ClassParity;

use crate::format::command_line::ShorterLine;

/// The configuration of a deployment of two or more nodes.
#[derive(Clone)]
pub struct Cluster {
    /// As the URLs name them, in the order that numbers them.
    pub nodes: Vec<NodeAddress>,
    pub this: NodeIndex,
    /// Of the messages between nodes. No option sets them.
    pub versions: Versions,
    /// Equal on nodes that agree on every drive position and on parity.
    pub topology_hash: [u8; 32],
    /// What the hash covers.
    pub topology: Arc<Topology>,
    pub parity: Vec<ClassParity>,
    /// What nodes have in common that others lack: derived from the root user's keys.
    pub peer_key: [u8; 32],
    /// Where this node listens for its peers, if not where it listens for clients.
    pub peer_address: Option<SocketAddr>,
}

impl Cluster {
    /// Where `node` listens for its peers: at its own host, at the port that all nodes use for peers
    /// if they use one.
    pub fn peer(&self, node: NodeIndex) -> NodeAddress {
        let mut address = self.nodes[usize::from(node.0)].clone();
        if let Some(own) = self.peer_address {
            address.port = own.port();
        }
        address
    }

    /// The topology of a node that lists only the sets of `line`.
    pub fn view(&self, line: ShorterLine) -> View {
        view(&self.topology, &self.parity, line)
    }

    /// All nodes but this one.
    pub fn peers(&self) -> impl Iterator<Item = NodeIndex> {
        let nodes = u16::try_from(self.nodes.len()).expect("at most 2^16 - 1 peers");
        (0..nodes).map(NodeIndex).filter(|node| *node != self.this)
    }
}

/// Says nothing of the secret.
impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, this, peer_address, .. } = self;
        write!(f, "Cluster of {nodes:?}, here {this:?}, peers at {peer_address:?}")
    }
}

/// The key that nodes prove to each other: docs/internals/wire.md, "Handshake". Slow, so that the root user's secret
/// cannot be guessed from what a proof shows.
pub fn peer_key(access_key: &str, secret_key: &str) -> [u8; 32] {
    slow_key("basalt peer key", access_key, secret_key)
}

/// Hashes a text of every drive position, in order, and each set's parity. Nodes with different
/// hashes reject each other, so the text must not change between releases.
pub fn topology_hash(topology: &Topology, parity: &[ClassParity]) -> [u8; 32] {
    hash(topology, topology.nodes.len(), topology.sets().zip(parity))
}

fn view(topology: &Topology, parity: &[ClassParity], line: ShorterLine) -> View {
    let all: Vec<_> = topology.sets().zip(parity).collect();
    let sets = || line.sets.iter().map(|set| all[usize::from(set.0)]);
    let mut seen = BTreeSet::new();
    let nodes = sets().flat_map(|(places, _)| places).map(|place| place.node);
    let nodes: Vec<_> = nodes.filter(|node| seen.insert(*node)).collect();
    let topology = hash(topology, nodes.len(), sets());
    View { topology, nodes, sets: line.sets, set_count: line.set_count }
}

fn hash<'a>(
    topology: &Topology,
    nodes: usize,
    sets: impl Iterator<Item = (&'a [DriveEndpoint], &'a ClassParity)>,
) -> [u8; 32] {
    let mut text = format!("basalt topology 1, {nodes} nodes\n");
    for (set, (places, parity)) in sets.enumerate() {
        let ClassParity { standard, reduced_redundancy } = parity;
        let drives = places.len();
        let _ =
            writeln!(text, "set {set}: {drives} drives, parity {standard} {reduced_redundancy}");
        for (position, place) in places.iter().enumerate() {
            let node = &topology.nodes[usize::from(place.node.0)];
            let path = place.path.display().to_string();
            // With its length, so that no path can look like another line.
            let _ = writeln!(text, "{position}: {node} {} {path}", path.len());
        }
    }
    handshake::topology_hash(&text)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::path::Path;

    use super::*;

    fn topology(arguments: &[&str], set_drives: Option<usize>) -> Topology {
        let arguments: Vec<String> = arguments.iter().map(|&text| text.to_owned()).collect();
        Topology::parse(&arguments, set_drives, Path::new("/work"), 9000).unwrap()
    }

    #[test]
    fn the_topology_hash_changes_with_the_layout_but_not_with_its_spelling() {
        const PARITY: ClassParity = ClassParity { standard: 4, reduced_redundancy: 2 };
        let hash = |arguments: &[&str], set_drives, parity| {
            let topology = topology(arguments, set_drives);
            let parity = vec![parity; topology.sets().count()];
            topology_hash(&topology, &parity)
        };
        let of = |arguments: &[&str]| hash(arguments, None, PARITY);
        let here = of(&["http://n{1...2}/d{1...8}"]);
        assert_eq!(here, of(&["http://N{1...2}:9000//d{1...8}/"]));
        let other_parity = ClassParity { standard: 4, reduced_redundancy: 1 };
        for other in [
            of(&["http://n{1...2}/e{1...8}"]),
            of(&["http://n{1...2}:9001/d{1...8}"]),
            of(&["https://n{1...2}/d{1...8}"]),
            of(&["http://n{2...3}/d{1...8}"]),
            of(&["http://n{1...2}/d{1...16}"]),
            hash(&["http://n{1...2}/d{1...8}"], Some(8), PARITY),
            hash(&["http://n{1...2}/d{1...8}"], None, other_parity),
            hash(
                &["http://n{1...2}/d{1...8}"],
                None,
                ClassParity { standard: 5, reduced_redundancy: 2 },
            ),
        ] {
            assert_ne!(here, other);
        }
        let one = of(&["http://n1/a", "http://n2/a"]);
        assert_ne!(one, of(&["http://n2/a", "http://n1/a"]), "the order is part of the layout");
    }

    #[test]
    fn a_view_has_the_hash_and_the_node_numbers_of_the_shorter_command_line() {
        let parity = [1, 2, 3].map(|standard| ClassParity { standard, reduced_redundancy: 1 });
        let pools =
            ["http://n{1...3}/a{1...2}", "http://n{3...4}/b{1...4}", "http://n{1...2}/c{1...4}"];
        let sets = [1, 2].map(basalt_engine::units::SetIndex).to_vec();
        let view = view(&topology(&pools, None), &parity, ShorterLine { sets, set_count: 3 });
        assert_eq!(view.topology, topology_hash(&topology(&pools[1..], None), &parity[1..]));
        assert_eq!(view.nodes, [2, 3, 0, 1].map(NodeIndex));
    }

    #[test]
    fn peers_are_at_the_hosts_of_the_urls_and_the_secret_is_not_shown() {
        let mut cluster = Cluster {
            nodes: topology(&["http://n{1...3}/d{1...4}"], None).nodes,
            this: NodeIndex(1),
            versions: Versions::SUPPORTED,
            topology_hash: [0; 32],
            topology: Arc::new(topology(&["http://n{1...3}/d{1...4}"], None)),
            parity: Vec::new(),
            peer_key: [0xab; 32],
            peer_address: None,
        };
        assert_eq!(cluster.peers().collect::<Vec<_>>(), [NodeIndex(0), NodeIndex(2)]);
        assert_eq!(cluster.peer(NodeIndex(2)).to_string(), "http://n3:9000");
        cluster.peer_address = Some((Ipv4Addr::UNSPECIFIED, 9010).into());
        assert_eq!(cluster.peer(NodeIndex(2)).to_string(), "http://n3:9010");
        assert!(!format!("{cluster:?}").contains("171"));
    }
}
