//! Selects the encryption of a read or write from its request headers.
//!
//! Invariants: an encryption header is either honoured or rejected. An SSE-C key is accepted only
//! over HTTPS.

use basalt_store::{CustomerKey, RequestedEncryption, Store};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderMap;
use md5::{Digest, Md5};

use super::ObjectApi;
use crate::error::{Code, S3Error};
use crate::protocol::encryption::{
    AES, CUSTOMER, CUSTOMER_OF_SOURCE, has_encryption_headers, of_server, one,
};

impl ObjectApi {
    /// Returns a store handle that encrypts an object or part as these headers request.
    pub(crate) fn store_to_write(&self, headers: &HeaderMap) -> Result<Store, S3Error> {
        if !has_encryption_headers(headers) {
            return Ok(self.store.clone());
        }
        match (of_server(headers)?, self.of_customer(headers, CUSTOMER)?) {
            (Some(_), Some(_)) => {
                let text = "Server Side Encryption with Customer provided key is incompatible with the encryption \
                            method specified";
                Err(S3Error::new(Code::InvalidArgument, text))
            }
            (one, other) => Ok(self.store.with_encryption(one.or(other))),
        }
    }

    /// Returns a store handle for reading an object with these encryption headers.
    pub(crate) fn store_to_read(&self, headers: &HeaderMap) -> Result<Store, S3Error> {
        if !has_encryption_headers(headers) {
            return Ok(self.store.clone());
        }
        if of_server(headers)?.is_some() {
            let text = "x-amz-server-side-encryption header is not supported for this operation.";
            return Err(S3Error::new(Code::InvalidArgument, text));
        }
        Ok(self.store.with_encryption(self.of_customer(headers, CUSTOMER)?))
    }

    /// Returns a store handle for reading a copy source with these encryption headers.
    pub(crate) fn store_to_copy_from(&self, headers: &HeaderMap) -> Result<Store, S3Error> {
        Ok(self.store.with_encryption(self.of_customer(headers, CUSTOMER_OF_SOURCE)?))
    }

    /// No failure repeats a value: any of them may be the key.
    fn of_customer(
        &self,
        headers: &HeaderMap,
        names: [&str; 3],
    ) -> Result<Option<RequestedEncryption>, S3Error> {
        let (algorithm, key, md5) =
            (one(headers, names[0])?, one(headers, names[1])?, one(headers, names[2])?);
        if (algorithm, key, md5) == (None, None, None) {
            return Ok(None);
        }
        let must = |code, what: &str| {
            let who = "Requests specifying Server Side Encryption with Customer provided keys";
            S3Error::new(code, format!("{who} must {what}."))
        };
        if self.endpoint.scheme != "https" {
            return Err(must(Code::InvalidRequest, "be made over a secure connection"));
        }
        if algorithm != Some(AES) {
            return Err(must(Code::InvalidArgument, "provide a valid encryption algorithm"));
        }
        let key =
            key.ok_or_else(|| must(Code::InvalidArgument, "provide an appropriate secret key"))?;
        let md5 = md5.ok_or_else(|| {
            must(Code::InvalidArgument, "provide the client calculated MD5 of the secret key")
        })?;
        let key = BASE64.decode(key).ok().and_then(|key| key.try_into().ok()).map(CustomerKey);
        let key = key.ok_or_else(|| {
            let text = "The secret key was invalid for the specified algorithm.";
            S3Error::with_reason(Code::InvalidArgument, text, "The key must be 32 bytes in base64.")
        })?;
        if BASE64.encode(Md5::digest(key.0)) != md5 {
            let text =
                "The calculated MD5 hash of the key did not match the hash that was provided.";
            return Err(S3Error::new(Code::InvalidArgument, text));
        }
        Ok(Some(RequestedEncryption::Customer(key)))
    }
}
