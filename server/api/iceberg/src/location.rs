//! Checks the locations of tables and files, and chooses those of new tables.
//!
//! A folder is a key prefix that ends in a slash. Paths that clients would normalise or cut short
//! are refused, so the server and every client agree on which objects a location means.

use basalt_encoding::hex::hex_into;
use basalt_engine::units::OBJECT_KEY_BYTES_MAX;
use basalt_store::catalog::{EXPORT_FOLDER, LOCATION_BYTES_MAX, LOCATION_DEPTH_MAX};
use sha2::{Digest, Sha256};

use crate::error::{Result, invalid};
use crate::names::{Namespace, TableName};

const SCHEMES: [&str; 3] = ["s3://", "s3a://", "s3n://"];
/// The most bytes that a default location takes from a namespace's levels, and from a table's name.
const READABLE_BYTES: (usize, usize) = (28, 64);
const SUFFIX_BYTES: usize = 10;

/// `BUCKET/KEY`; `None` if `uri` is not in an object store.
pub(crate) fn bucket_and_key(uri: &str) -> Option<&str> {
    SCHEMES.iter().find_map(|scheme| uri.strip_prefix(scheme))
}

/// The key of a file that an engine has named, which may contain any character.
pub(crate) fn literal_key<'a>(bucket: &str, uri: &'a str) -> Option<&'a str> {
    bucket_and_key(uri)?.strip_prefix(bucket)?.strip_prefix('/')
}

/// The object key that `uri` names in the warehouse.
pub(crate) fn key_of<'a>(bucket: &str, uri: &'a str) -> Result<&'a str> {
    let shown = &uri[..uri.floor_char_boundary(OBJECT_KEY_BYTES_MAX)];
    let refuse = |why: &str| invalid(format!("The location {shown:?} is not valid: {why}."));
    let key = literal_key(bucket, uri);
    let key = key.ok_or_else(|| refuse(&format!("it must be below s3://{bucket}/")))?;
    if key.len() > OBJECT_KEY_BYTES_MAX {
        return Err(refuse(&format!("its key may have {OBJECT_KEY_BYTES_MAX} bytes")));
    }
    let key = key.trim_end_matches('/');
    if key.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        return Err(refuse("its path must not be empty, or have an empty segment, `.` or `..`"));
    }
    if key.contains(|one: char| one.is_control() || "?#%\\\"".contains(one)) {
        return Err(refuse("it must not contain control characters or any of ? # % \\ \""));
    }
    Ok(key)
}

/// The folder that a table's location names.
pub(crate) fn folder_of(bucket: &str, uri: &str) -> Result<String> {
    let folder = format!("{}/", key_of(bucket, uri)?);
    if folder.len() > LOCATION_BYTES_MAX || folder.matches('/').count() > LOCATION_DEPTH_MAX {
        return Err(invalid(format!(
            "The location {uri} is too long: its path may have {LOCATION_DEPTH_MAX} segments and {LOCATION_BYTES_MAX} bytes."
        )));
    }
    if folder.starts_with(EXPORT_FOLDER) {
        return Err(invalid(format!(
            "The location {uri} is in {EXPORT_FOLDER}, which the catalog uses; choose another."
        )));
    }
    Ok(folder)
}

pub(crate) fn is_inside(folders: &[String], key: &str) -> bool {
    folders.iter().any(|folder| key.starts_with(folder))
}

/// The location of a table that names none. It ends in a hash of the name and the UUID, so a client
/// that chooses a UUID cannot make it equal to any folder but that of a former table with this name.
pub(crate) fn default_location(bucket: &str, table: &TableName, uuid: &str) -> String {
    let name = readable(table.name.as_str(), READABLE_BYTES.1);
    let mut location = format!("s3://{bucket}/{}{name}-", namespace_folder(&table.namespace));
    hex_into(&Sha256::digest(format!("{}\0{uuid}", table.key()))[..SUFFIX_BYTES], &mut location);
    location
}

/// Whether Iceberg's `remove_orphan_files` skips this path below a table's location: a segment begins
/// with `_` or `.`, and is no partition.
pub(crate) fn is_hidden(path: &str, partition_fields: &[String]) -> bool {
    let is_partition = |segment: &str| {
        segment
            .split_once('=')
            .is_some_and(|(name, _)| partition_fields.iter().any(|it| it == name))
    };
    path.split('/').any(|segment| segment.starts_with(['_', '.']) && !is_partition(segment))
}

/// The folder that holds the default locations of a namespace's tables.
pub(crate) fn namespace_folder(namespace: &Namespace) -> String {
    namespace.levels().iter().map(|level| readable(level, READABLE_BYTES.0) + "/").collect()
}

/// Whether `folder` is `NAMESPACE/TABLE/`, perhaps with a hexadecimal suffix as Trino adds it.
pub(crate) fn is_named_after(table: &TableName, folder: &str) -> bool {
    let name = table.name.as_str();
    let rest = folder.strip_prefix(&(namespace_folder(&table.namespace) + name));
    let is_suffix =
        |it: &str| it.starts_with('-') && it[1..].bytes().all(|it| it.is_ascii_hexdigit());
    let suffix = rest.and_then(|rest| rest.strip_suffix('/'));
    !name.contains('/') && suffix.is_some_and(|suffix| suffix.is_empty() || is_suffix(suffix))
}

fn readable(name: &str, bytes: usize) -> String {
    let plain = |one: char| if one.is_ascii_alphanumeric() || one == '-' { one } else { '_' };
    name.chars().map(plain).take(bytes).collect()
}

/// The number that begins the name of a metadata file.
pub(crate) fn file_number(file: &str) -> Option<u64> {
    let (number, _) = file.rsplit('/').next()?.split_once('-')?;
    number.parse::<u32>().ok().map(u64::from)
}

pub(crate) fn is_metadata_file(key: &[u8]) -> bool {
    key.ends_with(b".metadata.json") || key.ends_with(b".metadata.json.gz")
}

/// Whether a key ends as the name of a data file, delete file, manifest or statistics file does.
pub(crate) fn has_table_extension(key: &[u8]) -> bool {
    [".parquet", ".orc", ".avro", ".puffin", ".stats"].iter().any(|it| key.ends_with(it.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Namespace;

    #[test]
    fn a_location_stays_in_its_bucket_and_means_one_folder() {
        assert_eq!(folder_of("lake", "s3a://lake/a b/*/").expect("valid"), "a b/*/");
        let deep = format!("s3://lake/{}", "a/".repeat(17));
        for wrong in [
            "s3://lake",
            "s3://lake/",
            "s3://lake2/t",
            "file:/tmp/t",
            "s3://lake/a/../b",
            "s3://lake//t",
            "s3://lake/t#x",
            "s3://lake/a/%2e%2e/b",
            "s3://lake/.iceberg",
            &deep,
            &format!("s3://lake/t{}", "/".repeat(2000)),
        ] {
            assert!(folder_of("lake", wrong).is_err(), "{wrong}");
        }
        let folders = ["a/t/".to_owned()];
        assert_eq!(
            ["a/t/", "a/t/x", "a/t2", "a/t"].map(|key| is_inside(&folders, key)),
            [true, true, false, false]
        );
    }

    #[test]
    fn every_name_has_a_valid_default_location() {
        let long = "é".repeat(35);
        for levels in ["../".to_owned(), ".iceberg".to_owned(), [&long[..]; 10].join("\x1f")] {
            let namespace = Namespace::parse(&levels).expect("valid");
            let table = TableName { namespace, name: "#".repeat(255).try_into().expect("valid") };
            folder_of("lake", &default_location("lake", &table, "uuid")).expect("valid");
        }
    }
}
