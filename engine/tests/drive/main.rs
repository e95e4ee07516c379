//! One drive as its callers see it, on a simulated disk: against a model, across restarts, power
//! cuts at any point, and faults of the device.

mod bad_blocks;
mod calls;
mod capacity;
mod checksum_cache;
mod client;
mod compaction;
mod crash;
mod direct_shards;
mod drive_key;
mod far_copy;
mod faults;
mod files;
mod full;
mod guarantees;
mod lost_pages;
mod manifest;
mod many;
mod model;
mod panics;
mod purge;
mod random;
mod read_copies;
mod salvage;
mod scrub;
mod space;
mod support;
mod torn_copy;
mod truncation;
mod whole_shards;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
