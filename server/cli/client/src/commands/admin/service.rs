//! `admin service`

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use basalt_admin_types::info::{Server, ServerInfo};
use basalt_admin_types::read;
use basalt_admin_types::service::{NodeResult, ServiceResult};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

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
        let remote = session.remote(&alias)?;
        let call = admin::call("POST", "service").query("action", action).query("type", 2);
        let failed = || format!("cannot {action} `{alias}`");
        let before = (action == "restart" && !dry_run).then(|| servers(&remote).ok()).flatten();
        let began = Instant::now();
        // Releases of MinIO from 2023 ignore `dry-run`, and would restart or stop.
        let result = match dry_run && !remote.is_basalt() {
            true => check_nodes(&remote, action),
            false => remote.json(&call.query("dry-run", dry_run)),
        };
        let result = result.context(failed)?;
        let (mut nodes, mut silent) = (BTreeSet::new(), Vec::new());
        for node in read::<ServiceResult>(&result).results {
            match (node.host, node.err.as_deref().unwrap_or_default()) {
                (host, "") => drop(nodes.insert(host)),
                (host, error) if dry_run => silent.push(format!("{host}: {error}")),
                (host, error) => session.output.warn(&Error::new(format!("{host}: {error}"), "")),
            }
        }
        if !silent.is_empty() {
            let remedy = "start these nodes, or check their logs";
            return Err(Error::new(silent.join("; "), remedy))
                .context(|| format!("not all nodes of `{alias}` respond"));
        }
        if action == "restart" && !dry_run {
            await_restart(session, &remote, nodes, (began, &before.unwrap_or_default()))
                .context(failed)?;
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

fn servers(remote: &Remote) -> Result<Vec<Server>> {
    let answer = remote.send_once(&admin::call("GET", "info").timeout(POLL_TIMEOUT))?;
    let info = serde_json::from_slice(&answer.body).map_err(Error::unexpected)?;
    Ok(read::<ServerInfo>(&info).servers)
}

/// The result of a dry run, from the states of the nodes.
fn check_nodes(remote: &Remote, action: &str) -> Result<Value> {
    let results = servers(remote)?.into_iter().map(|server| NodeResult {
        err: (server.state != "online").then(|| format!("the node is {}", server.state)),
        host: server.endpoint,
    });
    Ok(json!(ServiceResult {
        action: action.to_owned(),
        dry_run: true,
        results: results.collect()
    }))
}

/// Whether a node has restarted in the last `seconds`, if it had the uptime `before` then. MinIO rounds its uptime,
/// so after a quick restart that is never below `seconds`.
fn has_restarted(uptime: u64, seconds: u64, before: Option<u64>) -> bool {
    uptime < seconds || before.is_some_and(|before| uptime + 1 < before + seconds)
}

/// Waits until each of `nodes` serves, and has restarted since it `began` in the state `before`.
fn await_restart(
    session: &Session,
    remote: &Remote,
    mut nodes: BTreeSet<String>,
    (began, before): (Instant, &[Server]),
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
            let before = before.iter().find(|it| it.endpoint == name).and_then(|it| it.uptime);
            if server.state == "online"
                && has_restarted(uptime, seconds, before)
                && nodes.remove(&name)
            {
                last_progress = Instant::now();
                if all > 1 && !session.output.is_json {
                    note(&format!("{name} has restarted ({} of {all})", all - nodes.len()));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::has_restarted;

    #[test]
    fn a_quick_restart_is_noticed_although_the_uptime_is_rounded() {
        assert!(has_restarted(3, 3, Some(500)));
        assert!(![502, 503, 504].iter().any(|uptime| has_restarted(*uptime, 3, Some(500))));
        assert!(has_restarted(2, 3, None) && !has_restarted(3, 3, None));
    }
}
