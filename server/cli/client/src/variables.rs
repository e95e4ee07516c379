//! The variables of `mc` that this client does not implement. None of them is ignored in silence.

use crate::error::{Error, Result};
use crate::output::note;

/// These decide how or where data is stored. Those that end with `_` continue with an alias.
const REFUSED: [(&str, &str); 7] = [
    ("MC_ENC_C", "encryption with the client's key"),
    ("MC_ENCRYPT_KEY", "encryption with the client's key"),
    ("MC_ENCRYPT", "the former form of MC_ENC_S3"),
    ("MC_RESOLVE", "other addresses for host names"),
    ("MC_STS_ENDPOINT_", "credentials from STS"),
    ("MC_WEB_IDENTITY_TOKEN_FILE_", "credentials from STS"),
    ("MC_ROLE_ARN_", "credentials from STS"),
];
/// These change only the speed or the parts of a transfer.
const WITHOUT_EFFECT: [&str; 4] = [
    "MC_LIMIT_UPLOAD",
    "MC_LIMIT_DOWNLOAD",
    "MC_UPLOAD_MULTIPART_SIZE",
    "MC_UPLOAD_MULTIPART_THREADS",
];

fn is_set(name: &str) -> bool {
    std::env::var_os(name).is_some_and(|value| !value.is_empty())
}

/// Runs before the first request to `alias`.
pub(crate) fn check(alias: &str) -> Result<()> {
    for (name, purpose) in REFUSED {
        let name = if name.ends_with('_') { format!("{name}{alias}") } else { name.to_owned() };
        if is_set(&name) {
            let cause = format!("{name} is set, and this client does not support {purpose}");
            return Err(Error::usage(cause, "unset it, or use MinIO's mc"));
        }
    }
    Ok(())
}

/// Runs before a transfer.
pub(crate) fn warn() {
    for name in WITHOUT_EFFECT.into_iter().filter(|name| is_set(name)) {
        note(&format!("warning: {name} is set, but has no effect in this client"));
    }
}
