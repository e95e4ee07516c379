//! Decides whether a redirect is followed, and which request follows it.
//!
//! Invariants: credentials stay with their origin. HTTPS never becomes HTTP. A remote host cannot direct this node to
//! its own loopback interface or to a link-local address, where clouds serve the machine's credentials.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, LOCATION};
use http::{Method, StatusCode};

use super::url::{self, Origin};
use super::{OutboundRequest, Response};

/// Redirects that one request follows.
pub(super) const REDIRECTS_MAX: usize = 10;
/// EC2's metadata service over IPv6, which is not in the link-local range.
const EC2_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// The addresses that a request may connect to. The transport applies it to what a name resolves to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// Neither loopback nor link-local.
    Remote,
    /// A loopback host has redirected the request.
    RemoteOrLoopback,
    /// The operator named the host.
    Any,
}

impl Scope {
    pub fn permits(self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local() || address == EC2_METADATA,
        };
        // Linux connects the unspecified address to this machine.
        let is_loopback = address.is_loopback() || address.is_unspecified();
        match self {
            Self::Remote => !is_link_local && !is_loopback,
            Self::RemoteOrLoopback => !is_link_local,
            Self::Any => true,
        }
    }
}

/// Whether the response asks for the request at another URL.
pub(super) fn is_redirect(response: &Response) -> bool {
    matches!(response.status.as_u16(), 301 | 302 | 303 | 307 | 308)
        && response.headers.contains_key(LOCATION)
}

/// The request that follows a redirect, or why none does. `request` was sent within `scope`.
pub(super) fn follow(
    mut request: OutboundRequest,
    scope: Scope,
    response: &Response,
) -> Result<(OutboundRequest, Scope), String> {
    let invalid = || "it redirects to a location that is not a valid HTTP URL".to_owned();
    let location = response.headers.get(LOCATION).and_then(|value| value.to_str().ok());
    let next = location.and_then(|text| url::resolve(&request.to, text)).ok_or_else(invalid)?;
    let (from, to) = Origin::of(&request.to).zip(Origin::of(&next)).ok_or_else(invalid)?;
    if from.is_secure && !to.is_secure {
        return Err(format!("it redirects from HTTPS to HTTP ({to}), which is not followed"));
    }
    let scope = match from.host == to.host {
        true => scope,
        false if from.is_loopback() => scope.min(Scope::RemoteOrLoopback),
        false => Scope::Remote,
    };
    let address = to.address().or(to.is_loopback().then_some(Ipv4Addr::LOCALHOST.into()));
    if address.is_some_and(|address| !scope.permits(address)) {
        return Err(format!(
            "it redirects to the loopback or link-local address {to}, which is not followed"
        ));
    }
    let is_upgrade = from.host == to.host && to.is_secure && (from.port, to.port) == (80, 443);
    if from != to && !is_upgrade {
        request.headers.remove(AUTHORIZATION);
        request.headers.remove(COOKIE);
    }
    if response.status == StatusCode::SEE_OTHER && request.method != Method::HEAD {
        (request.method, request.body, request.flow) = (Method::GET, Bytes::new(), None);
        request.headers.remove(CONTENT_TYPE);
        request.headers.remove(CONTENT_LENGTH);
    }
    if request.flow.is_some() {
        return Err("it redirects a request whose body cannot be sent again".to_owned());
    }
    Ok((OutboundRequest { to: next, ..request }, scope))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbound::testing::{request, response};

    /// Only decides: nothing is connected to.
    fn redirect(from: &str, status: u16, to: &str) -> Result<(OutboundRequest, Scope), String> {
        let mut request = request(Method::POST, from);
        request.headers.insert(AUTHORIZATION, "Bearer secret".parse().unwrap());
        follow(request, Scope::Any, &response(status, &[("location", to)], ""))
    }

    #[test]
    fn see_other_becomes_get_and_the_others_repeat_the_request() {
        for status in [301, 302, 303, 307, 308] {
            let (next, _) = redirect("http://a.test/x", status, "/y").unwrap();
            let expected = if status == 303 { (Method::GET, "") } else { (Method::POST, "body") };
            assert_eq!((next.method, next.body), (expected.0, expected.1.into()));
            assert_eq!(next.to, "http://a.test/y");
        }
    }

    #[test]
    fn credentials_stay_with_their_origin() {
        for (to, are_kept) in [
            ("/y", true),
            ("http://A.test:80/y", true),
            ("https://a.test/y", true),
            ("http://a.test:81/y", false),
            ("https://a.test:8443/y", false),
            ("http://sub.a.test/y", false),
            ("//b.test/y", false),
            ("http://a.test@b.test/y", false),
        ] {
            let (next, _) = redirect("http://a.test/x", 307, to).unwrap();
            assert_eq!(next.headers.contains_key(AUTHORIZATION), are_kept, "{to}");
        }
    }

    #[test]
    fn downgrades_and_other_schemes_are_refused() {
        let refused = redirect("https://a.test/", 302, "http://a.test/").unwrap_err();
        assert!(refused.contains("from HTTPS to HTTP"), "{refused}");
        for to in ["ftp://a.test/", "file:///etc/hosts", "mailto:a@b.test"] {
            assert!(redirect("http://a.test/", 302, to).unwrap_err().contains("not a valid"));
        }
    }

    #[test]
    fn a_remote_host_cannot_redirect_to_local_addresses() {
        let loopback =
            ["127.0.0.2", "localhost", "x.localhost.", "[::1]", "[::ffff:127.0.0.1]", "0.0.0.0"];
        let link_local = ["169.254.7.7", "[fe80::7]", "[::ffff:169.254.7.7]"];
        let is_followed = |from, host| redirect(from, 307, &format!("http://{host}/")).is_ok();
        for host in loopback {
            assert!(!is_followed("http://a.test/", host), "{host}");
            assert!(is_followed("http://127.0.0.1/", host), "{host}");
        }
        for host in link_local {
            assert!(!is_followed("http://a.test/", host), "{host}");
            assert!(!is_followed("http://127.0.0.1/", host), "{host}");
        }
        assert!(!Scope::RemoteOrLoopback.permits(EC2_METADATA.into()));
        assert!(is_followed("http://a.test/", "10.0.0.7"));
        // The transport checks what another name resolves to.
        assert_eq!(redirect("http://a.test/", 307, "//b.test/").unwrap().1, Scope::Remote);
        assert_eq!(redirect("http://a.test/", 307, "/y").unwrap().1, Scope::Any);
    }
}
