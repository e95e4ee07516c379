//! MinIO's treatment of keys that begin with a slash, for the setting `compat drop_leading_slash`.
//!
//! It applies after the signature, which covers the key as it was sent, and before authorisation.

use bytes::Bytes;
use http::Method;

use super::replication::is_marker;
use super::request::Request;
use crate::error::S3Error;

/// The key without its leading slash, in which each other run of slashes counts as one. A key that
/// does not begin with a slash is unchanged.
pub(crate) fn normalize(key: &mut Bytes) -> Result<(), S3Error> {
    if key.starts_with(b"/") {
        *key = normalized(&String::from_utf8_lossy(key))?.into();
    }
    Ok(())
}

/// Refuses to store a replica whose key has kept its slash: clients would list it under a name
/// that stands for another object.
pub(crate) fn check_replica(method: &Method, request: &Request) -> Result<(), S3Error> {
    let Some(key) = request.target.key.as_ref().filter(|key| key.starts_with(b"/")) else {
        return Ok(());
    };
    let removes = method == Method::DELETE && request.parameter("versionId").is_some();
    if method.is_safe() || (removes && !is_marker(request)) {
        return Ok(());
    }
    let text = "A replica's key cannot begin with a slash while compat drop_leading_slash is on.";
    Err(S3Error::argument("key", &*String::from_utf8_lossy(key), text))
}

/// As [`normalize`], for text.
pub(crate) fn normalized(key: &str) -> Result<String, S3Error> {
    if !key.starts_with('/') {
        return Ok(key.to_owned());
    }
    let segments: Vec<&str> = key.split('/').filter(|segment| !segment.is_empty()).collect();
    // Resolving these would let a name leave the prefix that an application has put before it.
    if segments.is_empty() || segments.iter().any(|segment| matches!(*segment, "." | "..")) {
        let text = "A key that begins with a slash needs a name, and no segment may be . or ..";
        return Err(S3Error::argument("key", key, text));
    }
    Ok(segments.join("/") + if key.ends_with('/') { "/" } else { "" })
}
