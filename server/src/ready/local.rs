//! Finds the address of the server on this machine or in this container.
//!
//! A container's health check inherits the server's variables but not its flags, so the flags are
//! read from the running process.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;

use crate::cli::{Cli, Command};
use crate::config::Launch;

const DEFAULT_ADDRESS: &str = ":9000";

/// Returns `host:port`.
pub(super) fn address(environment: &Environment) -> Result<String, CommandError> {
    match environment.get("ADDRESS") {
        Some(variable) => connectable(variable.value),
        None => only(&listen_addresses(Path::new("/proc"), environment)).and_then(connectable),
    }
}

fn only(addresses: &BTreeSet<String>) -> Result<&str, CommandError> {
    if addresses.len() > 1 {
        return Err(CommandError::usage(
            "several servers run on this machine",
            format!("they listen on {}", Vec::from_iter(addresses.iter().cloned()).join(", ")),
            "name one: basalt ready http://HOST:PORT",
        ));
    }
    Ok(addresses.first().map_or(DEFAULT_ADDRESS, String::as_str))
}

/// The listen addresses of the servers in this network namespace. Only root can read the namespace
/// of another user's process; such a process counts as local.
fn listen_addresses(proc: &Path, environment: &Environment) -> BTreeSet<String> {
    let namespace = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let own = namespace(&proc.join("self"));
    let processes = fs::read_dir(proc).into_iter().flatten().flatten().map(|entry| entry.path());
    processes
        .filter(|process| namespace(process).is_none_or(|other| Some(other) == own))
        .filter_map(|process| fs::read_to_string(process.join("cmdline")).ok())
        .filter_map(|line| listen_address(&line, environment))
        .collect()
}

/// `None` unless this command line, whose arguments end with NUL, runs a server.
fn listen_address(command_line: &str, environment: &Environment) -> Option<String> {
    let words = command_line.split_terminator('\0');
    if !matches!(words.clone().next()?.rsplit('/').next()?, "basalt" | "minio" | "silo") {
        return None;
    }
    let Cli { command: Command::Server(server), global } = Cli::read(words).ok()? else {
        return None;
    };
    let launch = Launch::decide(&server, &global, environment, Path::new("."), &mut Vec::new());
    // Only the server sees the MINIO_DATA_DIR with which the entry point enables Bitnami's variables.
    let bitnami_port = environment.get("API_PORT_NUMBER").filter(|_| server.drives.is_empty());
    let default = bitnami_port.map_or(DEFAULT_ADDRESS.into(), |port| format!(":{}", port.value));
    Some(launch.ok().and_then(|launch| launch.address).or(server.address).unwrap_or(default))
}

/// Replaces the host that stands for every address with loopback.
fn connectable(listen: &str) -> Result<String, CommandError> {
    match listen.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()) {
        Some(("" | "0.0.0.0" | "[::]", port)) => Ok(format!("127.0.0.1:{port}")),
        Some(_) => Ok(listen.to_owned()),
        None => Err(CommandError::usage(
            format!("`{listen}` is not the address of a server"),
            "it does not end with a port",
            "set BASALT_ADDRESS to HOST:PORT or :PORT, or name a URL",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_address_is_the_one_that_the_server_chose() {
        let environment = Environment::of(&[("MINIO_API_PORT_NUMBER", "7")]);
        for (line, expected) in [
            ("minio server /data", Some(":9000")),
            ("/usr/bin/basalt server --console-address :1 /data --address :2", Some(":2")),
            ("basalt minio server --address :1 --address=node:2", Some("node:2")),
            ("basalt server", Some(":7")),
            ("basalt ready", None),
            ("sh -c server --address :1", None),
            ("", None),
        ] {
            let found = listen_address(&(line.replace(' ', "\0") + "\0"), &environment);
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn only_servers_in_this_network_namespace_count() {
        let proc = tempfile::tempdir().unwrap();
        let add = |process: &str, namespace: &str, line: &str| {
            let directory = proc.path().join(process);
            fs::create_dir_all(directory.join("ns")).unwrap();
            symlink(namespace, directory.join("ns/net")).unwrap();
            fs::write(directory.join("cmdline"), line).unwrap();
            only(&listen_addresses(proc.path(), &Environment::default())).map(str::to_owned)
        };
        assert_eq!(add("self", "net:[1]", "basalt\0ready\0").unwrap(), ":9000");
        assert_eq!(add("1", "net:[1]", "basalt\0server\0--address=:1\0").unwrap(), ":1");
        assert_eq!(add("2", "net:[2]", "basalt\0server\0--address=:2\0").unwrap(), ":1");
        let refused = add("3", "net:[1]", "basalt\0server\0--address=:3\0").unwrap_err();
        assert_eq!(refused.cause, "they listen on :1, :3");
    }

    #[test]
    fn every_address_is_reached_through_loopback() {
        for listen in [":7", "0.0.0.0:7", "[::]:7"] {
            assert_eq!(connectable(listen).unwrap(), "127.0.0.1:7");
        }
        assert_eq!(connectable("[::1]:7").unwrap(), "[::1]:7");
        assert!(connectable("node").is_err() && connectable(":70000").is_err());
    }
}
