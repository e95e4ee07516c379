//! The flags of MinIO's server that Basalt does not implement. Each is ignored with a warning, or
//! stops the start.

use basalt_config::error::CommandError;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MinioFlag {
    pub name: &'static str,
    is_switch: bool,
    /// `None`: the flag is ignored.
    pub(crate) refusal: Option<Refusal>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Refusal {
    pub(crate) cause: &'static str,
    pub(crate) remedy: &'static str,
}

pub(crate) const NO_FILE_TRANSFER: Refusal = Refusal {
    cause: "Basalt has no FTP or SFTP server",
    remedy: "remove it, and run a gateway in front of the S3 port, such as SFTPGo, \
             `rclone serve sftp` or `rclone serve ftp`",
};

const NO_INTERFACE: Refusal = Refusal {
    cause: "the server would also listen on other network interfaces",
    remedy: "give --address and --console-address an address of that interface, or start the \
             server with `ip vrf exec`, and remove the flag",
};

const fn ignored(name: &'static str) -> MinioFlag {
    MinioFlag { name, is_switch: false, refusal: None }
}

const fn ignored_switch(name: &'static str) -> MinioFlag {
    MinioFlag { is_switch: true, ..ignored(name) }
}

const fn refused(name: &'static str, refusal: Refusal) -> MinioFlag {
    MinioFlag { refusal: Some(refusal), ..ignored(name) }
}

pub(crate) const MINIO_FLAGS: [MinioFlag; 19] = [
    ignored_switch("compat"),
    ignored("conn-user-timeout"),
    ignored("crossdomain-xml"),
    ignored("dns-cache-ttl"),
    refused("ftp", NO_FILE_TRANSFER),
    ignored("idle-timeout"),
    refused("interface", NO_INTERFACE),
    ignored("listeners"),
    ignored_switch("log-compress"),
    ignored("log-dir"),
    ignored("log-prefix"),
    ignored("log-size"),
    ignored("max-idle-conns-per-host"),
    ignored("memlimit"),
    ignored("read-header-timeout"),
    ignored("recv-buf-size"),
    ignored("send-buf-size"),
    refused("sftp", NO_FILE_TRANSFER),
    ignored("shutdown-timeout"),
];

impl MinioFlag {
    pub(super) fn argument(self) -> Arg {
        let argument = Arg::new(self.name).long(self.name).hide(true);
        match self.is_switch {
            true => argument.action(ArgAction::SetTrue),
            false => argument.value_name("VALUE"),
        }
    }

    /// A flag with an empty value asks for nothing, and does not count.
    pub(super) fn is_given(&self, matches: &ArgMatches) -> bool {
        matches.value_source(self.name) == Some(ValueSource::CommandLine)
            && matches.get_raw(self.name).into_iter().flatten().any(|value| !value.is_empty())
    }
}

/// Fails on the first flag that cannot be ignored, and warns of the others.
pub(crate) fn review(flags: &[MinioFlag], warnings: &mut Vec<String>) -> Result<(), CommandError> {
    for MinioFlag { name, refusal, .. } in flags {
        if let Some(Refusal { cause, remedy }) = *refusal {
            return Err(CommandError::usage(format!("--{name} is not supported"), cause, remedy));
        }
    }
    if !flags.is_empty() {
        let names = Vec::from_iter(flags.iter().map(|flag| format!("--{}", flag.name)));
        warnings.push(format!("without effect in this release: {}", names.join(", ")));
    }
    Ok(())
}
