//! The KMS admin calls. There is at most one master key, the operator's `MINIO_KMS_SECRET_KEY`,
//! which also protects users' secrets; no other can be created. Responses and their texts match
//! those of MinIO with a static key, which operators know.

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_iam::admin_caller::Asking;
use basalt_iam::identity::{self, Identities};
use basalt_iam::policy::Action;
use basalt_net::mailbox::Mailbox;
use basalt_wire::admin::call::Parameters;
use basalt_wire::admin::error::Reason;
use serde_json::{Value, json};

use super::iam::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    what: What,
    /// Has to be allowed; those of keys, for the one that is named too.
    action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    Status,
    Version,
    Apis,
    Metrics,
    KeyStatus,
    ListKeys,
    CreateKey,
}

type Line = (&'static str, &'static str, What, Action);

const CALLS: [Line; 7] = [
    ("GET", "/status", What::Status, Action::KeysStatus),
    ("GET", "/version", What::Version, Action::KeysVersion),
    ("GET", "/apis", What::Apis, Action::KeysApi),
    ("GET", "/metrics", What::Metrics, Action::KeysMetrics),
    ("GET", "/key/status", What::KeyStatus, Action::KeysKeyStatus),
    ("GET", "/key/list", What::ListKeys, Action::KeysListKeys),
    ("POST", "/key/create", What::CreateKey, Action::KeysCreateKey),
];

/// Among those of administration, where older clients ask.
const OLDER_CALLS: [Line; 3] = [
    ("POST", "kms/status", What::Status, Action::KmsKeyStatus),
    ("GET", "kms/key/status", What::KeyStatus, Action::KmsKeyStatus),
    ("POST", "kms/key/create", What::CreateKey, Action::KmsCreateKey),
];

/// Milliseconds below which requests to a master key are counted together.
const SLOWER_THAN_MS: [u64; 10] = [10, 50, 100, 250, 500, 1000, 1500, 3000, 5000, 10_000];

impl Call {
    pub(crate) fn of(method: &str, path: &str) -> Option<Self> {
        Self::among(&CALLS, method, path)
    }

    pub(crate) fn of_older(method: &str, path: &str) -> Option<Self> {
        Self::among(&OLDER_CALLS, method, path)
    }

    fn among(lines: &[Line], method: &str, path: &str) -> Option<Self> {
        let line = lines.iter().find(|line| (line.0, line.1) == (method, path))?;
        Some(Self { what: line.2, action: line.3 })
    }

    /// Runs the call and returns its JSON response.
    pub async fn run(
        self,
        identities: &Identities,
        asking: &Asking<'_>,
        parameters: &Parameters,
    ) -> Result<String, Error> {
        asking.check(&[self.action])?;
        let key = identities.master_key().ok_or(Reason::MasterKeyMissing)?;
        let named = parameters.one("key-id");
        let told = match self.what {
            What::Status => json!({
                "name": "MinIO builtin",
                "default-key-id": key,
                "endpoints": { "127.0.0.1": "online" },
            }),
            What::Version => json!({ "version": "v1" }),
            What::Apis => return Err(Reason::MasterKeyOnly.into()),
            What::Metrics => no_requests(),
            What::KeyStatus => {
                let named = if named.is_empty() { key } else { named };
                asking.check_with(self.action, named)?;
                match named == key {
                    true => status(identities, key).await?,
                    false => json!({
                        "key-id": named,
                        "encryption-error": "key with given key ID does not exist",
                    }),
                }
            }
            What::ListKeys => {
                let begins = parameters.one("pattern").trim_end_matches('*');
                let is_told = key.starts_with(begins) && asking.may_with(self.action, key);
                let never = "0001-01-01T00:00:00Z";
                let told =
                    is_told.then(|| json!({ "name": key, "createdAt": never, "createdBy": "" }));
                told.into_iter().collect()
            }
            What::CreateKey => {
                asking.check_with(self.action, named)?;
                let is_there = named == key;
                let why = if is_there { Reason::MasterKeyExists } else { Reason::MasterKeyOnly };
                return Err(why.into());
            }
        };
        Ok(told.to_string())
    }
}

/// Nothing is asked of the key over a network: all counts are zero. Times are in nanoseconds.
fn no_requests() -> Value {
    let times = SLOWER_THAN_MS.map(|limit| ((limit * 1_000_000).to_string(), Value::from(0)));
    let times: serde_json::Map<String, Value> = times.into_iter().collect();
    json!({ "kms_req_success": 0, "kms_req_error": 0, "kms_req_failure": 0, "kms_resp_time": times })
}

/// Whether what is sealed under the key can be opened.
async fn status(identities: &Identities, key: &str) -> Result<Value, identity::Error> {
    match identities.keys().await {
        Ok(_) => Ok(json!({ "key-id": key })),
        Err(error @ identity::Error::Sealed) => {
            Ok(json!({ "key-id": key, "decryption-error": error.to_string() }))
        }
        Err(error) => Err(error),
    }
}
