//! `admin service`

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use basalt_admin_types::info::ServerInfo;
use basalt_admin_types::read;
use basalt_admin_types::service::ServiceResult;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::error::{Context, Error, Result};
use crate::output::note;
use crate::remote::{Remote, admin};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// A little longer than the server waits for one node.
const NODE_DEADLINE: Duration = Duration::from_secs(330);

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Restart the nodes one at a time, and wait until they serve
    Restart(Target),
    /// Stop all nodes
    Stop(Target),
    /// Hold all S3 requests
    Freeze(Target),
    /// Serve S3 requests again
    Unfreeze(Target),
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    alias: String,
    /// Only check that all nodes respond
    #[arg(long)]
    dry_run: bool,
    /// A restart always waits.
    #[arg(long, short, hide = true)]
    wait: bool,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (action, done, Target { alias, dry_run, .. }) = match self {
            Self::Restart(target) => ("restart", "Restarted", target),
            Self::Stop(target) => ("stop", "Stopped", target),
            Self::Freeze(target) => ("freeze", "Froze", target),
            Self::Unfreeze(target) => ("unfreeze", "Unfroze", target),
        };
        let (remote, began) = (session.remote(&alias)?, Instant::now());
        let call = admin::call("POST", "service").query("action", action).query("type", 2);
        let failed = || format!("cannot {action} `{alias}`");
        let result = remote.json(&call.query("dry-run", dry_run)).context(failed)?;
        let mut nodes = BTreeSet::new();
        for node in read::<ServiceResult>(&result).results {
            match (node.host, node.err.as_deref().unwrap_or_default()) {
                (host, "") => drop(nodes.insert(host)),
                (host, error) => session.output.warn(&Error::new(format!("{host}: {error}"), "")),
            }
        }
        if action == "restart" && !dry_run {
            await_restart(session, &remote, nodes, began).context(failed)?;
        }
        let text = if dry_run {
            format!("`{alias}` is ready to {action}.")
        } else {
            format!("{done} `{alias}` successfully.")
        };
        let fields = json!({ "serverURL": alias, "result": result, "timeTaken": began.elapsed().as_nanos() as u64 });
        session.output.success(fields, text);
        Ok(())
    }
}

/// Waits until each of `nodes` serves, with an uptime that began after `began`.
fn await_restart(
    session: &Session,
    remote: &Remote,
    mut nodes: BTreeSet<String>,
    began: Instant,
) -> Result<()> {
    let (all, mut last_progress) = (nodes.len(), Instant::now());
    while !nodes.is_empty() {
        if last_progress.elapsed() > NODE_DEADLINE {
            let cause =
                format!("these nodes have not restarted: {}", Vec::from_iter(nodes).join(", "));
            return Err(Error::new(cause, "check their logs, and `admin info`"));
        }
        std::thread::sleep(POLL_INTERVAL);
        let seconds = began.elapsed().as_secs();
        let info = match remote.send_once(&admin::call("GET", "info").timeout(POLL_TIMEOUT)) {
            Ok(answer) => serde_json::from_slice(&answer.body).map_err(Error::unexpected)?,
            Err(error) if error.status() == Some(403) => {
                note("note: not waiting for the restart, because that needs admin:ServerInfo");
                return Ok(());
            }
            Err(_) => continue,
        };
        for server in read::<ServerInfo>(&info).servers {
            let (name, uptime) = (server.endpoint, server.uptime.unwrap_or(0));
            if server.state == "online" && uptime < seconds && nodes.remove(&name) {
                last_progress = Instant::now();
                if all > 1 && !session.output.is_json {
                    note(&format!("{name} has restarted ({} of {all})", all - nodes.len()));
                }
            }
        }
    }
    Ok(())
}
