//! The root credentials of a process that must not store any.

use std::path::PathBuf;

use basalt_cluster::drives::ROOT_CREDENTIALS_FILE;
use basalt_config::error::CommandError;

use super::{Credentials, GENERATED_SECRET_CHARACTERS, Origin, file_beside, load, random_text};

/// The credentials that a first start generated on or beside one of `drives`.
pub(crate) fn generated(drives: &[PathBuf]) -> Result<Credentials, CommandError> {
    let inside = drives.iter().map(|drive| drive.join(ROOT_CREDENTIALS_FILE));
    let mut files = inside.chain(drives.iter().map(|drive| file_beside(drive)));
    match files.find(|path| path.exists()) {
        Some(path) => load(&path),
        None => Err(CommandError::usage(
            "the root credentials are not set",
            "a rescue stores nothing, so it cannot generate them",
            "set BASALT_ROOT_USER and BASALT_ROOT_PASSWORD; they need not be the former ones",
        )),
    }
}

/// Credentials that no client knows.
pub(crate) fn random() -> Result<Credentials, CommandError> {
    let secret = random_text(GENERATED_SECRET_CHARACTERS).map_err(|error| {
        CommandError::machine("/dev/urandom cannot be read", error.to_string(), "mount /dev")
    })?;
    Ok(Credentials { user: "root".to_owned(), secret, origin: Origin::Environment })
}
