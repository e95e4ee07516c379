//! Formats a trace for `mc admin trace`.

use std::collections::BTreeMap;

use basalt_encoding::date::precise;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::{Headers, Trace};

/// Kinds of events, each a bit.
const OF_S3: u32 = 4;
const INTERNAL: u32 = 8;

impl Trace {
    /// The trace event as one line of JSON.
    pub(super) fn event(&self, node: &str) -> String {
        let nanos = |duration: std::time::Duration| {
            u64::try_from(duration.as_nanos()).expect("no request takes for centuries")
        };
        let (began, path) = (precise(self.began_ms), self.plain_path());
        let lasted = nanos(self.lasted);
        let answered = self.answered.as_ref();
        let received_bytes = self.head_bytes + self.received_bytes;
        let ended_ms = self.began_ms + self.lasted.as_millis() as u64;
        let mut event = json!({
            "type": if self.asked.of.is_client_api() { OF_S3 } else { INTERNAL },
            "nodename": node,
            "funcname": format!("{}.{}", self.asked.of.name(), self.asked.api),
            "time": began,
            "path": path,
            "dur": lasted,
            "bytes": received_bytes + self.sent_bytes,
            "http": {
                "request": {
                    "time": began,
                    "proto": format!("{:?}", self.version),
                    "method": self.method.as_str(),
                    "path": path,
                    "rawquery": self.query,
                    "headers": by_name(&self.headers),
                    "client": self.client.to_canonical().to_string(),
                },
                "response": {
                    "time": precise(ended_ms),
                    "headers": answered.map(|answered| by_name(&answered.headers)),
                    "statuscode": self.status(),
                },
                "stats": {
                    "inputbytes": received_bytes,
                    "outputbytes": self.sent_bytes,
                    "latency": lasted,
                    "timetofirstbyte": answered.map_or(0, |answered| nanos(answered.after)),
                },
            },
        });
        if let Some(error) = &self.error {
            event["error"] = error.as_str().into();
            // What is shown by --verbose.
            event["http"]["response"]["body"] = BASE64.encode(error).into();
        }
        if let Some(signer) = &self.signer {
            event["custom"] = json!({ "accessKey": signer.access_key });
        }
        format!("{event}\n")
    }
}

fn by_name(headers: &Headers) -> Value {
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, value) in headers {
        values.entry(name).or_default().push(value);
    }
    json!(values)
}
