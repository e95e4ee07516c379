//! `admin accesskey`, and its old name `admin user svcacct`.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_admin_types::access_keys::{CreatedKey, Credentials, KeyInfo, UserKeys};
use basalt_admin_types::read;
use basalt_encoding::date;
use basalt_encoding::secret::{ACCESS_KEY_CHARACTERS, SECRET_CHARACTERS, random_text};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::users::Named;
use crate::error::{Context, Result};
use crate::input::{POLICY, read_document};
use crate::output::{Field, without_empty};
use crate::remote::{Remote, admin};
use crate::session::Session;
use crate::units::{now_ms, parse_duration};

/// The two commands list keys in different forms.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spelling {
    AccessKey,
    ServiceAccount,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Create a key with the rights of a user, or with fewer
    #[command(alias = "add")]
    Create {
        alias: String,
        /// [default: the alias's user]
        user: Option<String>,
        /// [default: random]
        #[arg(long, value_name = "KEY")]
        access_key: Option<String>,
        #[command(flatten)]
        properties: Properties,
    },
    /// Change a key
    #[command(alias = "set")]
    Edit {
        alias: String,
        access_key: String,
        #[command(flatten)]
        properties: Properties,
    },
    /// List the keys of users
    #[command(visible_alias = "ls")]
    List(List),
    /// Show a key
    Info {
        #[command(flatten)]
        key: Named,
        /// Print only its policy
        #[arg(long)]
        policy: bool,
    },
    /// Delete a key
    #[command(visible_alias = "rm")]
    Remove(Named),
    /// Accept a key again
    Enable(Named),
    /// Refuse a key
    Disable(Named),
}

#[derive(Args, Debug)]
pub(crate) struct Properties {
    /// [default for a new key: random]
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    secret_key: Option<String>,
    /// Limit the key to this policy in JSON; - is standard input
    #[arg(long, value_name = "FILE")]
    policy: Option<String>,
    /// A name that says what the key is for
    #[arg(long)]
    name: Option<String>,
    #[arg(long, alias = "comment", value_name = "TEXT")]
    description: Option<String>,
    /// When it expires, such as 2030-01-31 or 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    expiry: Option<u64>,
    /// After how long it expires, such as 720h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "expiry")]
    expiry_duration: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct List {
    alias: String,
    /// [default: all users if the alias may list them, or else its own]
    users: Vec<String>,
    /// List the keys of all users
    #[arg(long, conflicts_with_all = ["users", "own"])]
    all: bool,
    /// List the keys of the alias's user
    #[arg(long = "self", conflicts_with = "users")]
    own: bool,
    /// List only the users
    #[arg(long, group = "kind")]
    users_only: bool,
    /// List only temporary credentials
    #[arg(long, group = "kind")]
    temp_only: bool,
    /// List no temporary credentials
    #[arg(long, group = "kind")]
    svcacc_only: bool,
}

fn parse_time(text: &str) -> std::result::Result<u64, &'static str> {
    date::parse_iso(text).ok_or("expected a date or a time, such as 2030-01-31T12:00:00Z")
}

impl Properties {
    /// The request's JSON body, with the member names in `names`.
    fn body(&self, names: [&str; 5]) -> Result<Value> {
        let policy = self.policy.as_deref().map(|file| read_document(Some(file), &POLICY));
        let policy = policy.transpose()?;
        let from_now = self.expiry_duration.map(|duration| now_ms() + duration.as_millis() as u64);
        let expiry = self.expiry.or(from_now).map(date::iso);
        let values = [
            json!(self.secret_key),
            json!(policy),
            json!(self.name),
            json!(self.description),
            json!(expiry),
        ];
        Ok(names.into_iter().zip(values).filter(|(_, value)| !value.is_null()).collect())
    }
}

impl Command {
    pub(crate) fn run(self, session: &Session, spelling: Spelling) -> Result<()> {
        let change = |alias: &str, key: &str, changes: Option<Value>, done: &str| {
            let remote = session.remote(alias)?;
            let call = match changes {
                Some(changes) => {
                    admin::call("POST", "update-service-account").body(remote.encrypt(changes))
                }
                None => admin::call("DELETE", "delete-service-account"),
            };
            remote
                .send(&call.query("accessKey", key))
                .context(|| format!("cannot change the access key `{key}`"))?;
            session.output.success(
                json!({ "accessKey": key }),
                format!("{done} access key `{key}` successfully."),
            );
            Ok(())
        };
        match self {
            Self::Create { alias, user, access_key, properties } => {
                create(session, &*session.remote(&alias)?, (user, access_key), &properties)
            }
            Self::Edit { alias, access_key, properties } => {
                let changes = properties.body([
                    "newSecretKey",
                    "newPolicy",
                    "newName",
                    "newDescription",
                    "newExpiration",
                ])?;
                change(&alias, &access_key, Some(changes), "Edited")
            }
            Self::List(list) => list.run(session, spelling),
            Self::Info { key, policy } => show(session, &key, policy),
            Self::Remove(key) => change(&key.alias, &key.name, None, "Removed"),
            Self::Enable(key) => {
                change(&key.alias, &key.name, Some(json!({ "newStatus": "on" })), "Enabled")
            }
            Self::Disable(key) => {
                change(&key.alias, &key.name, Some(json!({ "newStatus": "off" })), "Disabled")
            }
        }
    }
}

fn create(
    session: &Session,
    remote: &Remote,
    (user, access_key): (Option<String>, Option<String>),
    properties: &Properties,
) -> Result<()> {
    let mut body = properties.body(["secretKey", "policy", "name", "description", "expiration"])?;
    body["targetUser"] = user.unwrap_or_default().into();
    body["accessKey"] = access_key.unwrap_or_else(|| random_text(ACCESS_KEY_CHARACTERS)).into();
    body["secretKey"] =
        properties.secret_key.clone().unwrap_or_else(|| random_text(SECRET_CHARACTERS)).into();
    let created = remote
        .decrypted_json(&admin::call("PUT", "add-service-account").body(remote.encrypt(body)));
    let created = created.context(|| "cannot create the access key".to_owned())?;
    let Credentials { access_key: key, secret_key: secret, expiration: expiry } =
        read::<CreatedKey>(&created).credentials;
    let text =
        format!("Access Key: {key}\nSecret Key: {secret}\nExpiration: {}", expiry_text(&expiry));
    let fields = json!({
        "accessKey": key, "secretKey": secret, "accountStatus": "enabled", "expiration": expiry,
        "name": properties.name, "description": properties.description,
    });
    session.output.success(without_empty(fields), text);
    Ok(())
}

fn expiry_text(expiry: &str) -> &str {
    if date::parse_iso(expiry).is_some_and(|ms| ms > 0) { expiry } else { "no-expiry" }
}

fn show(session: &Session, Named { alias, name }: &Named, is_policy_only: bool) -> Result<()> {
    let call = admin::call("GET", "info-service-account").query("accessKey", name);
    let key = session.remote(alias)?.decrypted_json(&call);
    let mut key = key.context(|| format!("cannot read the access key `{name}`"))?;
    let info: KeyInfo = read(&key);
    let policy: Value = serde_json::from_str(&info.policy).unwrap_or_default();
    if is_policy_only {
        session.output.print(&policy, format!("{policy:#}"));
        return Ok(());
    }
    let lines = [
        ("AccessKey", name.as_str()),
        ("ParentUser", &info.parent_user),
        ("Status", &info.account_status),
        ("Name", &info.name),
        ("Description", &info.description),
        ("Policy", if info.implied_policy { "implied" } else { "embedded" }),
        ("Expiration", expiry_text(&info.expiration)),
    ];
    let text = lines.map(|(label, value)| format!("{label}: {value}")).join("\n");
    (key["accessKey"], key["policy"]) = (name.as_str().into(), policy);
    session.output.success(without_empty(key), text);
    Ok(())
}

impl List {
    fn run(self, session: &Session, spelling: Spelling) -> Result<()> {
        let remote = session.remote(&self.alias)?;
        let kind = match spelling {
            _ if self.users_only => "users-only",
            _ if self.temp_only => "sts-only",
            Spelling::AccessKey if !self.svcacc_only => "all",
            _ => "svcacc-only",
        };
        let list = |is_all: bool| {
            let call = admin::call("GET", "list-access-keys-bulk").query("listType", kind);
            remote.decrypted_json(
                &call.queries("users", &self.users).queries("all", is_all.then_some(true)),
            )
        };
        let users = match list(self.users.is_empty() && !self.own) {
            Err(error) if error.status() == Some(403) && self.users.is_empty() && !self.all => {
                list(false)
            }
            users => users,
        };
        let users = users.context(|| "cannot list the access keys".to_owned())?;
        for (user, keys) in read::<BTreeMap<String, UserKeys<Value>>>(&users) {
            let (permanent, temporary) = (&keys.service_accounts, &keys.sts_keys);
            let line = |key: &Value| {
                let KeyInfo { access_key, expiration, .. } = read(key);
                format!("{access_key}, expires: {}", expiry_text(&expiration))
            };
            if spelling == Spelling::ServiceAccount {
                permanent
                    .items()
                    .iter()
                    .for_each(|key| session.output.success(key.clone(), line(key)));
                continue;
            }
            let mut text = format!("User: {user}");
            for (keys, is_temporary) in [(permanent, false), (temporary, true)] {
                text.extend(
                    keys.items()
                        .iter()
                        .map(|key| format!("\n  {}, sts: {is_temporary}", line(key))),
                );
            }
            session
                .output
                .success(json!({ "user": user, "stsKeys": temporary, "svcaccs": permanent }), text);
        }
        Ok(())
    }
}
