//! The console's address, and the URLs that lead between it and the S3 port.
//!
//! The console always has its own port, and thus its own origin, because objects on the S3 port may
//! be pages with scripts. Invalid console settings never stop a node from serving S3.

pub mod testing;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use basalt_config::environment::Environment;
use basalt_config::parse::is_on;
use basalt_config::topology::Topology;
use basalt_encoding::duration;
use basalt_encoding::public_url::PublicUrl;
use http::Uri;
use http::uri::Authority;

/// Ports that Linux gives to no outgoing connection: the first, and how many of them are used.
const SPARE_PORTS: (u16, u16) = (61_000, 4_000);

/// How long a console session lasts, in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionLifetime(u64);

impl SessionLifetime {
    pub(crate) const DEFAULT: Self = Self(12 * 3600);

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let whole = duration::parse_duration(text).map(|whole| whole.as_secs());
        let seconds = whole.or_else(|| Some(duration::nanos(text.trim())? / 1_000_000_000))?;
        (60..=365 * 24 * 3600).contains(&seconds).then_some(Self(seconds))
    }

    pub(crate) fn seconds(self) -> u64 {
        self.0
    }

    pub(crate) fn millis(self) -> u64 {
        self.0 * 1000
    }

    /// Distinguishes lifetimes. It is empty for the default, which older releases always use.
    pub(crate) fn suffix(self) -> String {
        if self == Self::DEFAULT { String::new() } else { format!("~{}", self.0) }
    }
}

/// The address of this node's console. Clones share the address that it listens on.
#[derive(Clone, Debug)]
pub struct ConsoleEndpoint {
    /// What the operator has named.
    pub named: Option<SocketAddr>,
    /// Where S3 is served.
    clients: SocketAddr,
    /// Where browsers reach it through a proxy.
    url: Option<String>,
    /// The host name of that address, where it has a path: S3 may be served beside it.
    pub(crate) shared_host: Option<String>,
    /// Otherwise it is switched off here, and other nodes may serve it at that address.
    pub is_served: bool,
    /// Browsers that open the port of S3 are sent here.
    pub(crate) draws_browsers: bool,
    pub(crate) session_lifetime: SessionLifetime,
    listening: Arc<OnceLock<SocketAddr>>,
}

impl ConsoleEndpoint {
    /// Reads the console's settings; `None` if the console is disabled.
    pub fn decide(
        (mut named, clients): (Option<SocketAddr>, SocketAddr),
        topology: &Topology,
        environment: &Environment,
        warnings: &mut Vec<String>,
    ) -> Option<Self> {
        let is_set = |name| environment.get(name).is_none_or(|one| is_on(one.value) == Ok(true));
        if !is_set("BROWSER") && environment.get("BROWSER_REDIRECT_URL").is_none() {
            return None;
        }
        let is_of_node = |port| topology.nodes.iter().any(|node| node.port == port);
        if let Some(address) = named.take_if(|address| is_of_node(address.port())) {
            warnings.push(format!(
                "the console cannot listen on {address}: a node uses this port; choose another \
                 with --console-address"
            ));
        }
        let mut url = environment.get("BROWSER_REDIRECT_URL");
        if let Some(wrong) = url.take_if(|url| PublicUrl::parse(url.value).is_none()) {
            warnings.push(format!(
                "{}={} has no effect: it is not a valid URL; use the form \
                 https://console.example.com",
                wrong.name, wrong.value
            ));
        }
        let mut lifetime = environment.get("BROWSER_SESSION_DURATION");
        if let Some(wrong) = lifetime.take_if(|it| SessionLifetime::parse(it.value).is_none()) {
            warnings.push(format!(
                "{}={} has no effect, and console sessions last 12h; give a duration from 1m to 365d",
                wrong.name, wrong.value
            ));
        }
        let lifetime = lifetime.and_then(|it| SessionLifetime::parse(it.value));
        Some(Self {
            named,
            session_lifetime: lifetime.unwrap_or(SessionLifetime::DEFAULT),
            clients,
            shared_host: url.as_ref().and_then(|url| {
                let uri: Uri = url.value.trim().parse().ok()?;
                uri.host().filter(|_| uri.path() != "/").map(str::to_owned)
            }),
            is_served: is_set("BROWSER"),
            url: url.map(|url| url.value.trim().trim_end_matches('/').to_owned()),
            draws_browsers: is_set("BROWSER_REDIRECT"),
            listening: Arc::default(),
        })
    }

    /// Candidate listen addresses, best first. The default port is the same at every start if it is
    /// free. It is not adjacent to the S3 port, where another node on this machine may listen.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let usual = SPARE_PORTS.0 + self.clients.port() % SPARE_PORTS.1;
        match self.named {
            Some(named) => vec![named],
            None => [usual, 0].map(|port| SocketAddr::new(self.clients.ip(), port)).to_vec(),
        }
    }

    pub fn listens_on(&self, address: SocketAddr) {
        self.listening.set(address).expect("one core listens, once");
    }

    pub fn listening(&self) -> Option<SocketAddr> {
        self.listening.get().copied()
    }

    pub fn public_url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    /// The console URL for a browser that reached S3 at this host. `None` while the console is not
    /// listening.
    pub(crate) fn url_of_console(&self, scheme: &str, host: &Authority) -> Option<String> {
        let beside = beside(scheme, (host, self.clients.ip()), self.listening()?);
        Some(self.url.clone().unwrap_or(beside))
    }

    /// The S3 URL for a browser that reached the console at this host.
    pub(crate) fn url_of_s3(&self, scheme: &str, host: &Authority) -> String {
        beside(scheme, (host, self.named.unwrap_or(self.clients).ip()), self.clients)
    }
}

/// The URL of this machine's `other` socket, for a client that reached the one on `own` as `host`.
fn beside(scheme: &str, (host, own): (&Authority, IpAddr), other: SocketAddr) -> String {
    match other.ip().is_unspecified() || other.ip() == own {
        true => format!("{scheme}://{}:{}", host.host(), other.port()),
        false => format!("{scheme}://{other}"),
    }
}

/// The host of a URL as browsers send it: in lower case and without the default port.
pub(crate) fn host_as_sent(url: &str) -> Option<String> {
    let uri: Uri = url.to_ascii_lowercase().parse().ok()?;
    let usual = if uri.scheme_str()? == "https" { ":443" } else { ":80" };
    let host = uri.authority()?.as_str();
    Some(host.strip_suffix(usual).unwrap_or(host).to_owned())
}

#[cfg(test)]
mod tests {
    use super::testing::site;

    #[test]
    fn the_console_never_takes_the_port_of_another_node() {
        let (site, warnings) = site(Some("0.0.0.0:9001"), &["http://a:9000/1", "http://a:9001/2"]);
        assert_eq!((&*site.addresses()[0].to_string(), warnings.len()), ("10.0.0.1:62000", 1));
    }

    #[test]
    fn the_console_url_keeps_the_requested_host_if_it_listens_on_all_addresses() {
        for (named, url) in
            [("[::]:9001", "http://store:9001"), ("10.9.9.9:81", "http://10.9.9.9:81")]
        {
            let (site, host) = (site(Some(named), &["/data"]).0, "store:9000".parse().unwrap());
            assert_eq!(site.url_of_console("http", &host), None);
            site.listens_on(site.addresses()[0]);
            assert_eq!(site.url_of_console("http", &host).as_deref(), Some(url));
        }
    }
}
