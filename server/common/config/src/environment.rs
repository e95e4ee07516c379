//! The server's environment variables and their precedence.
//!
//! Each variable exists as `BASALT_NAME` and as `MINIO_NAME`; the first takes precedence. The file
//! named by `CONFIG_ENV_FILE` overrides the process environment. A blank value counts as unset.

pub mod file;
mod value;
pub mod value_files;

use clap::ValueEnum;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use basalt_encoding::text_encoding::BYTE_ORDER_MARK;

use crate::catalog::is_variable;
use crate::confirmation::{LikelyMistake, StartupCheck};
use crate::error::CommandError;
use value_files::{FileProblem, SECRETS_DIRECTORY, WITH_FILE};

const PREFIXES: [&str; 2] = ["BASALT_", "MINIO_"];

/// Names without prefix, and what each says in `--help`; three dots stand for the names of several settings. A variable
/// that is neither listed here nor a setting's is left to [`crate::minio_variables`].
pub const VARIABLES: &[(&str, &str)] = &[
    ("ROOT_USER", "Root user name, at least 3 characters"),
    ("ROOT_PASSWORD", "Root secret, at least 8 characters"),
    ("ROOT_USER_OLD", "Previous root user name; set for one start to re-encrypt users' secrets"),
    ("ROOT_PASSWORD_OLD", "Previous root secret; set together with ROOT_USER_OLD"),
    ("KMS_SECRET_KEY", "Master key as NAME:KEY (32 bytes, base64); docs/operating/encryption.md"),
    ("KMS_SECRET_KEY_OLD", "Previous master key, or `lost`; set for one start after a change"),
    ("KMS_AUTO_ENCRYPTION", "`on` encrypts every new object under the master key"),
    ("KMS_CACHE_TIME", "How long a key service's keys are cached [default: 5m]"),
    ("KMS_KEY_NAME_OLD", "Previous default key of the key service; set after a change"),
    ("KMS_VAULT_ENDPOINT", "URLs of Vault or OpenBao; see docs/operating/key-services.md"),
    ("KMS_VAULT_KEY_NAME", "Default key of the transit engine"),
    ("KMS_VAULT_CAPATH", "File or directory with Vault's CA certificates"),
    ("KMS_VAULT_NAMESPACE", "Namespace of the login and the transit engine"),
    ("KMS_VAULT_TRANSIT_MOUNT", "Path of the transit engine [default: transit]"),
    ("KMS_VAULT_AUTH_TYPE", "`token`, `approle` or `kubernetes` [default: by the variables]"),
    ("KMS_VAULT_AUTH_MOUNT", "Path of the login method [default: its name]"),
    ("KMS_VAULT_TOKEN", "Token for Vault"),
    ("KMS_VAULT_TOKEN_FILE", "File with the token, which an agent may replace"),
    ("KMS_VAULT_APPROLE_ID", "Role ID for AppRole"),
    ("KMS_VAULT_APPROLE_SECRET", "Secret ID for AppRole"),
    ("KMS_VAULT_KUBERNETES_ROLE", "Role for the Kubernetes login"),
    ("KMS_VAULT_KUBERNETES_TOKEN_FILE", "Service account token [default: the pod's]"),
    ("KMS_KES_ENDPOINT", "URLs of KES; see docs/operating/key-services.md"),
    ("KMS_KES_ENDPOINT_OLD", "URLs of KES while its keys move to Vault"),
    ("KMS_KES_KEY_NAME", "Default key of KES"),
    ("KMS_KES_CAPATH", "File or directory with KES's CA certificates"),
    ("KMS_KES_API_KEY", "Identity for KES, as kes:v1:KEY"),
    ("KMS_KES_CERT_FILE", "Client certificate for KES, instead of an API key"),
    ("KMS_KES_KEY_FILE", "Private key of that certificate"),
    ("USERS_FILE", "JSON file of additional users; see docs/operating/authorisation.md"),
    ("IDENTITY_LDAP_…", "LDAP sign-in; see docs/operating/identity-providers.md"),
    ("IDENTITY_OPENID_…", "OpenID Connect sign-in; see docs/operating/identity-providers.md"),
    ("BROWSER", "`off` disables the console and browser sign-in [default: on]"),
    ("BROWSER_REDIRECT", "Redirect browsers from the S3 port to the console [default: on]"),
    ("BROWSER_REDIRECT_URL", "Public URL of the console behind a proxy"),
    ("BROWSER_SESSION_DURATION", "Length of a console session, from 1m to 365d [default: 12h]"),
    ("ACCESS_KEY", "Deprecated name of ROOT_USER"),
    ("SECRET_KEY", "Deprecated name of ROOT_PASSWORD"),
    ("ARGS", "Drives; overrides those on the command line"),
    ("VOLUMES", "Drives, if ARGS is not set"),
    ("ENDPOINTS", "Drives, if neither ARGS nor VOLUMES is set"),
    ("CONFIG", "See --config"),
    ("DATA_DIR", "Bitnami: the drive, if no other drives are named"),
    ("DISTRIBUTED_MODE_ENABLED", "Bitnami: `yes` takes the drives from DISTRIBUTED_NODES"),
    ("DISTRIBUTED_NODES", "Bitnami: hosts that each have DATA_DIR, or HOST{1...4}/DIR"),
    ("API_PORT_NUMBER", "Bitnami: S3 port, with the drives above [default: 9000]"),
    ("CONSOLE_PORT_NUMBER", "Bitnami: console port, with the drives above [default: 9001]"),
    ("CERTS_DIR", "Bitnami: certificates, with the drives above [default: /certs]"),
    ("SCHEME", "Bitnami: `https` requires a certificate [default: http]"),
    ("ADDRESS", "See --address"),
    ("CONSOLE_ADDRESS", "See --console-address"),
    ("PEER_ADDRESS", "See --peer-address"),
    ("SITE_REGION", "Region of the deployment [default: accept any region]"),
    ("REGION", "Older name of SITE_REGION"),
    ("REGION_NAME", "Oldest name of SITE_REGION"),
    ("SIGNATURE_V2", "`off` rejects requests signed with Signature Version 2 [default: on]"),
    ("ERASURE_SET_DRIVE_COUNT", "Drives per erasure set [default: chosen automatically]"),
    ("STORAGE_CLASS_STANDARD", "Parity of STANDARD, such as EC:4"),
    ("STORAGE_CLASS_RRS", "Parity of REDUCED_REDUNDANCY, such as EC:2"),
    ("ALLOW_BUFFERED", "`on` or `off`; see --allow-buffered"),
    ("DEFAULT_BUCKETS", "Buckets to create at each start, as NAME[:POLICY],…"),
    ("COMPAT_ON_FIRST_START", "`on` gives a new deployment the `compat` settings of a takeover"),
    ("CONFIRM", "See --confirm"),
    ("ACCEPT", "See --accept"),
    ("DOMAIN", "Comma-separated domains for virtual-hosted-style requests"),
    ("SERVER_URL", "Public URL of the server, used for object URLs in responses"),
    ("TRUSTED_PROXIES", "Networks whose forwarding headers are trusted [default: none]"),
    ("API_CORS_ALLOW_ORIGIN", "Allowed CORS origins, such as https://*.example.com [default: *]"),
    ("API_STALE_UPLOADS_EXPIRY", "Idle time until a multipart upload is aborted [default: 24h]"),
    ("API_STALE_UPLOADS_CLEANUP_INTERVAL", "Interval between scans for idle uploads [default: 6h]"),
    ("CORES", "Number of worker threads [default: one per available CPU]"),
    ("IO_BACKEND", "`io_uring` or `epoll` [default: auto, which is io_uring where it works]"),
    ("MEMORY", "Memory budget, such as 16GiB [default: half of the machine's memory]"),
    ("FILE_SIZE_MAX", "Maximum size of a drive's data file [default: file system limit]"),
    ("SCRUB_BANDWIDTH", "Maximum scrub read rate per drive, in MiB/s [default: 512]"),
    ("SCRUB_PASS", "Minimum duration of a full scrub of a drive [default: 7d]"),
    ("HEAL_BITROTSCAN", "Used if SCRUB_PASS is not set: `on`, `off`, or months, such as 12m"),
    ("AUDIT_WEBHOOK_…", "Targets for audit entries; see docs/operating/logging.md"),
    ("LOGGER_WEBHOOK_…", "Targets for logged warnings and errors; see docs/operating/logging.md"),
    ("NOTIFY_WEBHOOK_…", "Targets for bucket notifications; see docs/operating/events.md"),
    ("NOTIFY_KAFKA_…", "Also NATS, AMQP, MQTT, REDIS, POSTGRES; see docs/operating/brokers.md"),
    ("AUDIT_KAFKA_…", "Kafka topics for audit entries; see docs/operating/brokers.md"),
    ("COMPRESSION_…", "Compression of new objects; see docs/operating/compression.md"),
    ("PROMETHEUS_AUTH_TYPE", "`public` serves metrics without authentication"),
    ("CONFIG_ENV_FILE", "File of NAME=VALUE lines that override the environment"),
    ("LOG", "Log level (error, warn, info, debug, trace) or a filter by module"),
];

/// MinIO's older names of the variables of compression.
const OLDER_NAMES: [&str; 6] = [
    "COMPRESS",
    "COMPRESS_ALLOW_ENCRYPTION",
    "COMPRESS_ENABLE",
    "COMPRESS_EXTENSIONS",
    "COMPRESS_MIMETYPES",
    "COMPRESS_MIME_TYPES",
];

/// libpq's variables, and the parameter of a connection string for which each is the default.
const OF_POSTGRES: [(&str, &str); 15] = [
    ("PGAPPNAME", "application_name"),
    ("PGCONNECT_TIMEOUT", "connect_timeout"),
    ("PGDATABASE", "dbname"),
    ("PGHOST", "host"),
    ("PGOPTIONS", "options"),
    ("PGPASSFILE", "passfile"),
    ("PGPASSWORD", "password"),
    ("PGPORT", "port"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGTARGETSESSIONATTRS", "target_session_attrs"),
    ("PGTZ", "timezone"),
    ("PGUSER", "user"),
];

/// A value and the variable that gave it, for messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Variable<'a> {
    pub name: String,
    pub value: &'a str,
}

/// A value of the process or of a file.
#[derive(Clone, Debug)]
pub struct RawValue {
    pub text: String,
    literal: String,
    oddity: Option<&'static str>,
    line: Option<usize>,
    /// The `_FILE` variable that the value was read through, and its file.
    source: Option<(String, PathBuf)>,
}

impl RawValue {
    fn new(read: &value::ParsedValue<'_>, literal: &str, line: Option<usize>) -> Self {
        let (text, literal) = (read.text.to_owned(), literal.to_owned());
        Self { text, literal, oddity: read.oddity, line, source: None }
    }

    fn of_file((variable, file): (&str, PathBuf), text: String) -> Self {
        let source = Some((variable.to_owned(), file));
        Self { literal: text.clone(), text, oddity: None, line: None, source }
    }
}

#[derive(Clone, Default, Debug)]
pub struct Environment {
    values: BTreeMap<String, RawValue>,
    /// The one that was read, for messages.
    file: String,
    /// What holds where no variable has a value, by its name without prefix: what it is called, and the value.
    below: BTreeMap<String, (String, String)>,
    file_problems: Vec<FileProblem>,
    home: Option<PathBuf>,
    state_directory: Option<PathBuf>,
    is_kubernetes: bool,
}

impl Environment {
    /// Reads the server's variables from the process and from the file named by `CONFIG_ENV_FILE`.
    /// A missing file is ignored. Then reads the files of the `_FILE` variables.
    pub fn load(process: impl Iterator<Item = (OsString, OsString)>) -> Result<Self, CommandError> {
        Self::load_with_secrets(process, Path::new(SECRETS_DIRECTORY))
    }

    fn load_with_secrets(
        process: impl Iterator<Item = (OsString, OsString)>,
        secrets: &Path,
    ) -> Result<Self, CommandError> {
        let mut environment = Self::default();
        for (name, value) in process {
            if name == "HOME" {
                environment.home = Some(PathBuf::from(value));
                continue;
            }
            if name == "STATE_DIRECTORY" {
                environment.state_directory = Some(PathBuf::from(value));
                continue;
            }
            environment.is_kubernetes |= name == "KUBERNETES_SERVICE_HOST";
            let Ok(name) = name.into_string() else { continue };
            let name = name.trim_start_matches(BYTE_ORDER_MARK).trim();
            if !is_ours(name) {
                continue;
            }
            let value = value.into_string().map_err(|_| {
                CommandError::usage(
                    format!("{name} cannot be read"),
                    "its value is not UTF-8",
                    "give it a value in UTF-8",
                )
            })?;
            let given = RawValue::new(&value::of_process(name, &value), &value, None);
            environment.values.insert(name.to_owned(), given);
        }
        environment.overlay()?;
        environment.read_value_files(secrets);
        Ok(environment)
    }

    fn overlay(&mut self) -> Result<(), CommandError> {
        let Some(file) = self.get("CONFIG_ENV_FILE") else { return Ok(()) };
        let what = format!("{} names {}, which cannot be used", file.name, file.value);
        let bytes = match std::fs::read(file.value) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => {
                let remedy = "make the file readable for the user that the server runs as";
                return Err(CommandError::machine(what, error.to_string(), remedy));
            }
        };
        let assignments = file::assignments(&bytes).map_err(|cause| {
            let remedy =
                "write one NAME=VALUE per line; a leading `export`, quotes and comments with # are accepted";
            CommandError::usage(what, cause, remedy)
        })?;
        self.file = file.value.to_owned();
        self.values.extend(assignments);
        Ok(())
    }

    /// The raw value, including surrounding quotes, spaces and comments.
    pub fn literal<'a>(&'a self, variable: &Variable<'a>) -> &'a str {
        self.values.get(&variable.name).map_or(variable.value, |given| &given.literal)
    }

    /// Adds the file and line number to an error about a variable from the environment file.
    pub fn locate(&self, refusal: CommandError) -> CommandError {
        let mut words = refusal.what.split([' ', '=']);
        let Some(line) = words.find_map(|word| self.values.get(word)?.line) else { return refusal };
        CommandError {
            cause: format!("{} (line {line} of {})", refusal.cause, self.file),
            ..refusal
        }
    }

    /// Reports values in effect that are probably not the intended ones.
    pub fn doubts(&self) -> impl Iterator<Item = LikelyMistake> {
        self.odd_secrets().chain(self.overridden_files())
    }

    /// Reports secrets in effect that seem to contain unintended characters.
    fn odd_secrets(&self) -> impl Iterator<Item = LikelyMistake> {
        self.values.iter().filter_map(|(name, given)| {
            let bare = without_prefix(name)?;
            let is_in_effect = is_known(bare) && self.get(bare)?.name == *name;
            let oddity = given.oddity.filter(|_| is_in_effect)?;
            let question = self.locate(CommandError::usage(
                format!("is the value of {name} intended?"),
                format!("it {oddity}, which counts as part of the value"),
                "remove the extra characters where the variable is set",
            ));
            Some(LikelyMistake { matter: StartupCheck::Secrets, question })
        })
    }

    /// The variable called `name` (without prefix), if it has a value.
    pub fn get(&self, name: &str) -> Option<Variable<'_>> {
        debug_assert!(is_known(name), "{name} is not listed");
        self.effective(name).or_else(|| self.below(name))
    }

    /// As [`Self::get`], for any name and without fallbacks.
    pub(crate) fn effective(&self, name: &str) -> Option<Variable<'_>> {
        PREFIXES.iter().find_map(|prefix| self.exact(prefix, name))
    }

    /// Returns this environment with fallbacks for unset variables. Each is a name without prefix,
    /// a name for messages and a value.
    pub fn over<'a>(&self, below: impl Iterator<Item = (String, String, &'a str)>) -> Self {
        let below = below.map(|(name, called, value)| (name, (called, value.to_owned())));
        Self { below: below.collect(), ..self.clone() }
    }

    /// Whether the stored setting of this variable is empty instead of its default.
    pub fn is_stored_empty(&self, name: &str) -> bool {
        self.below.get(name).is_some_and(|(_, value)| value.trim().is_empty())
    }

    /// Whether this variable has a stored setting, even one that the environment overrides.
    pub fn is_stored(&self, name: &str) -> bool {
        self.below(name).is_some()
    }

    fn below(&self, name: &str) -> Option<Variable<'_>> {
        let (called, value) = self.below.get(name)?;
        let is_set = !value.trim().is_empty();
        is_set.then(|| Variable { name: called.clone(), value })
    }

    /// The first of `names` that has a value; a BASALT_ name wins over every MINIO_ one.
    pub fn first_of(&self, names: &[&str]) -> Option<Variable<'_>> {
        let exact = |prefix: &'static str| names.iter().find_map(|name| self.exact(prefix, name));
        let below = || names.iter().find_map(|name| self.below(name));
        PREFIXES.into_iter().find_map(exact).or_else(below)
    }

    fn exact(&self, prefix: &str, name: &str) -> Option<Variable<'_>> {
        let name = format!("{prefix}{name}");
        let RawValue { text: value, source, .. } = self.values.get(&name)?;
        let name = source.as_ref().map_or(name, |(variable, _)| variable.clone());
        (!value.trim().is_empty()).then_some(Variable { name, value })
    }

    /// The parameters of a PostgreSQL connection that libpq's variables set.
    pub fn postgres_defaults(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let set = OF_POSTGRES
            .iter()
            .filter_map(|(name, parameter)| Some((*parameter, &self.values.get(*name)?.text[..])));
        set.filter(|(_, value)| !value.is_empty())
    }

    pub fn home(&self) -> Option<&PathBuf> {
        self.home.as_ref()
    }

    /// The systemd state directory of this service.
    pub fn state_directory(&self) -> Option<&PathBuf> {
        self.state_directory.as_ref()
    }

    /// Kubernetes started the process.
    pub fn is_kubernetes(&self) -> bool {
        self.is_kubernetes
    }

    /// Of all variables that have a value, without their prefixes.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let set = self.all().filter_map(|(name, _)| without_prefix(name));
        set.chain(self.below.keys().map(String::as_str))
    }

    /// The `MINIO_` variables that have a value, without their prefix, whether or not they are read.
    pub fn of_minio(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.values.iter();
        all.filter_map(|(name, given)| Some((name.strip_prefix("MINIO_")?, given.text.trim())))
            .filter(|(_, value)| !value.is_empty())
    }

    /// All variables that have a value, with their prefixes.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.values.iter().map(|(name, given)| (name.as_str(), given.text.trim()));
        all.filter(|(name, value)| !value.is_empty() && !is_of_postgres(name))
    }
}

/// Whether the variable `name`, without its prefix, has an effect.
pub(crate) fn is_known(name: &str) -> bool {
    let has_file = |name| WITH_FILE.contains(&name);
    VARIABLES.iter().any(|(known, _)| *known == name)
        || has_file(name.strip_suffix("_FILE").unwrap_or(name))
        || is_variable(name)
        || OLDER_NAMES.contains(&name)
}

pub(crate) fn without_prefix(name: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix))
}

/// MinIO's internal variables begin with an underscore. They are read only to be named in the log.
fn is_ours(name: &str) -> bool {
    without_prefix(name).is_some() || name.starts_with("_MINIO_") || is_of_postgres(name)
}

fn is_of_postgres(name: &str) -> bool {
    OF_POSTGRES.iter().any(|(known, _)| *known == name)
}

impl Environment {
    pub fn of(pairs: &[(&str, &str)]) -> Self {
        let pairs = pairs.iter().map(|(name, value)| (name.into(), value.into()));
        Self::load(pairs).expect("a valid environment")
    }
}

/// The checks confirmed on the command line or in the environment.
pub fn confirmed(
    flags: &[StartupCheck],
    environment: &Environment,
) -> Result<Vec<StartupCheck>, CommandError> {
    let mut confirmed = flags.to_vec();
    let Some(variable) = environment.get("CONFIRM") else { return Ok(confirmed) };
    for word in variable.value.split([',', ' ']).filter(|word| !word.is_empty()) {
        confirmed.push(StartupCheck::from_str(word, true).map_err(|_| {
            CommandError::usage(
                format!("{}={} is not valid", variable.name, variable.value),
                format!("`{word}` is not a check that can be confirmed"),
                "use the word from the start-up error; separate several with commas",
            )
        })?);
    }
    Ok(confirmed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_basalt_name_wins_and_blank_is_unset() {
        let both = Environment::of(&[("MINIO_REGION", "m"), ("BASALT_REGION", "b")]);
        let region = both.get("REGION").unwrap();
        assert_eq!((region.name.as_str(), region.value), ("BASALT_REGION", "b"));
        let empty = Environment::of(&[("MINIO_REGION", "m"), ("BASALT_REGION", " ")]);
        assert_eq!(empty.get("REGION").unwrap().value, "m");
        assert_eq!(Environment::of(&[("REGION", "x")]).get("REGION"), None);
        assert!(!both.is_kubernetes());
        assert!(Environment::of(&[("KUBERNETES_SERVICE_HOST", "10.96.0.1")]).is_kubernetes());
    }

    #[test]
    fn a_file_overrides_the_process() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("env");
        let text =
            "# comment\n\nexport MINIO_ROOT_USER=\"from file\"\nMINIO_REGION='r=1'\nPATH=x\n";
        std::fs::write(&path, text).unwrap();
        let file = path.to_str().unwrap();
        let environment = Environment::of(&[
            ("MINIO_ROOT_USER", "from process"),
            ("MINIO_ROOT_PASSWORD", "kept"),
            ("MINIO_CONFIG_ENV_FILE", file),
        ]);
        assert_eq!(environment.get("ROOT_USER").unwrap().value, "from file");
        assert_eq!(environment.get("ROOT_PASSWORD").unwrap().value, "kept");
        assert_eq!(environment.get("REGION").unwrap().value, "r=1");
    }

    #[test]
    fn a_missing_file_is_ignored_and_a_malformed_one_refused() {
        let missing = ("MINIO_CONFIG_ENV_FILE", "/nonexistent/env");
        assert!(Environment::of(&[missing]).get("REGION").is_none());
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("env");
        std::fs::write(&path, "A=1\nwhat is this\n").unwrap();
        let pairs = [("MINIO_CONFIG_ENV_FILE".into(), path.into())];
        let refused = Environment::load(pairs.into_iter()).unwrap_err();
        assert!(refused.cause.contains("line 2"), "{refused}");
    }
}
