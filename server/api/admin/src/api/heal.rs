//! Parses a heal request from its path, query and body.

use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_engine::units::OBJECT_KEY_BYTES_MAX;
use basalt_s3::protocol::target::{Query, Target};

use crate::status::heal_sequence::{HealSequenceRequest, Options, Step};

/// Before the bucket in the path, whose first part is taken for a bucket's name.
const PATH: &str = "admin/v3/heal/";

/// `None` where a walk is to begin.
fn later_step(query: &Query) -> Option<Step> {
    let going_on = query.filled("clientToken").map(|token| Step::GoOn(token.to_owned()));
    going_on.or_else(|| query.get("forceStop").map(|_| Step::Stop))
}

pub(super) fn heal_body_form(query: &Query) -> BodyFormat {
    later_step(query).map_or(BodyFormat::Plain, |_| BodyFormat::Nothing)
}

pub(super) fn parse_heal_request(
    target: &Target,
    body: &[u8],
) -> Result<HealSequenceRequest, AdminError> {
    let path = String::from_utf8_lossy(target.key.as_deref().unwrap_or_default()).into_owned();
    let path = path.strip_prefix(PATH).unwrap_or_default();
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if prefix.len() > OBJECT_KEY_BYTES_MAX {
        let what = format!("the prefix must have at most {OBJECT_KEY_BYTES_MAX} bytes");
        return Err(AdminError::because(Reason::InvalidRequest, what));
    }
    let step = match later_step(&target.query) {
        Some(step) => step,
        None => Step::Begin(serde_json::from_slice::<Options>(body).map_err(|error| {
            let what = format!("the heal options cannot be parsed: {error}");
            AdminError::because(Reason::InvalidRequest, what)
        })?),
    };
    Ok(HealSequenceRequest { bucket: bucket.to_owned(), prefix: prefix.to_owned(), step })
}
