//! The KMS admin calls. There is at most one master key, the operator's `MINIO_KMS_SECRET_KEY`,
//! which also protects users' secrets; no other can be created. Responses and their texts match
//! those of MinIO with a static key, which operators know.

use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::{self, Identities};
use basalt_iam::policy::Action;
use basalt_wire::admin::call::Parameters;
use basalt_wire::admin::error::Reason;
use serde_json::{Value, json};

use super::iam::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    what: KmsOperation,
    /// Has to be allowed; those of keys, for the one that is named too.
    action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KmsOperation {
    Status,
    Version,
    Apis,
    Metrics,
    KeyStatus,
    ListKeys,
    CreateKey,
}

type KmsRoute = (&'static str, &'static str, KmsOperation, Action);

const CALLS: [KmsRoute; 7] = [
    ("GET", "/status", KmsOperation::Status, Action::KeysStatus),
    ("GET", "/version", KmsOperation::Version, Action::KeysVersion),
    ("GET", "/apis", KmsOperation::Apis, Action::KeysApi),
    ("GET", "/metrics", KmsOperation::Metrics, Action::KeysMetrics),
    ("GET", "/key/status", KmsOperation::KeyStatus, Action::KeysKeyStatus),
    ("GET", "/key/list", KmsOperation::ListKeys, Action::KeysListKeys),
    ("POST", "/key/create", KmsOperation::CreateKey, Action::KeysCreateKey),
];

/// Among those of administration, where older clients ask.
const OLDER_CALLS: [KmsRoute; 3] = [
    ("POST", "kms/status", KmsOperation::Status, Action::KmsKeyStatus),
    ("GET", "kms/key/status", KmsOperation::KeyStatus, Action::KmsKeyStatus),
    ("POST", "kms/key/create", KmsOperation::CreateKey, Action::KmsCreateKey),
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

    fn among(lines: &[KmsRoute], method: &str, path: &str) -> Option<Self> {
        let line = lines.iter().find(|line| (line.0, line.1) == (method, path))?;
        Some(Self { what: line.2, action: line.3 })
    }

    /// Runs the call and returns its JSON response.
    pub async fn run(
        self,
        identities: &Identities,
        asking: &AdminCaller<'_>,
        parameters: &Parameters,
    ) -> Result<String, Error> {
        asking.check(&[self.action])?;
        let key = identities.master_key().ok_or(Reason::MasterKeyMissing)?;
        let named = parameters.one("key-id");
        let told = match self.what {
            KmsOperation::Status => json!({
                "name": "MinIO builtin",
                "default-key-id": key,
                "endpoints": { "127.0.0.1": "online" },
            }),
            KmsOperation::Version => json!({ "version": "v1" }),
            KmsOperation::Apis => return Err(Reason::MasterKeyOnly.into()),
            KmsOperation::Metrics => no_requests(),
            KmsOperation::KeyStatus => {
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
            KmsOperation::ListKeys => {
                let begins = parameters.one("pattern").trim_end_matches('*');
                let is_told = key.starts_with(begins) && asking.may_with(self.action, key);
                let never = "0001-01-01T00:00:00Z";
                let told =
                    is_told.then(|| json!({ "name": key, "createdAt": never, "createdBy": "" }));
                told.into_iter().collect()
            }
            KmsOperation::CreateKey => {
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
