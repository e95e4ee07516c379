//! Decodes the server settings, the tiers and the state of site replication.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{malformed, versioned_map};
use crate::msgpack::{self, Access};
use crate::{Error, Result};

pub const SETTINGS: &str = "config/config.json";
pub const TIERS: &str = "config/tier-config.bin";
pub const SITE_REPLICATION: &str = "config/site-replication/state.json";

/// A subsystem, or one of its targets.
pub struct Section {
    /// `subsystem` or `subsystem:target`.
    pub name: String,
    /// Those that are not empty, MinIO's defaults included.
    pub values: BTreeMap<String, String>,
}

impl Section {
    /// For optional features. Some have no `enable`, and are on if they have an address.
    pub fn is_enabled(&self) -> bool {
        let addresses = ["url", "endpoint", "endpoints", "drives"];
        match self.values.get("enable") {
            Some(enable) => enable != "off",
            None => {
                self.name.contains(':')
                    || addresses.iter().any(|key| self.values.contains_key(*key))
            }
        }
    }
}

pub fn sections(bytes: &[u8]) -> Result<Vec<Section>> {
    #[derive(Deserialize)]
    struct Pair {
        key: String,
        value: String,
    }
    type Targets = BTreeMap<String, Option<Vec<Pair>>>;

    if super::json::<Value>(bytes)?["version"].is_string() {
        let reason = "the settings have the format from before 2020, which a later MinIO converts";
        return Err(Error::Unsupported(reason.to_owned()));
    }
    let mut sections = Vec::new();
    for (subsystem, targets) in super::json::<BTreeMap<String, Option<Targets>>>(bytes)? {
        for (target, pairs) in targets.unwrap_or_default() {
            let name =
                if target == "_" { subsystem.clone() } else { format!("{subsystem}:{target}") };
            // Elsewhere an empty value is the default.
            let is_set = |pair: &Pair| {
                !pair.value.is_empty() || ["extensions", "mime_types"].contains(&&*pair.key)
            };
            let pairs = pairs.into_iter().flatten().filter(is_set);
            sections
                .push(Section { name, values: pairs.map(|pair| (pair.key, pair.value)).collect() });
        }
    }
    Ok(sections)
}

/// Each tier by name, as the JSON document that would add it through the admin API.
pub fn tiers(bytes: &[u8]) -> Result<BTreeMap<String, String>> {
    let tier = |(name, tier): &(msgpack::Value<'_>, msgpack::Value<'_>)| {
        let mut document = json!({ "Name": name.text()? });
        for kind in ["S3", "MinIO", "Azure", "GCS"] {
            for (member, value) in tier.member(kind).members()? {
                document["Type"] = kind.to_lowercase().into();
                document[kind][member.text()?] = value.text().into();
            }
        }
        Some((name.text()?.to_owned(), document.to_string()))
    };
    let root = versioned_map(bytes, 2)?;
    root.member("Tiers")
        .members()
        .and_then(|tiers| tiers.iter().map(tier).collect())
        .ok_or_else(malformed)
}

/// The names of the sites that replicate with each other. Empty after this site has been removed.
pub fn sites(bytes: &[u8]) -> Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Document {
        #[serde(rename = "srState")]
        state: State,
    }
    #[derive(Deserialize)]
    struct State {
        peers: Option<BTreeMap<String, Value>>,
    }

    let peers = super::json::<Document>(bytes)?.state.peers.unwrap_or_default();
    Ok(peers.iter().map(|(id, peer)| peer["name"].as_str().unwrap_or(id).to_owned()).collect())
}
