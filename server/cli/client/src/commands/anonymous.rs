//! `anonymous`, and its old name `policy`.

mod exposure;
mod policy;

use std::collections::BTreeMap;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};
use wildmatch::WildMatch;

use crate::error::{Context, Error, Result, unless};
use crate::input::{POLICY, read_document};
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::output::without_empty;
use crate::remote::call::Call;
use crate::session::{Program, Session};
use exposure::{Exposure, Grant, fixed_head};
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
                let path = session.bucket(&target)?;
                write(&path, &Policy::new(read_document(Some(&file), &POLICY)?)?)?;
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
        let exposure = Exposure::of(&path)?;
        let mut excess = Vec::from_iter(exposure.grants.iter().filter(|it| it.exceeds(access)));
        excess.sort_by_key(|grant| (!grant.covers_prefix, !grant.names_objects()));
        if let Some(grant) = excess.first() {
            let remains = remains(grant, excess.len() - 1);
            if grant.covers_prefix && session.program == Program::Basalt {
                return Err(remains).context(|| format!("`{target}` is not {}", access.name()));
            }
            session.output.warn(&remains);
        } else if exposure.is_open_otherwise {
            let remains = Error::new(
                "the store lets anonymous clients read or list without a bucket policy",
                "withdraw that in the store's identities or ACLs",
            );
            if session.program == Program::Basalt {
                return Err(remains).context(|| format!("`{target}` is not {}", access.name()));
            }
            session.output.warn(&remains);
        } else if access != Access::default() && exposure.permission != access.name() {
            session.output.warn(&match exposure.is_blocked {
                true => Error::new(
                    "the bucket's public access block keeps anonymous clients out",
                    "turn off its RestrictPublicBuckets to open the prefix",
                ),
                false => Error::new(
                    "the bucket policy denies some of these requests",
                    "review it with `get-json`",
                ),
            });
        }
        let permission = exposure.permission;
        let text = format!("Access permission for `{target}` is set to `{permission}`");
        let fields = json!({ "operation": "set", "bucket": target, "permission": permission });
        session.output.success(fields, text);
        Ok(())
    }

    fn get(&self, session: &Session, operation: &str) -> Result<()> {
        let (Self { target }, path) = (self, session.in_bucket(&self.target)?);
        let (document, permission) = (read(&path)?.document(), Exposure::of(&path)?.permission);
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
        let grants = Exposure::of(&path)?.grants;
        // The bucket itself is named only if no line for objects accounts for its statements.
        let has_objects = grants.iter().any(Grant::names_objects);
        let mut resources = BTreeMap::<&str, Vec<&Grant>>::new();
        for grant in grants.iter().filter(|grant| grant.names_objects() == has_objects) {
            resources.entry(&grant.resource).or_default().push(grant);
        }
        for (resource, grants) in resources {
            let access = grants.iter().map(|it| it.access()).fold(Access::default(), Access::with);
            let allow = match (access.reads, access.writes) {
                (true, true) => "readwrite",
                _ if grants.iter().any(|grant| grant.exceeds(access)) => "custom",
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
        let grants = Exposure::of(&path)?.grants;
        let readable = Vec::from_iter(grants.iter().filter(|grant| grant.access().reads));
        let patterns = Vec::from_iter(readable.iter().map(|it| WildMatch::new(&it.resource)));
        let heads = readable.iter().map(|grant| fixed_head(&grant.resource));
        let whole = format!("{}/{}", path.bucket(), path.key());
        let mut prefixes =
            Vec::from_iter(heads.map(|it| if it.starts_with(&whole) { it } else { &whole }));
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| {
            later == earlier || is_recursive && later.starts_with(*earlier)
        });
        for prefix in prefixes {
            let start = path.with_path(prefix.to_owned());
            let exposure = Exposure::of(&start)?;
            let is_all_public = matches!(&*exposure.permission, "download" | "public");
            let location = Location::Remote(start);
            for entry in Listing::new(is_recursive, false, false).of(&location) {
                let object = path.with_path(location.parent().join(&entry?.name).path().to_owned());
                let is_public = is_all_public
                    || patterns.iter().any(|pattern| pattern.matches(object.path()))
                        && (exposure.is_key_readable.is_none()
                            || Exposure::at(&object, object.key())?.is_key_readable == Some(true));
                if !is_public {
                    continue;
                }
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

/// Describes a grant that `set` has not withdrawn.
fn remains(grant: &Grant, others: usize) -> Error {
    const SHOWN: usize = 3;
    let mut actions = grant.actions[..grant.actions.len().min(SHOWN)].join(", ");
    if grant.actions.len() > SHOWN {
        actions += " and more";
    }
    let condition = if grant.is_conditional { " in some cases" } else { "" };
    let others = if others > 0 { ", and has further grants" } else { "" };
    let cause = format!(
        "the bucket policy still allows anonymous clients {actions} for `{}`{condition}{others}",
        grant.resource
    );
    Error::new(
        cause,
        "withdraw it with `set private` for a prefix, or else with `get-json` and `set-json`",
    )
}

pub(super) fn permission_of(path: &RemotePath) -> Result<String> {
    Ok(Exposure::of(path)?.permission)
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
    unless("NoSuchBucketPolicy", path.remote.send(&call))
        .map(drop)
        .context(|| format!("cannot change the policy of `{path}`"))
}
