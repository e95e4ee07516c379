//! A buffer of the latest log lines, for `mc admin logs` and webhooks. Any thread may log, so a
//! lock protects the buffer, as it does standard error.

use std::fmt::{self, Write};
use std::sync::{Mutex, PoisonError};

use basalt_engine::units::DeploymentId;
use basalt_net::wire::message::StreamBatch;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::Context;

use super::escaping::escaped;
use crate::ring_buffer::Ring;

const BYTES_MAX: usize = 2 << 20;

static LINES: Mutex<Lines> = Mutex::new(Lines { count: 0, ring: Ring::new(BYTES_MAX) });

struct Lines {
    /// Since the process began. The first has the number 1.
    count: u64,
    ring: Ring<Line>,
}

struct Line {
    time: String,
    level: Level,
    message: String,
    fields: Map<String, Value>,
}

/// The tracing layer that fills the buffer.
pub(super) struct RecentLogLayer;

impl<S: Subscriber> Layer<S> for RecentLogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = Line {
            time: String::new(),
            level: *event.metadata().level(),
            message: String::new(),
            fields: Map::new(),
        };
        event.record(&mut line);
        line.message = escaped(&line.message);
        for value in line.fields.values_mut() {
            if let Value::String(text) = value {
                *text = escaped(text);
            }
        }
        // A clock that cannot be written leaves a line without a time.
        let _ = SystemTime.format_time(&mut Writer::new(&mut line.time));
        keep(&LINES, line);
    }
}

fn keep(lines: &Mutex<Lines>, line: Line) {
    // A panic under the lock leaves no partial update.
    let mut lines = lines.lock().unwrap_or_else(PoisonError::into_inner);
    lines.count += 1;
    let (number, bytes) = (lines.count, line.bytes());
    lines.ring.push(number, bytes, line);
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "message" => self.message = text,
            name => drop(self.fields.insert(name.to_owned(), text.into())),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message = value.to_owned(),
            name => drop(self.fields.insert(name.to_owned(), value.into())),
        }
    }
}

/// The lines after line `number`, in the format of `mc admin logs`.
pub fn since(number: u64, deployment: DeploymentId, node: &str) -> StreamBatch {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    // Numbers of a process that ended say nothing about this one.
    let number = if number > lines.count { 0 } else { number };
    let entries = lines.ring.after(number).map(|(_, line)| line.to_json(deployment, node));
    StreamBatch { until: lines.count, lines: entries.collect() }
}

/// Returns the last line's number, and the warnings and errors after line `number` in webhook
/// format.
pub fn warnings_since(number: u64, deployment: DeploymentId) -> (u64, Vec<Bytes>) {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    let troubles = lines.ring.after(number).filter(|(_, line)| line.level <= Level::WARN);
    let entries = troubles.map(|(_, line)| line.entry(deployment).to_string().into());
    (lines.count, entries.collect())
}

impl Line {
    fn bytes(&self) -> usize {
        let fields = self.fields.iter();
        let fields = fields.map(|(name, value)| name.len() + value.as_str().map_or(8, str::len));
        self.time.len() + self.message.len() + fields.sum::<usize>()
    }

    /// As the log has it.
    fn text(&self) -> String {
        let mut text = format!("{} {:>5} {}", self.time, self.level, self.message);
        for (name, value) in &self.fields {
            let _ = write!(text, " {name}={}", value.as_str().unwrap_or_default());
        }
        text
    }

    /// What MinIO's log is sent as: a warning or an error has its text and what belongs to it under `error`.
    fn entry(&self, deployment: DeploymentId) -> Value {
        json!({
            "deploymentid": deployment.to_string(),
            "level": match self.level {
                Level::ERROR => "ERROR",
                Level::WARN => "WARNING",
                _ => "INFO",
            },
            "time": self.time,
            "api": { "name": "SYSTEM", "args": {} },
            "message": self.message,
            "error": { "message": self.message, "variables": self.fields },
        })
    }

    fn to_json(&self, deployment: DeploymentId, node: &str) -> String {
        let mut document = self.entry(deployment);
        document["node"] = node.into();
        if self.level > Level::WARN {
            // Clients call everything else an error.
            document["ConsoleMsg"] = self.text().into();
        }
        format!("{document}\n")
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::registry;

    use super::*;

    #[test]
    fn log_lines_have_the_format_clients_expect() {
        let deployment = DeploymentId(7);
        let to_json = |after| {
            let batch = since(after, deployment, "n1:9000");
            let lines = batch.lines.lines().map(|line| serde_json::from_str(line).expect("JSON"));
            (batch.until, lines.collect::<Vec<Value>>())
        };
        let before = to_json(0).0;
        tracing::subscriber::with_default(registry().with(RecentLogLayer), || {
            tracing::warn!(drive = "/mnt/\"1\"", set = 3, "drive is {}", "slow");
            tracing::info!(%deployment, "formed");
        });
        // Other tests of this process may log as well.
        let (until, lines) = to_json(before);
        assert!(until >= before + 2);
        let find =
            |text: &str| lines.iter().find(|line| line["message"] == text).expect("it is there");
        let warning = find("drive is slow");
        assert_eq!((&warning["level"], &warning["node"]), (&json!("WARNING"), &json!("n1:9000")));
        let fields = json!({ "drive": "/mnt/\"1\"", "set": "3" });
        assert_eq!(warning["error"]["variables"], fields);
        assert_eq!(
            (&warning["ConsoleMsg"], warning["time"].as_str().map(str::len)),
            (&Value::Null, Some(27))
        );
        let text = find("formed")["ConsoleMsg"].as_str().expect("a text").to_owned();
        assert!(text.ends_with(&format!(" INFO formed deployment={deployment}")), "{text}");
        assert_eq!(
            to_json(until + 1000).1.len(),
            to_json(0).1.len(),
            "another process has other numbers"
        );
    }
}
