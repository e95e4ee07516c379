//! The records of a bucket's table catalog: small values with compare-and-swap, which the crate
//! `basalt-iceberg` interprets.
//!
//! They are unversioned keys among the bucket's objects, so they are placed, healed and moved like
//! objects. Their names begin with [`CATALOG_PREFIX`], so no S3 request can name them. Object
//! listings end before them, and they do not keep a bucket from being deleted.

use std::rc::Rc;

use basalt_engine::record::{Etag, Kind, Record};
use basalt_engine::units::{CATALOG_PREFIX, Incarnation, Key, Keyspace};
use basalt_sets::api::{Bucket, Condition, List, ListFrom, Listed};
use basalt_sets::error::{Error, Result};
use basalt_sets::format::metadata::{check_length, decode_metadata, encode_metadata};
use basalt_sets::register::write::Write;
use basalt_sets::sets::Feature;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, try_join_all};

use crate::list::Lister;
use crate::object::Objects;
use crate::object::routed::RoutedKey;
use crate::value::SystemValues;

/// The longest value that fits into a record.
pub const VALUE_BYTES_MAX: usize = 13_000;
/// The name of a record that reserves a folder for a table is this, the folder and a slash.
pub const LOCATIONS: &str = "location/";
/// Starts the keys of the objects that hold a copy of a catalog.
pub const EXPORT_FOLDER: &str = ".iceberg/";
/// A location has at most this many path segments.
pub const LOCATION_DEPTH_MAX: usize = 16;
/// A location, with its final slash, has at most this many bytes.
pub const LOCATION_BYTES_MAX: usize = 400;

/// The cluster records that list the buckets with a catalog.
const WAREHOUSES: &str = "warehouse/";
const VALUE_FIELD: &str = "catalog";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatalogRecord {
    pub value: String,
    /// It differs after each write.
    pub etag: Etag,
}

/// One page of records, by name.
#[derive(Default, Debug)]
pub struct CatalogPage {
    pub records: Vec<(String, CatalogRecord)>,
    pub has_more: bool,
}

/// Reads and writes catalog records. Every operation is linearizable.
pub struct CatalogRecords {
    pub(crate) objects: Objects,
    pub(crate) lister: Lister,
    pub(crate) values: SystemValues,
}

impl CatalogRecords {
    /// Reads a bucket from the erasure set of its record `name`.
    pub fn bucket_for<'a>(
        &'a self,
        bucket: &'a str,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<Rc<Bucket>>> {
        let key = [&[CATALOG_PREFIX], name.as_bytes()].concat();
        Box::pin(async move { self.objects.registers().bucket_for_key(bucket, &key).await })
    }

    pub fn read<'a>(
        &'a self,
        bucket: &'a Bucket,
        name: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<CatalogRecord>>> {
        Box::pin(async move {
            let key = key_of(bucket, name);
            let read = async |home: RoutedKey| {
                let (set, first) = (home.place.set, home.place.first_drive);
                let read = home.registers().read_head(set, &key, first, false).await?;
                match read.head() {
                    Some((_, record)) if record.kind() == Kind::Lost => {
                        Err(Error::Lost { set, version: record.version() })
                    }
                    _ => Ok(read.live().map(|record| decode(record.metadata(), record.etag()))),
                }
            };
            self.objects.read_routed(&bucket.name, key.name(), read).await
        })
    }

    /// Writes or deletes a record, and returns its new ETag. Fails with [`Error::Conflict`], and
    /// changes nothing, unless the record has the `expected` ETag or is expectedly absent.
    pub fn replace<'a>(
        &'a self,
        bucket: &'a Bucket,
        name: &'a str,
        expected: Option<Etag>,
        value: Option<String>,
    ) -> LocalBoxFuture<'a, Result<Option<Etag>>> {
        Box::pin(async move {
            assert!(expected.is_some() || value.is_some(), "an absent record cannot be deleted");
            let key = key_of(bucket, name);
            let metadata =
                value.map(|value| encode_metadata(&vec![(VALUE_FIELD.into(), value)], &Vec::new()));
            metadata.as_ref().map(check_length).transpose()?;
            let condition =
                expected.map_or(Condition::Absent, |etag| Condition::Matches(etag.to_string()));
            let write = async |home: RoutedKey| {
                home.sets().require(Feature::CATALOG).await?;
                let (registers, set) = (home.registers(), home.place.set);
                let before = registers.read_key_to_put(set, &key, home.place.first_drive).await?;
                registers.check_condition(set, &key, &before, &condition).await?;
                let record = metadata.clone().map(|metadata| registers.system_record(metadata));
                let (etag, condition) = (record.as_ref().map(Record::etag), condition.clone());
                let write = match record {
                    Some(record) => Write::staged(key.clone(), record, condition, &before, None),
                    None => {
                        Write::tombstone(key.clone(), registers.tombstone(), condition, &before)
                    }
                };
                registers.write_key(set, write).await.map(|()| etag)
            };
            match self.objects.run_when_open(&bucket.name, key.name(), write).await {
                Err(Error::PreconditionFailed | Error::NoSuchKey) => Err(Error::Conflict),
                written => written,
            }
        })
    }

    /// Lists the records with a prefix. A page shows every write that was acknowledged before the call.
    pub fn list<'a>(
        &'a self,
        bucket: &'a Bucket,
        (prefix, after): (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<CatalogPage>> {
        Box::pin(async move {
            let list = List {
                bucket: bucket.name.clone(),
                prefix: key_of(bucket, prefix).name_bytes(),
                delimiter: None,
                after: after.map(|name| ListFrom::Key(key_of(bucket, name).name_bytes())),
                limit,
            };
            let listing = self.lister.list_in(bucket.incarnation, list).await?;
            let records = listing.entries.into_iter().filter_map(|entry| {
                let Listed::Object(object) = entry else { return None };
                let name = String::from_utf8_lossy(&object.key[1..]).into_owned();
                Some((name, decode(object.kept, object.etag)))
            });
            Ok(CatalogPage { records: records.collect(), has_more: listing.next.is_some() })
        })
    }

    /// Whether a namespace was ever created in the bucket. This needs no particular erasure set.
    pub async fn is_warehouse(&self, bucket: Incarnation) -> Result<bool> {
        Ok(self.values.get(&warehouse_name(bucket)).await?.is_some())
    }

    /// Must succeed before the bucket gets its first record.
    pub async fn add_warehouse(&self, bucket: &Bucket) -> Result<()> {
        self.objects.sets().require(Feature::CATALOG).await?;
        let before = self.values.get_for_update(&warehouse_name(bucket.incarnation)).await?;
        if before.bytes.is_some() {
            return Ok(());
        }
        self.values.update(before, Some(bucket.name.clone().into())).await
    }

    /// Only for a bucket that was deleted.
    pub async fn remove_warehouse(&self, bucket: Incarnation) -> Result<()> {
        let before = self.values.get_for_update(&warehouse_name(bucket)).await?;
        self.values.update(before, None).await
    }

    /// The incarnations and names of the warehouses. Some may have been deleted.
    pub async fn warehouses(&self) -> Result<Vec<(Incarnation, String)>> {
        let parse = |(number, name): (String, Bytes)| {
            let incarnation = Incarnation(u64::from_str_radix(&number, 16).ok()?);
            Some((incarnation, String::from_utf8(name.into()).ok()?))
        };
        Ok(self.values.list(WAREHOUSES).await?.into_iter().filter_map(parse).collect())
    }

    /// Whether an object key is in a folder that is reserved for a table.
    pub async fn is_in_table(&self, bucket: &Bucket, key: &[u8]) -> Result<bool> {
        let key = String::from_utf8_lossy(key);
        let names = Vec::from_iter(folders_of(&key).map(|folder| [LOCATIONS, folder].concat()));
        let records = try_join_all(names.iter().map(|name| self.read(bucket, name))).await?;
        Ok(records.iter().any(Option::is_some))
    }
}

/// The prefixes of `key` that end in a slash and could be a table's location, shortest first.
pub fn folders_of(key: &str) -> impl Iterator<Item = &str> {
    let folders = key.match_indices('/').map(|(slash, _)| &key[..=slash]);
    folders.take(LOCATION_DEPTH_MAX).take_while(|folder| folder.len() <= LOCATION_BYTES_MAX)
}

fn warehouse_name(bucket: Incarnation) -> String {
    format!("{WAREHOUSES}{:016x}", bucket.0)
}

fn key_of(bucket: &Bucket, name: &str) -> Key {
    Key::new(Keyspace::Objects, bucket.incarnation, &[&[CATALOG_PREFIX], name.as_bytes()].concat())
}

/// A record without a value gives an empty text, which its reader reports as damage.
fn decode(metadata: Bytes, etag: Etag) -> CatalogRecord {
    let (fields, _) = decode_metadata(metadata).unwrap_or_default();
    let field = fields.into_iter().find(|(name, _)| name == VALUE_FIELD);
    CatalogRecord { value: field.map(|(_, value)| value).unwrap_or_default(), etag }
}
