//! Encodings that the APIs share: dates, percent-encoding, XML output, addresses, and the bodies and
//! errors of the admin API.

pub mod admin;
pub mod allowed_origins;
pub mod client_address;
pub mod date;
pub mod duration;
pub mod fuzz;
pub mod hex;
pub mod percent;
pub mod public_url;
pub mod secret;
pub mod size;
pub mod text_encoding;
pub mod trusted_proxies;
pub mod xml;
