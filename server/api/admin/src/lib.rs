//! The admin API, health endpoints and metrics.
//!
//! [`api`] and [`monitoring`] serve HTTP requests. Below them, [`calls`] implements the calls that
//! manage IAM, buckets and settings, [`status`] reports on the cluster, and [`metrics`] renders the
//! Prometheus pages. [`minio_import`] checks and imports the identities and settings on MinIO's drives.

pub mod api;
pub mod bench;
pub mod calls;
pub mod freeze;
pub mod metrics;
pub mod minio_import;
pub mod monitoring;
pub mod route;
pub mod status;
pub mod stream_source;
