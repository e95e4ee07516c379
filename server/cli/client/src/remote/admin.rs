//! Requests to the admin API. Bodies with secrets are encrypted with the caller's secret key.

use basalt_encoding::admin::encryption::{decrypt_admin_body, encrypt_admin_body};
use basalt_encoding::admin::paths::VERSION;
use serde_json::Value;

use super::Remote;
use super::call::{Api, Call};
use crate::error::{Error, Result};

pub(crate) fn call(method: &'static str, operation: &str) -> Call<'static> {
    outside_s3(method, &format!("admin/{VERSION}/{operation}"))
}

/// A request for `path` below `/minio/`.
pub(crate) fn outside_s3(method: &'static str, path: &str) -> Call<'static> {
    let mut call = Call::new(method, "minio", path);
    call.api = Api::Admin;
    call
}

impl Remote {
    pub(crate) fn json(&self, call: &Call<'_>) -> Result<Value> {
        serde_json::from_slice(&self.send(call)?.body).map_err(Error::unexpected)
    }

    pub(crate) fn encrypt(&self, body: impl ToString) -> Vec<u8> {
        encrypt_admin_body(&self.access.credentials.secret, body.to_string().as_bytes())
    }

    pub(crate) fn decrypted(&self, call: &Call<'_>) -> Result<String> {
        let plain = decrypt_admin_body(&self.access.credentials.secret, self.send(call)?.body);
        String::from_utf8(plain.map_err(Error::unexpected)?).map_err(Error::unexpected)
    }

    pub(crate) fn decrypted_json(&self, call: &Call<'_>) -> Result<Value> {
        serde_json::from_str(&self.decrypted(call)?).map_err(Error::unexpected)
    }
}
