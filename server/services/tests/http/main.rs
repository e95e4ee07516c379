//! Tests of tiering and replication over HTTP.

mod replication;
mod sites;
mod tiers;
