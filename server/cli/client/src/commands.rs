//! The list of commands. Each module has one command's flags, requests and output.

mod admin;
mod alias;
mod anonymous;
mod bucket;
mod cat;
mod cp;
mod diff;
mod du;
mod event;
mod find;
mod ilm;
mod ls;
mod mirror;
mod quota;
mod rm;
mod share;
mod stat;
mod tag;
mod training;
mod versioning;

use clap::Subcommand;

use crate::error::Result;
use crate::session::Session;

#[derive(Subcommand, Debug)]
#[expect(private_interfaces, reason = "only clap and `run` look inside")]
pub enum Command {
    /// Name a server and its credentials
    #[command(subcommand)]
    Alias(alias::Command),
    #[command(subcommand, hide = true)]
    Config(alias::Config),
    /// Create buckets
    Mb(bucket::Mb),
    /// Delete buckets
    Rb(bucket::Rb),
    /// List buckets, objects and files
    Ls(ls::Ls),
    /// Search objects and files by name, age, size, metadata or tags
    Find(find::Find),
    /// Show the metadata of objects and buckets
    Stat(stat::Stat),
    /// Add up the sizes of objects
    Du(du::Du),
    /// Write objects to standard output
    Cat(cat::Cat),
    /// Write standard input to an object
    Pipe(cat::Pipe),
    /// Copy files and objects
    Cp(cp::Cp),
    /// Move files and objects
    Mv(cp::Mv),
    /// Copy what a folder lacks from another one
    Mirror(mirror::Mirror),
    /// List the differences between two folders
    Diff(diff::Diff),
    /// Delete objects and files
    Rm(rm::Rm),
    /// Set, show or remove the tags of objects and buckets
    #[command(subcommand)]
    Tag(tag::Command),
    /// Create URLs that work without credentials for a limited time
    #[command(subcommand)]
    Share(share::Command),
    /// Allow access without credentials to a bucket or a prefix
    #[command(subcommand, alias = "policy")]
    Anonymous(anonymous::Command),
    /// Enable, suspend or show the versioning of a bucket
    #[command(subcommand)]
    Version(versioning::Command),
    /// Limit the size of a bucket
    #[command(subcommand)]
    Quota(quota::Command),
    /// Mark a bucket as training data, so that small objects take one drive read
    #[command(subcommand)]
    Training(training::Command),
    /// Manage the lifecycle rules of a bucket
    #[command(subcommand)]
    Ilm(ilm::Command),
    /// Manage the event notifications of a bucket
    #[command(subcommand)]
    Event(event::Command),
    /// Manage users, keys, settings, drives and pools
    #[command(subcommand)]
    Admin(admin::Command),
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Alias(command) | Self::Config(alias::Config::Host(command)) => {
                command.run(session)
            }
            Self::Mb(command) => command.run(session),
            Self::Rb(command) => command.run(session),
            Self::Ls(command) => command.run(session),
            Self::Find(command) => command.run(session),
            Self::Stat(command) => command.run(session),
            Self::Du(command) => command.run(session),
            Self::Cat(command) => command.run(session),
            Self::Pipe(command) => command.run(session),
            Self::Cp(command) => command.run(session),
            Self::Mv(command) => command.run(session),
            Self::Mirror(command) => command.run(session),
            Self::Diff(command) => command.run(session),
            Self::Rm(command) => command.run(session),
            Self::Tag(command) => command.run(session),
            Self::Share(command) => command.run(session),
            Self::Anonymous(command) => command.run(session),
            Self::Version(command) => command.run(session),
            Self::Quota(command) => command.run(session),
            Self::Training(command) => command.run(session),
            Self::Ilm(command) => command.run(session),
            Self::Event(command) => command.run(session),
            Self::Admin(command) => command.run(session),
        }
    }
}
