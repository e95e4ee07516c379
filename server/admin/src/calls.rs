//! The parameters, permissions and documents of admin calls, without HTTP.

pub mod archive;
pub mod buckets;
pub mod iam;
pub mod kms;
pub mod providers;
pub mod quota;
pub mod settings;
pub mod streams;
pub mod targets;
pub mod tiers;
pub(crate) mod unsupported;
