//! The parameters, permissions and documents of admin calls, without HTTP.

pub mod archive;
pub(crate) mod buckets;
pub mod iam;
pub(crate) mod kms;
pub mod listing;
pub mod providers;
pub(crate) mod quota;
pub mod settings;
pub(crate) mod streams;
pub mod targets;
pub(crate) mod tiers;
pub(crate) mod training;
pub(crate) mod unsupported;
