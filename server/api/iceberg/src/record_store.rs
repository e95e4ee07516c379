//! The catalog's only access to its records. Simulations wrap it to inject faults and mistakes.

use basalt_engine::record::Etag;
use basalt_store::catalog::{CatalogPage, CatalogRecord, CatalogRecords};
use basalt_store::{Bucket, Result};
use futures_util::future::LocalBoxFuture;

/// The operations of [`CatalogRecords`].
pub trait RecordStore {
    fn read<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<CatalogRecord>>>;

    fn replace<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        expected: Option<Etag>,
        value: Option<String>,
    ) -> LocalBoxFuture<'a, Result<Option<Etag>>>;

    fn list<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<CatalogPage>>;
}

impl RecordStore for CatalogRecords {
    fn read<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Option<CatalogRecord>>> {
        Self::read(self, bucket, key)
    }

    fn replace<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        expected: Option<Etag>,
        value: Option<String>,
    ) -> LocalBoxFuture<'a, Result<Option<Etag>>> {
        Self::replace(self, bucket, key, expected, value)
    }

    fn list<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: (&'a str, Option<&'a str>),
        limit: u32,
    ) -> LocalBoxFuture<'a, Result<CatalogPage>> {
        Self::list(self, bucket, range, limit)
    }
}
