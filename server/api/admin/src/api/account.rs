//! Reports the caller's permissions, which consoles read before they show a page.

use basalt_encoding::admin::call::Parameters;
use basalt_encoding::date::iso;
use basalt_encoding::secret::Secret;
use basalt_engine::usage::Usage;
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::policy::Action;
use basalt_s3::auth::Requester;
use basalt_s3::error::S3Error;
use basalt_store::{Bucket, Versioning};
use serde_json::{Value, json};

use super::AdminApi;
use crate::calls::iam::Context;
use crate::calls::listing::ListingMemory;
use crate::calls::quota;
use crate::status::StatusQuery;
use crate::status::storage::ERASURE;

impl AdminApi {
    /// Returns the caller's name and policy, and the deployment's layout if the caller may see it.
    pub async fn account(
        &self,
        (asking, secret): (&AdminCaller<'_>, &Secret),
        now_ms: u64,
    ) -> Result<Value, S3Error> {
        let (runtime, identities) = (self.store.runtime(), &self.identities);
        let (parameters, is_reserved) =
            (&Parameters::default(), &|name: &str| self.auth.authenticator.is_reserved(name));
        let directories = &self.directories;
        let memory = &ListingMemory::new(&self.store.shared_memory());
        let context = Context {
            runtime,
            identities,
            directories,
            asking,
            secret,
            parameters,
            is_reserved,
            now_ms,
            memory,
            turn: None,
        };
        let policy = context.own_policy().await?;
        let backend = match asking.may(Action::ServerInfo) {
            true => {
                let storage_info = (self.admin)(StatusQuery::StorageInfo).await?;
                let storage_info: Value =
                    serde_json::from_str(&storage_info).expect("it was written here");
                storage_info["Backend"].clone()
            }
            // Consoles offer versions only where objects are erasure coded.
            false => json!({ "Type": ERASURE }),
        };
        Ok(json!({ "AccountName": asking.user, "Server": backend, "Policy": policy }))
    }

    /// Returns the buckets visible to the caller, with their usage and the caller's access to each.
    pub(super) async fn buckets_of(
        &self,
        requester: &mut Requester,
        used: Vec<(Bucket, Usage)>,
    ) -> Result<Value, S3Error> {
        let mut described = Vec::new();
        let buckets = Vec::from_iter(used.iter().map(|(bucket, _)| bucket));
        self.auth.judge_as_s3_client(requester);
        let access = self.auth.access_to_each(requester, &buckets).await?;
        let public = self.auth.public_among(&buckets).await;
        for ((bucket, usage), access) in used.iter().zip(access) {
            if !access.reads && !access.writes {
                continue;
            }
            described.push(json!({
                "name": bucket.name,
                "created": iso(bucket.created_ms),
                "size": usage.bytes,
                "objects": usage.objects,
                "access": { "read": access.reads, "write": access.writes },
                "details": {
                    "versioning": bucket.versioning == Versioning::Enabled,
                    "versioningSuspended": bucket.versioning == Versioning::Suspended,
                    "locking": bucket.lock.is_some(),
                    "replication": bucket.replication.is_some(),
                    "public": public.as_ref().map(|names| names.contains(bucket.name.as_str())),
                    "tags": null,
                    "quota": bucket.quota_bytes.map(|_| {
                        let described = quota::document(bucket.quota_bytes);
                        serde_json::from_slice::<Value>(&described).expect("it was written here")
                    }),
                },
            }));
        }
        Ok(described.into())
    }
}
