//! The read requests and a server's responses to them, one pair per line.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::s3::{Client, Request, sha256_hex};

/// Headers that say something of this one answer, and nothing of what is kept.
const PASSING: [&str; 8] = [
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "server",
    "transfer-encoding",
    "x-amz-id-2",
    "x-amz-request-id",
];
/// Longer bodies are recorded as their hash.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// What an object is asked for beside its bytes.
const ATTRIBUTES: (&str, &str) =
    ("x-amz-object-attributes", "ETag,Checksum,ObjectParts,StorageClass,ObjectSize");

/// Of a bucket, an object or a version, by its name and query.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Read {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) query: Vec<(String, String)>,
}

/// What is known of an answer before it is asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Expected {
    /// An object, by the hash of its bytes.
    Object(String),
    /// A setting or a listing.
    Document,
    Refused(u16),
}

/// Asks for everything, and writes down what is said.
pub(super) fn record(client: &mut Client, reads: &BTreeMap<Read, Expected>) -> Result<String> {
    let mut lines = String::new();
    for (read, expected) in reads {
        let answer = ask(client, read, ("x-amz-checksum-mode", "ENABLED"))?;
        let right = match expected {
            Expected::Object(hash) => {
                // A part of an object is a part of its bytes.
                (answer["status"] == 200 || answer["status"] == 206) && answer["sha256"] == **hash
            }
            Expected::Document => answer["status"] == 200,
            Expected::Refused(status) => answer["status"] == *status,
        };
        ensure!(right, "{read:?} should be {expected:?}, and is {answer}");
        lines += &format!("{answer}\n");
        let is_whole = read.query.iter().all(|(name, _)| name == "versionId");
        if is_whole && matches!(expected, Expected::Object(_)) {
            for of in ["attributes", "tagging"] {
                let mut read = read.clone();
                read.query.insert(0, (of.to_owned(), String::new()));
                let answer = ask(client, &read, ATTRIBUTES)?;
                ensure!(answer["status"] == 200, "{read:?} is {answer}");
                lines += &format!("{answer}\n");
            }
        }
    }
    Ok(lines)
}

fn ask(client: &mut Client, read: &Read, header: (&str, &str)) -> Result<Value> {
    let query: Vec<(&str, &str)> =
        read.query.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let request = Request::new("GET", &read.bucket, &read.key).query(&query);
    let (path, query) = request.target();
    let headers = [header];
    let answer = client.call(&request.headers(&headers)).map_err(std::io::Error::from)?;
    let lasting = answer.headers().filter(|(name, _)| !PASSING.contains(&&*name.to_lowercase()));
    let lasting: BTreeMap<String, &str> =
        lasting.map(|(name, value)| (name.to_lowercase(), value)).collect();
    let mut recorded = json!({
        "path": path,
        "query": query,
        "with": { header.0: header.1 },
        "status": answer.status,
        "headers": lasting,
    });
    // A refusal names its request.
    if answer.status < 300 {
        recorded["sha256"] = sha256_hex(&answer.body).into();
        let text = std::str::from_utf8(&answer.body).unwrap_or_default();
        if text.starts_with('<') && text.len() <= TEXT_BYTES_MAX {
            recorded["body"] = text.into();
        }
    }
    Ok(recorded)
}
