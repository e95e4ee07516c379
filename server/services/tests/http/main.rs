//! Tests of tiering and replication over HTTP.
#![cfg(test)]

mod replication;
mod sites;
mod tiers;
