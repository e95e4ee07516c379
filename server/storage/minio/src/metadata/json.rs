//! Decodes `xl.json` of releases before 2020-07, and `fs.json` of plain-file drives.

use serde_json::Value;

use super::{Attributes, Coding, PartRecord, Record, whole_file_hashes};
use crate::error::damaged;
use crate::text::parse_time_ns;
use crate::{Error, Result};

pub(crate) fn xl_json(bytes: &[u8]) -> Result<Record> {
    let malformed = || damaged("xl.json is malformed");
    let json: Value = serde_json::from_slice(bytes).map_err(|_| malformed())?;
    let version = json["version"].as_str().ok_or_else(malformed)?;
    if !matches!(version, "1.0.0" | "1.0.1") {
        return Err(Error::Unsupported(format!("xl.json has version {version}")));
    }
    let erasure = &json["erasure"];
    if items(&erasure["checksum"]).any(|hash| hash["algorithm"] != "highwayhash256S") {
        return Err(whole_file_hashes());
    }
    let record = || {
        Some(Record {
            time_ns: parse_time_ns(json["stat"]["modTime"].as_str()?)?,
            stored_size: number(&json["stat"]["size"])?,
            coding: Coding {
                data: number(&erasure["data"])?,
                parity: number(&erasure["parity"])?,
                block_size: number(&erasure["blockSize"])?,
            },
            distribution: items(&erasure["distribution"]).map(number).collect::<Option<_>>()?,
            ..common(&json)?
        })
    };
    record().ok_or_else(malformed)?.validated()
}

/// The attributes and parts. Size and time are those of the object's file.
pub(crate) fn fs_json(bytes: &[u8]) -> Option<Record> {
    common(&serde_json::from_slice(bytes).ok().filter(Value::is_object)?)
}

fn common(json: &Value) -> Option<Record> {
    let mut attributes = Attributes::default();
    for (name, value) in json["meta"].as_object().into_iter().flatten() {
        attributes.insert(name, value.as_str()?.as_bytes());
    }
    let part = |part: &Value| {
        Some(PartRecord {
            number: number(&part["number"])?,
            stored_size: number(&part["size"])?,
            size: number(&part["actualSize"]),
            etag: part["etag"].as_str().unwrap_or_default().to_owned(),
            ..PartRecord::default()
        })
    };
    let parts = items(&json["parts"]).map(part).collect::<Option<_>>()?;
    Some(Record { attributes, parts, ..Record::default() })
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}
