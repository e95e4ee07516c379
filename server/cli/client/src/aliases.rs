//! Reads and stores aliases: the `MC_HOST_*` variables, a file of those, and `mc`'s file `config.json`.
//!
//! Members of the file that this client does not know are kept, because `mc` may share it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::deletion;
use crate::error::{Context, Error, Result};

const VARIABLE_PREFIX: &str = "MC_HOST_";
const VARIABLES_FILE: &str = "MC_CONFIG_ENV_FILE";
const FILE_NAME: &str = "config.json";
const FILE_VERSION: &str = "10";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Alias {
    pub(crate) url: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) session_token: String,
    pub(crate) api: String,
    /// `off` and `dns` put the bucket into the host name.
    pub(crate) path: String,
    #[serde(flatten)]
    pub(crate) others: Map<String, Value>,
}

impl Alias {
    pub(crate) fn anonymous(url: &str) -> Self {
        let (url, api, path) = (url.to_owned(), "s3v4".to_owned(), "auto".to_owned());
        Self { url, api, path, ..Self::default() }
    }

    /// Parses `SCHEME://[ACCESS:SECRET[:TOKEN]@]HOST`. Nothing in it is percent-encoded.
    fn of_variable(value: &str) -> Option<Self> {
        let (scheme, rest) = value.split_once("://")?;
        let (keys, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let mut keys = keys.splitn(3, ':').map(str::to_owned);
        let mut next = || keys.next().unwrap_or_default();
        let (access_key, secret_key, session_token) = (next(), next(), next());
        let anonymous = Self::anonymous(&format!("{scheme}://{host}"));
        Some(Self { access_key, secret_key, session_token, ..anonymous })
    }
}

#[derive(Default, Serialize, Deserialize)]
struct ConfigFile {
    version: String,
    #[serde(default)]
    aliases: BTreeMap<String, Alias>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

pub(crate) struct Aliases {
    directory: PathBuf,
}

impl Aliases {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Self { directory: directory.unwrap_or_else(default_directory) }
    }

    pub(crate) fn certs_dir(&self) -> PathBuf {
        self.directory.join("certs")
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.directory.join(FILE_NAME)
    }

    /// A variable overrides the file of variables, and that overrides `config.json`.
    pub(crate) fn get(&self, name: &str) -> Result<Option<Alias>> {
        let Some(value) = std::env::var_os(format!("{VARIABLE_PREFIX}{name}")) else {
            return match in_variables_file()?.remove(name) {
                Some((alias, _)) => Ok(Some(alias)),
                None => Ok(self.read()?.aliases.remove(name)),
            };
        };
        let remedy = "write it as https://ACCESS_KEY:SECRET_KEY@HOST:PORT";
        let invalid = || Error::usage(format!("{VARIABLE_PREFIX}{name} is not a URL"), remedy);
        value.to_str().and_then(Alias::of_variable).map(Some).ok_or_else(invalid)
    }

    /// Each alias, with `env` or the file as its source.
    pub(crate) fn all(&self) -> Result<BTreeMap<String, (Alias, String)>> {
        let file = self.file().display().to_string();
        let stored = self.read()?.aliases.into_iter().map(|(name, it)| (name, (it, file.clone())));
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.to_str()?.strip_prefix(VARIABLE_PREFIX)?.to_owned();
            Some((name, (Alias::of_variable(value.to_str()?)?, "env".to_owned())))
        });
        Ok(stored.chain(in_variables_file()?).chain(variables).collect())
    }

    /// Stores or removes an alias, and returns whether the file had it.
    pub(crate) fn set(&self, name: &str, alias: Option<Alias>) -> Result<bool> {
        let failed = || format!("cannot write {}", self.file().display());
        let _lock = self.lock().context(failed)?;
        let mut config = self.read()?;
        let before = match alias {
            Some(alias) => config.aliases.insert(name.to_owned(), alias),
            None => config.aliases.remove(name),
        };
        self.write(&config).context(failed)?;
        Ok(before.is_some())
    }

    /// Creates a private subdirectory for other state.
    pub(crate) fn subdirectory(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.directory.join(name);
        DirBuilder::new().recursive(true).mode(0o700).create(&path).map(|()| path)
    }

    fn lock(&self) -> io::Result<File> {
        let directory = File::open(self.subdirectory("")?)?;
        // Some network file systems have no locks. The file is still replaced atomically.
        let _ = directory.lock();
        Ok(directory)
    }

    fn read(&self) -> Result<ConfigFile> {
        let remedy = "repair or remove the file, or name another directory with --config-dir";
        let config = match fs::read(self.file()) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| Error::new(error, remedy)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(ConfigFile { version: FILE_VERSION.to_owned(), ..ConfigFile::default() })
            }
            Err(error) => Err(Error::new(error, remedy)),
        };
        let check = |config: ConfigFile| match config.version.as_str() {
            FILE_VERSION => Ok(config),
            other => Err(Error::new(format!("it has version {other}, not {FILE_VERSION}"), remedy)),
        };
        config.and_then(check).context(|| format!("cannot read {}", self.file().display()))
    }

    fn write(&self, config: &ConfigFile) -> io::Result<()> {
        // Only its owner can read a temporary file.
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(&serde_json::to_vec_pretty(config)?)?;
        file.as_file().sync_all()?;
        deletion::replace_own(file, &self.file())
    }
}

/// The aliases on the lines `MC_HOST_NAME=URL` of a file, each with that file's name.
fn in_variables_file() -> Result<BTreeMap<String, (Alias, String)>> {
    let Some(path) = std::env::var_os(VARIABLES_FILE).filter(|path| !path.is_empty()) else {
        return Ok(BTreeMap::new());
    };
    let file = path.display().to_string();
    let what = || format!("cannot read {file}, which {VARIABLES_FILE} names");
    let decode = |bytes: Vec<u8>| {
        basalt_encoding::text_encoding::decode(&bytes)
            .map_err(|it| Error::new(it, "save it as UTF-8"))
    };
    let text = fs::read(&path).map_err(Error::from).and_then(decode).context(what)?;
    let alias = |line: &str| {
        let (name, url) = line.split_once('=')?;
        let name = name.strip_prefix(VARIABLE_PREFIX).unwrap_or(name);
        let alias = Alias::of_variable(url).filter(|_| url.starts_with("http"))?;
        is_valid_name(name).then(|| (name.to_owned(), (alias, file.clone())))
    };
    let remedy = "write each as MC_HOST_NAME=https://ACCESS_KEY:SECRET_KEY@HOST:PORT";
    let lines = text.lines().map(str::trim).zip(1..);
    let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let invalid = |number: u32| Error::new(format!("line {number} is no alias"), remedy);
    let aliases = lines.map(|(line, number)| alias(line).ok_or_else(|| invalid(number)));
    aliases.collect::<Result<_>>().context(what)
}

/// `~/.mc`, or a directory in memory if that cannot be created, as in a read-only container.
fn default_directory() -> PathBuf {
    let home = std::env::home_dir().unwrap_or_else(|| "/".into());
    let usual = home.join(".mc");
    if usual.exists() || rustix::fs::access(&home, rustix::fs::Access::WRITE_OK).is_ok() {
        return usual;
    }
    let user = rustix::process::geteuid().as_raw();
    let in_memory = PathBuf::from(format!("/dev/shm/mc-{user}"));
    // It may exist, and another user may have created it.
    let _ = DirBuilder::new().mode(0o700).create(&in_memory);
    let is_private = |it: fs::Metadata| it.is_dir() && it.uid() == user && it.mode() & 0o077 == 0;
    if fs::symlink_metadata(&in_memory).is_ok_and(is_private) { in_memory } else { usual }
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-' || it == '_')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_secret_in_a_variable_may_contain_url_delimiters() {
        let alias = Alias::of_variable("https://key:a/b@c+d:token@node.test:9000").unwrap();
        assert_eq!(
            [alias.url, alias.access_key, alias.secret_key, alias.session_token],
            ["https://node.test:9000", "key", "a/b@c+d", "token"]
        );
        assert_eq!(Alias::of_variable("http://node.test").unwrap().access_key, "");
        assert!(Alias::of_variable("node.test").is_none());
    }

    #[test]
    fn a_change_keeps_unknown_members_and_never_replaces_a_damaged_file() {
        let directory = tempfile::tempdir().unwrap();
        let aliases = Aliases::new(Some(directory.path().into()));
        let stored = json!({ "version": "10", "x": 1, "aliases": { "old": { "license": "l" } } });
        fs::write(aliases.file(), stored.to_string()).unwrap();
        aliases.set("new", Some(Alias::anonymous("http://node.test"))).unwrap();
        let stored: Value = serde_json::from_slice(&fs::read(aliases.file()).unwrap()).unwrap();
        assert_eq!((&stored["x"], &stored["aliases"]["old"]["license"]), (&json!(1), &json!("l")));
        assert_eq!(fs::metadata(aliases.file()).unwrap().mode() & 0o777, 0o600);

        fs::write(aliases.file(), "{\"version\":").unwrap();
        assert!(aliases.set("new", None).is_err());
        assert_eq!(fs::read(aliases.file()).unwrap(), b"{\"version\":");
    }
}
