//! Scripted scenarios in the simulator: their faults are written down, not drawn from a seed. They share one test
//! binary to save build time.

#![cfg(test)]

mod busy;
mod consistency;
mod corrupt_index;
mod decommission;
mod degraded;
mod delayed;
mod durability;
mod fencing;
mod generation_changes;
mod hung_start;
mod idle;
mod impaired_nodes;
mod kept_data;
mod long_settings;
mod lost_credentials;
mod lost_set;
mod many_versions;
mod missing_set;
mod move_status;
mod node_loss;
mod partitions;
mod paused_nodes;
mod purge;
mod races;
mod replaced_node;
mod restarts;
mod restored_set;
mod reused_payloads;
mod revocations;
mod secret_rotation;
mod shared_reads;
mod skipped_items;
mod slow_clients;
mod small_requests;
mod small_updates;
mod training;
mod truncated;
mod unrecoverable;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
