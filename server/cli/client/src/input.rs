//! Reads the input that is not passed as an argument: secrets and documents.

mod shape;

use std::io::{self, IsTerminal};

use console::Term;
use serde_json::Value;

use crate::error::{Context, Error, Result};
use crate::output::without_empty;
use Shape::{Any, Either, List, Object, Text};
pub(crate) use shape::{CORRECT_IT, Shape};

const TEXTS: Shape = Either(&[Text, List(&Text)]);
const PRINCIPAL: Shape = Either(&[
    TEXTS,
    Object(&[("AWS", TEXTS), ("CanonicalUser", TEXTS), ("Federated", TEXTS), ("Service", TEXTS)]),
]);
const STATEMENT: Shape = Object(&[
    ("Sid", Text),
    ("Effect", Text),
    ("Principal", PRINCIPAL),
    ("NotPrincipal", PRINCIPAL),
    ("Action", TEXTS),
    ("NotAction", TEXTS),
    ("Resource", TEXTS),
    ("NotResource", TEXTS),
    ("Condition", Any),
]);
/// The policy of a bucket, a user or an access key.
pub(crate) const POLICY: Shape = Object(&[
    ("Version", Text),
    ("Id", Text),
    ("Statement", Either(&[List(&STATEMENT), STATEMENT])),
]);
const ALIAS: Shape = Object(&[
    ("url", Text),
    ("accessKey", Text),
    ("secretKey", Text),
    ("sessionToken", Text),
    ("api", Text),
    ("path", Text),
    ("license", Text),
    ("apiKey", Text),
    ("src", Text),
]);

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
        basalt_encoding::text_encoding::decode(&bytes)
            .map_err(|error| Error::new(error, "save it as UTF-8"))
    };
    let what = || format!("cannot read {}", file.unwrap_or("standard input"));
    read.map_err(Error::from).and_then(decode).context(what)
}

/// The JSON in a file or on standard input, with its members spelled as in `shape`.
pub(crate) fn read_document(file: Option<&str>, shape: &Shape) -> Result<Value> {
    read_with_text(file, shape).map(|(document, _)| document)
}

/// A policy as its author wrote it, so that a store's errors name the right lines. Only one with
/// members in another letter case is rewritten.
pub(crate) fn read_policy_text(file: &str) -> Result<String> {
    read_with_text(Some(file), &POLICY).map(|(_, text)| text)
}

/// The output of `alias export`.
pub(crate) fn read_alias(file: Option<&str>) -> Result<Value> {
    read_document(file, &ALIAS).map(without_empty)
}

fn read_with_text(file: Option<&str>, shape: &Shape) -> Result<(Value, String)> {
    let (text, source) = (read_input(file)?, file.unwrap_or("standard input"));
    let given = shape::parse(&text).map_err(|error| Error::new(error, CORRECT_IT));
    let given = given.context(|| format!("{source} is not valid JSON"))?;
    let document = shape.conform(given.clone());
    let document = document.context(|| format!("cannot use the document in {source}"))?;
    let text = if document == given { text } else { document.to_string() };
    Ok((document, text))
}
