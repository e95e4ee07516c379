//! The ordinary user that comparisons sign as. Root would skip policy evaluation.

use std::io::{Cursor, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::load::{Target, send_once};
use crate::s3::{Credentials, Payload, Request, sha256_hex};

const LIMIT: Duration = Duration::from_secs(60);

pub(super) fn credentials() -> Credentials {
    Credentials { access: "application".to_owned(), secret: "applicationsecret".to_owned() }
}

/// Creates the user on Basalt or MinIO, and makes `target` sign as that user instead of root.
///
/// An import, unlike `add-user`, needs no encrypted body. MinIO serves root before it has loaded
/// its identities. Until then an import fails with 503, or returns 200 and leaves the user without
/// a policy, so the import is repeated until the user has access.
pub(super) fn create(target: &mut Target) -> Result<()> {
    let user = credentials();
    let archive = iam_archive(&[
        ("users", json!({&user.access: {"secretKey": user.secret, "status": "enabled"}})),
        ("user_mappings", json!({&user.access: {"policy": "readwrite"}})),
    ])?;
    let hash = sha256_hex(&archive);
    let payload = Payload::Hashed(&archive, &hash);
    let import = Request { payload, ..Request::new("PUT", "minio", "admin/v3/import-iam") };
    let mut root = target.client();
    target.access.credentials = user;
    let start = Instant::now();
    loop {
        let list = |address| send_once(&mut target.connect(address), &Request::new("GET", "", ""));
        let result =
            send_once(&mut root, &import).and_then(|()| target.addresses.iter().try_for_each(list));
        if result.is_ok() || LIMIT < start.elapsed() {
            return result.context("creating a user");
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Packs documents as `mc admin cluster iam export` does.
fn iam_archive(documents: &[(&str, Value)]) -> Result<Vec<u8>> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, document) in documents {
        archive.start_file(format!("iam-assets/{name}.json"), SimpleFileOptions::default())?;
        archive.write_all(document.to_string().as_bytes())?;
    }
    Ok(archive.finish()?.into_inner())
}
