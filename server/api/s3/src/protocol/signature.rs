//! Computes AWS signatures, versions 2 and 4.

pub mod sigv2;
pub mod sigv4;
