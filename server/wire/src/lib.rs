//! Encodings that the APIs share: dates, percent-encoding, addresses, admin API bodies and errors.

pub mod admin;
pub mod allowed_origins;
pub mod client_address;
pub mod date;
pub mod duration;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod hex;
pub mod percent;
pub mod public_url;
pub mod secret;
pub mod text_encoding;
pub mod trusted_proxies;
pub mod xml;
