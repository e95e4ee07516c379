//! Reads and validates the variables of the key services. It contacts no service, because a node
//! must also start while they are offline.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basalt_config::environment::{Environment, Variable};
use basalt_config::error::CommandError;
use basalt_config::topology::ellipses::Pattern;
use basalt_encoding::duration::parse_duration;
use basalt_encoding::secret::Secret;
use basalt_sets::key_service::{KeyServiceCounters, KeyServiceError};
use basalt_transport::certificates::{CertificateLoadError, ClientCertificate, TrustRoots};
use basalt_transport::outbound::{Origin, masked};
use http::{HeaderValue, Uri};

use crate::kes;
use crate::vault::login::{Login, Session};

const CACHE_TIME: Duration = Duration::from_mins(5);
/// A refresh begins at half the cache time, and must be able to end before the key expires.
const CACHE_TIME_MIN: Duration = Duration::from_secs(2);
const CACHE_TIME_MAX: Duration = Duration::from_hours(24);
const KUBERNETES_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

type Result<T> = std::result::Result<T, CommandError>;

/// The key services of a node. Clones share the counters and Vault's login.
#[derive(Clone, Default, Debug)]
pub struct KmsConfig {
    pub(crate) kes: Option<Server>,
    /// KES only unwraps the keys that have yet to move.
    pub(crate) is_kes_old: bool,
    pub(crate) vault: Option<VaultConfig>,
    pub(crate) old_default_key: Option<String>,
    pub(crate) cache_time: Duration,
    pub(crate) counters: Arc<KeyServiceCounters>,
}

#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub name: &'static str,
    /// The variable that has the URLs, for messages.
    pub variable: String,
    /// Without a trailing slash.
    pub urls: Vec<String>,
    pub trust: TrustRoots,
    pub default_key: String,
}

#[derive(Clone, Debug)]
pub(crate) struct VaultConfig {
    pub server: Server,
    pub namespace: Option<HeaderValue>,
    pub transit_mount: String,
    pub login: Login,
    pub session: Arc<Session>,
}

impl KmsConfig {
    /// `trust` has the CAs that all outbound connections trust.
    pub fn from_environment(
        environment: &Environment,
        trust: &TrustRoots,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let (current_kes, old_kes) =
            (environment.get("KMS_KES_ENDPOINT"), environment.get("KMS_KES_ENDPOINT_OLD"));
        let vault = environment.get("KMS_VAULT_ENDPOINT");
        if let Some(old) = old_kes.as_ref().filter(|_| current_kes.is_some() || vault.is_none()) {
            let remedy =
                "set it in place of MINIO_KMS_KES_ENDPOINT, together with MINIO_KMS_VAULT_ENDPOINT";
            return Err(invalid(old, "it is only for moving the keys from KES to Vault", remedy));
        }
        let is_kes_old = old_kes.is_some();
        let kes =
            current_kes.or(old_kes).map(|url| kes_server(environment, &url, trust)).transpose()?;
        let vault = vault.map(|url| vault_config(environment, &url, trust)).transpose()?;
        for (prefix, is_used) in [("KMS_KES_", kes.is_some()), ("KMS_VAULT_", vault.is_some())] {
            let is_option = |name: &&str| name.starts_with(prefix) && is_setting(name);
            if let Some(name) = environment.names().find(is_option).filter(|_| !is_used) {
                warnings.push(format!("MINIO_{name} has no effect without MINIO_{prefix}ENDPOINT"));
            }
        }
        let old_default_key =
            environment.get("KMS_KEY_NAME_OLD").map(|it| it.value.trim().to_owned());
        let (cache_time, counters) = (cache_time(environment)?, Arc::default());
        Ok(Self { kes, is_kes_old, vault, old_default_key, cache_time, counters })
    }
}

/// Kubernetes sets other variables of this form for a service called `minio-kms-kes`.
fn is_setting(name: &str) -> bool {
    basalt_config::environment::VARIABLES.iter().any(|(known, _)| *known == name)
}

fn invalid(variable: &Variable<'_>, cause: impl Into<String>, remedy: &str) -> CommandError {
    CommandError::usage(format!("{} cannot be used", variable.name), cause, remedy)
}

fn unusable(variable: &Variable<'_>, error: &CertificateLoadError) -> CommandError {
    let cause = format!("{}: {}", error.file.display(), error.cause);
    CommandError::machine(format!("{} cannot be used", variable.name), cause, error.remedy)
}

fn required<'a>(
    environment: &'a Environment,
    name: &str,
    by: &Variable<'_>,
) -> Result<Variable<'a>> {
    environment.get_or_file(name)?.ok_or_else(|| {
        let cause = format!("{} needs it", by.name);
        CommandError::usage(
            format!("MINIO_{name} is not set"),
            cause,
            "set it; see docs/operating/key-services.md",
        )
    })
}

fn cache_time(environment: &Environment) -> Result<Duration> {
    let Some(variable) = environment.get("KMS_CACHE_TIME") else { return Ok(CACHE_TIME) };
    let time = parse_duration(variable.value.trim());
    time.filter(|time| (CACHE_TIME_MIN..=CACHE_TIME_MAX).contains(time)).ok_or_else(|| {
        invalid(&variable, "it is not a duration from 2s to 24h", "set it to one, such as 5m")
    })
}

fn urls(variable: &Variable<'_>) -> Result<Vec<String>> {
    let remedy = "list URLs such as https://HOST:PORT, separated by commas";
    let mut urls = Vec::new();
    for text in variable.value.split(',').map(str::trim).filter(|text| !text.is_empty()) {
        let not_a_url =
            || invalid(variable, format!("`{}` is not a URL of a server", masked(text)), remedy);
        let expanded = match text.contains('{') {
            true => Pattern::parse(text).map_err(|_| not_a_url())?.expand(),
            false => vec![text.to_owned()],
        };
        for text in expanded {
            let url: Uri = text.parse().map_err(|_| not_a_url())?;
            let has_port =
                url.port().is_some() || url.authority().map(|it| it.as_str()) == url.host();
            if Origin::of(&url).is_none()
                || !has_port
                || url.query().is_some()
                || text.contains(['@', '#'])
            {
                return Err(not_a_url());
            }
            urls.push(text.trim_end_matches('/').to_owned());
        }
    }
    if urls.is_empty() { Err(invalid(variable, "it names no server", remedy)) } else { Ok(urls) }
}

fn server(
    environment: &Environment,
    (name, url): (&'static str, &Variable<'_>),
    trust: &TrustRoots,
) -> Result<Server> {
    let prefix = format!("KMS_{}_", name.to_uppercase());
    let urls = urls(url)?;
    let key = required(environment, &format!("{prefix}KEY_NAME"), url)?;
    let default_key = key.value.trim().to_owned();
    KeyServiceError::check_name(&default_key)
        .map_err(|error| invalid(&key, error.message, "name a key of the service"))?;
    let mut trust = trust.clone();
    if let Some(ca) = environment.get(&format!("{prefix}CAPATH")) {
        trust = trust.with_ca(Path::new(ca.value.trim())).map_err(|error| unusable(&ca, &error))?;
    }
    Ok(Server { name, variable: url.name.clone(), urls, trust, default_key })
}

fn kes_server(environment: &Environment, url: &Variable<'_>, trust: &TrustRoots) -> Result<Server> {
    let server = server(environment, ("KES", url), trust)?;
    if server.urls.iter().any(|url| !url.starts_with("https://")) {
        return Err(invalid(url, "KES authenticates its clients by TLS", "use https://"));
    }
    let client = match (environment.get("KMS_KES_API_KEY"), environment.get("KMS_KES_CERT_FILE")) {
        (Some(api_key), None) => kes::identity_of(api_key.value.trim()).ok_or_else(|| {
            invalid(
                &api_key,
                "it is not of the form kes:v1:KEY",
                "use the key that `kes identity new` printed",
            )
        })?,
        (None, Some(certificate)) => {
            let key = required(environment, "KMS_KES_KEY_FILE", &certificate)?;
            ClientCertificate::of_files(
                Path::new(certificate.value.trim()),
                Path::new(key.value.trim()),
            )
            .map_err(|error| {
                let is_of_key = error.file == Path::new(key.value.trim());
                unusable(if is_of_key { &key } else { &certificate }, &error)
            })?
        }
        _ => {
            let remedy = "set either MINIO_KMS_KES_API_KEY, or MINIO_KMS_KES_CERT_FILE and MINIO_KMS_KES_KEY_FILE";
            return Err(invalid(url, "KES needs exactly one identity of this client", remedy));
        }
    };
    Ok(Server { trust: server.trust.with_client(client), ..server })
}

fn vault_config(
    environment: &Environment,
    url: &Variable<'_>,
    trust: &TrustRoots,
) -> Result<VaultConfig> {
    let namespace = environment.get("KMS_VAULT_NAMESPACE").map(|variable| {
        HeaderValue::from_bytes(variable.value.trim().as_bytes()).map_err(|_| {
            invalid(&variable, "it has control characters", "name a namespace, such as team/a")
        })
    });
    Ok(VaultConfig {
        server: server(environment, ("Vault", url), trust)?,
        namespace: namespace.transpose()?,
        transit_mount: mount(environment, "KMS_VAULT_TRANSIT_MOUNT", "transit")?,
        login: login(environment, url)?,
        session: Arc::default(),
    })
}

fn mount(environment: &Environment, name: &str, default: &str) -> Result<String> {
    let Some(variable) = environment.get(name) else { return Ok(default.to_owned()) };
    let path = variable.value.trim().trim_matches('/');
    match path.split('/').all(|part| KeyServiceError::check_name(part).is_ok()) {
        true => Ok(path.to_owned()),
        false => Err(invalid(
            &variable,
            "it is not a path in Vault",
            &format!("name a mount, such as {default}"),
        )),
    }
}

fn login(environment: &Environment, url: &Variable<'_>) -> Result<Login> {
    let is_set = |name| environment.get(name).is_some();
    let chosen = environment.get("KMS_VAULT_AUTH_TYPE");
    let method = match &chosen {
        Some(chosen) => chosen.value.trim().to_lowercase(),
        None if is_set("KMS_VAULT_APPROLE_ID") => "approle".to_owned(),
        None if is_set("KMS_VAULT_KUBERNETES_ROLE") => "kubernetes".to_owned(),
        None => "token".to_owned(),
    };
    let by = chosen.as_ref().unwrap_or(url);
    let text =
        |name| required(environment, name, by).map(|variable| variable.value.trim().to_owned());
    let file = |name, default: Option<&str>| -> Result<Option<PathBuf>> {
        let variable = environment.get(name);
        let Some(path) = variable.as_ref().map(|it| it.value.trim()).or(default) else {
            return Ok(None);
        };
        std::fs::read(path).map(|_| Some(path.into())).map_err(|error| {
            let remedy = "name a file with the token, readable by this user";
            CommandError::machine(
                format!("MINIO_{name} cannot be used"),
                format!("{path}: {error}"),
                remedy,
            )
        })
    };
    let mount = mount(environment, "KMS_VAULT_AUTH_MOUNT", &method)?;
    match method.as_str() {
        "approle" => Ok(Login::AppRole {
            mount,
            role_id: Secret::new(text("KMS_VAULT_APPROLE_ID")?),
            secret_id: Secret::new(text("KMS_VAULT_APPROLE_SECRET")?),
            secret_file: environment.file_of("KMS_VAULT_APPROLE_SECRET").map(Path::to_owned),
        }),
        "kubernetes" => Ok(Login::Kubernetes {
            mount,
            role: text("KMS_VAULT_KUBERNETES_ROLE")?,
            jwt_file: file("KMS_VAULT_KUBERNETES_TOKEN_FILE", Some(KUBERNETES_TOKEN))?
                .expect("it has a default"),
        }),
        "token" => match file("KMS_VAULT_TOKEN_FILE", None)? {
            Some(path) => Ok(Login::TokenFile(path)),
            None => Ok(Login::Token(Secret::new(text("KMS_VAULT_TOKEN")?))),
        },
        _ => Err(invalid(
            by,
            format!("`{method}` is not a login method"),
            "use token, approle or kubernetes",
        )),
    }
}
