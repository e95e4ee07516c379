//! Version IDs in requests and responses.

use basalt_store::VersionName;
use http::Response;

use super::request::Request;
use super::response;
use crate::error::S3Error;
use crate::names::VERSION_ID;

/// The version that the request asks for.
pub(crate) fn requested_version(request: &Request) -> Result<Option<VersionName>, S3Error> {
    request.parameter("versionId").map(parse_name).transpose()
}

pub(crate) fn parse_name(text: &str) -> Result<VersionName, S3Error> {
    VersionName::parse(text)
        .ok_or_else(|| S3Error::argument("versionId", text, "Invalid version id specified"))
}

/// Names the version that an answer is about, where versions are kept.
pub(crate) fn set_version<B>(answer: &mut Response<B>, version: Option<VersionName>) {
    if let Some(version) = version {
        response::set(answer, VERSION_ID, &version.to_string());
    }
}

/// Like [`set_version`] for a write response, in which S3 omits the null version's ID.
pub(crate) fn set_written_version<B>(answer: &mut Response<B>, version: Option<VersionName>) {
    set_version(answer, version.filter(|version| *version != VersionName::Null));
}
