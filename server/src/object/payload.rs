//! The data path between request bodies and shards on drives: layout, staging, reading and
//! rebuilding.

pub(super) mod admission;
mod catch_up;
mod gathered;
pub(super) mod hashing;
pub(super) mod layout;
pub(super) mod manifest;
pub(super) mod reach;
pub(super) mod read;
pub(super) mod rebuild;
pub(super) mod restage;
pub(super) mod shards;
pub(super) mod stage;
pub(super) mod unnamed;
pub(super) mod window;
