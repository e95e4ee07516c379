//! The other nodes: their addresses, the connections to them and their state.

pub mod config;
pub mod connection;
pub mod nodes;
