//! The S3 API: authentication, authorisation and the handlers of its operations.
//!
//! Each layer uses only those below it:
//!
//! - [`api`] takes a request through authentication and authorisation to its handler.
//! - [`bucket`] and [`object`] hold the handlers.
//! - [`events`] publishes event notifications.
//! - [`auth`] identifies the caller and evaluates policies.
//! - [`protocol`] parses and writes headers, documents, bodies and signatures.
//! - [`stats`], [`limits`], [`xml`] and [`error`] serve all layers.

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
pub mod testing;
pub mod xml;
