//! Reads the records of an Avro container file, with any codec of Avro's specification. This code
//! does no I/O.
//!
//! The library's own file reader refuses schemas that engines write, and cannot read the start of a
//! file. So this file splits the container, and the library decompresses and decodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::ops::ControlFlow;
use std::sync::Once;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use apache_avro::{Codec, Schema, util};
use flate2::read::DeflateDecoder;
use serde_json::{Value as Json, json};

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_BYTES: usize = 16;
/// The limit of a decompressed block.
const BLOCK_BYTES_MAX: usize = 64 << 20;
/// How much of a block [`Extent::Start`] decompresses.
const START_BYTES_MAX: u64 = 32 << 10;
const DEPTH_MAX: usize = 32;
/// Bounds the time for a small file that expands.
const RECORDS_MAX: u32 = 5_000_000;

/// Why a file cannot be read.
pub(crate) type Damage = String;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// The bytes may end anywhere. Reading beyond the first records may fail.
    Start,
}

/// Calls `visit` with each record until it breaks.
pub(crate) fn read(
    file: &[u8],
    extent: Extent,
    mut visit: impl FnMut(&Value) -> Result<ControlFlow<()>, Damage>,
) -> Result<(), Damage> {
    static CONFIGURED: Once = Once::new();
    CONFIGURED.call_once(|| {
        util::max_allocation_bytes(BLOCK_BYTES_MAX);
        util::max_decode_recursion_depth(DEPTH_MAX);
    });
    let mut rest = file.strip_prefix(MAGIC).ok_or_else(|| damage("it has no header"))?;
    let (schema, codec) = read_header(&mut rest)?;
    let sync = rest.split_off(..SYNC_BYTES).ok_or_else(|| damage("its header is truncated"))?;
    let reader = GenericDatumReader::builder(&schema).build().map_err(damage)?;
    let mut numbers = 0..RECORDS_MAX;
    while !rest.is_empty() {
        let (count, bytes) = (read_length(&mut rest)?, read_length(&mut rest)?);
        let block = rest.split_off(..bytes.min(rest.len())).unwrap_or_default();
        if extent == Extent::Whole && rest.split_off(..SYNC_BYTES) != Some(sync) {
            return Err(damage("a block is truncated"));
        }
        let block = decompress(block, codec, extent)?;
        let mut records = &block[..];
        for _ in 0..count {
            numbers.next().ok_or_else(|| format!("it has more than {RECORDS_MAX} entries"))?;
            let record = reader.read_value(&mut records).map_err(damage)?;
            // The library takes the end of its input for a null, so the last record may be cut.
            if extent == Extent::Start && records.is_empty() {
                return Err(damage("its start has too few records"));
            }
            if visit(&record)?.is_break() {
                return Ok(());
            }
        }
        if !records.is_empty() || extent == Extent::Start {
            return Err(damage("a block has other records than it says"));
        }
    }
    Ok(())
}

fn damage(cause: impl std::fmt::Display) -> Damage {
    format!("it is not valid Avro ({cause})")
}

fn read_datum(schema: &Schema, rest: &mut &[u8]) -> Result<Value, Damage> {
    GenericDatumReader::builder(schema).build().and_then(|it| it.read_value(rest)).map_err(damage)
}

fn read_length(rest: &mut &[u8]) -> Result<usize, Damage> {
    match read_datum(&Schema::Long, rest)? {
        Value::Long(length @ 0..) => usize::try_from(length).map_err(damage),
        _ => Err(damage("a length is negative")),
    }
}

fn read_header(rest: &mut &[u8]) -> Result<(Schema, Codec), Damage> {
    let schema = Schema::parse(json!({"type": "map", "values": "bytes"})).map_err(damage)?;
    let Value::Map(header) = read_datum(&schema, rest)? else { return Err(damage("no header")) };
    let field = |name: &str| match header.get(name) {
        Some(Value::Bytes(bytes)) => Some(&bytes[..]),
        _ => None,
    };
    let codec = String::from_utf8_lossy(field("avro.codec").unwrap_or(b"null"));
    let unknown = |_| format!("its codec {codec:.20} is not in Avro's specification");
    let schema =
        serde_json::from_slice(field("avro.schema").unwrap_or_default()).map_err(damage)?;
    let schema = Schema::parse(Names::default().simplify(&schema)).map_err(damage)?;
    Ok((schema, codec.parse().map_err(unknown)?))
}

fn decompress(block: &[u8], codec: Codec, extent: Extent) -> Result<Vec<u8>, Damage> {
    let mut bytes = Vec::new();
    if let (Codec::Deflate(_), Extent::Start) = (codec, extent) {
        // The stream may be cut off, but what came before that is valid.
        drop(DeflateDecoder::new(block).take(START_BYTES_MAX).read_to_end(&mut bytes));
    } else {
        bytes.extend_from_slice(block);
        codec.decompress(&mut bytes).map_err(damage)?;
    }
    Ok(bytes)
}

/// The named types of a schema.
#[derive(Default)]
struct Names {
    count: usize,
    /// What replaces a reference, by the name without its namespace.
    types: BTreeMap<String, Json>,
}

impl Names {
    /// A schema with the same encoding, which has no logical types or defaults, and only unique and
    /// plain names. PyIceberg defines a type twice for two decimal columns, and Iceberg keeps any
    /// letters in the names of partition fields.
    fn simplify(&mut self, schema: &Json) -> Json {
        let kind = match schema {
            Json::String(name) => return self.types.get(short(name)).unwrap_or(schema).clone(),
            Json::Array(union) => return union.iter().map(|it| self.simplify(it)).collect(),
            Json::Object(_) => &schema["type"],
            _ => return Json::Null,
        };
        match kind.as_str() {
            Some("record") => {
                let (name, mut used) = (self.define(schema, None), BTreeSet::new());
                let fields = schema["fields"].as_array().into_iter().flatten().enumerate();
                let fields = fields.map(|(number, field)| {
                    let is_plain = |it: &&str| {
                        !it.is_empty() && it.bytes().all(|it| it == b'_' || it.is_ascii_lowercase())
                    };
                    let name =
                        field["name"].as_str().filter(is_plain).filter(|it| used.insert(*it));
                    let name = name.map_or_else(|| format!("f{number}"), str::to_owned);
                    json!({"name": name, "type": self.simplify(&field["type"])})
                });
                json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)})
            }
            Some("fixed") => {
                json!({"type": "fixed", "name": self.define(schema, None), "size": schema["size"]})
            }
            Some("enum") => self.define(schema, Some("int")),
            Some("array") => json!({"type": "array", "items": self.simplify(&schema["items"])}),
            Some("map") => json!({"type": "map", "values": self.simplify(&schema["values"])}),
            _ => self.simplify(kind),
        }
    }

    /// Returns the type's new name, or the `primitive` type that replaces it.
    fn define(&mut self, schema: &Json, primitive: Option<&str>) -> Json {
        self.count += 1;
        let new = Json::from(primitive.map_or_else(|| format!("t{}", self.count), str::to_owned));
        self.types.extend(schema["name"].as_str().map(|name| (short(name).into(), new.clone())));
        new
    }
}

fn short(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn long(number: usize) -> Vec<u8> {
        let (mut rest, mut encoded) = (number << 1, Vec::new());
        while rest >= 0x80 {
            encoded.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        [encoded, vec![rest as u8]].concat()
    }

    fn bytes(content: &[u8]) -> Vec<u8> {
        [&long(content.len())[..], content].concat()
    }

    /// One block of records, each of two decimals of the same type and a number.
    fn file(codec: &str, records: usize) -> Vec<u8> {
        let decimal = json!({"type": "fixed", "size": 4, "name": "decimal_9_2", "logicalType": "decimal", "precision": 9, "scale": 2});
        let fields = [("größe", decimal.clone()), ("b", decimal), ("number", json!("long"))];
        let fields = fields.map(|(name, kind)| json!({"name": name, "type": kind}));
        let schema = json!({"type": "record", "name": "r", "fields": fields}).to_string();
        let texts = ["avro.schema", &schema, "avro.codec", codec].map(|it| bytes(it.as_bytes()));
        let mut block =
            Vec::from_iter((0..records).flat_map(|it| [&[7; 8][..], &long(it)].concat()));
        codec.parse().unwrap_or(Codec::Null).compress(&mut block).expect("in memory");
        let sync = [9; SYNC_BYTES];
        [MAGIC, &long(2), &texts.concat(), &long(0), &sync, &long(records), &bytes(&block), &sync]
            .concat()
    }

    fn count(file: &[u8], extent: Extent, limit: i64) -> Result<i64, Damage> {
        let mut count = 0;
        let visit = |record: &Value| {
            assert!(
                matches!(record, Value::Record(it) if it[2] == ("number".into(), Value::Long(count)))
            );
            count += 1;
            Ok(if count == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        read(file, extent, visit).map(|()| count)
    }

    #[test]
    fn every_codec_of_the_specification_is_read() {
        for codec in ["null", "deflate", "snappy", "zstandard", "bzip2", "xz"] {
            assert_eq!(count(&file(codec, 300), Extent::Whole, 0), Ok(300), "{codec}");
        }
        assert!(count(&file("lz4", 1), Extent::Whole, 0).is_err_and(|it| it.contains("codec lz4")));
    }

    #[test]
    fn a_file_that_ends_within_its_block_is_refused_but_gives_its_first_records() {
        for codec in ["null", "deflate"] {
            let file = file(codec, 20_000);
            for end in [file.len() / 2, file.len() - 1] {
                assert!(count(&file[..end], Extent::Whole, 0).is_err());
                assert!(count(&file[..end], Extent::Start, 0).is_err());
                assert_eq!(count(&file[..end], Extent::Start, 3), Ok(3));
            }
        }
    }
}
