//! A drive's `format.json`, as MinIO writes it and in its fenced form, which MinIO refuses.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::damaged;
use crate::layout::DRIVES_PER_SET_MAX;
use crate::{Distribution, Error, Kind, Pool, Result, parse_uuid};

/// Relative to the drive's directory.
pub const PATH: &str = ".minio.sys/format.json";
/// Exists while MinIO heals the drive.
pub const HEALING_PATH: &str = ".minio.sys/buckets/.healing.bin";

const FENCE: &str = "basalt-";
/// The values of `format`, and the names of the members that hold the details.
const WORDS: [&str; 3] = ["xl", "xl-single", "fs"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Format {
    /// Zero if the file is too old to have one.
    pub deployment: [u8; 16],
    pub kind: Kind,
    pub is_fenced: bool,
    pub pool: Pool,
    /// The drive ids of this pool, by erasure set. A plain-file drive has the deployment's id.
    pub sets: Vec<Vec<[u8; 16]>>,
    pub this: [u8; 16],
    /// This drive's erasure set, counted within its pool.
    pub set: u16,
    pub position: u8,
}

impl Format {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let invalid = |member: &str| damaged(format!("format.json has no valid `{member}`"));
        let unknown = |member: &str, value: &Value| {
            Error::Unsupported(format!("format.json has the {member} {value}"))
        };
        let uuid = |value: &Value| parse_uuid(value.as_str()?);
        let json: Value = serde_json::from_slice(bytes)
            .map_err(|error| damaged(format!("format.json is not JSON: {error}")))?;
        let word = json["format"].as_str().ok_or_else(|| invalid("format"))?;
        let fence = if word.starts_with(FENCE) { FENCE } else { "" };
        let (kind, member, version) = match &word[fence.len()..] {
            "xl" | "xl-single" => (Kind::Erasure, "xl", "3"),
            "fs" => (Kind::Plain, "fs", "2"),
            _ => return Err(unknown("format", &json["format"])),
        };
        let details = &json[format!("{fence}{member}")];
        if json["version"] != "1" {
            return Err(unknown("version", &json["version"]));
        }
        if details["version"] != version {
            return Err(unknown(&format!("{member} version"), &details["version"]));
        }
        let distribution = match (kind, details["distributionAlgo"].as_str()) {
            (Kind::Plain, _) | (_, Some("CRCMOD")) => Distribution::CrcMod,
            (_, Some("SIPMOD" | "SIPMOD+PARITY")) => Distribution::SipMod,
            _ => return Err(unknown("distribution", &details["distributionAlgo"])),
        };
        let deployment = match &json["id"] {
            Value::Null if distribution == Distribution::CrcMod => [0; 16],
            id => uuid(id).ok_or_else(|| invalid("id"))?,
        };
        let (this, sets) = match kind {
            Kind::Plain => (deployment, vec![vec![deployment]]),
            Kind::Erasure => {
                let row = |row: &Value| row.as_array()?.iter().map(uuid).collect::<Option<_>>();
                let sets = details["sets"].as_array().and_then(|all| all.iter().map(row).collect());
                let this = uuid(&details["this"]).ok_or_else(|| invalid("this"))?;
                (this, sets.ok_or_else(|| invalid("sets"))?)
            }
        };
        let index = sets.iter().flatten().position(|id| *id == this);
        let index = index.ok_or_else(|| invalid("this"))?;
        let width = sets[0].len();
        if width > DRIVES_PER_SET_MAX || sets.iter().any(|set| set.len() != width) {
            return Err(invalid("sets"));
        }
        let count = sets.len().try_into().map_err(|_| invalid("sets"))?;
        Ok(Self {
            deployment,
            kind,
            is_fenced: !fence.is_empty(),
            pool: Pool { sets: count, drives_per_set: width as u8, distribution },
            sets,
            this,
            set: (index / width) as u16,
            position: (index % width) as u8,
        })
    }
}

/// Changes the format's name and renames the member with its details. A running MinIO stops only
/// if both change. A fenced file is returned as it is.
pub fn fence(bytes: &[u8]) -> Result<Vec<u8>> {
    rename(bytes, "", FENCE)
}

/// Restores the exact bytes that [`fence`] was given. An unfenced file is returned as it is.
pub fn unfence(bytes: &[u8]) -> Result<Vec<u8>> {
    rename(bytes, FENCE, "")
}

fn rename(bytes: &[u8], from: &str, to: &str) -> Result<Vec<u8>> {
    let expected = Format { is_fenced: to == FENCE, ..Format::parse(bytes)? };
    let mut text = String::from_utf8_lossy(bytes).into_owned();
    for word in WORDS {
        text = text.replace(&format!("\"{from}{word}\""), &format!("\"{to}{word}\""));
    }
    if Format::parse(text.as_bytes()) != Ok(expected) {
        return Err(Error::Unsupported("format.json spells its format in an unusual way".into()));
    }
    Ok(text.into_bytes())
}
