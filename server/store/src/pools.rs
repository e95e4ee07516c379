//! Rebalancing of keys onto added erasure sets (`docs/operating/pools.md`). A key's log moves
//! first, and its payload follows.

pub(crate) mod growth;
pub(crate) mod payload_home;
pub(crate) mod rewriting;
pub(crate) mod seal;
pub(crate) mod takeover;
#[cfg(test)]
mod tests;
