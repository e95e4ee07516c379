//! The reasons why bootstrap fails or waits, and their messages.

use std::fmt;

use basalt_engine::units::{DeploymentId, DriveIndex, SetIndex};
use basalt_net::node::NodeIndex;

use super::BOOTSTRAP_COORDINATOR;

/// Why drives are being formatted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FormatReason {
    FirstStart,
    NewPool,
}

impl fmt::Display for FormatReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FirstStart => "a first start",
            Self::NewPool => "a new pool",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LayoutMismatch {
    #[error("{occasion} needs every drive: set {}, position {}: {reason}", u32::from(set.0) + 1, position.0)]
    NotAllBlank { occasion: FormatReason, set: SetIndex, position: DriveIndex, reason: String },
    #[error(
        "the command line adds erasure sets, but the drive of set {}, position {} is at the \
         path for set {}, position {}",
        u32::from(found.0.0) + 1, found.1.0, u32::from(expected.0.0) + 1, expected.1.0
    )]
    WrongPosition { expected: (SetIndex, DriveIndex), found: (SetIndex, DriveIndex) },
    #[error(
        "a new pool needs {needed} drives of each existing set, but set {} has {shown}",
        u32::from(set.0) + 1
    )]
    TooFewToAdd { set: SetIndex, shown: usize, needed: usize },
    #[error("the deployment has {formed} sets, but the command line has {given}")]
    FewerSets { formed: u16, given: usize },
    #[error("the drives of set {} are at the paths for set {}", u32::from(found.0) + 1, u32::from(set.0) + 1)]
    OtherOrder { set: SetIndex, found: SetIndex },
    #[error(
        "no drive of set {} was found, and the other drives were formatted by a build that did \
         not record the number of sets",
        u32::from(set.0) + 1
    )]
    Uncounted { set: SetIndex },
    #[error(
        "set {} is not part of the restored backup: it has been in use, but most drives of an \
         earlier set are from before its pool was added",
        u32::from(set.0) + 1
    )]
    AfterBackup { set: SetIndex },
    #[error(
        "set {} is not part of the restored backup: the earlier sets have added another pool in its place",
        u32::from(set.0) + 1
    )]
    OtherPool { set: SetIndex },
    #[error("the drives belong to several deployments: {one} and {other}")]
    SeveralDeployments { one: DeploymentId, other: DeploymentId },
    #[error(
        "set {} was formatted with {formatted} drives, but the command line has {given}",
        u32::from(set.0) + 1
    )]
    OtherSetSize { set: SetIndex, formatted: usize, given: usize },
}

/// What a node waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapWait {
    /// Formatting needs every node of the new sets, and these have not answered.
    Nodes { occasion: FormatReason, nodes: Vec<NodeIndex> },
    /// It needs every drive, and this one of another node cannot be used.
    Drive {
        occasion: FormatReason,
        set: SetIndex,
        position: DriveIndex,
        node: NodeIndex,
        reason: String,
    },
    /// Every drive is there, and the first node has to form the sets.
    Founder(FormatReason),
    /// Every drive is empty, although a reshape is in progress.
    OldPool,
    /// The set has been in use, and the earlier drives that have reported do not know it.
    LaterPool { set: SetIndex, nodes: Vec<NodeIndex> },
    /// Too few drives of the set are identified, and these nodes have not responded.
    Identities { set: SetIndex, shown: usize, needed: usize, nodes: Vec<NodeIndex> },
}

impl BootstrapWait {
    /// The nodes that are waited for.
    pub fn nodes(&self) -> Vec<NodeIndex> {
        match self {
            Self::Nodes { nodes, .. }
            | Self::Identities { nodes, .. }
            | Self::LaterPool { nodes, .. } => nodes.clone(),
            Self::Drive { node, .. } => vec![*node],
            Self::Founder(_) => vec![BOOTSTRAP_COORDINATOR],
            Self::OldPool => Vec::new(),
        }
    }
}

impl fmt::Display for BootstrapWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // A replaced node cannot distinguish its empty drives from a first start.
            Self::Nodes { occasion: FormatReason::FirstStart, nodes } => write!(
                f,
                "no formatted drives found; asking peers for the cluster's state (a first start \
                 needs every node); no answer yet from {}",
                Names(nodes)
            ),
            Self::Nodes { occasion, nodes } => {
                write!(f, "{occasion} needs every node; no answer yet from {}", Names(nodes))
            }
            Self::Drive { occasion, set, position, node, reason } => write!(
                f,
                "{occasion} needs every drive; set {}, position {} on {}: {reason}",
                u32::from(set.0) + 1,
                position.0,
                Names(&[*node])
            ),
            Self::Founder(FormatReason::FirstStart) => {
                f.write_str("the first node on the command line has to format the deployment")
            }
            Self::Founder(FormatReason::NewPool) => {
                f.write_str("the first node on the command line has to format the new pool")
            }
            Self::OldPool => {
                f.write_str("a reshape is in progress, but no node has found its drives")
            }
            Self::LaterPool { set, nodes } => write!(
                f,
                "set {} has been in use, but the drives found so far are from before its pool was \
                 added. If the cluster was restored, restart no further node with this command line: \
                 leave out that pool, or empty its drives; no answer yet from {}",
                u32::from(set.0) + 1,
                Names(nodes)
            ),
            Self::Identities { set, shown, needed, nodes } => write!(
                f,
                "found {shown} of {needed} drives that set {} needs; no answer yet from {}",
                u32::from(set.0) + 1,
                Names(nodes)
            ),
        }
    }
}

/// Displays nodes by their numbers on the command line, counted from 1.
struct Names<'a>(&'a [NodeIndex]);

impl fmt::Display for Names<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, node) in self.0.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}node {}", node.0 + 1)?;
        }
        Ok(())
    }
}
