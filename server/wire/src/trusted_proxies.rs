//! The reverse proxies that the operator trusts, and what they report about their clients.
//!
//! Invariant: `X-Forwarded-For` and `X-Forwarded-Proto` count only on a connection from a trusted proxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

/// Stands for a client whose address a proxy did not give. The proxy's own address might be granted more.
const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The networks in `BASALT_TRUSTED_PROXIES`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TrustedProxies(Vec<IpNet>);

impl TrustedProxies {
    /// Parses networks and single addresses, separated by commas or spaces. The error is the entry that is neither.
    pub fn parse(text: &str) -> Result<Self, &str> {
        let entries = text.split([',', ' ']).filter(|entry| !entry.is_empty());
        let networks = entries.map(|entry| {
            let single = || entry.parse().map(|address: IpAddr| address.to_canonical().into());
            entry.parse().or_else(|_| single()).map_err(|_| entry)
        });
        networks.collect::<Result<_, _>>().map(Self)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }

    /// The address of the client behind `peer`. Each proxy appends its own peer, so the last entry that is not a
    /// trusted proxy is the client; the client itself wrote the entries before that one.
    pub fn client(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        if !self.contains(peer) {
            return peer;
        }
        let mut client = peer;
        for entry in entries(headers, "x-forwarded-for").rev() {
            let Some(address) = address(entry) else { return UNKNOWN };
            client = address;
            if !self.contains(client) {
                break;
            }
        }
        client
    }

    /// Whether the client behind `peer` used HTTPS; `None` if no trusted proxy reports it. Every listed hop must have,
    /// because the client may have written the first.
    pub fn is_secure(&self, peer: IpAddr, headers: &HeaderMap) -> Option<bool> {
        if !self.contains(peer) {
            return None;
        }
        let hops = entries(headers, "x-forwarded-proto");
        hops.map(|scheme| scheme.eq_ignore_ascii_case(b"https")).reduce(|all, one| all && one)
    }
}

fn entries<'a>(headers: &'a HeaderMap, name: &str) -> impl DoubleEndedIterator<Item = &'a [u8]> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Some load balancers append the port.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?;
    text.parse().or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies() -> TrustedProxies {
        TrustedProxies::parse("10.0.0.0/8, fd00::/8,192.0.2.1").unwrap()
    }

    fn headers(name: &'static str, values: &[&str]) -> HeaderMap {
        values.iter().map(|value| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn the_list_holds_networks_and_addresses() {
        for (address, is_trusted) in [
            ("10.1.2.3", true),
            ("::ffff:10.1.2.3", true),
            ("fd00::1", true),
            ("192.0.2.1", true),
            ("192.0.2.2", false),
        ] {
            assert_eq!(proxies().contains(address.parse().unwrap()), is_trusted, "{address}");
            assert!(!TrustedProxies::default().contains(address.parse().unwrap()));
        }
        assert_eq!(TrustedProxies::parse("10.0.0.0/8,nginx"), Err("nginx"));
        assert_eq!(TrustedProxies::parse("10.0.0.0/33"), Err("10.0.0.0/33"));
    }

    #[test]
    fn the_client_is_the_last_address_that_is_not_a_proxy() {
        for (peer, forwarded, client) in [
            ("203.0.113.9", &["198.51.100.7"][..], "203.0.113.9"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("10.0.0.1", &["10.9.9.9, 198.51.100.7, 10.0.0.2"], "198.51.100.7"),
            ("10.0.0.1", &["nonsense", "198.51.100.7:4711", "10.0.0.2"], "198.51.100.7"),
            ("10.0.0.1", &["[2001:db8::1]:80"], "2001:db8::1"),
            ("10.0.0.1", &["10.0.0.3,10.0.0.2"], "10.0.0.3"),
            ("10.0.0.1", &["198.51.100.7, unknown"], "0.0.0.0"),
        ] {
            let headers = headers("x-forwarded-for", forwarded);
            assert_eq!(proxies().client(peer.parse().unwrap(), &headers).to_string(), client);
        }
    }

    #[test]
    fn a_request_is_secure_if_every_hop_was() {
        for (peer, forwarded, is_secure) in [
            ("203.0.113.9", &["https"][..], None),
            ("10.0.0.1", &[], None),
            ("10.0.0.1", &["HTTPS"], Some(true)),
            ("10.0.0.1", &["http"], Some(false)),
            ("10.0.0.1", &["https, http"], Some(false)),
            ("10.0.0.1", &["http", "https"], Some(false)),
        ] {
            let headers = headers("x-forwarded-proto", forwarded);
            assert_eq!(proxies().is_secure(peer.parse().unwrap(), &headers), is_secure);
        }
    }
}
