//! TLS, HTTP streams and the outbound client.

// libFuzzer has its own `main`.
#![cfg_attr(all(test, feature = "libfuzzer"), no_main)]

pub mod certificates;
pub mod http_transport;
pub mod outbound;
pub mod resolver;
pub mod stream;
pub mod tcp_dialer;
#[cfg(test)]
mod testing;
pub mod tls;
