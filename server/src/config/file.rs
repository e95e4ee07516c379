//! Reads the YAML file of `--config`, in versions v1 and v2 of MinIO's format.
//!
//! Errors name the line but do not show it, because the file may hold the root password.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use basalt_config::error::CommandError;
use basalt_config::topology::pool_list::{AtLine, PoolList};
use basalt_encoding::text_encoding;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_saphyr::Spanned;

use super::addresses;
use crate::cli::minio_flags::NO_FILE_TRANSFER;

const FORMAT_REMEDY: &str = "write it as docs/operating/pools.md shows. Indent with spaces, and put \
                             values with special characters in quotes";

/// Empty values count as absent.
pub(super) struct ConfigFile {
    pub(super) path: PathBuf,
    pub(super) pools: Vec<PoolList>,
    pub(super) address: Option<String>,
    pub(super) console_address: Option<String>,
    pub(super) certs_dir: Option<PathBuf>,
    root_user: Option<AtLine<String>>,
    root_password: Option<AtLine<String>>,
}

type Text = Option<Spanned<String>>;
type UnknownFields = BTreeMap<String, IgnoredAny>;

#[derive(Deserialize)]
struct Header {
    version: Text,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Document<Pool> {
    #[serde(rename = "version")]
    _version: IgnoredAny,
    address: Text,
    console_address: Text,
    certs_dir: Text,
    #[serde(rename = "rootUser")]
    root_user: Text,
    #[serde(rename = "rootPassword")]
    root_password: Text,
    options: Option<BTreeMap<String, Option<BTreeMap<String, Text>>>>,
    pools: Option<Vec<Spanned<Pool>>>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

type PoolV1 = Vec<Spanned<String>>;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct PoolV2 {
    args: Vec<Spanned<String>>,
    set_drive_count: Text,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl From<PoolV1> for PoolV2 {
    fn from(args: PoolV1) -> Self {
        Self { args, set_drive_count: None, unknown: UnknownFields::new() }
    }
}

impl ConfigFile {
    pub(super) fn read(path: &Path, warnings: &mut Vec<String>) -> Result<Self, CommandError> {
        let bytes = fs::read(path).map_err(|error| {
            let remedy = "give --config or MINIO_CONFIG a YAML file that this user can read";
            CommandError::machine(unusable(path), error.to_string(), remedy)
        })?;
        let text =
            text_encoding::decode(&bytes).map_err(|error| invalid(path, error.to_string()))?;
        let header: Option<Header> = parse(path, &text)?;
        match header.and_then(|header| given(header.version)) {
            Some(version) if version.value == "v1" => Self::of::<PoolV1>(path, &text, warnings),
            Some(version) if version.value == "v2" => Self::of::<PoolV2>(path, &text, warnings),
            Some(AtLine { line, .. }) => {
                Err(invalid(path, format!("the version in line {line} is neither v1 nor v2")))
            }
            None => Err(invalid(path, "it has no version, such as `version: v2`")),
        }
    }

    fn of<Pool: DeserializeOwned + Into<PoolV2>>(
        path: &Path,
        text: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Self, CommandError> {
        let document: Document<Pool> = parse(path, text)?;
        let mut unknown = Vec::from_iter(document.unknown.into_keys());
        for (name, options) in document.options.unwrap_or_default() {
            let lines =
                options.unwrap_or_default().into_values().filter_map(given).map(|it| it.line);
            match (name.as_str(), lines.min()) {
                ("ftp" | "sftp", Some(line)) => {
                    let what = format!("options.{name} is not supported");
                    let value =
                        CommandError::usage(what, NO_FILE_TRANSFER.cause, NO_FILE_TRANSFER.remedy);
                    return Err(locate(path, AtLine { line, value }));
                }
                ("ftp" | "sftp", None) => {}
                _ => unknown.push(format!("options.{name}")),
            }
        }
        let mut pools = Vec::new();
        for pool in document.pools.unwrap_or_default() {
            let AtLine { line, value } = at_line(pool);
            let pool: PoolV2 = value.into();
            unknown.extend(pool.unknown.into_keys().map(|name| format!("pools.{name}")));
            let entries = pool.args.into_iter().map(at_line).collect();
            let set_drives = set_drives(path, pool.set_drive_count)?;
            pools.push(PoolList { line, entries, set_drives });
        }
        if pools.is_empty() {
            return Err(invalid(path, "it lists no pools"));
        }
        if !unknown.is_empty() {
            let (path, fields) = (path.display(), unknown.join(", "));
            warnings.push(format!("{path} has unknown fields, which have no effect: {fields}"));
        }
        Ok(Self {
            path: path.to_owned(),
            pools,
            address: address(path, document.address, |text| addresses::resolve(text).map(drop))?,
            console_address: address(path, document.console_address, |text| {
                addresses::resolve_console(text).map(drop)
            })?,
            certs_dir: given(document.certs_dir).map(|directory| directory.value.into()),
            root_user: given(document.root_user),
            root_password: given(document.root_password),
        })
    }

    /// The root credentials, each as its variable, a name for messages and its value.
    pub(super) fn root_variables(&self) -> impl Iterator<Item = (String, String, &str)> {
        let fields = [
            ("ROOT_USER", "rootUser", &self.root_user),
            ("ROOT_PASSWORD", "rootPassword", &self.root_password),
        ];
        fields.into_iter().filter_map(|(variable, field, given)| {
            let AtLine { line, value } = given.as_ref()?;
            let name = format!("{field} (line {line} of {})", self.path.display());
            Some((variable.to_owned(), name, value.as_str()))
        })
    }
}

/// Adds the line to the cause of an error.
pub(super) fn locate(path: &Path, AtLine { line, value }: AtLine<CommandError>) -> CommandError {
    CommandError { cause: format!("{} (line {line} of {})", value.cause, path.display()), ..value }
}

/// The parser's own messages are not used, because they quote keys, tags and values.
fn parse<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, CommandError> {
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { with_snippet: false })
        .map_err(|error| {
            let place = error.location().map_or("it".to_owned(), |at| {
                format!("line {}, column {}", at.line(), at.column())
            });
            let problem = match error {
                serde_saphyr::Error::DuplicateMappingKey { .. } => "repeats a key",
                _ => "is not valid YAML, or does not have the fields and lists of this version",
            };
            invalid(path, format!("{place} {problem}"))
        })
}

fn address(
    path: &Path,
    text: Text,
    check: fn(&str) -> Result<(), CommandError>,
) -> Result<Option<String>, CommandError> {
    let Some(AtLine { line, value }) = given(text) else { return Ok(None) };
    check(&value).map_err(|value| locate(path, AtLine { line, value }))?;
    Ok(Some(value))
}

/// 0 asks for the default size.
fn set_drives(path: &Path, text: Text) -> Result<Option<usize>, CommandError> {
    let Some(AtLine { line, value }) = given(text) else { return Ok(None) };
    let count = value.parse().map(|count| Some(count).filter(|count| *count > 0));
    count.map_err(|_| invalid(path, format!("set-drive-count in line {line} is not a number")))
}

fn at_line<T>(spanned: Spanned<T>) -> AtLine<T> {
    AtLine { line: spanned.referenced.line(), value: spanned.value }
}

fn given(text: Text) -> Option<AtLine<String>> {
    text.map(at_line).filter(|text| !text.value.is_empty())
}

fn unusable(path: &Path) -> String {
    format!("the configuration file {} cannot be used", path.display())
}

fn invalid(path: &Path, cause: impl Into<String>) -> CommandError {
    CommandError::usage(unusable(path), cause, FORMAT_REMEDY)
}
