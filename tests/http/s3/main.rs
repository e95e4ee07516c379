//! Tests of the S3 API over HTTP.
#![cfg(test)]

mod attributes;
mod auth;
mod bucket_policy;
mod compression;
mod configuration;
mod conformance;
mod defaults;
mod drive_requests;
mod encryption;
mod etags;
mod events;
mod key_services;
mod leading_slash;
mod lifecycle;
mod lock;
mod minio_answers;
mod multipart;
mod operations;
mod post;
mod renewals;
mod scale;
mod sigv2;
mod tagging;
mod tarball;
mod uploads;
mod veeam;
mod versioning;
