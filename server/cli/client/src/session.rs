//! The flags that all commands share, and the resolution of arguments into stores and local paths.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use clap::Args;
use clap::builder::FalseyValueParser;

use crate::aliases::{Alias, Aliases, is_valid_name};
use crate::error::{Error, Result};
use crate::listing::{Links, Listing};
use crate::location::{Location, RemotePath};
use crate::output::{Output, note};
use crate::remote::Remote;
use crate::variables;

/// `mc` has this alias before any is set.
const LOCAL: (&str, &str) = ("local", "http://localhost:9000");
const SET_ALIAS: &str =
    "set it with `alias set NAME URL ACCESS_KEY SECRET_KEY`, or in MC_HOST_NAME";

/// The name under which the binary was called.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Basalt,
    Mc,
}

impl Program {
    /// The exit code of a failed command.
    pub fn exit_code(self, is_usage_error: bool) -> ExitCode {
        ExitCode::from(if is_usage_error && self == Self::Basalt { 2 } else { 1 })
    }
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Options of all client commands")]
pub struct Flags {
    /// Directory of config.json, which has the aliases, and of certs/CAs [default: ~/.mc]
    #[arg(long, short = 'C', global = true, env = "MC_CONFIG_DIR", value_name = "DIR")]
    pub config_dir: Option<PathBuf>,
    /// Print one JSON document on each line
    #[arg(long, global = true, env = "MC_JSON", value_parser = FalseyValueParser::new())]
    pub json: bool,
    /// Show no progress bar
    #[arg(long, short, global = true, env = "MC_QUIET", value_parser = FalseyValueParser::new())]
    pub quiet: bool,
    /// Do not verify the server's certificate
    #[arg(long, global = true, env = "MC_INSECURE", value_parser = parse_switch)]
    pub insecure: bool,
    /// Print each request and its status to standard error
    #[arg(long, global = true, env = "MC_DEBUG", value_parser = FalseyValueParser::new())]
    pub debug: bool,
    /// The output never has colours or a pager.
    #[arg(long, global = true, hide = true, aliases = ["disable-pager", "dp"])]
    no_color: bool,
}

/// An unknown word must not turn off a protection.
fn parse_switch(text: &str) -> std::result::Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "" | "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err("set MC_INSECURE to true or false"),
    }
}

pub(crate) struct Session {
    pub(crate) program: Program,
    pub(crate) flags: Flags,
    pub(crate) output: Output,
    pub(crate) aliases: Aliases,
    remotes: Mutex<BTreeMap<String, Arc<Remote>>>,
}

impl Session {
    pub(crate) fn new(program: Program, flags: Flags) -> Self {
        let (output, aliases) = (Output::new(flags.json), Aliases::new(flags.config_dir.clone()));
        Self { program, flags, output, aliases, remotes: Mutex::default() }
    }

    pub(crate) fn connect(&self, name: &str, alias: &Alias) -> Result<Remote> {
        variables::check(name)?;
        let certificates = self.aliases.certs_dir();
        Remote::new(name, alias, (!self.flags.insecure).then_some(&certificates), self.flags.debug)
    }

    /// An argument is remote if its first segment is an alias.
    pub(crate) fn locate(&self, argument: &str) -> Result<Location> {
        if argument.is_empty() || argument.contains("://") {
            let cause = if argument.is_empty() { "a path is empty" } else { "a path is a URL" };
            return Err(Error::usage(cause, "name an object as ALIAS/BUCKET/KEY"));
        }
        let (name, path) = argument.split_once('/').unwrap_or((argument, ""));
        Ok(match self.remote_named(name)? {
            Some(remote) => {
                Location::Remote(RemotePath::new(remote, path.trim_start_matches('/').to_owned()))
            }
            None => Location::Local(argument.to_owned()),
        })
    }

    /// How the source of a copy is listed. A script for `mc` expects that no link leads out of it.
    pub(crate) fn source_listing(&self) -> Listing {
        let links = if self.program == Program::Mc { Links::FollowToFiles } else { Links::Follow };
        Listing { links, ..Listing::RECURSIVE }
    }

    /// Guards against a mistyped alias, which would make `mb` or an upload create a local directory.
    /// A download may rely on that, and so may a script for `mc` that names no bucket. They get a warning.
    pub(crate) fn check_local_target(&self, target: &Location, is_download: bool) -> Result<()> {
        let Location::Local(path) = target else { return Ok(()) };
        match path.split_once('/') {
            Some((_, "")) if is_download => Ok(()),
            Some((name, rest)) if is_valid_name(name) && !Path::new(name).exists() => {
                let cause = format!("`{name}` is neither an alias nor a directory");
                if !is_download && (self.program == Program::Basalt || !rest.is_empty()) {
                    let remedy = "set the alias with `alias set`, or begin a local path with ./";
                    return Err(Error::usage(cause, remedy));
                }
                note(&format!("warning: {cause}; creating a local directory"));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// For an argument that must begin with an alias.
    pub(crate) fn remote_path(&self, argument: &str) -> Result<RemotePath> {
        match self.locate(argument)? {
            Location::Remote(path) => Ok(path),
            Location::Local(_) => {
                let name = argument.split('/').find(|it| !it.is_empty()).unwrap_or(argument);
                Err(Error::usage(format!("there is no alias `{name}`"), SET_ALIAS))
            }
        }
    }

    pub(crate) fn remote(&self, argument: &str) -> Result<Arc<Remote>> {
        Ok(self.remote_path(argument)?.remote)
    }

    /// For `ALIAS/BUCKET[/PREFIX]`.
    pub(crate) fn in_bucket(&self, argument: &str) -> Result<RemotePath> {
        let path = self.remote_path(argument)?;
        if path.bucket().is_empty() {
            return Err(Error::usage(
                format!("`{argument}` names no bucket"),
                "write ALIAS/BUCKET",
            ));
        }
        Ok(path)
    }

    /// For `ALIAS/BUCKET`.
    pub(crate) fn bucket(&self, argument: &str) -> Result<RemotePath> {
        let path = self.in_bucket(argument)?;
        if !path.key().is_empty() {
            let cause =
                format!("`{argument}` has a prefix, and the command applies to a whole bucket");
            return Err(Error::usage(cause, "write ALIAS/BUCKET"));
        }
        Ok(path)
    }

    fn remote_named(&self, name: &str) -> Result<Option<Arc<Remote>>> {
        let mut remotes = self.remotes.lock().expect("not poisoned");
        if !is_valid_name(name) || remotes.contains_key(name) {
            return Ok(remotes.get(name).cloned());
        }
        let default = || (name == LOCAL.0).then(|| Alias::anonymous(LOCAL.1));
        let Some(alias) = self.aliases.get(name)?.or_else(default) else { return Ok(None) };
        let remote = Arc::new(self.connect(name, &alias)?);
        remotes.insert(name.to_owned(), Arc::clone(&remote));
        Ok(Some(remote))
    }
}
