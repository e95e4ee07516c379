//! Keys on their way to sets that were added: docs/operating/pools.md. The log of a key goes first ([`takeover`], [`seal`]), its
//! payload follows ([`payload_home`], [`rewriting`]).

pub(super) mod growth;
pub(super) mod payload_home;
pub(super) mod rewriting;
pub(super) mod seal;
pub(super) mod takeover;
#[cfg(test)]
mod tests;
