//! Reads the paths in manifest lists and manifests, which are Avro files. This code does no I/O.
//!
//! A file is read completely or refused: a path that was missed could be deleted as an orphan.

use std::sync::Once;

use apache_avro::types::Value;
use apache_avro::validator::{RecordFieldNameValidator, set_record_field_name_validator};
use apache_avro::{AvroResult, Reader, util};

/// The limit of a decompressed block.
const BLOCK_BYTES_MAX: usize = 64 << 20;
const DEPTH_MAX: usize = 32;
/// Bounds the time for a small file that expands.
const RECORDS_MAX: u32 = 5_000_000;
const STATUS_DELETED: i64 = 2;

/// Why a file cannot be read.
pub(crate) type Damage = String;

/// An entry of a manifest list.
pub(crate) struct Manifest {
    pub(crate) path: String,
    pub(crate) bytes: u64,
    pub(crate) added_by: Option<i64>,
}

/// Iceberg keeps the letters of any alphabet in the names of partition fields.
struct AnyFieldName;

impl RecordFieldNameValidator for AnyFieldName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

pub(crate) fn read_list(
    file: &[u8],
    mut visit: impl FnMut(Manifest) -> Result<(), Damage>,
) -> Result<(), Damage> {
    for_each_record(file, |record| {
        visit(Manifest {
            path: text(record, "manifest_path")?.to_owned(),
            bytes: number(record, "manifest_length")?.max(0).cast_unsigned(),
            added_by: number(record, "added_snapshot_id").ok(),
        })
    })
}

/// Calls `visit` with the path of each data or delete file, and whether the snapshot still has it.
pub(crate) fn read_manifest(file: &[u8], mut visit: impl FnMut(&str, bool)) -> Result<(), Damage> {
    for_each_record(file, |record| {
        let path = text(field(record, "data_file")?, "file_path")?;
        visit(path, number(record, "status")? != STATUS_DELETED);
        Ok(())
    })
}

fn for_each_record(
    mut file: &[u8],
    mut visit: impl FnMut(&Value) -> Result<(), Damage>,
) -> Result<(), Damage> {
    static CONFIGURED: Once = Once::new();
    CONFIGURED.call_once(|| {
        util::max_allocation_bytes(BLOCK_BYTES_MAX);
        util::max_decode_recursion_depth(DEPTH_MAX);
        // It fails only in a test that has used the library already.
        drop(set_record_field_name_validator(Box::new(AnyFieldName)));
    });
    let damage = |error: apache_avro::Error| format!("it is not valid Avro ({error})");
    for (number, record) in (1..).zip(Reader::new(&mut file).map_err(damage)?) {
        if number > RECORDS_MAX {
            return Err(format!("it has more than {RECORDS_MAX} entries"));
        }
        visit(&record.map_err(damage)?)?;
    }
    // The library takes an empty block for the end.
    if file.is_empty() { Ok(()) } else { Err("it has bytes after an empty block".into()) }
}

fn field<'a>(record: &'a Value, name: &str) -> Result<&'a Value, Damage> {
    let Value::Record(fields) = record else { return Err("it does not hold records".into()) };
    match fields.iter().find(|(field, _)| field == name) {
        Some((_, Value::Union(_, value))) => Ok(value),
        Some((_, value)) => Ok(value),
        None => Err(format!("it lacks the field {name}")),
    }
}

fn text<'a>(record: &'a Value, name: &str) -> Result<&'a str, Damage> {
    match field(record, name)? {
        Value::String(text) => Ok(text),
        _ => Err(format!("its field {name} is not a string")),
    }
}

fn number(record: &Value, name: &str) -> Result<i64, Damage> {
    match field(record, name)? {
        Value::Int(number) => Ok((*number).into()),
        Value::Long(number) => Ok(*number),
        _ => Err(format!("its field {name} is not an integer")),
    }
}
