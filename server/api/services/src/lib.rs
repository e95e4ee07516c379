//! Lifecycle expiry, tiering, bucket replication and site replication.
//!
//! [`lifecycle`], [`replication`] and [`sites`] run as [`basalt_cluster::runner::Worker`]s.
//! Replication, site sync and [`tiers`] reach other servers through [`remote`].
//! [`events`] delivers the events that wait on an erasure set.

pub mod events;
pub mod ldap_sync;
pub mod lifecycle;
pub mod remote;
pub mod replication;
pub mod rewrap;
pub mod sites;
pub mod tiers;
