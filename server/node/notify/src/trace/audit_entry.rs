//! Formats a trace as an audit entry in MinIO's format, version 1.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_encoding::date::precise;
use basalt_encoding::percent::decode;
use basalt_engine::units::DeploymentId;
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};

use super::{Headers, Trace};

impl Trace {
    /// The audit entry as one line of JSON.
    pub fn entry(&self, deployment: DeploymentId) -> Bytes {
        let header = |name: &str| {
            let found = self.headers.iter().find(|(there, _)| there == name);
            found.map_or("", |(_, value)| value.as_str())
        };
        let status = self.status();
        let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        let mut api = json!({
            "name": self.asked.api,
            "status": reason.unwrap_or_default(),
            "statusCode": status,
            "rx": self.received_bytes,
            "tx": self.sent_bytes,
        });
        for (name, value) in [("bucket", &self.asked.bucket), ("object", &self.asked.key)] {
            if let Some(value) = value {
                api[name] = value.as_str().into();
            }
        }
        let object = |(key, version): &(String, Option<String>)| match version {
            None => json!({ "objectName": key }),
            Some(version) => json!({ "objectName": key, "versionId": version }),
        };
        if !self.asked.objects.is_empty() {
            api["objects"] = self.asked.objects.iter().map(object).collect();
        }
        time(&mut api, "timeToResponse", self.lasted);
        let mut entry = json!({
            "version": "1",
            "deploymentid": deployment.to_string(),
            "time": precise(self.began_ms),
            "event": "",
            "trigger": "incoming",
            "remotehost": self.client.to_canonical().to_string(),
            "requestID": self.request_id,
            "userAgent": header("User-Agent"),
            "requestPath": self.plain_path(),
            "requestHost": header("Host"),
            "requestQuery": parameters(&self.query),
            "requestHeader": joined(&self.headers),
            "tags": {},
        });
        if let Some(answered) = &self.answered {
            time(&mut api, "timeToFirstByte", answered.after);
            let mut headers = joined(&answered.headers);
            if let Some(etag) = headers.get_mut("Etag") {
                *etag = etag.trim_matches('"').to_owned();
            }
            entry["responseHeader"] = json!(headers);
        }
        if let Some(signer) = &self.signer {
            entry["accessKey"] = signer.access_key.as_str().into();
            if signer.user != signer.access_key {
                entry["parentUser"] = signer.user.as_str().into();
            }
        }
        if let Some(error) = &self.error {
            entry["error"] = error.as_str().into();
        }
        entry["api"] = api;
        entry.to_string().into()
    }
}

/// In both forms in which it is there.
fn time(api: &mut Value, name: &str, time: Duration) {
    let nanos = time.as_nanos().to_string();
    api[name] = format!("{nanos}ns").into();
    api[format!("{name}InNS")] = nanos.into();
}

fn joined(headers: &Headers) -> BTreeMap<&str, String> {
    join(headers.iter().map(|(name, value)| (name.as_str(), value.clone())))
}

fn parameters(query: &str) -> BTreeMap<String, String> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    join(pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let plain = |text: &str| decode(text, true).unwrap_or_else(|| text.to_owned());
        (plain(name), plain(value))
    }))
}

/// Values of one name, separated by commas.
fn join<N: Ord>(pairs: impl Iterator<Item = (N, String)>) -> BTreeMap<N, String> {
    let mut joined: BTreeMap<N, String> = BTreeMap::new();
    for (name, value) in pairs {
        joined.entry(name).and_modify(|all| *all = format!("{all},{value}")).or_insert(value);
    }
    joined
}
