//! Tests of tiering and replication over HTTP.
#![cfg(test)]

mod events;
mod idle;
mod replication;
mod simulation;
mod sites;
mod tiers;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
