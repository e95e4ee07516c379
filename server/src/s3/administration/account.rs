//! Reports the caller's permissions, which consoles read before they show a page.

use crate::s3::administration::AdminApi;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use serde_json::{Value, json};

use crate::admin::asking::Asking;
use crate::admin::call::Parameters;
use crate::admin::identities::Context;
use crate::admin::{ERASURE, Question, quota};
use crate::identity::Secret;
use crate::object::Versioning;
use crate::policy::Action;
use crate::s3::auth::Asker;
use crate::s3::error::Failure;
use crate::s3::{Server, iso};

impl AdminApi {
    /// Returns the caller's name and policy, and the deployment's layout if the caller may see it.
    pub(super) async fn account(
        &self,
        (asking, secret): (&Asking<'_>, &Secret),
        now_ms: u64,
    ) -> Result<Value, Failure> {
        let (runtime, identities) = (self.store.runtime(), &self.identities);
        let (parameters, is_reserved) =
            (&Parameters::default(), &|name: &str| self.auth.gate.is_reserved(name));
        let directories = &self.directories;
        let context = Context {
            runtime,
            identities,
            directories,
            asking,
            secret,
            parameters,
            is_reserved,
            now_ms,
        };
        let policy = context.own_policy().await?;
        let backend = match asking.may(Action::ServerInfo) {
            true => {
                let told = (self.admin)(Question::StorageInfo).await?;
                let told: Value = serde_json::from_str(&told).expect("it was written here");
                told["Backend"].clone()
            }
            // Consoles offer versions only where objects are erasure coded.
            false => json!({ "Type": ERASURE }),
        };
        Ok(json!({ "AccountName": asking.user, "Server": backend, "Policy": policy }))
    }

    /// Returns the buckets visible to the caller, with their usage and the caller's access to each.
    pub(super) async fn buckets_of(&self, asker: &mut Asker) -> Result<Value, Failure> {
        let mut told = Vec::new();
        for (bucket, usage) in self.census.take(&self.store).await.used {
            let access = self.auth.access(asker, &bucket.name).await?;
            if !access.reads && !access.writes {
                continue;
            }
            told.push(json!({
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
                    "tags": null,
                    "quota": bucket.quota_bytes.map(|_| {
                        let told = quota::document(bucket.quota_bytes);
                        serde_json::from_slice::<Value>(&told).expect("it was written here")
                    }),
                },
            }));
        }
        Ok(told.into())
    }
}
