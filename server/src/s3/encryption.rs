//! Encryption by the server in S3's words: what headers ask for, what answers tell, and the default of a bucket.
//!
//! Invariants: a header that asks for encryption is honoured or refused. A customer's key is taken over HTTPS only, and stands
//! in no answer.

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderName, StatusCode};
use md5::{Digest, Md5};

use super::Server;
use super::answer::{self, Answer};
use super::auth::Authorized;
use super::error::{Code, Failure};
use super::request::Request;
use super::xml::{self, Writer, malformed};
use crate::object::{
    AskedEncryption as Asked, CustomerKey, DefaultEncryption, Encryption, Envelope, Store,
};

/// With this all other headers of a write or a read begin.
pub(super) const ALGORITHM: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT: &str = "x-amz-server-side-encryption-context";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// Algorithm, key, and the key's MD5.
const CUSTOMER: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];
const CUSTOMER_OF_SOURCE: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

pub(super) const AES: &str = "AES256";
pub(super) const KMS: &str = "aws:kms";
/// May stand before the name of a master key, and does in answers.
pub(super) const KEY_ARN: &str = "arn:aws:kms:";
/// In base64; it rests in the object's envelope.
const CONTEXT_BYTES_MAX: usize = 512;
const ROOT: &str = "ServerSideEncryptionConfiguration";

/// Whether a header of that name is one of those that are understood here.
pub(super) fn is_known(name: &str) -> bool {
    [ALGORITHM, KEY_ID, CONTEXT, BUCKET_KEY].contains(&name)
        || CUSTOMER.contains(&name)
        || CUSTOMER_OF_SOURCE.contains(&name)
}

/// Whether the headers say anything about the encryption of the request's own object.
pub(super) fn is_spoken_of(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name.as_str().starts_with(ALGORITHM))
}

impl<M: Mailbox, R: Runtime> Server<M, R> {
    /// The store, for who writes an object or a part with these headers.
    pub(super) fn store_to_write(&self, headers: &HeaderMap) -> Result<Store<M, R>, Failure> {
        if !is_spoken_of(headers) {
            return Ok(self.store().clone());
        }
        match (of_server(headers)?, self.of_customer(headers, CUSTOMER)?) {
            (Some(_), Some(_)) => {
                let text = "Server Side Encryption with Customer provided key is incompatible with the encryption \
                            method specified";
                Err(Failure::new(Code::InvalidArgument, text))
            }
            (one, other) => Ok(self.store().under(one.or(other))),
        }
    }

    /// The store, for who reads an object with these headers.
    pub(super) fn store_to_read(&self, headers: &HeaderMap) -> Result<Store<M, R>, Failure> {
        if !is_spoken_of(headers) {
            return Ok(self.store().clone());
        }
        if of_server(headers)?.is_some() {
            let text = "x-amz-server-side-encryption header is not supported for this operation.";
            return Err(Failure::new(Code::InvalidArgument, text));
        }
        Ok(self.store().under(self.of_customer(headers, CUSTOMER)?))
    }

    /// The store, for who reads the source of a copy with these headers.
    pub(super) fn store_to_copy_from(&self, headers: &HeaderMap) -> Result<Store<M, R>, Failure> {
        Ok(self.store().under(self.of_customer(headers, CUSTOMER_OF_SOURCE)?))
    }

    /// No failure repeats a value: any of them may be the key.
    fn of_customer(&self, headers: &HeaderMap, names: [&str; 3]) -> Result<Option<Asked>, Failure> {
        let (algorithm, key, md5) =
            (one(headers, names[0])?, one(headers, names[1])?, one(headers, names[2])?);
        if (algorithm, key, md5) == (None, None, None) {
            return Ok(None);
        }
        let must = |code, what: &str| {
            let who = "Requests specifying Server Side Encryption with Customer provided keys";
            Failure::new(code, format!("{who} must {what}."))
        };
        if self.inner.scheme != "https" {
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
            Failure::told(Code::InvalidArgument, text, "It has to be 32 bytes in base64.")
        })?;
        if BASE64.encode(Md5::digest(key.0)) != md5 {
            let text =
                "The calculated MD5 hash of the key did not match the hash that was provided.";
            return Err(Failure::new(Code::InvalidArgument, text));
        }
        Ok(Some(Asked::Customer(key)))
    }

    pub(super) async fn get_encryption(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer<M, R>, Failure> {
        let encryption = self.store().bucket(request.bucket()).await?.encryption;
        let none = || Failure::of(Code::ServerSideEncryptionConfigurationNotFound);
        Ok(answer::xml(document(&encryption.ok_or_else(none)?)))
    }

    pub(super) async fn set_encryption(
        &self,
        bucket: &str,
        document: &[u8],
    ) -> Result<(), Failure> {
        let encryption = parse(document)?;
        let named = encryption.master_key.clone().filter(|named| !named.is_empty());
        Ok(self
            .store()
            .set_encryption(bucket, Some(encryption), named.as_deref().map(name_in))
            .await?)
    }

    pub(super) async fn delete_encryption(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<Answer<M, R>, Failure> {
        self.store().set_encryption(request.bucket(), None, None).await?;
        Ok(answer::empty(StatusCode::NO_CONTENT))
    }
}

/// A policy is asked about one value, so there must be no other.
fn one<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Failure> {
    let mut values = headers.get_all(name).iter().map(http::HeaderValue::to_str);
    match (values.next().transpose(), values.next()) {
        (Ok(value), None) => Ok(value),
        _ => Err(Failure::new(
            Code::InvalidArgument,
            format!("{name} has to be one value, of ASCII."),
        )),
    }
}

fn of_server(headers: &HeaderMap) -> Result<Option<Asked>, Failure> {
    if let Some(value) = one(headers, BUCKET_KEY)?.filter(|value| !is_flag(value)) {
        return Err(Failure::argument(BUCKET_KEY, value, "It has to be true or false."));
    }
    match (one(headers, ALGORITHM)?, one(headers, KEY_ID)?, one(headers, CONTEXT)?) {
        (None, None, None) => Ok(None),
        (Some(AES), None, None) => Ok(Some(Asked::Server)),
        (Some(KMS), named, context) => {
            let name =
                named.filter(|named| !named.is_empty()).map(|named| name_in(named).to_owned());
            let context = context.map(checked_context).transpose()?.unwrap_or_default();
            Ok(Some(Asked::Master { name, context }))
        }
        (None | Some(AES), ..) => {
            let text = "Server Side Encryption with AWS KMS managed key requires HTTP header \
                        x-amz-server-side-encryption : aws:kms";
            Err(Failure::new(Code::InvalidArgument, text))
        }
        (Some(other), ..) => Err(Failure::argument(
            ALGORITHM,
            other,
            "The encryption method specified is not supported",
        )),
    }
}

fn is_flag(text: &str) -> bool {
    text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false")
}

fn name_in(named: &str) -> &str {
    named.strip_prefix(KEY_ARN).unwrap_or(named)
}

fn checked_context(text: &str) -> Result<String, Failure> {
    type Pairs = std::collections::BTreeMap<String, String>;
    let are_pairs =
        BASE64.decode(text).is_ok_and(|json| serde_json::from_slice::<Pairs>(&json).is_ok());
    if are_pairs && text.len() <= CONTEXT_BYTES_MAX {
        return Ok(text.to_owned());
    }
    let why = format!(
        "The context has to be a JSON object of texts, in at most {CONTEXT_BYTES_MAX} bytes of base64."
    );
    Err(Failure::argument(CONTEXT, text, why))
}

/// Tells how an object or upload is encrypted, to who asked with these headers.
pub(super) fn tell<M: Mailbox, R: Runtime>(
    answer: &mut Answer<M, R>,
    envelope: Option<&Envelope>,
    asked: &HeaderMap,
) {
    let mut set = |name, value: &str| answer::set(answer, HeaderName::from_static(name), value);
    match envelope.map(Envelope::encryption) {
        None => {}
        Some(Encryption::Server) => set(ALGORITHM, AES),
        Some(Encryption::Master { name, context }) => {
            set(ALGORITHM, KMS);
            set(KEY_ID, &format!("{KEY_ARN}{name}"));
            if !context.is_empty() {
                set(CONTEXT, context);
            }
        }
        Some(Encryption::Customer) => {
            set(CUSTOMER[0], AES);
            if let Ok(Some(md5)) = one(asked, CUSTOMER[2]) {
                set(CUSTOMER[2], md5);
            }
        }
    }
}

fn parse(document: &[u8]) -> Result<DefaultEncryption, Failure> {
    let root = xml::parse(document, ROOT)?;
    root.allow_only(&["Rule"], &[])?;
    let rule = root.child("Rule").ok_or_else(|| malformed("it lacks a Rule"))?;
    rule.allow_only(&["ApplyServerSideEncryptionByDefault", "BucketKeyEnabled"], &[])?;
    let default = rule.child("ApplyServerSideEncryptionByDefault");
    let default =
        default.ok_or_else(|| malformed("the Rule lacks ApplyServerSideEncryptionByDefault"))?;
    default.allow_only(&["SSEAlgorithm", "KMSMasterKeyID"], &[])?;
    let named = default.leaf("KMSMasterKeyID")?.unwrap_or_default().trim();
    let master_key = match default.leaf("SSEAlgorithm")?.map(str::trim) {
        Some(AES) if named.is_empty() => None,
        Some(AES) => return Err(malformed("a KMSMasterKeyID goes with aws:kms only")),
        Some(KMS) => Some(named.to_owned()),
        _ => return Err(malformed("the SSEAlgorithm has to be AES256 or aws:kms")),
    };
    let has_bucket_key = match rule.leaf("BucketKeyEnabled")?.map(str::trim) {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(malformed("BucketKeyEnabled has to be true or false")),
    };
    Ok(DefaultEncryption { master_key, has_bucket_key })
}

pub(super) fn document(encryption: &DefaultEncryption) -> String {
    let mut xml = Writer::s3(ROOT);
    xml.element("Rule", |xml| {
        xml.element("ApplyServerSideEncryptionByDefault", |xml| {
            xml.text("SSEAlgorithm", if encryption.master_key.is_some() { KMS } else { AES });
            if let Some(named) = encryption.master_key.as_ref().filter(|named| !named.is_empty()) {
                xml.text("KMSMasterKeyID", named);
            }
        });
        if encryption.has_bucket_key {
            xml.flag("BucketKeyEnabled", true);
        }
    });
    xml.finish()
}

#[cfg(test)]
pub(super) mod tests;
