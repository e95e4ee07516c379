//! Handles requests for a bucket's versioning configuration.

use basalt_encoding::xml::Writer;
use basalt_store::{Bucket, Versioning, VersioningExclusions};
use bytes::Bytes;
use http::StatusCode;
use http_body::Body;

use super::BucketApi;
use super::replication::config::SOURCE;
use super::replication::refuse_own_source;
use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::limits::timeouts::ConnectionWatchdog;
use crate::protocol::body::document;
use crate::protocol::request::{Request, check_key};
use crate::protocol::response::{self, S3Response};
use crate::xml::{self, Element, malformed};

const EXCLUDED_PREFIXES_MAX: usize = 10;

impl BucketApi {
    pub(crate) async fn get_bucket_versioning(
        &self,
        request: &Request,
        _authorized: Authorized,
    ) -> Result<S3Response, S3Error> {
        let bucket = self.store.buckets().get(request.bucket()).await?;
        refuse_own_source(&request.headers, &bucket)?;
        let mut response = response::xml(configuration(&bucket));
        if request.headers.contains_key(SOURCE) {
            self.replication.advertise_merging(&mut response);
        }
        Ok(response)
    }

    pub(crate) async fn put_bucket_versioning<B: Body<Data = Bytes> + Unpin>(
        &self,
        request: &Request,
        authorized: Authorized,
        body: &mut B,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let names_device = request.headers.contains_key("x-amz-mfa");
        let (versioning, exempt) = parse(&document(request, authorized, body, watch).await?)?;
        if names_device {
            return Err(no_mfa());
        }
        self.store.buckets().set_versioning(request.bucket(), versioning, exempt).await?;
        Ok(response::empty(StatusCode::OK))
    }
}

/// The document that says how a bucket keeps versions.
pub fn configuration(bucket: &Bucket) -> String {
    let mut xml = Writer::s3("VersioningConfiguration");
    match bucket.versioning {
        Versioning::Unset => {}
        Versioning::Enabled => xml.text("Status", "Enabled"),
        Versioning::Suspended => xml.text("Status", "Suspended"),
    }
    if bucket.exempt.folders {
        xml.flag("ExcludeFolders", true);
    }
    for prefix in &bucket.exempt.prefixes {
        xml.element("ExcludedPrefixes", |xml| xml.text("Prefix", prefix));
    }
    xml.finish()
}

pub fn parse(document: &[u8]) -> Result<(Versioning, VersioningExclusions), S3Error> {
    let root = xml::parse(document, "VersioningConfiguration")?;
    let mfa = root.word("MfaDelete")?.or(root.word("MFADelete")?);
    match mfa {
        None | Some("Disabled") => {}
        Some("Enabled") => return Err(no_mfa()),
        Some(_) => return Err(malformed("MfaDelete must be Enabled or Disabled")),
    }
    let exempt = exempt(&root)?;
    match root.child_text("Status").map(str::trim) {
        Some("Enabled") => Ok((Versioning::Enabled, exempt)),
        Some("Suspended") if exempt == VersioningExclusions::default() => {
            Ok((Versioning::Suspended, exempt))
        }
        Some("Suspended") => {
            let text = "ExcludedPrefixes and ExcludeFolders need a Status of Enabled.";
            Err(S3Error::new(Code::IllegalVersioningConfiguration, text))
        }
        Some(_) => Err(malformed("Status must be Enabled or Suspended")),
        None => {
            let text = "The Versioning element must be specified.";
            Err(S3Error::new(Code::IllegalVersioningConfiguration, text))
        }
    }
}

/// MinIO's extension: keys whose versions are not kept.
fn exempt(root: &Element) -> Result<VersioningExclusions, S3Error> {
    let folders = root.flag("ExcludeFolders")?.unwrap_or(false);
    let mut prefixes = Vec::new();
    for excluded in root.all("ExcludedPrefixes") {
        for prefix in excluded.all("Prefix") {
            check_key(prefix.text.as_bytes())?;
            if prefix.text.is_empty() || prefixes.len() == EXCLUDED_PREFIXES_MAX {
                return Err(
                    malformed("it may exclude up to 10 prefixes, none of them empty").about_limit()
                );
            }
            prefixes.push(prefix.text.clone());
        }
    }
    Ok(VersioningExclusions { folders, prefixes })
}

fn no_mfa() -> S3Error {
    S3Error::not_implemented("MFA delete (MfaDelete)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_has_one_of_two_states() {
        let of = |inner: &str| {
            let document = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
            parse(document.as_bytes()).map(|(state, _)| state).map_err(|failure| failure.code)
        };
        assert_eq!(of("<Status>Enabled</Status>"), Ok(Versioning::Enabled));
        let both = "<MfaDelete>Disabled</MfaDelete><Status>Suspended</Status>";
        assert_eq!(of(both), Ok(Versioning::Suspended));
        assert_eq!(of(""), Err(Code::IllegalVersioningConfiguration));
        assert_eq!(of("<Status>enabled</Status>"), Err(Code::MalformedXml));
        assert_eq!(of("<Other/>"), Err(Code::IllegalVersioningConfiguration));
        let none = "<Status>Enabled</Status><ExcludeFolders>false</ExcludeFolders>";
        assert_eq!(of(none), Ok(Versioning::Enabled));
        let excluded = "<ExcludedPrefixes><Prefix>tmp/</Prefix></ExcludedPrefixes>";
        assert_eq!(of(&format!("{none}{}", excluded.repeat(10))), Ok(Versioning::Enabled));
        assert_eq!(of(&format!("{none}{}", excluded.repeat(11))), Err(Code::MalformedXml));
        let suspended = format!("<Status>Suspended</Status>{excluded}");
        assert_eq!(of(&suspended), Err(Code::IllegalVersioningConfiguration));
        let mfa = "<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>";
        assert_eq!(of(mfa), Err(Code::NotImplemented));
    }
}
