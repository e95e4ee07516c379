//! The reverse proxies that the operator trusts, and what they report about their clients.
//!
//! Invariant: forwarding headers count only on a connection from a trusted proxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

/// Stands for a client whose address a proxy did not give. The proxy's own address might be granted more.
const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The headers that name a client. Only the first that is present counts, as in MinIO.
const CLIENT_HEADERS: [&str; 3] = ["x-forwarded-for", "x-real-ip", FORWARDED];
const FORWARDED: &str = "forwarded";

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
        let Some(header) = CLIENT_HEADERS.into_iter().find(|name| headers.contains_key(*name))
        else {
            return peer;
        };
        let mut client = peer;
        for entry in entries(headers, header).rev() {
            let node = if header == FORWARDED { forwarded_for(entry) } else { Some(entry) };
            let Some(address) = node.and_then(address) else { return UNKNOWN };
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

/// Whether a request has a header in which proxies name their client.
pub fn names_client(headers: &HeaderMap) -> bool {
    CLIENT_HEADERS.into_iter().any(|name| headers.contains_key(name))
}

/// The `for` parameter of an element of `Forwarded` (RFC 7239), without its quotes.
fn forwarded_for(element: &[u8]) -> Option<&[u8]> {
    let value = element.split(|byte| *byte == b';').find_map(|pair| {
        let (name, value) = pair.trim_ascii().split_at_checked(4)?;
        name.eq_ignore_ascii_case(b"for=").then_some(value)
    })?;
    Some(value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(value))
}

fn entries<'a>(headers: &'a HeaderMap, name: &str) -> impl DoubleEndedIterator<Item = &'a [u8]> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Some load balancers append the port.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?;
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    bare.parse().or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip())).ok()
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
    fn other_headers_name_the_client_if_x_forwarded_for_is_absent() {
        let client = |peer: &str, headers: &HeaderMap| {
            proxies().client(peer.parse().unwrap(), headers).to_string()
        };
        for (name, value, expected) in [
            ("x-real-ip", "198.51.100.7", "198.51.100.7"),
            ("forwarded", "for=198.51.100.7;proto=https", "198.51.100.7"),
            (
                "forwarded",
                "for=10.9.9.9, by=10.0.0.2; For=\"198.51.100.7:80\", for=10.0.0.2",
                "198.51.100.7",
            ),
            ("forwarded", "for=\"[2001:db8::1]\"", "2001:db8::1"),
            ("forwarded", "for=_hidden", "0.0.0.0"),
            ("forwarded", "proto=https", "0.0.0.0"),
        ] {
            let mut headers = headers(name, &[value]);
            assert_eq!(client("10.0.0.1", &headers), expected, "{value}");
            assert_eq!(client("203.0.113.9", &headers), "203.0.113.9");
            headers.insert("x-forwarded-for", "203.0.113.1".parse().unwrap());
            assert_eq!(client("10.0.0.1", &headers), "203.0.113.1");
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
