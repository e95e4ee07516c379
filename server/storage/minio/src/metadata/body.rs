//! Decodes the MessagePack body of one version in `xl.meta`.

use bytes::Bytes;

use super::{Attributes, Coding, PartRecord, Record, whole_file_hashes};
use crate::error::damaged;
use crate::msgpack::{Access, Value};
use crate::{Error, Result};

/// HighwayHash for each block, as a converted `xl.json` numbers it.
const STREAMING_HASH: u64 = 3;

pub(crate) fn parse(body: &Value) -> Result<Record> {
    let record = match body.member("Type").as_u64() {
        Some(1) => {
            let value = body.member("V2Obj");
            for name in ["EcAlgo", "CSumAlgo"] {
                if let Some(other) = value.member(name).as_u64().filter(|it| *it != 1) {
                    return Err(Error::Unsupported(format!("a version has {name} {other}")));
                }
            }
            object(value)
        }
        Some(2) => common(body.member("DelObj")).map(|it| Record { is_marker: true, ..it }),
        Some(3) => {
            let value = body.member("V1Obj");
            let hashes = value.member("Erasure").member("Checksums").items().unwrap_or_default();
            if hashes.iter().any(|hash| hash.member("Algorithm").as_u64() != Some(STREAMING_HASH)) {
                return Err(whole_file_hashes());
            }
            legacy_object(value)
        }
        Some(other) => return Err(Error::Unsupported(format!("a version has type {other}"))),
        None => None,
    };
    record.ok_or_else(|| damaged("a version in xl.meta is malformed"))?.validated()
}

fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}

fn attributes(maps: &[&Value]) -> Option<Attributes> {
    let mut attributes = Attributes::default();
    for map in maps {
        for (name, value) in map.members()? {
            attributes.insert(&String::from_utf8_lossy(name.bytes()?), value.bytes()?);
        }
    }
    Some(attributes)
}

fn common(value: &Value) -> Option<Record> {
    let id: [u8; 16] = value.member("ID").bytes()?.try_into().ok()?;
    Some(Record {
        id: (id != [0; 16]).then_some(id),
        time_ns: value.member("MTime").time_ns()?,
        attributes: attributes(&[value.member("MetaUsr"), value.member("MetaSys")])?,
        ..Record::default()
    })
}

fn object(value: &Value) -> Option<Record> {
    let [numbers, stored_sizes, sizes, etags, indexes] =
        ["PartNums", "PartSizes", "PartASizes", "PartETags", "PartIdx"]
            .map(|name| value.member(name).items());
    let part = |(at, part_number)| {
        Some(PartRecord {
            number: number(part_number)?,
            stored_size: number(stored_sizes?.get::<usize>(at)?)?,
            size: sizes?.get(at).and_then(number),
            etag: etags?.get(at).and_then(Access::text).unwrap_or_default().to_owned(),
            index: indexes?.get(at).and_then(Access::bytes).unwrap_or_default().to_vec().into(),
        })
    };
    Some(Record {
        stored_size: number(value.member("Size"))?,
        coding: Coding {
            data: number(value.member("EcM"))?,
            parity: number(value.member("EcN"))?,
            block_size: number(value.member("EcBSize"))?,
        },
        // `EcIndex` is ignored, because some releases wrote a wrong one.
        distribution: value.member("EcDist").items()?.iter().map(number).collect::<Option<_>>()?,
        data_directory: Some(value.member("DDir").bytes()?.try_into().ok()?),
        parts: numbers?.iter().enumerate().map(part).collect::<Option<_>>()?,
        ..common(value)?
    })
}

fn legacy_object(value: &Value) -> Option<Record> {
    let (stat, erasure) = (value.member("Stat"), value.member("Erasure"));
    let distribution = erasure.member("Distribution").items()?;
    Some(Record {
        time_ns: stat.member("ModTime").time_ns()?,
        stored_size: number(stat.member("Size"))?,
        coding: Coding {
            data: number(erasure.member("DataBlocks"))?,
            parity: number(erasure.member("ParityBlocks"))?,
            block_size: number(erasure.member("BlockSize"))?,
        },
        distribution: distribution.iter().map(number).collect::<Option<_>>()?,
        parts: value.member("Parts").items()?.iter().map(part).collect::<Option<_>>()?,
        attributes: attributes(&[value.member("Meta")])?,
        ..Record::default()
    })
}

/// A part as a map, with the long names of older releases or the short names of newer ones.
pub(crate) fn part(value: &Value) -> Option<PartRecord> {
    let either = |short, long| match value.member(short) {
        Value::Nil => value.member(long),
        found => found,
    };
    Some(PartRecord {
        number: number(either("n", "Number"))?,
        stored_size: number(either("s", "Size"))?,
        size: number(either("as", "ActualSize")),
        etag: either("e", "ETag").text()?.to_owned(),
        index: Bytes::copy_from_slice(value.member("i").bytes()?),
    })
}
