//! Writes `xl.meta` in container version 1.3, and the shards of a part.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use rmpv::Value;
use xxhash_rust::xxh64::xxh64;

use crate::erasure;
use crate::metadata::container::{Parser, find_inline};
use crate::metadata::{Coding, INTERNAL, PartRecord, Record};

/// A version with its inline shard.
pub(super) type Stored = (Record, Option<Bytes>);

pub(super) fn pack(value: impl Into<Value>) -> Vec<u8> {
    let mut out = Vec::new();
    rmpv::encode::write_value(&mut out, &value.into()).expect("a vector grows");
    out
}

pub(super) fn map<K: Into<Value>>(members: impl IntoIterator<Item = (K, Value)>) -> Value {
    Value::Map(members.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

pub(super) fn time(ns: u64) -> Value {
    let (seconds, ns) = (ns / 1_000_000_000, (ns % 1_000_000_000) as u32);
    Value::Ext(5, [&seconds.to_be_bytes()[..], &ns.to_be_bytes()].concat())
}

pub(super) fn read(file: &Bytes) -> Vec<Stored> {
    let records = Parser::default().parse(file).expect("the xl.meta is intact");
    let stored = |record: Arc<Record>| {
        let rest = |at| Some(file.slice(at as usize..));
        let inline = find_inline(&record.name(), file.len() as u64, rest);
        let inline = inline.map(|range| file.slice(range.start as usize..range.end as usize));
        (Arc::unwrap_or_clone(record), inline)
    };
    records.into_iter().map(stored).collect()
}

pub(super) fn write(mut versions: Vec<Stored>, position: usize) -> Vec<u8> {
    versions.sort_by_key(|(record, _)| Reverse(record.time_ns));
    let mut index = [pack(3), pack(3), pack(versions.len())].concat();
    let mut inline = Vec::new();
    for (record, shard) in &versions {
        let flags = u8::from(record.is_free_version())
            | u8::from(record.has_local_data()) << 1
            | u8::from(record.is_inline()) << 2;
        let header = Value::Array(vec![
            record.id.unwrap_or_default()[..].into(),
            record.time_ns.into(),
            xxh64(&body(record, 0), 0).to_le_bytes()[..4].into(),
            (1 + u8::from(record.is_marker)).into(),
            flags.into(),
            record.coding.parity.into(),
            record.coding.data.into(),
        ]);
        index.extend(pack(pack(header)));
        index.extend(pack(body(record, position)));
        inline.extend(shard.as_deref().map(|shard| (record.name(), shard.into())));
    }
    let length = (index.len() as u32).to_be_bytes();
    let checksum = (xxh64(&index, 0) as u32).to_be_bytes();
    let mut file = [&b"XL2 \x01\0\x03\0\xc6"[..], &length, &index, &[0xce], &checksum].concat();
    if !inline.is_empty() {
        file.push(1);
        file.extend(pack(map(inline)));
    }
    file
}

fn body(record: &Record, position: usize) -> Vec<u8> {
    let id = ("ID", record.id.unwrap_or_default()[..].into());
    let time = ("MTime", record.time_ns.into());
    let internal = record.attributes.internal.iter();
    let system =
        ("MetaSys", map(internal.map(|(name, it)| (format!("{INTERNAL}{name}"), it[..].into()))));
    if record.is_marker {
        return pack(map([("Type", 2.into()), ("DelObj", map([id, time, system]))]));
    }
    let public = record.attributes.public.iter();
    let parts = |field: fn(&PartRecord) -> Value| record.parts.iter().map(field).collect();
    let object = map([
        id,
        ("DDir", record.data_directory.unwrap_or_default()[..].into()),
        ("EcAlgo", 1.into()),
        ("EcM", record.coding.data.into()),
        ("EcN", record.coding.parity.into()),
        ("EcBSize", record.coding.block_size.into()),
        ("EcIndex", record.distribution[position].into()),
        ("EcDist", record.distribution.iter().copied().collect()),
        ("CSumAlgo", 1.into()),
        ("PartNums", parts(|part| part.number.into())),
        ("PartETags", Value::Nil),
        ("PartSizes", parts(|part| part.stored_size.into())),
        ("PartASizes", parts(|part| part.size.unwrap_or(0).into())),
        ("Size", record.stored_size.into()),
        time,
        system,
        ("MetaUsr", map(public.map(|(name, it)| (&name[..], String::from_utf8_lossy(it).into())))),
    ]);
    pack(map([("Type", 1.into()), ("V2Obj", object)]))
}

/// The content of the part file for each shard.
pub(super) fn shards(stored: &[u8], coding: Coding) -> Vec<Bytes> {
    let mut files = vec![Vec::new(); coding.data + coding.parity];
    for block in stored.chunks(coding.block_size as usize) {
        let width = block.len().div_ceil(coding.data);
        let mut padded = block.to_vec();
        padded.resize(width * coding.data, 0);
        let data: Vec<_> = padded.chunks(width).enumerate().collect();
        for (index, file) in files.iter_mut().enumerate() {
            let shard = match data.get(index) {
                Some((_, shard)) => *shard,
                None => &erasure::interpolate(&data, index),
            };
            file.extend(erasure::hash(shard));
            file.extend_from_slice(shard);
        }
    }
    files.into_iter().map(Bytes::from).collect()
}
