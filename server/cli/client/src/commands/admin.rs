//! `admin`: the list of its commands.

mod access_keys;
mod config;
mod consent;
mod drive;
mod heal;
mod info;
mod logs;
mod policies;
mod pools;
mod prometheus;
mod reshape;
mod service;
mod stream;
mod trace;
mod users;
mod workers;

use clap::Subcommand;

use crate::error::Result;
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the nodes, drives and usage
    Info(info::Info),
    /// Manage users
    #[command(subcommand)]
    User(users::User),
    /// Manage groups
    #[command(subcommand)]
    Group(users::Group),
    /// Manage policies, and attach them to users and groups
    #[command(subcommand)]
    Policy(policies::Command),
    /// Manage the access keys of applications
    #[command(subcommand)]
    Accesskey(access_keys::Command),
    /// Show and change the runtime settings
    #[command(subcommand)]
    Config(config::Command),
    /// Show the healing of drives, or check and heal objects
    Heal(heal::Heal),
    /// Restart, stop or freeze all nodes
    #[command(subcommand)]
    Service(service::Command),
    /// Take a drive offline, or bring it back
    #[command(subcommand)]
    Drive(drive::Command),
    /// Move all data off a pool
    #[command(subcommand, visible_alias = "decom")]
    Decommission(pools::Decommission),
    /// Follow, pause or resume the move of data to a new pool
    #[command(subcommand)]
    Rebalance(pools::Rebalance),
    /// Change the drives or nodes of a pool
    #[command(subcommand)]
    Reshape(reshape::Command),
    /// Let a restored backup replace its original
    Activate(consent::Activate),
    /// Accept a large step of a single node's clock
    ConfirmClock(consent::ConfirmClock),
    /// Print the requests of all nodes as they end
    Trace(trace::Trace),
    /// Follow the log of all nodes
    Logs(logs::Logs),
    /// Show the background workers of all nodes
    Workers(workers::Workers),
    /// Set up Prometheus to read the metrics
    #[command(subcommand)]
    Prometheus(prometheus::Command),
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Accesskey(command) => command.run(session, access_keys::Spelling::AccessKey),
            Self::Info(command) => command.run(session),
            Self::User(command) => command.run(session),
            Self::Group(command) => command.run(session),
            Self::Policy(command) => command.run(session),
            Self::Config(command) => command.run(session),
            Self::Heal(command) => command.run(session),
            Self::Service(command) => command.run(session),
            Self::Drive(command) => command.run(session),
            Self::Decommission(command) => command.run(session),
            Self::Rebalance(command) => command.run(session),
            Self::Reshape(command) => command.run(session),
            Self::Activate(command) => command.run(session),
            Self::ConfirmClock(command) => command.run(session),
            Self::Trace(command) => command.run(session),
            Self::Logs(command) => command.run(session),
            Self::Workers(command) => command.run(session),
            Self::Prometheus(command) => command.run(session),
        }
    }
}
