//! The other nodes: their addresses, the connections to them and their state.

pub mod config;
pub mod connection;
pub mod moved_drives;
pub mod nodes;
