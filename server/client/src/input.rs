//! Reads what a command does not take as an argument: secrets and documents.

use std::io::{self, IsTerminal};

use console::Term;
use serde_json::Value;

use crate::error::{Context, Error, Result};

/// Reads a line from standard input. A terminal shows the label, and does not echo a secret.
pub(crate) fn prompt(label: &str, is_secret: bool) -> Result<String> {
    let (terminal, mut line) = (Term::stderr(), String::new());
    if io::stdin().is_terminal() {
        terminal.write_str(&format!("{label}: "))?;
        if is_secret && terminal.is_term() {
            return Ok(terminal.read_secure_line()?);
        }
    }
    io::stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// The text of a file or of standard input, in UTF-8 or UTF-16.
pub(crate) fn read_input(file: Option<&str>) -> Result<String> {
    let mut bytes = Vec::new();
    let read = match file {
        None | Some("-") => io::Read::read_to_end(&mut io::stdin(), &mut bytes).map(|_| bytes),
        Some(file) => std::fs::read(file),
    };
    let decode = |bytes: Vec<u8>| {
        basalt_wire::text_encoding::decode(&bytes)
            .map_err(|error| Error::new(error, "save it as UTF-8"))
    };
    let what = || format!("cannot read {}", file.unwrap_or("standard input"));
    read.map_err(Error::from).and_then(decode).context(what)
}

pub(crate) fn read_json(file: Option<&str>) -> Result<Value> {
    let document = serde_json::from_str(&read_input(file)?);
    let document = document.map_err(|error| Error::new(error, "correct the document"));
    document.context(|| format!("{} is not valid JSON", file.unwrap_or("standard input")))
}
