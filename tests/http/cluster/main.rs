//! Tests of the background workers, through the S3 API.
#![cfg(test)]

mod space;
