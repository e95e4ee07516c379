//! Tests of the admin API and monitoring over HTTP.

mod api;
mod buckets;
mod iam;
mod monitoring;
mod streams;
