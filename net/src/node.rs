//! The index that identifies a node.

/// A node's index, in the order in which nodes first appear on the command line.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeIndex(pub u16);
