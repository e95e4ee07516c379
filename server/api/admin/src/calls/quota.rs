//! The JSON format of bucket quotas in the admin API.

use basalt_encoding::admin::error::{AdminError, Reason};
use serde::{Deserialize, Serialize};

/// The quota document. Missing fields are zero, and zero means unlimited.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Document {
    /// As older clients have it.
    quota: u64,
    size: u64,
    rate: u64,
    requests: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    quotatype: String,
}

const HARD: &str = "hard";

/// Parses a quota in bytes; `None` means unlimited.
pub(crate) fn parse(document: &[u8]) -> Result<Option<u64>, AdminError> {
    let document: Document = serde_json::from_slice(document)
        .map_err(|error| AdminError::because(Reason::BodyUnreadable, error))?;
    let Document { quota, size, rate, requests, quotatype } = document;
    let refused = |what| Err(AdminError::because(Reason::InvalidArgument, what));
    if rate > 0 || requests > 0 {
        return refused("only size quotas are supported, not rate or request limits");
    }
    let bytes = if size > 0 { size } else { quota };
    if bytes > 0 && !matches!(quotatype.as_str(), HARD | "") {
        return refused("the quota type must be \"hard\"");
    }
    Ok(Some(bytes).filter(|bytes| *bytes > 0))
}

pub(crate) fn document(bytes_max: Option<u64>) -> Vec<u8> {
    let bytes = bytes_max.unwrap_or_default();
    let quotatype = bytes_max.map_or("", |_| HARD).to_owned();
    let document = Document { quota: bytes, size: bytes, quotatype, ..Document::default() };
    serde_json::to_vec(&document).expect("numbers and a text")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_documents_of_clients_are_parsed_or_refused() {
        let read = |text: &str| parse(text.as_bytes()).map_err(|refusal| refusal.reason);
        let size = r#"{"quota":0,"size":9,"rate":0,"requests":0,"quotatype":"hard"}"#;
        assert_eq!(read(size), Ok(Some(9)));
        assert_eq!(read(r#"{"quota":7,"quotatype":"hard"}"#), Ok(Some(7)));
        assert_eq!(read(r#"{"quota":0,"size":0,"rate":0,"requests":0}"#), Ok(None));
        for wrong in [r#"{"quota":7,"quotatype":"fifo"}"#, r#"{"rate":7}"#, r#"{"requests":1}"#] {
            assert_eq!(read(wrong), Err(Reason::InvalidArgument), "{wrong}");
        }
        for wrong in ["", "7", r#"{"quota":-1}"#] {
            assert_eq!(read(wrong), Err(Reason::BodyUnreadable), "{wrong}");
        }
        for bytes in [None, Some(5)] {
            assert_eq!(parse(&document(bytes)), Ok(bytes));
        }
    }
}
