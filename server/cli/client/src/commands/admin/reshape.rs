//! `admin reshape`.

use basalt_admin_types::pools::PoolStatus;
use basalt_admin_types::read;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::pools::{decommission_status, lost_versions};
use crate::error::{Context, Error, Result};
use crate::output::{Field, table};
use crate::remote::admin;
use crate::remote::call::Call;
use crate::session::Session;
use crate::units::{count, readable_duration, size};

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Compare a new layout with the present one, and change nothing
    Plan(Layout),
    /// Begin the reshape. The nodes then need one restart each
    Start {
        #[command(flatten)]
        layout: Layout,
        /// Accept a layout that tolerates less or gains nothing
        #[arg(long)]
        force: bool,
    },
    /// Show the progress, and what is left to do on each node
    Status { alias: String },
    /// Return to the former layout
    Cancel { alias: String },
}

#[derive(Args, Debug)]
pub(crate) struct Layout {
    alias: String,
    /// All drives that the pool is to have, as on the server's command line
    #[arg(required = true)]
    drives: Vec<String>,
    /// The pool as it is written on the server's command line, if there are several
    #[arg(long)]
    pool: Option<String>,
    /// The drives of each erasure set
    #[arg(long, value_name = "COUNT")]
    set_drive_count: Option<usize>,
}

impl Layout {
    fn call(&self, method: &'static str, operation: &str) -> Call<'static> {
        admin::call(method, operation)
            .query("drives", json!(self.drives))
            .queries("pool", &self.pool)
            .queries("set-drive-count", self.set_drive_count)
    }
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let send = |alias: &str, call: Call<'_>, failure: &str| {
            session.remote(alias)?.json(&call).context(|| format!("cannot {failure} of `{alias}`"))
        };
        let (document, text): (Value, fn(&Value) -> String) = match self {
            Self::Plan(layout) => {
                let plan =
                    send(&layout.alias, layout.call("GET", "reshape/plan"), "plan the reshape")?;
                session.output.print(&plan, plan_text(&plan));
                return match plan["obstacles"].items().is_empty() {
                    true => Ok(()),
                    false => {
                        Err(Error::new("the reshape cannot start", "remove the obstacles above"))
                    }
                };
            }
            Self::Start { layout, force } => {
                let call = layout.call("POST", "reshape/start").query("force", force);
                (send(&layout.alias, call, "start the reshape")?, start_text)
            }
            Self::Status { alias } => (
                send(&alias, admin::call("GET", "reshape/status"), "get the reshape status")?,
                status_text,
            ),
            Self::Cancel { alias } => (
                send(&alias, admin::call("POST", "reshape/cancel"), "cancel the reshape")?,
                status_text,
            ),
        };
        session.output.print(&document, text(&document));
        Ok(())
    }
}

fn plan_text(plan: &Value) -> String {
    let row = |name: &str, cell: &dyn Fn(&Value) -> String| {
        [name.to_owned(), cell(&plan["before"]), cell(&plan["after"])]
    };
    let figure = |name, field: &str| row(name, &|side| side[field].to_string());
    let rows = [
        ["", "BEFORE", "AFTER"].map(str::to_owned),
        figure("Nodes", "nodes"),
        figure("Drives", "drives"),
        row("Erasure sets", &|side| {
            format!("{} of {}", side["sets"], count(side["setDrives"].number(), "drive"))
        }),
        row("Parity", &|side| format!("EC:{}", side["parity"])),
        row("Usable capacity", &|side| size(side["usableBytes"].number())),
        figure("Tolerated drive losses", "parity"),
        figure("Tolerated node losses", "nodeLosses"),
    ];
    let (bytes, seconds) = (plan["bytesToMove"].number(), plan["estimatedSeconds"].number());
    let mut lines = vec![
        table(&rows),
        String::new(),
        format!("To move: {} in {}", size(bytes), count(plan["keysToMove"].number(), "key")),
        format!("Estimated time: {}, at an assumed rate", readable_duration(seconds)),
        command_line(&plan["commandLine"]),
    ];
    lines.extend(
        plan["setDriveCount"]
            .as_u64()
            .map(|it| format!("New environment: MINIO_ERASURE_SET_DRIVE_COUNT={it}")),
    );
    for (field, label) in [("notes", "Note"), ("doubts", "Warning"), ("obstacles", "Obstacle")] {
        lines.extend(plan[field].texts().iter().map(|text| format!("{label}: {text}")));
    }
    if let good @ Value::Object(_) = &plan["nearestGood"] {
        let [nodes, drives] = ["nodes", "drives"].map(|it| good[it].number());
        lines.push(format!(
            "Nearest good layout: {} with {} each, --set-drive-count {}, parity EC:{}",
            count(nodes, "node"),
            count(drives / nodes.max(1), "drive"),
            good["setDrives"],
            good["parity"]
        ));
    }
    lines.join("\n")
}

fn command_line(line: &Value) -> String {
    match line.text().starts_with("- ") {
        true => format!("Last pool in the file, in place of the old one: {}", line.text()),
        false => format!("Command line: {}", line.text()),
    }
}

fn start_text(plan: &Value) -> String {
    let next = "The reshape is planned. `admin reshape status` shows which nodes to restart.";
    format!("{}\n\n{next}", plan_text(plan))
}

fn status_text(status: &Value) -> String {
    let phase = match status["phase"].text() {
        "" => return "No reshape has been started.".to_owned(),
        "planned" => "waiting for the nodes to restart",
        "started" => "moving the data",
        "reverting" => "moving the data back, which begins about four minutes after the last move",
        "complete" => "complete",
        _ => "cancelled",
    };
    let mut lines = vec![
        format!("Reshape from `{}` to `{}`: {phase}", status["from"].text(), status["to"].text()),
        command_line(&status["commandLine"]),
    ];
    let pool: PoolStatus = read(&status["leavingPool"]);
    let (progress, info) = (Some(decommission_status(&pool)), pool.decommission_info);
    let lost = lost_versions(info.versions_lost);
    lines.extend(progress.filter(|it| it.starts_with("Draining")).or(lost));
    let obstacles = status["waitingFor"].as_str().into_iter().chain(info.obstacle.as_deref());
    lines.extend(obstacles.map(|obstacle| format!("Obstacle: {obstacle}")));
    let nodes = status["nodes"].items().iter();
    lines.extend(nodes.map(|it| format!("{}: {}", it["node"].text(), it["action"].text())));
    lines.join("\n")
}
