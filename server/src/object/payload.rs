//! The bytes of objects, from the body of a PUT to shards on drives and back: how they are spread ([`layout`]), taken in
//! and made durable ([`stage`], [`shards`], [`catch_up`], [`restage`]), read ([`window`], [`read`], [`gathered`]) and rebuilt ([`rebuild`]).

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
