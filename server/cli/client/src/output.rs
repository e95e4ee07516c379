//! Prints results and errors as text or as JSON lines, and remembers whether anything failed.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use crate::error::{Error, Kind};

/// The exit status that a shell reports after SIGPIPE.
const BROKEN_PIPE_STATUS: i32 = 141;

pub(crate) struct Output {
    pub(crate) is_json: bool,
    is_terminal: bool,
    has_failed: AtomicBool,
    carries_data: AtomicBool,
}

impl Output {
    pub(crate) fn new(is_json: bool) -> Self {
        let (has_failed, carries_data) = Default::default();
        Self { is_json, is_terminal: io::stdout().is_terminal(), has_failed, carries_data }
    }

    /// From now on no result is printed, and errors in JSON go to standard error.
    pub(crate) fn reserve_for_data(&self) {
        self.carries_data.store(true, Ordering::Relaxed);
    }

    /// Prints one successful result. Empty `text` prints nothing.
    pub(crate) fn success(&self, mut fields: Value, text: impl AsRef<str>) {
        if self.is_json {
            fields["status"] = "success".into();
        }
        self.print(&fields, text);
    }

    /// As [`Self::success`], for the results that have no `status` in JSON.
    pub(crate) fn print(&self, document: &Value, text: impl AsRef<str>) {
        match text.as_ref() {
            _ if self.carries_data.load(Ordering::Relaxed) => {
                if document["status"] == "error" {
                    note(&document.to_string());
                }
            }
            _ if self.is_json => write_bytes(format!("{document}\n").as_bytes()),
            "" => {}
            text if self.is_terminal => write_bytes(format!("{}\n", printable(text)).as_bytes()),
            text => write_bytes(format!("{text}\n").as_bytes()),
        }
    }

    /// Reports the failure of one item. The command continues, and its exit code is 1.
    pub(crate) fn report(&self, error: &Error) {
        self.has_failed.store(true, Ordering::Relaxed);
        self.print_error("error", "error", error);
    }

    /// The value of `result`, or `None` after reporting its error.
    pub(crate) fn check<T>(&self, result: Result<T, Error>) -> Option<T> {
        result.inspect_err(|error| self.report(error)).ok()
    }

    pub(crate) fn report_fatal(&self, error: &Error) {
        self.print_error("error", "fatal", error);
    }

    /// Reports a problem that does not change the exit code.
    pub(crate) fn warn(&self, error: &Error) {
        self.print_error("warning", "error", error);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    fn print_error(&self, label: &str, kind: &str, error: &Error) {
        let Error { what, cause, remedy, .. } = error;
        if self.is_json {
            let details = match &error.kind {
                Kind::Response { code, .. } => json!({ "Code": code, "Message": cause }),
                _ => json!({}),
            };
            let cause = json!({ "message": cause, "error": details });
            let error = json!({ "message": what, "cause": cause, "remedy": remedy, "type": kind });
            return self.print(&json!({ "status": "error", "error": error }), "");
        }
        let mut text = match what.as_str() {
            "" => format!("{label}: {cause}"),
            what => format!("{label}: {what}\ncause: {cause}"),
        };
        if !remedy.is_empty() {
            text += &format!("\nremedy: {remedy}");
        }
        note(&text);
    }
}

/// Writes a line to standard error.
pub(crate) fn note(text: &str) {
    // There is nowhere left to report a closed standard error to.
    let _ = io::stderr().write_all(format!("{}\n", printable(text)).as_bytes());
}

/// Writes to standard output, and ends the process if that fails.
pub(crate) fn write_bytes(bytes: &[u8]) {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            std::process::exit(BROKEN_PIPE_STATUS)
        }
        Err(error) => {
            note(&format!("error: cannot write to standard output\ncause: {error}"));
            std::process::exit(1)
        }
    }
}

/// Escapes control characters, so that an object's key cannot send commands to a terminal.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() && !matches!(character, '\n' | '\t') {
            true => out.extend(character.escape_default()),
            false => out.push(character),
        }
    }
    out
}

/// Left-aligns the columns of `rows`.
pub(crate) fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|column| width(column).unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}  "));
        cells.collect::<String>().trim_end().to_owned()
    };
    Vec::from_iter(rows.iter().map(line)).join("\n")
}

/// Reads optional members of the servers' documents.
pub(crate) trait Field {
    /// The string, or an empty one.
    fn text(&self) -> &str;
    /// The number, also from a string, or zero.
    fn number(&self) -> u64;
    /// The elements of an array. `null` has none, and any other value is its only element.
    fn items(&self) -> &[Value];
    /// The strings among the [items](Self::items).
    fn texts(&self) -> Vec<&str> {
        self.items().iter().filter_map(Value::as_str).collect()
    }
}

impl Field for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn number(&self) -> u64 {
        self.as_u64().or_else(|| self.text().trim().parse().ok()).unwrap_or(0)
    }

    fn items(&self) -> &[Value] {
        match self {
            Self::Null => &[],
            Self::Array(items) => items,
            one => std::slice::from_ref(one),
        }
    }
}

/// Removes the members of an object that are null or empty, as `mc` leaves them out.
pub(crate) fn without_empty(mut object: Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    };
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !is_empty(value));
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_cannot_control_the_terminal() {
        assert_eq!(printable("a\u{1b}[2J\r\tü\n"), "a\\u{1b}[2J\\r\tü\n");
    }
}
