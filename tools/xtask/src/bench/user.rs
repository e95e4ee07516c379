//! The ordinary user that comparisons sign as. Root would skip policy evaluation.

use std::io::{self, Cursor, Write};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::s3::{Client, Credentials, Payload, Request, sha256_hex};

pub(super) fn credentials() -> Credentials {
    Credentials { access: "application".to_owned(), secret: "applicationsecret".to_owned() }
}

/// Creates the user on Basalt or MinIO. An import, unlike `add-user`, needs no encrypted body.
pub(super) fn create(root: &mut Client) -> Result<Credentials> {
    let user = credentials();
    let archive = iam_archive(&[
        ("users", json!({&user.access: {"secretKey": user.secret, "status": "enabled"}})),
        ("user_mappings", json!({&user.access: {"policy": "readwrite"}})),
    ])?;
    let hash = sha256_hex(&archive);
    let payload = Payload::Hashed(&archive, &hash);
    let request = Request { payload, ..Request::new("PUT", "minio", "admin/v3/import-iam") };
    let answer = root.call(&request).map_err(io::Error::from)?;
    ensure!(answer.status == 200, "creating a user: {}", String::from_utf8_lossy(&answer.body));
    Ok(user)
}

/// Packs documents as `mc admin cluster iam export` does.
pub(super) fn iam_archive(documents: &[(&str, Value)]) -> Result<Vec<u8>> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, document) in documents {
        archive.start_file(format!("iam-assets/{name}.json"), SimpleFileOptions::default())?;
        archive.write_all(document.to_string().as_bytes())?;
    }
    Ok(archive.finish()?.into_inner())
}
