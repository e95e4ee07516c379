//! The parts of a queued event that the brokers' formats need.

use serde_json::{Value, json};

/// The document that a webhook would get. An audit entry has none of these parts.
pub(crate) struct Event(Value);

impl Event {
    pub(crate) fn parse(document: &[u8]) -> Self {
        Self(serde_json::from_slice(document).unwrap_or_default())
    }

    /// `BUCKET/KEY`, not escaped.
    pub(crate) fn key(&self) -> Option<&str> {
        self.0["Key"].as_str()
    }

    pub(crate) fn name(&self) -> &str {
        self.0["EventName"].as_str().unwrap_or_default()
    }

    pub(crate) fn bucket(&self) -> &str {
        self.0["Records"][0]["s3"]["bucket"]["name"].as_str().unwrap_or_default()
    }

    pub(crate) fn time(&self) -> Option<&str> {
        self.0["Records"][0]["eventTime"].as_str()
    }

    /// The value of a row.
    pub(crate) fn records(&self) -> Value {
        json!({ "Records": self.0["Records"] })
    }

    /// An entry of Redis's `access` format.
    pub(crate) fn access_entry(&self) -> Value {
        json!([{ "Event": self.0["Records"], "EventTime": self.time() }])
    }
}
