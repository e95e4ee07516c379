//! The data path between request bodies and shards on drives: layout, staging, reading and
//! rebuilding.

pub(crate) mod admission;
mod catch_up;
mod gathered;
pub(crate) mod hashing;
pub(crate) mod layout;
pub(crate) mod manifest;
pub(crate) mod reach;
pub(crate) mod read;
pub(crate) mod rebuild;
pub(crate) mod restage;
pub(crate) mod shards;
pub(crate) mod stage;
pub(crate) mod unnamed;
pub(crate) mod window;
