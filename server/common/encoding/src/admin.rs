//! The conventions of MinIO's admin API, which site replication and the console also use.

pub mod call;
pub mod encryption;
pub mod error;
pub mod paths;
