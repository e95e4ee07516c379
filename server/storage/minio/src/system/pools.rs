//! Decodes `pool.bin` and `rebalance.bin`, which say whether MinIO is moving objects between pools.

use super::{flag, malformed, versioned_map};
use crate::Result;
use crate::msgpack::{Access, Value};

pub const POOLS: &str = "pool.bin";
pub const REBALANCE: &str = "rebalance.bin";
const REBALANCE_RUNNING: u64 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pool {
    /// As on MinIO's command line.
    pub argument: String,
    pub state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Also after a decommission that failed or was cancelled.
    InUse,
    Decommissioning,
    Emptied,
}

pub fn pools(bytes: &[u8]) -> Result<Vec<Pool>> {
    let pool = |pool: &Value<'_>| {
        let decommission = pool.member("dec");
        let state = match decommission {
            Value::Nil => State::InUse,
            _ if flag(decommission.member("cmp"))? => State::Emptied,
            _ if flag(decommission.member("fl"))? || flag(decommission.member("cnl"))? => {
                State::InUse
            }
            _ => State::Decommissioning,
        };
        Ok(Pool { argument: pool.member("cl").text().ok_or_else(malformed)?.to_owned(), state })
    };
    versioned_map(bytes, 1)?.member("pls").items().ok_or_else(malformed)?.iter().map(pool).collect()
}

pub fn is_rebalancing(bytes: &[u8]) -> Result<bool> {
    let root = versioned_map(bytes, 1)?;
    let was_stopped = root.member("stopTs").time_ns().is_some_and(|time| time > 0);
    let is_running =
        |pool: &Value<'_>| pool.member("inf").member("status").as_u64() == Some(REBALANCE_RUNNING);
    Ok(!was_stopped && root.member("rss").items().ok_or_else(malformed)?.iter().any(is_running))
}
