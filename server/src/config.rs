//! Validated server configuration from the command line and the environment. [`Settings`] is built
//! before any drive is examined; [`ServerConfig`] is the complete configuration of a node.

mod addresses;
mod arguments;
mod bitnami;
mod certificates;
mod file;
mod launch;
pub(crate) mod node_loss;
mod rescue;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_admin::minio_import::Accepted;
use basalt_cluster::peers::config::Cluster;
use basalt_cluster::reshape::NodeReshape;
use basalt_config::confirmation::{LikelyMistake, StartupCheck};
use basalt_config::environment::{self, Environment};
use basalt_config::error::CommandError;
use basalt_config::topology::this_node::HostEnvironment;
use basalt_config::topology::{DriveEndpoint, Topology, capacity};
use basalt_config::{memory, minio_variables};
use basalt_encoding::public_url::PublicUrl;
use basalt_encoding::trusted_proxies::TrustedProxies;
use basalt_http::console_endpoint::ConsoleEndpoint;
use basalt_iam::users_file::{self, User};
use basalt_kms::KmsConfig;
use basalt_s3::protocol::virtual_hosts::Domains;
use basalt_sets::wrapping::WrappingKeys;
use basalt_settings::DynamicConfig;
use basalt_store::ClassParity;
use basalt_transport::certificates::{Certificates, TrustRoots};

use crate::cli::{GlobalFlags, Server, minio_flags};
use crate::credentials::Credentials;
use crate::credentials::wrapping_keys::WrappingKeyConfig;
use crate::minio::setup::MinioSetup;
use crate::node::DriveSlot;
use addresses::Addresses;
pub use launch::{CertsDir, Launch};

/// The configuration before any drive is examined.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Empty in a rescue, whose drives say where they belong.
    pub topology: Topology,
    pub rescued_drives: Vec<PathBuf>,
    /// What can be changed while the node runs.
    pub adjustable: DynamicConfig,
    pub environment: Environment,
    pub listen: SocketAddr,
    /// `None`: peers connect where clients do.
    pub peer_address: Option<SocketAddr>,
    pub surroundings: HostEnvironment,
    pub certificates: Option<Certificates>,
    pub authorities: TrustRoots,
    /// `None`: it is switched off.
    pub console: Option<ConsoleEndpoint>,
    /// Requests may be signed by version 2 too.
    pub takes_version_2: bool,
    pub skips_md5: bool,
    /// `None`: the first start makes some. Given where there are several nodes.
    pub credentials: Option<Credentials>,
    pub sealing: WrappingKeyConfig,
    pub kms: KmsConfig,
    /// Those beside root.
    pub users: Vec<User>,
    pub allow_buffered: bool,
    /// Metrics may be read by anybody.
    pub public_metrics: bool,
    pub domains: Domains,
    pub trusted_proxies: TrustedProxies,
    pub public_url: PublicUrl,
    pub output: Output,
    /// What the operator should know, and can serve with.
    pub warnings: Vec<String>,
    pub doubts: Vec<LikelyMistake>,
    pub confirmed: Vec<StartupCheck>,
    pub accepted: Accepted,
}

/// What is printed, and how.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Output {
    pub json: bool,
    pub quiet: bool,
    pub anonymous: bool,
}

/// Everything that a node needs to start.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    pub topology: Topology,
    /// By set, then by position: the topology's order.
    pub sets: Vec<Vec<DriveSlot>>,
    pub reshape: Arc<NodeReshape>,
    /// `None`: this node has no peers.
    pub cluster: Option<Cluster>,
    /// What can be changed while the node runs.
    pub adjustable: DynamicConfig,
    pub environment: Environment,
    pub credentials: Credentials,
    pub wrapping: WrappingKeys,
    pub kms: KmsConfig,
    pub minio: MinioSetup,
    pub users: Vec<User>,
    pub listen: SocketAddr,
    pub console: Option<ConsoleEndpoint>,
    pub certificates: Option<Certificates>,
    pub authorities: TrustRoots,
    pub takes_version_2: bool,
    pub skips_md5: bool,
    pub public_metrics: bool,
    pub domains: Domains,
    pub trusted_proxies: TrustedProxies,
    pub public_url: PublicUrl,
    pub output: Output,
}

impl ServerConfig {
    /// How clients speak to this server.
    pub fn scheme(&self) -> &'static str {
        if self.certificates.is_some() { "https" } else { "http" }
    }

    /// At the parity of STANDARD. Drives of other nodes count as if they were as large as the smallest
    /// of their set that is here, or the smallest here.
    pub fn capacity(&self) -> capacity::Capacity {
        let smallest = self.sets.iter().flatten().filter_map(usable_bytes).min().unwrap_or(0);
        self.sets
            .iter()
            .zip(&self.adjustable.parity)
            .map(|(slots, parity)| {
                let mut bytes: Vec<u64> = slots.iter().filter_map(usable_bytes).collect();
                let assumed = bytes.iter().copied().min().unwrap_or(smallest);
                let there = slots.iter().filter(|slot| matches!(slot, DriveSlot::There(_)));
                bytes.extend(there.map(|_| assumed));
                capacity::of_set(&bytes, slots.len(), parity.standard)
            })
            .sum()
    }
}

/// What a drive that is here and usable can hold.
fn usable_bytes(slot: &DriveSlot) -> Option<u64> {
    match slot {
        DriveSlot::Here(drive) => drive.is_usable().then_some(drive.space_bytes),
        DriveSlot::There(_) => None,
    }
}

impl Settings {
    pub fn decide(
        server: &Server,
        global: &GlobalFlags,
        environment: &Environment,
        working_directory: &Path,
    ) -> Result<Self, CommandError> {
        let mut warnings = Vec::new();
        minio_flags::review(&server.minio_flags, &mut warnings)?;
        minio_variables::review(environment, rustix::process::geteuid().is_root(), &mut warnings)?;
        environment.review_value_files(&mut warnings)?;
        warn_of_missing_environment_file(environment, &mut warnings);
        let launch = Launch::decide(server, global, environment, working_directory, &mut warnings)?;
        let confirmed = environment::confirmed(&server.confirm, environment)?;
        let Addresses { listen, console, peers } = Addresses::decide(&launch, server, environment)?;
        let (topology, rescued_drives) = match server.rescue {
            true => (
                Topology { pools: Vec::new(), nodes: Vec::new() },
                rescue::drives(&launch.drive_words(), working_directory)?,
            ),
            false => (launch.topology(environment, working_directory, listen.port())?, Vec::new()),
        };
        let set_drives: Vec<usize> = topology.sets().map(<[DriveEndpoint]>::len).collect();
        let adjustable = DynamicConfig::decide(&set_drives, environment)?;
        warn_of_parity(&topology, &adjustable.parity, &mut warnings);
        let console =
            ConsoleEndpoint::decide((console, listen), &topology, environment, &mut warnings);
        let (certificates, authorities) = certificates::find(&launch.certs_dir)?;
        certificates::check_scheme(&topology, certificates.as_ref())?;
        if certificates.is_none() && !confirmed.contains(&StartupCheck::PlainHttp) {
            certificates::check_http_is_meant(&launch, &topology, environment, &mut warnings)?;
        }
        let doubts = arguments::argument_warnings(&launch.drive_words(), &topology)
            .chain(environment.doubts())
            .collect();
        if peers.is_some() && topology.nodes.len() < 2 {
            warnings.push("there are no other nodes; --peer-address has no effect".into());
        }
        let found = launch.credentials(environment)?;
        if topology.nodes.len() > 1 && found.credentials.is_none() {
            return Err(no_credentials());
        }
        warnings.extend(found.warnings);
        let kms = KmsConfig::from_environment(environment, &authorities, &mut warnings)?;
        let sealing = WrappingKeyConfig::from_environment(environment, &mut warnings)?;
        // Taken when the node starts, and refused before that.
        memory::given(environment)?;
        Ok(Self {
            doubts,
            confirmed,
            accepted: accepted(server, environment)?,
            topology,
            rescued_drives,
            adjustable,
            environment: environment.clone(),
            listen,
            peer_address: peers,
            surroundings: HostEnvironment::of(environment.is_kubernetes()),
            certificates,
            authorities,
            console,
            users: other_users(environment, found.credentials.as_ref())?,
            credentials: found.credentials,
            sealing,
            kms,
            takes_version_2: switch(environment, "SIGNATURE_V2", true)?,
            skips_md5: server.no_compat,
            allow_buffered: switch(environment, "ALLOW_BUFFERED", false)? || server.allow_buffered,
            public_metrics: public_metrics(environment)?,
            domains: domains(environment, &mut warnings),
            trusted_proxies: trusted_proxies(environment)?,
            public_url: public_url(environment, &mut warnings),
            output: Output { json: global.json, quiet: global.quiet, anonymous: global.anonymous },
            warnings,
        })
    }

    /// Puts the layout of a reshape in place of that of the command line.
    pub(crate) fn replace_topology(&mut self, topology: Topology) -> Result<(), CommandError> {
        if topology.nodes.len() > 1 && self.credentials.is_none() {
            return Err(no_credentials());
        }
        certificates::check_scheme(&topology, self.certificates.as_ref())?;
        let set_drives: Vec<usize> = topology.sets().map(<[DriveEndpoint]>::len).collect();
        self.adjustable = DynamicConfig::decide(&set_drives, &self.environment)?;
        self.topology = topology;
        Ok(())
    }
}

/// MinIO starts without this file too, and its image always names `config.env`.
fn warn_of_missing_environment_file(environment: &Environment, warnings: &mut Vec<String>) {
    let Some(file) = environment.get("CONFIG_ENV_FILE") else { return };
    if file.value != "config.env" && !Path::new(file.value).exists() {
        warnings.push(format!(
            "the environment file does not exist, so its settings do not apply: {}={}",
            file.name, file.value
        ));
    }
}

fn accepted(server: &Server, environment: &Environment) -> Result<Accepted, CommandError> {
    let variable = environment.get("ACCEPT").map(|variable| variable.value);
    Accepted::parse(server.accept.iter().map(String::as_str).chain(variable))
}

fn warn_of_parity(topology: &Topology, parity: &[ClassParity], warnings: &mut Vec<String>) {
    let unprotected = |(set, parity): (&[DriveEndpoint], &ClassParity)| {
        set.len() > 1 && (parity.standard == 0 || parity.reduced_redundancy == 0)
    };
    if topology.sets().zip(parity).any(unprotected) {
        warnings
            .push("a storage class has parity 0: a single drive failure loses its objects".into());
    }
    warnings.extend(crowded_node(topology, parity));
}

/// A node that has more drives of a set than the set can do without.
fn crowded_node(topology: &Topology, parity: &[ClassParity]) -> Option<String> {
    if topology.nodes.len() < 2 {
        return None;
    }
    topology.sets().zip(parity).zip(1usize..).find_map(|((places, parity), set)| {
        let of = |node| places.iter().filter(|place| place.node == node).count();
        let parity = usize::from(parity.standard);
        let node = places.iter().map(|place| place.node).find(|node| of(*node) > parity)?;
        Some(format!(
            "{} has {} drives of set {set}, more than the parity of {parity}: objects cannot be \
             read while that node is offline",
            topology.nodes[usize::from(node.0)],
            of(node)
        ))
    })
}

fn no_credentials() -> CommandError {
    CommandError::usage(
        "a deployment of several nodes requires root credentials",
        "nodes authenticate each other with the root secret, so a node cannot generate its own",
        "set BASALT_ROOT_USER and BASALT_ROOT_PASSWORD, the same on every node",
    )
}

fn other_users(
    environment: &Environment,
    root: Option<&Credentials>,
) -> Result<Vec<User>, CommandError> {
    let users = users_file::from_environment(environment)?;
    match root.filter(|root| users.iter().any(|user| user.name == root.user)) {
        None => Ok(users),
        Some(root) => Err(CommandError::usage(
            format!("the user {} is also the root user", root.user),
            "two users cannot share an access key",
            "rename the user in the users file",
        )),
    }
}

/// What is on or off.
fn switch(environment: &Environment, name: &str, default: bool) -> Result<bool, CommandError> {
    let Some(variable) = environment.get(name) else { return Ok(default) };
    match variable.value {
        "on" | "true" | "1" => Ok(true),
        "off" | "false" | "0" => Ok(false),
        value => Err(CommandError::usage(
            format!("{}={value} is not valid", variable.name),
            "it is neither on nor off",
            "set it to on or off",
        )),
    }
}

fn public_metrics(environment: &Environment) -> Result<bool, CommandError> {
    let Some(variable) = environment.get("PROMETHEUS_AUTH_TYPE") else { return Ok(false) };
    match variable.value.to_ascii_lowercase().as_str() {
        "public" => Ok(true),
        "jwt" => Ok(false),
        _ => Err(CommandError::usage(
            format!("{}={} is not valid", variable.name, variable.value),
            "it is neither public nor jwt",
            "set it to public to serve metrics without authentication, or leave it unset",
        )),
    }
}

/// An address that is none only leaves answers as they are without: that is no reason not to serve.
fn public_url(environment: &Environment, warnings: &mut Vec<String>) -> PublicUrl {
    let Some(variable) = environment.get("SERVER_URL") else { return PublicUrl::default() };
    PublicUrl::parse(variable.value).unwrap_or_else(|| {
        let (name, value) = (variable.name, variable.value);
        warnings.push(format!(
            "{name}={value} has no effect: it is not a URL; write it as https://s3.example.com"
        ));
        PublicUrl::default()
    })
}

/// MinIO starts with an entry such as `localhost:9000`, which no request matches.
fn domains(environment: &Environment, warnings: &mut Vec<String>) -> Domains {
    let Some(variable) = environment.get("DOMAIN") else { return Domains::default() };
    let (valid, invalid): (Vec<_>, Vec<_>) =
        variable.value.split(',').partition(|name| Domains::parse(name).is_some());
    for name in invalid {
        warnings.push(format!(
            "`{name}` in {} has no effect: write a domain without scheme or port, such as s3.example.com",
            variable.name
        ));
    }
    Domains::parse(&valid.join(",")).expect("each name is valid")
}

fn trusted_proxies(environment: &Environment) -> Result<TrustedProxies, CommandError> {
    let Some(variable) = environment.get("TRUSTED_PROXIES") else {
        return Ok(TrustedProxies::default());
    };
    TrustedProxies::parse(variable.value).map_err(|entry| {
        CommandError::usage(
            format!("{}={} is not valid", variable.name, variable.value),
            format!("'{entry}' is neither an IP address nor a network"),
            "write networks or addresses separated by commas: 10.0.0.0/8,192.0.2.1",
        )
    })
}

#[cfg(test)]
mod tests;
