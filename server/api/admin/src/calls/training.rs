//! The JSON format of a bucket's mark as training data in the admin API.

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_store::{Store, Training};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    enabled: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_shards: Option<u64>,
    /// Why the mark has no effect. A request may repeat it from a response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inactive_because: Option<String>,
}

pub(crate) fn parse(document: &[u8]) -> Result<Option<Training>, AdminError> {
    let Document { enabled, data_shards, .. } = serde_json::from_slice(document)
        .map_err(|error| AdminError::because(Reason::BodyUnreadable, error))?;
    let Some(chosen) = data_shards else { return Ok(enabled.then(Training::default)) };
    let refused = |what: String| Err(AdminError::because(Reason::InvalidArgument, what));
    let (least, most) = Training::DATA_SHARDS.into_inner();
    match u8::try_from(chosen).ok().filter(|it| Training::DATA_SHARDS.contains(it)) {
        Some(_) if !enabled => refused("data shards can be chosen only for training data".into()),
        None => refused(format!("choose {least} to {most} data shards, not {chosen}")),
        data_shards => Ok(Some(Training { data_shards })),
    }
}

pub(crate) fn document(training: Option<Training>) -> Vec<u8> {
    encode(training, None)
}

/// As [`document`], with the reason if this deployment makes no read copies.
pub(crate) fn status(training: Option<Training>, store: &Store) -> Vec<u8> {
    let payload_io = store.payload_io();
    let is_used = store.sets().indexes().any(|set| payload_io.uses_read_copies(set));
    let reason = match payload_io.has_read_copies() {
        _ if is_used => None,
        true => Some("objects have at most three data shards, so they already take few reads"),
        false => Some("the setting `read_copies enable` is off"),
    };
    encode(training, reason.filter(|_| training.is_some()).map(str::to_owned))
}

fn encode(training: Option<Training>, inactive_because: Option<String>) -> Vec<u8> {
    let data_shards = training.and_then(|it| it.data_shards).map(u64::from);
    serde_json::to_vec(&Document { enabled: training.is_some(), data_shards, inactive_because })
        .expect("a flag, a number and a text")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn training_documents_are_parsed_or_refused() {
        for data_shards in [None, Some(4), Some(15)] {
            assert_eq!(
                parse(&document(Some(Training { data_shards }))),
                Ok(Some(Training { data_shards }))
            );
        }
        assert_eq!(parse(&document(None)), Ok(None));
        let reason = |text: &str| parse(text.as_bytes()).err().map(|refusal| refusal.reason);
        for (enabled, shards) in [(true, 0), (true, 3), (true, 16), (true, 260), (false, 4)] {
            let text = format!(r#"{{"enabled":{enabled},"dataShards":{shards}}}"#);
            assert_eq!(reason(&text), Some(Reason::InvalidArgument), "{text}");
        }
        for wrong in ["", "{}", r#"{"enabled":true,"datashards":4}"#] {
            assert_eq!(reason(wrong), Some(Reason::BodyUnreadable), "{wrong}");
        }
    }
}
