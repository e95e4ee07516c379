//! The KMS admin calls, for the keys of a key service and for the operator's `MINIO_KMS_SECRET_KEY`.
//! Without a service, responses and their texts match those of MinIO with a static key.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::{self, Identities};
use basalt_iam::policy::Action;
use basalt_sets::key_service::{
    KeyService, KeyServiceCounters, KeyServiceError, KeyServiceErrorKind, LATENCY_BOUNDS_MS,
};
use basalt_store::Keyring;
use serde_json::{Value, json};

use super::iam::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    what: KmsOperation,
    /// The action that the caller must be allowed. A call on a key also checks it for that key.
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

/// The KMS routes within the admin API, which older clients use.
const OLDER_CALLS: [KmsRoute; 3] = [
    ("POST", "kms/status", KmsOperation::Status, Action::KmsKeyStatus),
    ("GET", "kms/key/status", KmsOperation::KeyStatus, Action::KmsKeyStatus),
    ("POST", "kms/key/create", KmsOperation::CreateKey, Action::KmsCreateKey),
];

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
        (identities, keyring): (&Identities, &Keyring),
        asking: &AdminCaller<'_>,
        parameters: &Parameters,
    ) -> Result<String, Error> {
        asking.check(&[self.action])?;
        let (master_key, service) = (identities.master_key(), keyring.service());
        let service = service.as_deref();
        let default =
            master_key.or(service.map(|it| it.default_key())).ok_or(Reason::MasterKeyMissing)?;
        let named = parameters.one("key-id");
        let response = match self.what {
            KmsOperation::Status => {
                let endpoints = endpoints(service).await.into_iter();
                json!({
                    "name": service.map_or("MinIO builtin", |service| service.name()),
                    "default-key-id": default,
                    "endpoints": Value::from_iter(endpoints),
                })
            }
            KmsOperation::Version => json!({ "version": version(service).await? }),
            KmsOperation::Apis if service.is_none() => return Err(Reason::MasterKeyOnly.into()),
            KmsOperation::Apis => {
                let api = |(method, path, ..): &KmsRoute| json!({ "Method": method, "Path": format!("/v1{path}") });
                CALLS.iter().map(api).collect()
            }
            KmsOperation::Metrics => metrics(&keyring.service_counters()),
            KmsOperation::KeyStatus => {
                let named = if named.is_empty() { default } else { named };
                asking.check_with(self.action, named)?;
                match service {
                    _ if Some(named) == master_key => status(identities, named).await?,
                    Some(service) => test_key(keyring, service, named).await?,
                    None => json!({
                        "key-id": named,
                        "encryption-error": "key with given key ID does not exist",
                    }),
                }
            }
            KmsOperation::ListKeys => {
                let mut names = match service {
                    Some(service) => service.list_keys().await.map_err(refusal)?,
                    None => Vec::new(),
                };
                names.extend(master_key.map(str::to_owned));
                names.sort_unstable();
                names.dedup();
                let begins = parameters.one("pattern").trim_end_matches('*');
                names.retain(|name| name.starts_with(begins) && asking.may_with(self.action, name));
                let never = "0001-01-01T00:00:00Z";
                names
                    .iter()
                    .map(|name| json!({ "name": name, "createdAt": never, "createdBy": "" }))
                    .collect()
            }
            KmsOperation::CreateKey => {
                asking.check_with(self.action, named)?;
                if Some(named) == master_key {
                    return Err(Reason::MasterKeyExists.into());
                }
                if keyring.sets().is_copy() {
                    return Err(Error::Failed(basalt_store::Error::InactiveCopy.into()));
                }
                service.ok_or(Reason::MasterKeyOnly)?.create_key(named).await.map_err(refusal)?;
                json!({})
            }
        };
        Ok(response.to_string())
    }
}

fn refusal(error: KeyServiceError) -> AdminError {
    let reason = match error.kind {
        KeyServiceErrorKind::KeyExists => return Reason::MasterKeyExists.into(),
        KeyServiceErrorKind::NoSuchKey => Reason::InvalidArgument,
        KeyServiceErrorKind::Refused | KeyServiceErrorKind::Mismatch => Reason::KeyServiceRefused,
        KeyServiceErrorKind::Unavailable => Reason::KeyServiceUnanswered,
    };
    AdminError::because(reason, error)
}

/// Each endpoint with `online` or `offline`. MinIO shows a master key as a local endpoint.
pub(crate) async fn endpoints(service: Option<&dyn KeyService>) -> Vec<(String, &'static str)> {
    let Some(service) = service else { return vec![("127.0.0.1".to_owned(), "online")] };
    let statuses = service.probe().await.into_iter();
    statuses
        .map(|it| (it.endpoint, if it.version.is_ok() { "online" } else { "offline" }))
        .collect()
}

async fn version(service: Option<&dyn KeyService>) -> Result<String, AdminError> {
    let Some(service) = service else { return Ok("v1".to_owned()) };
    let best = service.probe().await.into_iter().map(|status| status.version).reduce(Result::or);
    best.expect("a service has an endpoint")
        .map_err(|reason| AdminError::because(Reason::KeyServiceUnanswered, reason))
}

/// This node's requests. Times are in nanoseconds.
fn metrics(counters: &KeyServiceCounters) -> Value {
    let bucket = |(bound_ms, count): (&u64, &AtomicU64)| {
        ((bound_ms * 1_000_000).to_string(), count.load(Relaxed))
    };
    json!({
        "kms_req_success": counters.succeeded.load(Relaxed),
        "kms_req_error": counters.rejected.load(Relaxed),
        "kms_req_failure": counters.failed.load(Relaxed),
        "kms_resp_time": Value::from_iter(LATENCY_BOUNDS_MS.iter().zip(&counters.faster_than).map(bucket)),
    })
}

async fn test_key(
    keyring: &Keyring,
    service: &dyn KeyService,
    key: &str,
) -> Result<Value, identity::Error> {
    let test = Box::pin(keyring.test_key(service, key)).await?;
    let members = [
        ("key-id", Some(key.to_owned())),
        ("encryption-error", test.encryption_error),
        ("decryption-error", test.decryption_error),
    ];
    Ok(members.into_iter().filter_map(|(name, text)| Some((name, text?))).collect())
}

/// Reports whether the data that is encrypted under the key can be decrypted.
async fn status(identities: &Identities, key: &str) -> Result<Value, identity::Error> {
    match identities.keys().await {
        Ok(_) => Ok(json!({ "key-id": key })),
        Err(error @ identity::Error::Sealed) => {
            Ok(json!({ "key-id": key, "decryption-error": error.to_string() }))
        }
        Err(error) => Err(error),
    }
}
