//! Verifies that a target other than Basalt has stored a faithful replica.
//!
//! Invariant: after an unfaithful write, the target gets no further request until an operator sets
//! it or the rules again. Otherwise each retry could add a version there.

use basalt_encoding::date;
use basalt_s3::names::{DELETE_MARKER, VERSION_ID};
use basalt_s3::protocol::attributes::unquoted;
use basalt_s3::protocol::encryption;
use basalt_sets::rules::NS_PER_MS;
use basalt_store::ObjectInfo;
use basalt_transport::outbound::Response;
use http::Method;

use super::{KeyReplication, Presence, encryption_name, header};
use crate::remote::RemoteError;

const ID: &str = "version ID";

/// The attribute of the version that the replica's `head` lacks, if any. A target may encrypt a
/// plain version by its own default.
pub(super) fn flaw(info: &ObjectInfo, head: &Response) -> Option<&'static str> {
    let seconds = header(head, "last-modified").and_then(date::parse_http).map(i64::unsigned_abs);
    let position_ms = info.stamps.time_ns(info.modified_ms) / NS_PER_MS;
    let etag = header(head, "etag").map(|etag| unquoted(etag.trim_start_matches("W/")));
    if encryption_name(info).is_some_and(|name| header(head, encryption::ALGORITHM) != Some(name)) {
        Some("encryption")
    } else if header(head, "content-length").is_some_and(|size| size.parse() != Ok(info.size)) {
        Some("size")
    } else if etag != Some(info.etag.to_string().as_str()) {
        Some("ETag")
    } else if [position_ms, info.modified_ms].iter().all(|ms| seconds != Some(ms / 1000)) {
        Some("modification time")
    } else {
        None
    }
}

impl KeyReplication<'_> {
    /// Checks the write of a version, or without `info` of a delete marker, that got this `answer`.
    pub(super) async fn verify_write(
        &self,
        id: &str,
        info: Option<&ObjectInfo>,
        answer: &Response,
    ) -> Result<(), RemoteError> {
        let given = header(answer, VERSION_ID.as_str());
        let is_confirmed =
            given == Some(id) && (info.is_some() || answer.headers.contains_key(DELETE_MARKER));
        let flaw = match info {
            None if is_confirmed => None,
            _ if given.is_some_and(|given| given != id) => Some(ID),
            _ => match (self.head(id).await?, info) {
                (Presence::Version(head), Some(info)) => flaw(info, &head),
                (Presence::Opaque, None) => None,
                // The target's lifecycle rules may expire an old version at once.
                _ => (!is_confirmed).then_some(ID),
            },
        };
        let Some(flaw) = flaw else { return Ok(()) };
        let refusal = RemoteError::of_target(format!(
            "the target did not keep the {flaw} of a replica and gets no more; use a versioned \
             bucket of Basalt or MinIO, then set the replication rules again"
        ));
        self.link.refusal.replace(Some(refusal.clone()));
        if let Some(stray) = given.filter(|given| *given != "null")
            && let Err(error) = self.remote.ask(self.of_replica(Method::DELETE, stray, "")?).await
        {
            let bucket = &self.bucket.name;
            tracing::debug!(bucket, %error, "an unfaithful replica could not be deleted at the target");
        }
        Err(refusal)
    }
}
