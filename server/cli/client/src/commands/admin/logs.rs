//! `admin logs`

use clap::{Args, value_parser};
use serde_json::Value;

use super::stream;
use crate::error::{Context, Result};
use crate::output::Field;
use crate::remote::admin;
use crate::session::Session;

const TYPES: [&str; 6] = ["all", "error", "warning", "info", "minio", "application"];

#[derive(Args, Debug)]
pub(crate) struct Logs {
    alias: String,
    /// Only this node, as HOST or HOST:PORT
    node: Option<String>,
    /// Begin with this many earlier lines of each node [default: all that it has kept]
    #[arg(long, short, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    last: Option<u32>,
    /// Only this level. On Basalt, `minio` is every line and `application` is none
    #[arg(long = "type", short = 't', value_name = "TYPE", default_value = "all")]
    #[arg(value_parser = TYPES, ignore_case = true)]
    kind: String,
}

impl Logs {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let call = admin::call("GET", "log")
            .query("node", self.node.as_deref().unwrap_or_default())
            .query("limit", self.last.unwrap_or(0))
            .query("logType", self.kind.to_ascii_lowercase());
        let print = |entry: Value| {
            let text = line(&entry);
            session.output.success(entry, text);
        };
        stream::follow(&*session.remote(&self.alias)?, call, print)
            .context(|| format!("cannot follow the log of `{}`", self.alias))
    }
}

fn line(entry: &Value) -> String {
    // MinIO fills only one of these.
    let messages = [&entry["message"], &entry["error"]["message"], &entry["ConsoleMsg"]];
    let message = messages.into_iter().map(Field::text).find(|it| !it.is_empty());
    let columns = ["time", "level", "node"].map(|name| entry[name].text());
    let columns = columns.into_iter().chain(message).filter(|it| !it.is_empty());
    let variables = entry["error"]["variables"].as_object().into_iter().flatten();
    let variables = variables.map(|(name, value)| match value {
        Value::String(text) => format!("{name}={text}"),
        other => format!("{name}={other}"),
    });
    Vec::from_iter(columns.map(str::to_owned).chain(variables)).join(" ")
}
