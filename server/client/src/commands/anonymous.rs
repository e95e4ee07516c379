//! `anonymous`, and its old name `policy`.

mod policy;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};
use wildmatch::WildMatch;

use crate::error::{Context, Error, Result, unless};
use crate::input::read_json;
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::output::without_empty;
use crate::remote::call::Call;
use crate::session::{Program, Session};
use policy::{Access, Policy};

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Set the access to all keys that begin with a prefix
    Set {
        permission: Permission,
        #[command(flatten)]
        target: Target,
    },
    /// Replace the bucket policy by a JSON file
    SetJson {
        file: String,
        #[command(flatten)]
        target: Target,
    },
    /// Show the access to a bucket or a prefix
    Get(Target),
    /// Print the bucket policy
    GetJson(Target),
    /// List the public prefixes
    List(Target),
    /// List the URLs of public objects
    Links {
        #[command(flatten)]
        target: Target,
        /// Include the contents of folders
        #[arg(long, short)]
        recursive: bool,
    },
    // Early releases of `mc` had no `set`.
    #[command(hide = true)]
    None(Target),
    #[command(hide = true)]
    Download(Target),
    #[command(hide = true)]
    Upload(Target),
    #[command(hide = true)]
    Public(Target),
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// ALIAS/BUCKET[/PREFIX]
    target: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Permission {
    /// No access
    #[value(alias = "none")]
    Private,
    /// Read and list
    Download,
    /// Write and delete
    Upload,
    /// Both
    Public,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Set { permission, target } => target.set(session, permission),
            Self::None(target) => target.set(session, Permission::Private),
            Self::Download(target) => target.set(session, Permission::Download),
            Self::Upload(target) => target.set(session, Permission::Upload),
            Self::Public(target) => target.set(session, Permission::Public),
            Self::SetJson { file, target: Target { target } } => {
                write(&session.bucket(&target)?, &Policy::new(read_json(Some(&file))?)?)?;
                let fields =
                    json!({ "operation": "set-json", "bucket": target, "permission": file });
                session.output.success(
                    fields,
                    format!("Access permission for `{target}` is set from `{file}`"),
                );
                Ok(())
            }
            Self::Get(target) => target.get(session, "get"),
            Self::GetJson(target) => target.get(session, "get-json"),
            Self::List(target) => target.list(session),
            Self::Links { target, recursive } => target.links(session, recursive),
        }
    }
}

impl Target {
    fn set(&self, session: &Session, permission: Permission) -> Result<()> {
        let (Self { target }, path) = (self, session.in_bucket(&self.target)?);
        let reads = matches!(permission, Permission::Download | Permission::Public);
        let writes = matches!(permission, Permission::Upload | Permission::Public);
        if path.key().contains('?') && (reads || writes) {
            let cause = "a policy takes the `?` in this prefix for any character";
            return Err(Error::usage(cause, "write the policy, and apply it with `set-json`"));
        }
        let (mut policy, access) = (read(&path)?, Access { reads, writes });
        policy.set(path.bucket(), path.key(), access);
        write(&path, &policy)?;
        let (prefix, mut reached) = (format!("{}/{}", path.bucket(), path.key()), access.name());
        for (pattern, wider) in policy.public_resources() {
            let is_covered = pattern.ends_with('*') && WildMatch::new(&pattern).matches(&prefix);
            let literal = pattern.split(['*', '?']).next().unwrap_or_default();
            let overlaps =
                literal.starts_with(&prefix) || literal != pattern && prefix.starts_with(literal);
            if overlaps && (wider.reads && !reads || wider.writes && !writes) {
                let cause = format!(
                    "the bucket policy still has the permission `{}` for `{pattern}`",
                    wider.name()
                );
                let remains = Error::new(
                    cause,
                    "withdraw it with `set private` for a prefix, or else with `get-json` and `set-json`",
                );
                if is_covered && session.program == Program::Basalt {
                    return Err(remains).context(|| format!("`{target}` is not {}", access.name()));
                }
                session.output.warn(&remains);
                reached = if is_covered { "custom" } else { reached };
            }
        }
        let permission = policy.permission(path.bucket(), path.key());
        let fields = json!({ "operation": "set", "bucket": target, "permission": permission });
        session
            .output
            .success(fields, format!("Access permission for `{target}` is set to `{reached}`"));
        Ok(())
    }

    fn get(&self, session: &Session, operation: &str) -> Result<()> {
        let (Self { target }, path) = (self, session.in_bucket(&self.target)?);
        let policy = read(&path)?;
        let (permission, document) =
            (policy.permission(path.bucket(), path.key()), policy.document());
        let text = match operation {
            "get" => format!("Access permission for `{target}` is `{permission}`"),
            _ => format!("{:#}", document.clone().unwrap_or_else(|| json!({}))),
        };
        let fields = json!({ "operation": operation, "bucket": target, "permission": permission, "anonymous": document });
        session.output.success(without_empty(fields), text);
        Ok(())
    }

    fn list(&self, session: &Session) -> Result<()> {
        let path = session.in_bucket(&self.target)?;
        let resources = read(&path)?.public_resources().into_iter();
        for (resource, access) in
            resources.filter(|(it, _)| it.starts_with(path.path()) || !it.contains('/'))
        {
            let allow = match (access.reads, access.writes) {
                (true, true) => "readwrite",
                (true, false) => "readonly",
                (false, _) => "writeonly",
            };
            session.output.print(
                &json!({ "resource": resource, "allow": allow }),
                format!("{resource} => {allow}"),
            );
        }
        Ok(())
    }

    fn links(&self, session: &Session, is_recursive: bool) -> Result<()> {
        let path = session.in_bucket(&self.target)?;
        for (resource, access) in read(&path)?.public_resources() {
            let Some(prefix) = resource.strip_suffix('*').filter(|_| access.reads) else {
                continue;
            };
            let prefix = match prefix {
                _ if prefix.starts_with(path.path()) => prefix,
                _ if path.path().starts_with(prefix) => path.path(),
                _ => continue,
            };
            let location = Location::Remote(path.with_path(prefix.to_owned()));
            for entry in Listing::new(is_recursive, false, false).of(&location) {
                let object = path.with_path(location.parent().join(&entry?.name).path().to_owned());
                let url = format!(
                    "{}{}",
                    path.remote.url(),
                    Call::new("GET", object.bucket(), object.key())
                );
                session.output.success(json!({ "url": url }), url);
            }
        }
        Ok(())
    }
}

pub(super) fn permission_of(path: &RemotePath) -> Result<&'static str> {
    Ok(read(path)?.permission(path.bucket(), path.key()))
}

fn read(path: &RemotePath) -> Result<Policy> {
    let document =
        unless("NoSuchBucketPolicy", path.remote.json(&path.bucket_call("GET", "policy")));
    let policy = document
        .and_then(|document: Option<Value>| Policy::new(document.unwrap_or_else(|| json!({}))));
    policy.context(|| format!("cannot read the policy of `{path}`"))
}

fn write(path: &RemotePath, policy: &Policy) -> Result<()> {
    let call = match policy.document() {
        Some(document) => path.bucket_call("PUT", "policy").document(document.to_string()),
        None => path.bucket_call("DELETE", "policy"),
    };
    path.remote.send(&call).map(drop).context(|| format!("cannot change the policy of `{path}`"))
}
