//! Rebalancing of keys onto added erasure sets (`docs/operating/pools.md`). A key's log moves
//! first, and its payload follows.

pub(super) mod growth;
pub(super) mod payload_home;
pub(super) mod rewriting;
pub(super) mod seal;
pub(super) mod takeover;
#[cfg(test)]
mod tests;
