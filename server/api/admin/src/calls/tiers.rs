//! Defines the admin calls for tiers and the JSON format of a tier.

use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::secret::Secret;
use basalt_iam::identity::Tier;
use basalt_iam::policy::Action;
use basalt_jobs::TierUsage;
use serde::Deserialize;
use serde_json::{Value, json};

/// The name is stored in the record of each version on the tier.
const NAME_BYTES_MAX: usize = 64;
/// Keeps a tier chunk's name within S3's key length limit.
const PREFIX_BYTES_MAX: usize = 512;
/// Those of this store.
const STORAGE_CLASSES: [&str; 2] = ["STANDARD", "REDUCED_REDUNDANCY"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call<'a> {
    Add,
    List,
    Usage,
    /// With other credentials.
    Update(&'a str),
    Check(&'a str),
    Remove(&'a str),
}

impl<'a> Call<'a> {
    pub(crate) fn of(method: &str, path: &'a str) -> Option<Self> {
        match (method, path, path.strip_prefix("tier/")) {
            ("PUT", "tier", _) => Some(Self::Add),
            ("GET", "tier", _) => Some(Self::List),
            ("GET", "tier-stats", _) => Some(Self::Usage),
            ("POST", _, Some(name)) => Some(Self::Update(name)),
            ("GET", _, Some(name)) => Some(Self::Check(name)),
            ("DELETE", _, Some(name)) => Some(Self::Remove(name)),
            _ => None,
        }
    }

    pub fn action(self) -> Action {
        match self {
            Self::List | Self::Usage | Self::Check(_) => Action::ListTier,
            Self::Add | Self::Update(_) | Self::Remove(_) => Action::SetTier,
        }
    }

    pub fn carries(self) -> BodyFormat {
        if matches!(self, Self::Add | Self::Update(_)) {
            BodyFormat::Sealed
        } else {
            BodyFormat::Nothing
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TierDocument {
    r#type: String,
    name: String,
    s3: Option<TierBackendDocument>,
    #[serde(rename = "MinIO")]
    minio: Option<TierBackendDocument>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct TierBackendDocument {
    endpoint: String,
    access_key: String,
    secret_key: String,
    bucket: String,
    prefix: String,
    region: String,
    storage_class: String,
}

/// Parses a client's tier definition into its name and configuration.
pub(crate) fn parse(document: &[u8]) -> Result<(String, Tier), AdminError> {
    // What the parser says may quote the document.
    let parsed: TierDocument =
        serde_json::from_slice(document).map_err(|_| Reason::BodyUnreadable)?;
    let place = match parsed.r#type.as_str() {
        "s3" => parsed.s3,
        "minio" => parsed.minio,
        _ => return Err(Reason::TierTypeUnsupported.into()),
    };
    let place = place.ok_or(Reason::BodyUnreadable)?;
    check_name(&parsed.name)?;
    let invalid = |why| Err(AdminError::because(Reason::TierInvalid, why));
    let is_word =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let (scheme, host) = place.endpoint.trim_end_matches('/').split_once("://").unwrap_or_default();
    if !["http", "https"].contains(&scheme)
        || host.contains('@')
        || host.parse::<http::uri::Authority>().is_err()
    {
        return invalid("the endpoint must be http://HOST[:PORT] or https://HOST[:PORT]");
    }
    if !is_word(&place.region) || !is_word(&place.storage_class) {
        return invalid(
            "the region and storage class may contain only letters, digits, dashes and \
             underscores",
        );
    }
    if place.prefix.len() > PREFIX_BYTES_MAX || place.prefix.contains(char::is_control) {
        return invalid("the prefix must have at most 512 bytes and no control characters");
    }
    let (endpoint, is_secure) = (host.to_owned(), scheme == "https");
    let (access_key, secret) = credentials(place.access_key, place.secret_key)?;
    let TierBackendDocument { bucket, prefix, region, storage_class, .. } = place;
    let kind = parsed.r#type;
    Ok((
        parsed.name,
        Tier {
            secret,
            access_key,
            kind,
            endpoint,
            is_secure,
            bucket,
            prefix,
            region,
            storage_class,
        },
    ))
}

fn check_name(name: &str) -> Result<(), AdminError> {
    let is_taken =
        |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    if STORAGE_CLASSES.contains(&name) {
        return Err(Reason::TierNameReserved.into());
    }
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    match begins_well && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_taken) {
        true => Ok(()),
        false => Err(Reason::TierNameInvalid.into()),
    }
}

/// Parses the new credentials of a tier.
pub(crate) fn parse_credentials(document: &[u8]) -> Result<(String, Secret), AdminError> {
    let parsed: Value = serde_json::from_slice(document).map_err(|_| Reason::BodyUnreadable)?;
    let text = |name: &str| parsed[name].as_str().unwrap_or_default().to_owned();
    credentials(text("access"), text("secret"))
}

fn credentials(access_key: String, secret: String) -> Result<(String, Secret), AdminError> {
    match access_key.is_empty() || secret.is_empty() {
        true => Err(Reason::TierCredentialsMissing.into()),
        false => Ok((access_key, Secret::new(secret))),
    }
}

/// Describes a tier, without its secret key.
pub(crate) fn describe_tier(name: &str, tier: &Tier) -> Value {
    let scheme = if tier.is_secure { "https" } else { "http" };
    let place = json!({
        "Endpoint": format!("{scheme}://{}", tier.endpoint),
        "AccessKey": tier.access_key,
        "SecretKey": "REDACTED",
        "Bucket": tier.bucket,
        "Prefix": tier.prefix,
        "Region": tier.region,
        "StorageClass": tier.storage_class,
    });
    let member = if tier.kind == "s3" { "S3" } else { "MinIO" };
    json!({ "Version": "v1", "Type": tier.kind, "Name": name, member: place })
}

pub(crate) fn describe_tier_usage(name: &str, tier: &Tier, usage: TierUsage) -> Value {
    let stats = json!({ "totalSize": usage.bytes, "numVersions": usage.versions, "numObjects": usage.objects });
    json!({ "Name": name, "Type": tier.kind, "Stats": stats })
}
