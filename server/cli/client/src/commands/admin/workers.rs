//! `admin workers`

use clap::Args;
use serde_json::Value;

use crate::error::{Context, Error, Result};
use crate::output::{Field, table};
use crate::remote::admin;
use crate::session::Session;

const HEADINGS: [&str; 9] =
    ["NODE", "WORKER", "SET", "DRIVE", "STATE", "PROCESSED", "BACKLOG", "ERRORS", "LAST ERROR"];

#[derive(Args, Debug)]
pub(crate) struct Workers {
    alias: String,
    /// Only workers that have had an error
    #[arg(long, short)]
    errors: bool,
}

impl Workers {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let what = |owner: &str| format!("cannot list the workers of `{owner}`");
        let activity = session.remote(&self.alias)?.json(&admin::call("GET", "activity"));
        let activity = activity.context(|| what(&self.alias))?;
        let mut rows = vec![HEADINGS.map(str::to_owned)];
        for node in activity["nodes"].items() {
            if let Some(cause) = node["error"].as_str() {
                let error = Error::new(cause, "check that the node runs, with `admin info`");
                session.output.report(&Error { what: what(node["node"].text()), ..error });
            }
            let workers = node["workers"].items().iter().filter(|worker| worker.is_object());
            for worker in workers.filter(|worker| !self.errors || worker["errors"].number() > 0) {
                let mut worker = worker.clone();
                worker["node"] = node["node"].clone();
                rows.push(row(&worker));
                session.output.success(worker, "");
            }
        }
        if !session.output.is_json && rows.len() > 1 {
            session.output.print(&Value::Null, table(&rows));
        }
        Ok(())
    }
}

fn row(worker: &Value) -> [String; HEADINGS.len()] {
    let cell = |value: &Value| match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let (progress, error) = (&worker["progress"], &worker["lastError"]);
    let [node, name, set, drive, state, errors] =
        ["node", "name", "set", "drive", "state", "errors"].map(|name| cell(&worker[name]));
    let processed = format!("{} {}", cell(&progress["processed"]), progress["unit"].text());
    let last_error = format!("{} {}", error["time"].text(), error["message"].text());
    [node, name, set, drive, state, processed, cell(&progress["backlog"]), errors, last_error]
}
