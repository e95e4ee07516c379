//! Reserves loopback ports, so that tests in concurrent processes never share one.
//!
//! The reservation of a TCP port is a UDP socket with the same number. It does not hinder the server,
//! it lasts while the server restarts, and the kernel releases it when the test process exits.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use anyhow::{Context, Result};
use socket2::{Domain, Socket, Type};

/// Below the ports of outgoing connections, and apart from those of the Python and browser tests.
/// A range of at most 4,000 ports also gives each server a different default console port.
const PORTS: Range<u16> = 30_000..32_768;

/// Reserves an address until this process exits. The next port, which `basalt minio check` can use,
/// is reserved with it.
pub fn free_address() -> Result<SocketAddr> {
    let mut ports: Vec<u16> = PORTS.step_by(2).collect();
    fastrand::shuffle(&mut ports);
    let address = ports.into_iter().find_map(|port| reserve(port).ok());
    address.with_context(|| format!("no free port in {PORTS:?} on 127.0.0.1"))
}

fn reserve(port: u16) -> io::Result<SocketAddr> {
    let addresses = [port, port + 1].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let reservation = UdpSocket::bind(addresses[0])?;
    for address in addresses {
        // The probe must not listen: a child that another thread is starting holds it until its exec.
        let probe = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        probe.set_reuse_address(true)?;
        probe.bind(&address.into())?;
    }
    std::mem::forget(reservation);
    Ok(addresses[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_stays_reserved_after_its_listener_has_closed() {
        let address = free_address().unwrap();
        drop(std::net::TcpListener::bind(address).unwrap());
        assert_eq!(reserve(address.port()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
