//! Handles RestoreObject, and formats the `x-amz-restore` header.

use basalt_encoding::date;
use basalt_jobs::{Jobs, RestoreOutcome};
use basalt_notify::events::Kind;
use basalt_store::RestoreStatus;
use http::{HeaderName, StatusCode};

use super::ObjectApi;
use crate::error::{Code, S3Error};
use crate::protocol::request::Request;
use crate::protocol::response::{self, S3Response};
use crate::protocol::version_id::{requested_version, set_version};
use crate::xml::{self, malformed};

/// Keeps the expiry within the four-digit years of an HTTP date.
const DAYS_MAX: u32 = 1_000_000;

impl ObjectApi {
    pub(crate) async fn restore_object(
        &self,
        request: &Request,
        document: &[u8],
    ) -> Result<S3Response, S3Error> {
        let (days, version) = (parse_days(document)?, requested_version(request)?);
        let (outcome, version) =
            self.store.tiering().restore(request.bucket(), request.key(), version, days).await?;
        let status = match outcome {
            RestoreOutcome::Started => StatusCode::ACCEPTED,
            RestoreOutcome::Extended => StatusCode::OK,
            RestoreOutcome::InProgress => {
                let text = "The object is already being restored; HeadObject reports the status.";
                return Err(S3Error::new(Code::RestoreAlreadyInProgress, text));
            }
            RestoreOutcome::NotTransitioned => {
                let text = "The object is not on a remote tier, so it needs no restore.";
                return Err(S3Error::new(Code::InvalidObjectState, text));
            }
        };
        self.events.announce_unread(request, Kind::RestoreStarted, version).await;
        let mut answer = response::empty(status);
        set_version(&mut answer, version);
        Ok(answer)
    }
}

/// The retrieval speed in `GlacierJobParameters` has no effect.
fn parse_days(document: &[u8]) -> Result<u32, S3Error> {
    let root = xml::parse(document, "RestoreRequest")?;
    if root.word("Type")?.is_some() {
        return Err(S3Error::not_implemented("RestoreObject with a select query"));
    }
    let days = root.word("Days")?.ok_or_else(|| malformed("RestoreRequest must hold Days"))?;
    days.parse().ok().filter(|days| (1..=DAYS_MAX).contains(days)).ok_or_else(|| {
        S3Error::argument("Days", days, format!("Days must be an integer from 1 to {DAYS_MAX}."))
    })
}

pub(super) fn set_restore_header(answer: &mut S3Response, status: RestoreStatus) {
    let value = match status {
        RestoreStatus::Ongoing { .. } => r#"ongoing-request="true""#.to_owned(),
        RestoreStatus::Restored { expiry_ms } => {
            format!(r#"ongoing-request="false", expiry-date="{}""#, date::http(expiry_ms))
        }
    };
    response::set(answer, HeaderName::from_static("x-amz-restore"), &value);
}
