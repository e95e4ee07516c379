//! A node's side of taking over MinIO's drives (docs/internals/minio-drives.md).
//!
//! - [`survey`] decides whether the directories are one complete MinIO deployment, and yields its
//!   [`description`].
//! - [`marker`] is Basalt's note on each drive. [`fence`] keeps MinIO off a drive, and returns it.
//! - [`node`] performs [`calls`] on this node's drives. [`router`] sends them to the right node,
//!   and is how the store reads and removes MinIO's files.
//! - [`gate`] holds back clients until the import is complete, and writes during a revert.

mod audit;
pub mod calls;
pub mod description;
mod drive;
pub mod fence;
pub mod gate;
pub mod marker;
pub mod node;
mod removal;
pub mod router;
pub mod space;
pub mod survey;

use basalt_engine::units::DeploymentId;

/// The last six bytes of the id of a deployment that was formatted on MinIO's drives.
const ID_TAG: u128 = u128::from_be_bytes(*b"\0\0\0\0\0\0\0\0\0\0minio1");
const ID_TAG_MASK: u128 = (1 << 48) - 1;

/// Turns a random id into that of a takeover. Every node learns the id before it opens a drive, so
/// even one without any of MinIO's files knows that it must not serve without reading them.
pub fn tagged(random: DeploymentId) -> DeploymentId {
    DeploymentId((random.0 & !ID_TAG_MASK) | ID_TAG)
}

pub fn is_takeover(deployment: DeploymentId) -> bool {
    deployment.0 & ID_TAG_MASK == ID_TAG
}
