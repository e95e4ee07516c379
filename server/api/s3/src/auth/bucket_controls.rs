//! Applies the bucket settings that restrict requests whatever policies allow: the public access
//! block, ownership controls and object lock.

use http::HeaderMap;

use super::authorizer::Authorizer;
use crate::error::{Code, S3Error};
use crate::protocol::configuration::{ACLS_OF_OTHERS, Configuration, Ownership, PublicAccess};
use crate::protocol::headers::HeaderLookup;

impl Authorizer {
    /// Nothing is blocked where nothing is set.
    pub(crate) async fn public_access(&self, bucket: &str) -> Result<PublicAccess, S3Error> {
        let which = Configuration::PublicAccess;
        match self.store.buckets().cached_setting(bucket, which.setting()).await? {
            None => Ok(PublicAccess::default()),
            Some(kept) => PublicAccess::parse(&kept).map_err(|_| which.unreadable()),
        }
    }

    pub(crate) async fn ownership(&self, bucket: &str) -> Result<Option<Ownership>, S3Error> {
        let which = Configuration::Ownership;
        let kept = self.store.buckets().cached_setting(bucket, which.setting()).await?;
        kept.map(|kept| Ownership::parse(&kept).map_err(|_| which.unreadable())).transpose()
    }

    /// Rejects an unknown canned ACL, or one that grants access to others in a bucket that forbids
    /// it.
    pub(crate) async fn check_acl(&self, bucket: &str, headers: &HeaderMap) -> Result<(), S3Error> {
        let Some(acl) = headers.value_of("x-amz-acl") else { return Ok(()) };
        let acl = acl.to_str().unwrap_or_default();
        if matches!(acl, "private" | "bucket-owner-full-control") {
            return Ok(());
        }
        if !ACLS_OF_OTHERS.contains(&acl) {
            let text = "x-amz-acl is not a valid canned ACL.";
            return Err(S3Error::argument("x-amz-acl", acl, text));
        }
        if self.ownership(bucket).await? == Some(Ownership::BucketOwnerEnforced) {
            let text = "The bucket's ownership controls do not allow ACLs.";
            return Err(S3Error::new(Code::AccessControlListNotSupported, text));
        }
        if PUBLIC_ACLS.contains(&acl) && self.public_access(bucket).await?.blocks_acls {
            let text = "The bucket's public access block does not allow public ACLs.";
            return Err(S3Error::new(Code::AccessDenied, text));
        }
        Ok(())
    }

    /// Rejects force deletes in locked or replicated buckets. One would delete everything up to the
    /// first locked version, and would empty the replication targets too.
    pub(crate) async fn refuse_force(&self, bucket: &str, code: Code) -> Result<(), S3Error> {
        let text = "Force delete is not allowed in a bucket with object lock; delete each \
            version by its ID.";
        let replicated = "Force delete is not allowed in a replicated bucket; remove its \
            replication rules first.";
        let bucket = self.store.buckets().get(bucket).await?;
        match (bucket.lock, bucket.replication) {
            (Some(_), _) => Err(S3Error::new(code, text)),
            (None, Some(_)) => Err(S3Error::new(code, replicated)),
            (None, None) => Ok(()),
        }
    }
}

/// Canned ACLs that grant public access.
const PUBLIC_ACLS: [&str; 3] = ["public-read", "public-read-write", "authenticated-read"];
