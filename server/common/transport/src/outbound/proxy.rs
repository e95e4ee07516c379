//! Chooses the proxy for an origin from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, with the meaning that they have
//! for MinIO.

use std::net::IpAddr;

use http::{HeaderValue, Uri};

use super::url::{self, Origin};

#[derive(Clone, Debug)]
pub struct Proxy {
    pub origin: Origin,
    /// For the Proxy-Authorization header.
    pub credentials: Option<HeaderValue>,
}

#[derive(Clone, Default, Debug)]
pub struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    exemptions: Vec<Exemption>,
}

impl Proxies {
    /// Reads each variable in upper case, and else in lower case. The warnings name the proxies that are ignored.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> (Self, Vec<String>) {
        let get = |name: &str| {
            [name.to_owned(), name.to_ascii_lowercase()].into_iter().find_map(|name| {
                let value = variable(&name)?.trim().to_owned();
                (!value.is_empty()).then_some((name, value))
            })
        };
        let mut warnings = Vec::new();
        let [http, https] = ["HTTP_PROXY", "HTTPS_PROXY"].map(|name| {
            let (name, value) = get(name)?;
            let proxy = Proxy::parse(&value);
            if proxy.is_none() {
                // The value can have a password.
                warnings.push(format!(
                    "{name} is ignored, and requests are sent directly: only proxies of the form \
                     http://[USER:PASSWORD@]HOST[:PORT] are supported"
                ));
            }
            proxy
        });
        let list = get("NO_PROXY").map(|(_, list)| list.to_ascii_lowercase()).unwrap_or_default();
        let exemptions = list.split([',', ' ']).filter_map(Exemption::parse).collect();
        (Self { http, https, exemptions }, warnings)
    }

    /// `None` for a direct connection.
    pub fn choose(&self, to: &Origin) -> Option<&Proxy> {
        let proxy = if to.is_secure { &self.https } else { &self.http }.as_ref()?;
        let is_exempt = to.is_loopback() || self.exemptions.iter().any(|one| one.covers(to));
        (!is_exempt).then_some(proxy)
    }
}

impl Proxy {
    fn parse(value: &str) -> Option<Self> {
        let scheme = if value.contains("://") { "" } else { "http://" };
        let url: Uri = format!("{scheme}{value}").parse().ok()?;
        let origin = Origin::of(&url).filter(|origin| !origin.is_secure)?;
        Some(Self { origin, credentials: url::basic_credentials(&url) })
    }
}

/// One entry of `NO_PROXY`.
#[derive(Clone, Debug)]
struct Exemption {
    hosts: Hosts,
    port: Option<u16>,
}

#[derive(Clone, Debug)]
enum Hosts {
    All,
    /// An address and the length of its prefix.
    Network(IpAddr, u32),
    /// A name and its subdomains; with a leading dot only the subdomains.
    Domain(String),
}

impl Exemption {
    fn parse(entry: &str) -> Option<Self> {
        if let Some((address, bits)) = entry.split_once('/') {
            let hosts = Hosts::Network(address.parse().ok()?, bits.parse().ok()?);
            return Some(Self { hosts, port: None });
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, Some(port.parse().ok()?))
            }
            _ => (entry, None),
        };
        let hosts = match host.trim_matches(['[', ']']).parse() {
            Ok(address) => Hosts::Network(address, u128::BITS),
            Err(_) if host == "*" => Hosts::All,
            Err(_) if host.is_empty() => return None,
            Err(_) => Hosts::Domain(host.trim_start_matches('*').trim_end_matches('.').to_owned()),
        };
        Some(Self { hosts, port })
    }

    fn covers(&self, to: &Origin) -> bool {
        let is_host = match &self.hosts {
            Hosts::All => true,
            Hosts::Network(network, bits) => match (network, to.address()) {
                (IpAddr::V4(network), Some(IpAddr::V4(address))) => {
                    (network.to_bits() ^ address.to_bits()).leading_zeros() >= u32::BITS.min(*bits)
                }
                (IpAddr::V6(network), Some(IpAddr::V6(address))) => {
                    (network.to_bits() ^ address.to_bits()).leading_zeros() >= *bits
                }
                _ => false,
            },
            Hosts::Domain(domain) => {
                to.host.trim_end_matches('.').strip_suffix(domain).is_some_and(|rest| {
                    domain.starts_with('.') || rest.is_empty() || rest.ends_with('.')
                })
            }
        };
        is_host && self.port.is_none_or(|port| port == to.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> (Proxies, Vec<String>) {
        Proxies::read(|name| {
            variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned())
        })
    }

    fn chosen(proxies: &Proxies, url: &str) -> Option<String> {
        let to = Origin::of(&url.parse().unwrap()).unwrap();
        proxies.choose(&to).map(|proxy| proxy.origin.to_string())
    }

    #[test]
    fn each_scheme_has_its_variable_and_upper_case_wins() {
        let (proxies, warnings) = read(&[
            ("HTTP_PROXY", ""),
            ("http_proxy", "plain.test:3128"),
            ("HTTPS_PROXY", "http://u:p@upper.test/"),
            ("https_proxy", "http://lower.test"),
        ]);
        assert_eq!(warnings, [""; 0]);
        assert_eq!(chosen(&proxies, "http://a.test").unwrap(), "plain.test:3128");
        assert_eq!(chosen(&proxies, "https://a.test").unwrap(), "upper.test:80");
        for loopback in ["http://localhost:1", "https://127.0.0.9", "http://[::1]"] {
            assert_eq!(chosen(&proxies, loopback), None);
        }
    }

    #[test]
    fn an_unsupported_proxy_is_ignored_with_a_warning_that_has_no_password() {
        for value in ["socks5://u:secret@p.test:1080", "https://u:secret@p.test", "u:secret@ p"] {
            let (proxies, warnings) = read(&[("https_proxy", value)]);
            assert_eq!(chosen(&proxies, "https://a.test"), None);
            assert!(warnings[0].starts_with("https_proxy is ignored"), "{warnings:?}");
            assert!(!warnings[0].contains("secret"));
        }
    }

    #[test]
    fn no_proxy_names_domains_addresses_networks_and_ports() {
        for (list, exempt, proxied) in [
            ("A.test", "a.test", "nota.test"),
            ("x, a.test,", "b.a.test:81", "a.test.org"),
            (".a.test", "b.a.test", "a.test"),
            ("*.a.test", "b.a.test", "ba.test"),
            ("a.test:81", "a.test:81", "a.test"),
            ("192.0.2.7", "192.0.2.7:81", "192.0.2.70"),
            ("10.0.0.0/9", "10.127.0.1", "10.128.0.1"),
            ("2001:db8::7", "[2001:db8::7]", "[2001:db8::8]"),
            ("[2001:db8::7]:81", "[2001:db8::7]:81", "[2001:db8::7]"),
            ("2001:db8::/32", "[2001:db8:1::1]", "[2001:db9::1]"),
        ] {
            let (proxies, _) = read(&[("HTTP_PROXY", "p.test"), ("no_proxy", list)]);
            assert_eq!(chosen(&proxies, &format!("http://{exempt}")), None, "{list}");
            assert!(chosen(&proxies, &format!("http://{proxied}")).is_some(), "{list}");
        }
        let (proxies, _) = read(&[("HTTP_PROXY", "p.test"), ("NO_PROXY", "*")]);
        assert_eq!(chosen(&proxies, "http://a.test"), None);
    }
}
