//! The handlers of operations on objects, one module for each group of operations.

pub mod copy;
pub(crate) mod delete;
mod early_headers;
mod encryption;
pub mod expiration;
pub mod get;
pub mod lock;
pub mod multipart;
mod post;
mod put;
pub(crate) mod replica;
mod restore;
mod tagging;
pub(crate) mod tarball;

use std::rc::Rc;

use basalt_engine::record::Etag;
use basalt_engine::seam::Random;
use basalt_store::Store;
use futures_util::future::LocalBoxFuture;
use http::HeaderMap;

use crate::auth::Authorizer;
use crate::events::Notifier;
use crate::limits::spool::Spool;
use crate::limits::throttle::RequestLimit;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::replication::is_replication;

/// The handlers of operations on objects.
pub struct ObjectApi {
    pub store: Store,
    pub auth: Rc<Authorizer>,
    pub events: Rc<Notifier>,
    pub endpoint: Rc<Endpoint>,
    pub limit: Rc<RequestLimit>,
    pub spool: Spool,
    pub storage_info: StorageInfoSource,
    /// The flag `--no-compat`.
    pub skips_md5: bool,
}

impl ObjectApi {
    /// The ETag for an upload whose MD5 is to be skipped. That of a replica never is, because its
    /// sender compares ETags.
    fn random_etag(&self, headers: &HeaderMap) -> Option<[u8; 16]> {
        let skips_md5 = self.skips_md5 && !is_replication(headers);
        skips_md5.then(|| Etag::random(self.store.runtime().random_u128()).md5)
    }
}

/// Returns the admin API's `storageinfo` document, from which the capacity of a bucket is computed.
pub(crate) type StorageInfoSource =
    Box<dyn Fn() -> LocalBoxFuture<'static, basalt_store::Result<String>>>;
