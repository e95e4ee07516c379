//! `alias`, and its old name `config host`.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::aliases::{Alias, is_valid_name};
use crate::error::{Context, Error, Kind, Result};
use crate::input::{prompt, read_alias};
use crate::output::without_empty;
use crate::remote::call::Call;
use crate::session::Session;

const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Subcommand, Debug)]
pub(crate) enum Config {
    #[command(subcommand)]
    Host(Command),
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Check the credentials, and store them under a name
    #[command(aliases = ["s", "add"])]
    Set(Set),
    /// Show the aliases
    #[command(visible_alias = "ls")]
    List { alias: Option<String> },
    /// Delete an alias
    #[command(visible_alias = "rm")]
    Remove { alias: String },
    /// Print an alias as JSON
    Export { alias: String },
    /// Store an alias from a JSON file, or from standard input
    Import { alias: String, file: Option<String> },
}

#[derive(Args, Debug)]
pub(crate) struct Set {
    alias: String,
    /// Such as https://node1:9000
    url: String,
    /// [default: read from standard input]
    access_key: Option<String>,
    /// [default: read from standard input]
    #[arg(allow_hyphen_values = true)]
    secret_key: Option<String>,
    /// The signature version. With this flag, the server need not be running
    #[arg(long, value_parser = ["s3v4"], ignore_case = true)]
    api: Option<String>,
    /// `off` puts the bucket into the host name instead of the path
    #[arg(long, alias = "lookup", default_value = "auto", value_parser = ["auto", "on", "off", "path", "dns"])]
    path: String,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let missing =
            |name: &str| Error::new(format!("there is no alias `{name}`"), "see `alias list`");
        match self {
            Self::Set(set) => set.run(session)?,
            Self::List { alias: wanted } => {
                let mut all = session.aliases.all()?;
                all.retain(|name, _| {
                    wanted.as_ref().is_none_or(|it| it.trim_end_matches('/') == name)
                });
                if let Some(name) = wanted.filter(|_| all.is_empty()) {
                    return Err(missing(&name));
                }
                all.iter().for_each(|(name, (alias, source))| show(session, name, alias, source));
            }
            Self::Remove { alias } if session.aliases.set(&alias, None)? => {
                session.output.success(
                    json!({ "alias": alias, "URL": "" }),
                    format!("Removed `{alias}` successfully."),
                );
            }
            Self::Remove { alias } => return Err(missing(&alias)),
            Self::Export { alias } => {
                let document = json!(session.aliases.get(&alias)?.ok_or_else(|| missing(&alias))?);
                session.output.print(&document, document.to_string());
            }
            Self::Import { alias: name, file } => {
                let remedy = "pass the output of `alias export`";
                let alias = serde_json::from_value(read_alias(file.as_deref())?);
                store(session, &name, alias.map_err(|error| Error::usage(error, remedy))?, false)?;
            }
        }
        Ok(())
    }
}

impl Set {
    fn run(self, session: &Session) -> Result<()> {
        let access_key = self.access_key.map_or_else(|| prompt("Access key", false), Ok)?;
        let secret_key = self.secret_key.map_or_else(|| prompt("Secret key", true), Ok)?;
        let anonymous = Alias::anonymous(self.url.trim_end_matches('/'));
        let alias = Alias { access_key, secret_key, path: self.path, ..anonymous };
        store(session, self.alias.trim_end_matches('/'), alias, self.api.is_none())
    }
}

fn store(session: &Session, name: &str, alias: Alias, is_checked: bool) -> Result<()> {
    if !is_valid_name(name) {
        let remedy = "use letters, digits, - and _, and begin with a letter";
        return Err(Error::usage(format!("`{name}` cannot be the name of an alias"), remedy));
    }
    let remote = session.connect(name, &alias)?;
    if is_checked {
        // A store checks the signature before it looks for the bucket or at the policy.
        let bucket = format!("probe-{:016x}", fastrand::u64(..));
        match remote
            .send(&Call::new("GET", &bucket, "").query("location", "").timeout(PROBE_TIMEOUT))
        {
            Err(Error { kind: Kind::Response { code, .. }, .. })
                if matches!(code.as_str(), "NoSuchBucket" | "AccessDenied") =>
            {
                Ok(())
            }
            Ok(answer) if !String::from_utf8_lossy(&answer.body).contains("LocationConstraint") => {
                Err(Error::unexpected("it is not from an S3 API"))
            }
            probed => probed.map(drop),
        }
        .context(|| format!("cannot set the alias `{name}`"))?;
    }
    let fields = fields(name, &alias);
    session.aliases.set(name, Some(alias))?;
    session.output.success(fields, format!("Added `{name}` successfully."));
    Ok(())
}

fn fields(name: &str, alias: &Alias) -> Value {
    let Alias { url, access_key, secret_key, api, path, .. } = alias;
    without_empty(json!({
        "alias": name, "URL": url, "accessKey": access_key, "secretKey": secret_key, "api": api, "path": path,
    }))
}

fn show(session: &Session, name: &str, alias: &Alias, source: &str) {
    let Alias { url, access_key, secret_key, api, path, .. } = alias;
    let lines = [
        ("URL", url),
        ("AccessKey", access_key),
        ("SecretKey", secret_key),
        ("API", api),
        ("Path", path),
    ];
    let lines: String = lines.map(|(label, value)| format!("  {label:<9} : {value}\n")).concat();
    let mut fields = fields(name, alias);
    fields["src"] = source.into();
    session.output.success(fields, format!("{name}\n{lines}  Src       : {source}\n"));
}
