//! The start-up banner: endpoints, drives, capacity and example client commands.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use basalt_config::memory::Budget;
use basalt_config::shell::quoted;
use basalt_config::topology::capacity;
use basalt_http::console_endpoint::ConsoleEndpoint;

use crate::config::ServerConfig;
use crate::config::node_loss::NodeLoss;
use crate::credentials::{Credentials, Origin};
use crate::version;

/// Region that clients sign for when the server does not care.
const ANY_REGION: &str = "us-east-1";

/// Prints the start-up text, or logs its facts where logs are JSON.
pub fn announce(config: &ServerConfig, memory: Budget) {
    let capacity = config.capacity();
    // Test container libraries wait for "API:", some on standard error and some on standard output.
    tracing::info!("API: {}", api(config));
    if config.output.json || config.output.quiet {
        tracing::info!(
                    address = %config.listen,
                    nodes = config.topology.nodes.len().max(1),
                    drives = config.topology.drives().count(),
                    sets = config.sets.len(),
                    raw_bytes = capacity.raw_bytes,
                    usable_bytes = capacity.usable_bytes,
                    memory_bytes = memory.bytes,
                    index_bytes = memory.index_bytes,
                    cores = memory.cores,
                    version = env!("CARGO_PKG_VERSION"),
        commit = version::COMMIT,
        drive_format = version::DRIVE_FORMAT,
                    "serving"
                );
        return;
    }
    // A closed standard output is no reason not to serve.
    let _ = io::stdout().lock().write_all(text(config, memory).as_bytes());
}

/// The start-up text.
pub fn text(config: &ServerConfig, memory: Budget) -> String {
    let mut out = String::new();
    let _ = writeln!(out, "Basalt {}\n", version::full());
    let endpoints = endpoints(config.scheme(), config.listen);
    if !config.output.anonymous {
        let _ = writeln!(out, "Endpoint:   {}", endpoints.join("  "));
        if let Some(address) = config.console.as_ref().and_then(ConsoleEndpoint::listening) {
            let urls = self::endpoints(config.scheme(), address);
            let _ = writeln!(out, "Console:    {}", urls.join("  "));
        }
    }
    let _ = writeln!(out, "API:        {}", api(config));
    storage(&mut out, config);
    let _ = writeln!(
        out,
        "Memory:     budget of about {}, including {} for each drive's index and {} for each core ({})",
        capacity::text(memory.bytes),
        capacity::text(memory.index_bytes),
        capacity::text(memory.core_bytes()),
        memory.cores
    );
    if !config.output.anonymous {
        let nearest = endpoints.last().expect("an endpoint");
        root_user(&mut out, &config.credentials);
        commands(&mut out, &config.credentials, nearest, config.adjustable.region.as_deref());
    }
    out
}

fn api(config: &ServerConfig) -> String {
    let scheme = config.scheme().to_uppercase();
    match &config.adjustable.region {
        Some(region) => format!("S3 over {scheme}, region {region}"),
        None => format!("S3 over {scheme}, any region"),
    }
}

fn storage(out: &mut String, config: &ServerConfig) {
    if let Some(cluster) = &config.cluster {
        let this = &cluster.nodes[usize::from(cluster.this.0)];
        let nodes = count(cluster.nodes.len(), "node");
        let _ = match config.output.anonymous {
            true => writeln!(out, "Nodes:      {nodes}"),
            false => writeln!(out, "Nodes:      {nodes}; this is {this}"),
        };
    }
    let node_losses = NodeLoss::by_pool(&config.topology, &config.adjustable.parity);
    let mut first_set = 0;
    for ((pool, node_loss), number) in config.topology.pools.iter().zip(node_losses).zip(1..) {
        let sets = pool.sets().len();
        let parity = config.adjustable.parity[first_set];
        first_set += sets;
        let name = if config.topology.pools.len() == 1 {
            "Drives:    ".to_owned()
        } else {
            format!("Pool {number}:    ")
        };
        // Anonymous output omits drive URLs, because they contain addresses.
        let argument = match config.output.anonymous && !config.topology.nodes.is_empty() {
            true => String::new(),
            false => format!(" ({})", pool.argument),
        };
        let _ = writeln!(
            out,
            "{name} {} in {} of {}{argument}",
            count(pool.drives.len(), "drive"),
            count(sets, "set"),
            pool.set_drives,
        );
        let _ = writeln!(
            out,
            "Parity:     STANDARD EC:{}, REDUCED_REDUNDANCY EC:{}",
            parity.standard, parity.reduced_redundancy
        );
        if let Some(loss) = node_loss {
            let _ = writeln!(out, "Node loss:  {}", loss.effect());
        }
    }
    let capacity = config.capacity();
    let percent = (capacity.usable_bytes * 100).checked_div(capacity.raw_bytes).unwrap_or(0);
    let condition = match config.cluster {
        Some(_) => ", if the other nodes' drives are as large",
        None => "",
    };
    let _ = writeln!(
        out,
        "Capacity:   {} usable of {} raw ({percent} %){condition}",
        capacity::text(capacity.usable_bytes),
        capacity::text(capacity.raw_bytes)
    );
}

fn root_user(out: &mut String, credentials: &Credentials) {
    let _ = writeln!(out, "Root user:  {}", credentials.user);
    match &credentials.origin {
        Origin::Environment => {}
        Origin::File { path, fresh: true } => {
            let _ = writeln!(
                out,
                "Secret:     {}  (shown this once; kept in {})",
                credentials.secret,
                path.display()
            );
        }
        Origin::File { path, fresh: false } => {
            let _ = writeln!(out, "Secret:     kept in {}", path.display());
        }
    }
}

fn commands(out: &mut String, credentials: &Credentials, endpoint: &str, region: Option<&str>) {
    let _ = writeln!(out, "\nTo use it from a shell on this machine:\n");
    match &credentials.origin {
        Origin::File { path, .. } => {
            let _ = writeln!(
                out,
                "  . {} && export AWS_ACCESS_KEY_ID=$BASALT_ROOT_USER \
                 AWS_SECRET_ACCESS_KEY=$BASALT_ROOT_PASSWORD",
                quoted(&path.display().to_string())
            );
        }
        // The operator chose the secret, so the command prompts for it instead of showing it.
        Origin::Environment => {
            let _ = writeln!(
                out,
                "  export AWS_ACCESS_KEY_ID={}; read -rsp 'Secret: ' AWS_SECRET_ACCESS_KEY; \
                 export AWS_SECRET_ACCESS_KEY",
                quoted(&credentials.user)
            );
        }
    }
    let keys = "\"$AWS_ACCESS_KEY_ID\" \"$AWS_SECRET_ACCESS_KEY\"";
    let _ = writeln!(out, "  basalt alias set store {endpoint} {keys}");
    let _ = writeln!(out, "  basalt mb store/first-bucket");
    let _ = writeln!(out, "  basalt cp FILE store/first-bucket/");
    let _ = writeln!(out, "\nOther clients, in the same shell:\n");
    let region = quoted(region.unwrap_or(ANY_REGION));
    let _ = writeln!(out, "  export AWS_DEFAULT_REGION={region}");
    let _ = writeln!(out, "  aws --endpoint-url {endpoint} s3 mb s3://second-bucket");
    let _ = writeln!(out, "  mc alias set basalt {endpoint} {keys}\n");
}

/// The URLs at which clients reach the server. The last is for this machine.
fn endpoints(scheme: &str, listening: SocketAddr) -> Vec<String> {
    let port = listening.port();
    let url = |address: IpAddr| format!("{scheme}://{}", SocketAddr::new(address, port));
    if !listening.ip().is_unspecified() {
        return vec![url(listening.ip())];
    }
    let here = Ipv4Addr::LOCALHOST.into();
    outward_address().into_iter().chain([here]).map(url).collect()
}

/// The address that this machine uses towards others, if it has a route to any. Nothing is sent.
fn outward_address() -> Option<IpAddr> {
    const SOMEWHERE: (Ipv4Addr, u16) = (Ipv4Addr::new(192, 0, 2, 1), 9);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(SOMEWHERE).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then_some(address)
}

fn count(number: usize, noun: &str) -> String {
    match number {
        1 => format!("1 {noun}"),
        _ => format!("{number} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;
    use std::path::Path;

    use basalt_cluster::drives::{Drive, DriveRequirements, State};
    use basalt_cluster::peers::config::Cluster;
    use basalt_cluster::reshape::{Layout, NodeReshape};
    use basalt_config::environment::Environment;
    use basalt_config::topology::{DriveEndpoint, Topology};
    use basalt_net::node::NodeIndex;
    use basalt_net::wire::handshake::Versions;
    use basalt_sets::wrapping::WrappingKeys;
    use basalt_settings::DynamicConfig;
    use basalt_store::ClassParity;

    use super::*;
    use crate::config::Output;
    use crate::start::drive_slots;

    const MEMORY: Budget = Budget {
        bytes: 3 << 30,
        cores: 1,
        arena_bytes: 1 << 30,
        index_bytes: 512 << 20,
        shared_bytes: 768 << 20,
    };

    fn config(origin: Origin) -> ServerConfig {
        config_of(origin, "/mnt/drive{1...16}")
    }

    /// The configuration of the first node in `argument`.
    fn config_of(origin: Origin, argument: &str) -> ServerConfig {
        let topology = Topology::parse(&[argument.to_owned()], None, Path::new("/"), 9000).unwrap();
        let drive = |place: &DriveEndpoint| Drive {
            path: place.path.clone(),
            state: State::Ours,
            device: 1,
            sharing: 1,
            made: false,
            space_bytes: 1 << 40,
            file_max: None,
            label: None,
            terms: DriveRequirements {
                allow_buffered: false,
                may_be_on_root: false,
                accepts_minio: false,
                accepts_folders: false,
                is_shared: false,
            },
        };
        let this = NodeIndex(0);
        let local = topology.drives().filter(|place| place.node == this).map(drive).collect();
        let sets = drive_slots(&topology, this, local);
        let cluster = (topology.nodes.len() > 1).then(|| Cluster {
            nodes: topology.nodes.clone(),
            this,
            versions: Versions::SUPPORTED,
            topology_hash: [0; 32],
            topology: topology.clone().into(),
            parity: Vec::new(),
            peer_key: [0; 32],
            peer_address: None,
        });
        ServerConfig {
            adjustable: DynamicConfig {
                expiry: Default::default(),
                events: Vec::new(),
                parity: vec![ClassParity { standard: 4, reduced_redundancy: 2 }; sets.len()],
                upload_expiry: Default::default(),
                scrub: None,
                drive_workers: None,
                requests_max: None,
                origins: Default::default(),
                region: None,
                audits: Vec::new(),
                reports: Vec::new(),
                permits_root: true,
                has_s3_lifecycle: false,
                compat: Default::default(),
                has_read_copies: true,
                compression: None,
            },
            environment: Environment::of(&[]),
            reshape: NodeReshape::new(Layout::given(topology.clone(), this), Default::default()),
            sets,
            cluster,
            topology,
            users: Vec::new(),
            minio: Default::default(),
            kms: Default::default(),
            wrapping: WrappingKeys::new([7; 32], Vec::new()),
            credentials: Credentials { user: "root-a".into(), secret: "the secret".into(), origin },
            listen: (Ipv4Addr::LOCALHOST, 9000).into(),
            certificates: None,
            authorities: Default::default(),
            takes_version_2: true,
            skips_md5: false,
            public_metrics: false,
            domains: Default::default(),
            trusted_proxies: Default::default(),
            public_url: Default::default(),
            console: None,
            output: Output::default(),
        }
    }

    fn banner(origin: Origin) -> String {
        text(&config(origin), MEMORY)
    }

    fn file(fresh: bool) -> Origin {
        Origin::File { path: "/srv/it's here/.basalt-root-d1".into(), fresh }
    }

    #[test]
    fn the_banner_shows_the_endpoint_drives_capacity_and_client_commands() {
        let text = banner(file(false));
        for expected in [
            "Endpoint:   http://127.0.0.1:9000\n",
            "API:        S3 over HTTP, any region\n",
            "Drives:     16 drives in 1 set of 16 (/mnt/drive{1...16})\n",
            "Parity:     STANDARD EC:4, REDUCED_REDUNDANCY EC:2\n",
            "Capacity:   12 TiB usable of 16 TiB raw (75 %)\n",
            r"  . '/srv/it'\''s here/.basalt-root-d1' && export AWS_ACCESS_KEY_ID=$BASALT_ROOT_USER",
            "aws --endpoint-url http://127.0.0.1:9000 s3 mb ",
            "mc alias set basalt http://127.0.0.1:9000 ",
        ] {
            assert!(text.contains(expected), "no {expected:?} in\n{text}");
        }
    }

    #[test]
    fn basalt_client_commands_are_shown_before_those_of_aws_and_mc() {
        let text = banner(Origin::Environment);
        let places = ["  basalt alias set ", "  basalt mb ", "  basalt cp ", "  aws ", "  mc "];
        assert!(places.map(|it| text.find(it).unwrap()).is_sorted(), "{text}");
    }

    #[test]
    fn a_cluster_banner_counts_nodes_and_assumes_equal_drive_sizes() {
        let mut config = config_of(Origin::Environment, "http://n{1...4}/d{1...8}");
        let said = text(&config, MEMORY);
        for expected in [
            "Nodes:      4 nodes; this is http://n1:9000\n",
            "Drives:     32 drives in 2 sets of 16 (http://n{1...4}/d{1...8})\n",
            "24 TiB usable of 32 TiB raw (75 %), if the other nodes' drives are as large\n",
        ] {
            assert!(said.contains(expected), "no {expected:?} in\n{said}");
        }
        config.output.anonymous = true;
        assert!(!text(&config, MEMORY).contains("http"));
    }

    #[test]
    fn the_secret_is_shown_once() {
        assert!(banner(file(true)).contains("the secret"));
        assert!(!banner(file(false)).contains("the secret"));
        assert!(!banner(Origin::Environment).contains("the secret"));
        let mut anonymous = config(file(true));
        anonymous.output.anonymous = true;
        let text = text(&anonymous, MEMORY);
        assert!(!text.contains("the secret") && !text.contains("127.0.0.1"), "{text}");
    }

    #[test]
    fn a_wildcard_address_is_shown_as_reachable_addresses() {
        for any in [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)] {
            let endpoints = endpoints("http", (any, 9000).into());
            assert_eq!(endpoints.last().unwrap(), "http://127.0.0.1:9000");
            assert!(endpoints.iter().all(|url| !url.contains("0.0.0.0") && !url.contains("[::]")));
        }
        assert_eq!(endpoints("http", (Ipv6Addr::LOCALHOST, 80).into()), ["http://[::1]:80"]);
    }
}
