//! The documents in `.minio.sys`: identities, server and bucket settings, and the state of pools.
//!
//! Invariants: a document that cannot be read is never reported as absent, and no error quotes a
//! document, which may hold secrets.

pub mod bucket;
pub mod config;
pub mod encryption;
#[cfg(test)]
mod fuzz;
pub mod iam;
pub mod pools;
pub mod testing;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::error::damaged;
use crate::msgpack::{self, Value};
use crate::{Deployment, Entry, Error, ListQuery, Object, Result, SYSTEM_BUCKET};

const PAGE_KEYS: usize = 1000;

/// Reads a document. Its content may still need [`encryption::decrypt`].
pub async fn read(minio: &Deployment, name: &str) -> Result<Option<Bytes>> {
    if let Some(bytes) = minio.read_whole(SYSTEM_BUCKET, name.as_bytes()).await? {
        return Ok(Some(bytes));
    }
    let doubt = minio.inspect(SYSTEM_BUCKET, name.as_bytes()).await?.doubt;
    doubt.map_or(Ok(None), |doubt| Err(damaged(doubt)))
}

/// All documents below a folder.
pub async fn list(minio: &Deployment, folder: &str) -> Result<Vec<(String, Result<Object>)>> {
    list_in(minio, folder, None).await
}

pub(crate) async fn list_in(
    minio: &Deployment,
    folder: &str,
    only_set: Option<u16>,
) -> Result<Vec<(String, Result<Object>)>> {
    let (bucket, prefix) = (SYSTEM_BUCKET.to_owned(), folder.to_owned().into());
    let mut query =
        ListQuery { bucket, prefix, only_set, limit: PAGE_KEYS, ..ListQuery::default() };
    let mut found = Vec::new();
    loop {
        let page = minio.list(&query).await?;
        found.extend(page.entries.into_iter().filter_map(|entry| match entry {
            // An empty directory on a plain-file drive.
            Entry::Key(name, Ok(_)) if name.ends_with(b"/") => None,
            Entry::Key(name, object) => Some((String::from_utf8_lossy(&name).into_owned(), object)),
            Entry::Folder(_) => None,
        }));
        query.after = page.next;
        if query.after.is_none() {
            return Ok(found);
        }
    }
}

fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        damaged(format!("unexpected JSON at line {}, column {}", error.line(), error.column()))
    })
}

/// The map behind a format and a version of two bytes each.
fn versioned_map(bytes: &[u8], version_max: u8) -> Result<Value<'_>> {
    match bytes {
        [1, 0, version, 0, rest @ ..] if (1..=version_max).contains(version) => {
            msgpack::parse(rest)
                .filter(|value| matches!(value, Value::Map(_)))
                .ok_or_else(malformed)
        }
        [_, _, _, _, ..] => Err(Error::Unsupported(format!("unknown header {:02x?}", &bytes[..4]))),
        _ => Err(malformed()),
    }
}

fn flag(value: &Value<'_>) -> Result<bool> {
    match value {
        Value::Boolean(is_set) => Ok(*is_set),
        Value::Nil => Ok(false),
        _ => Err(malformed()),
    }
}

fn malformed() -> Error {
    damaged("unexpected MessagePack")
}
