//! Tests of tiering and replication over HTTP.
#![cfg(test)]

mod events;
mod replication;
mod sites;
mod tiers;
