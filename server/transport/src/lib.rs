//! TLS, HTTP streams and the outbound client.

pub mod certificates;
pub mod http_transport;
pub mod outbound;
pub mod resolver;
pub mod stream;
pub mod tcp_dialer;
#[cfg(test)]
mod testing;
pub mod tls;
