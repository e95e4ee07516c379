//! The listen addresses for clients, the console and peers.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;

use super::Launch;
use crate::cli::Server;

const DEFAULT_ADDRESS: &str = ":9000";

pub(super) struct Addresses {
    pub(super) listen: SocketAddr,
    pub(super) console: Option<SocketAddr>,
    /// `None`: peers connect where clients do.
    pub(super) peers: Option<SocketAddr>,
}

impl Addresses {
    pub(super) fn decide(
        launch: &Launch,
        server: &Server,
        environment: &Environment,
    ) -> Result<Self, CommandError> {
        let listen = resolve(launch.address.as_deref().unwrap_or(DEFAULT_ADDRESS))?;
        let console = launch.console_address.as_deref().map(resolve_console).transpose()?.flatten();
        let variable = environment.get("PEER_ADDRESS").map(|variable| variable.value);
        let peers = server.peer_address.as_deref().or(variable).map(resolve).transpose()?;
        if console.is_some_and(|console| console == listen) {
            return Err(CommandError::usage(
                format!("{listen} cannot serve both clients and the console"),
                "--address and --console-address are the same",
                "give the console a port of its own: --console-address :9001",
            ));
        }
        if let Some(peers) = peers {
            check_peers(peers, "--address", listen)?;
            if let Some(console) = console {
                check_peers(peers, "--console-address", console)?;
            }
        }
        Ok(Self { listen, console, peers })
    }
}

/// An address for peers overlaps with no other.
fn check_peers(peers: SocketAddr, flag: &str, other: SocketAddr) -> Result<(), CommandError> {
    let any = peers.ip().is_unspecified() || other.ip().is_unspecified();
    if peers.port() != other.port() || !(any || peers.ip() == other.ip()) {
        return Ok(());
    }
    Err(CommandError::usage(
        format!("{peers} cannot be the peer address"),
        format!("{flag} listens there too"),
        "use a separate port (--peer-address :9010), or omit the flag so that peers connect to \
         the S3 port",
    ))
}

/// `:0` asks for any free port, which is the console's default.
pub(super) fn resolve_console(text: &str) -> Result<Option<SocketAddr>, CommandError> {
    (text != ":0").then(|| resolve(text)).transpose()
}

/// `HOST:PORT`, `:PORT`, `[IPV6]:PORT`. No host stands for every address of the machine.
pub(super) fn resolve(text: &str) -> Result<SocketAddr, CommandError> {
    let refused = |cause: String| {
        let remedy = "write HOST:PORT, or :PORT for every address of this machine: --address :9000";
        CommandError::usage(format!("`{text}` is not an address to listen on"), cause, remedy)
    };
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(refused("it has no port".into()));
    };
    let port: u16 =
        port.parse().map_err(|_| refused(format!("`{port}` is not a port, 1 to 65535")))?;
    if port == 0 {
        return Err(refused("port 0 is a different port on every core".into()));
    }
    if host.is_empty() {
        return Ok(every_address(port));
    }
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if bare.is_none() && host.contains(':') {
        return Err(refused("an IPv6 address must be in brackets: [::1]:9000".into()));
    }
    let mut found = (bare.unwrap_or(host), port)
        .to_socket_addrs()
        .map_err(|error| refused(format!("its host cannot be resolved: {error}")))?;
    found.next().ok_or_else(|| refused("its host has no address".into()))
}

/// The unspecified address, for both families where the machine has IPv6.
fn every_address(port: u16) -> SocketAddr {
    if Path::new("/proc/net/if_inet6").exists() {
        (Ipv6Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv4Addr::UNSPECIFIED, port).into()
    }
}
