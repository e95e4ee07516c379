//! Communication between cores and nodes: message hand-off, quorum fan-out, and the proposer and
//! reader of the slot protocol.
//!
//! Reading order: [`quorum`] and [`redundancy`] have the arithmetic; [`reader`] determines a key's head from the
//! drives' digests; [`proposer`] decides one slot; [`lookup`] (one read) and [`update`] (one write)
//! build on both; [`effect`] decides what a write reports, and [`loss`] whether a payload is permanently
//! lost. All are pure state
//! machines ([`exchange`]) that the model checker also explores. [`mailbox`] is a core's interface
//! to the local and remote drives of an erasure set, whose latency is tracked with [`quantile`]
//! estimates. [`cross_set`] has the rules for records that all erasure sets share.
//!
//! `net` never parses S3 and never touches a file.

pub mod budget;
pub mod changes;
pub mod congestion;
pub mod cores;
pub mod cross_set;
pub mod drive_map;
pub mod effect;
pub mod exchange;
pub mod lag;
pub mod latency;
pub mod layout;
pub mod link;
pub mod lookup;
pub mod loss;
pub mod mailbox;
pub mod node;
pub mod own_stalls;
pub mod peer_clocks;
pub mod peers;
pub mod possible_accepts;
pub mod proposer;
pub mod quantile;
pub mod queueing_delay;
pub mod quorum;
pub mod reachability;
pub mod reader;
pub mod redundancy;
pub mod reply_backlog;
mod reply_groups;
pub mod service;
pub mod update;
pub mod view;
pub mod wire;
pub mod write_watch;
