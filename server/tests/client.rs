//! Tests the client commands of the binary, against real servers and against faulty stores.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

#[path = "client/attributes.rs"]
mod attributes;
#[path = "client/everyday.rs"]
mod everyday;
#[path = "client/faults.rs"]
mod faults;
#[path = "client/like_mc.rs"]
mod like_mc;
#[path = "client/mirroring.rs"]
mod mirroring;
#[path = "client/misleading_stores.rs"]
mod misleading_stores;
#[path = "client/policies.rs"]
mod policies;
#[path = "client/shell.rs"]
mod shell;
#[path = "client/targets.rs"]
mod targets;
#[path = "client/transfers.rs"]
mod transfers;
#[path = "client/tutorial.rs"]
mod tutorial;
