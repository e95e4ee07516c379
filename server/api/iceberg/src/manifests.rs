//! Reads the paths in manifest lists and manifests, which are Avro files. This code does no I/O.
//!
//! A file is read completely or refused: a path that was missed could be deleted as an orphan. The
//! exception is [`read_additions`], which decides no deletion.

use std::ops::ControlFlow::{Break, Continue};

use apache_avro::types::Value;

use crate::avro::{self, Damage, Extent};

/// An entry of a manifest list.
pub(crate) struct Manifest {
    pub(crate) path: String,
    pub(crate) bytes: u64,
    pub(crate) added_by: Option<i64>,
}

/// What a manifest says about a data or delete file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Existing,
    Added,
    /// The snapshot no longer has the file.
    Deleted,
}

pub(crate) fn read_list(
    file: &[u8],
    mut visit: impl FnMut(Manifest) -> Result<(), Damage>,
) -> Result<(), Damage> {
    avro::read(file, Extent::Whole, |record| visit(manifest(record)?).map(Continue))
}

/// The manifests in which a snapshot has added its `files`, if the `start` of its list has them all.
/// Most writers put them first.
pub(crate) fn read_additions(start: &[u8], snapshot: i64, files: u64) -> Option<Vec<Manifest>> {
    let (mut manifests, mut left) = (Vec::new(), files);
    let read = avro::read(start, Extent::Start, |record| {
        let manifest = manifest(record)?;
        if manifest.added_by == Some(snapshot) {
            let added = number(record, "added_files_count");
            let added = added.or_else(|_| number(record, "added_data_files_count"))?;
            left = left.saturating_sub(added.max(0).cast_unsigned());
            manifests.push(manifest);
        }
        Ok(if left == 0 { Break(()) } else { Continue(()) })
    });
    (read.is_ok() && left == 0).then_some(manifests)
}

fn manifest(record: &Value) -> Result<Manifest, Damage> {
    Ok(Manifest {
        path: text(record, "manifest_path")?.to_owned(),
        bytes: number(record, "manifest_length")?.max(0).cast_unsigned(),
        added_by: number(record, "added_snapshot_id").ok(),
    })
}

/// Calls `visit` with the path of each data or delete file.
pub(crate) fn read_manifest(
    file: &[u8],
    mut visit: impl FnMut(&str, Status),
) -> Result<(), Damage> {
    avro::read(file, Extent::Whole, |record| {
        let status = match number(record, "status")? {
            0 => Status::Existing,
            2 => Status::Deleted,
            _ => Status::Added,
        };
        visit(text(field(record, "data_file")?, "file_path")?, status);
        Ok(Continue(()))
    })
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
