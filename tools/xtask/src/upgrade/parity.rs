//! The commands with which docs/operating/upgrades.md raises the parity during an upgrade from 0.3.0.
//!
//! With the default parity, a node of that release fails a PUT that is in flight when another node stops.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::LIMIT;
use crate::command;
use crate::server::Launch;

pub(super) fn raise(client: &Path, node: &Launch) -> Result<()> {
    admin(client, node, "config set store storage_class standard=EC:6")
}

pub(super) fn restore(client: &Path, node: &Launch) -> Result<()> {
    admin(client, node, "config reset store storage_class standard")?;
    admin(client, node, "heal --update-parity store")
}

fn admin(client: &Path, node: &Launch, arguments: &str) -> Result<()> {
    let (user, secret) = (&node.credentials.access, &node.credentials.secret);
    let mut admin = Command::new(client);
    admin.arg("admin").args(arguments.split(' ')).arg("--insecure");
    admin.env("MC_HOST_store", format!("https://{user}:{secret}@{}", node.address));
    command::output(admin.env("MC_CONFIG_DIR", &node.folder), LIMIT).map(drop)
}
