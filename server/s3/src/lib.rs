//! The S3 API: authentication, authorisation and the handlers of its operations.

pub mod api;
pub mod auth;
pub mod bucket;
pub mod error;
pub mod events;
#[cfg(test)]
mod fuzz;
pub mod limits;
pub mod names;
pub mod object;
pub mod protocol;
pub mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod xml;
