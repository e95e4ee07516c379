//! Tests of the admin API and monitoring over HTTP.
#![cfg(test)]

mod api;
mod buckets;
mod iam;
mod minio_import;
mod monitoring;
mod streams;
