//! `ilm rule`. An edit changes only the elements that its flags name, and keeps all others.

mod import;
mod rule;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::error::{Context, Error, Result, unless};
use crate::location::RemotePath;
use crate::output::{Field, table};
use crate::remote::xml;
use crate::session::Session;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Manage the rules
    #[command(subcommand)]
    Rule(RuleCommand),
    // Earlier releases of `mc` had no `rule`.
    #[command(flatten)]
    Direct(RuleCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum RuleCommand {
    /// Add a rule
    Add(Change),
    /// Change the rule that --id names
    Edit(Change),
    /// List the rules
    #[command(visible_alias = "ls")]
    List { bucket: String },
    /// Delete rules
    #[command(visible_alias = "rm")]
    Remove {
        bucket: String,
        /// The rule to delete
        #[arg(long, required_unless_present = "all", conflicts_with = "all")]
        id: Option<String>,
        /// Delete all rules
        #[arg(long, requires = "force")]
        all: bool,
        /// Confirm --all
        #[arg(long)]
        force: bool,
    },
    /// Print the rules as JSON
    Export { bucket: String },
    /// Replace the rules by the JSON on standard input
    Import { bucket: String },
}

#[derive(Args, Debug)]
pub(crate) struct Change {
    /// ALIAS/BUCKET[/PREFIX]
    target: String,
    /// The rule's id [default for a new rule: random]
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    flags: rule::Flags,
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Rule(command) | Self::Direct(command)) = self;
        match command {
            RuleCommand::Add(change) => change.apply(session, true),
            RuleCommand::Edit(change) => change.apply(session, false),
            RuleCommand::List { bucket } => show(session, &bucket, false),
            RuleCommand::Export { bucket } => show(session, &bucket, true),
            RuleCommand::Remove { bucket, id, all, .. } => {
                let path = session.bucket(&bucket)?;
                let mut rules = if all { Vec::new() } else { read(&path)? };
                if let Some(id) = &id {
                    rules.remove(position(&rules, id)?);
                }
                write(&path, &rules)?;
                let text = format!(
                    "Removed {} from {bucket}.",
                    id.as_ref().map_or("all rules".into(), |id| format!("rule `{id}`"))
                );
                session.output.success(
                    json!({ "id": id.unwrap_or_default(), "target": bucket, "all": all }),
                    text,
                );
                Ok(())
            }
            RuleCommand::Import { bucket } => {
                let (path, rules) = (session.bucket(&bucket)?, import::read_rules()?);
                replace(session, &path, readable(&path)?.as_deref(), &rules)?;
                let text = format!("Lifecycle configuration imported successfully to `{bucket}`.");
                session.output.success(json!({ "target": bucket }), text);
                Ok(())
            }
        }
    }
}

impl Change {
    fn apply(mut self, session: &Session, is_new: bool) -> Result<()> {
        let (target, path) = (&self.target, session.in_bucket(&self.target)?);
        if !path.key().is_empty() && self.flags.prefix.replace(path.key().to_owned()).is_some() {
            return Err(Error::usage(
                "the target and --prefix both name a prefix",
                "leave one out",
            ));
        }
        let random = || is_new.then(|| format!("{:016x}", fastrand::u64(..)));
        let id = self
            .id
            .or_else(random)
            .ok_or_else(|| Error::usage("--id is missing", "see `ilm rule ls`"))?;
        let before = read(&path)?;
        let mut rules = before.clone();
        if is_new {
            rules.retain(|rule| rule["ID"] != id);
            rules.push(json!({ "ID": id, "Status": "Enabled", "Filter": "" }));
        }
        let at = position(&rules, &id)?;
        self.flags.apply(&mut rules[at])?;
        replace(session, &path, Some(&before), &rules)?;
        let text = match is_new {
            true => format!("Lifecycle configuration rule added with ID `{id}` to {target}."),
            false => format!("Lifecycle configuration rule with ID `{id}` modified in {target}."),
        };
        session.output.success(json!({ "target": target, "id": id }), text);
        Ok(())
    }
}

fn show(session: &Session, bucket: &str, is_export: bool) -> Result<()> {
    let rules = read(&session.bucket(bucket)?)?;
    if rules.is_empty() {
        let error = Error::response(
            404,
            "NoSuchLifecycleConfiguration".into(),
            format!("`{bucket}` has no lifecycle rules"),
        );
        return Err(Error { remedy: "add one with `ilm rule add`", ..error });
    }
    let config = json!({ "Rules": Vec::from_iter(rules.iter().map(rule::to_json)) });
    let head = ["ID", "STATUS", "FILTER", "ACTIONS"].map(str::to_owned);
    let rows = Vec::from_iter([head].into_iter().chain(rules.iter().map(rule::row)));
    let text = if is_export { config.to_string() } else { table(&rows) };
    session.output.success(json!({ "target": bucket, "config": config }), text);
    Ok(())
}

fn position(rules: &[Value], id: &str) -> Result<usize> {
    let found = rules.iter().position(|rule| rule["ID"] == id);
    found.ok_or_else(|| Error::new(format!("the bucket has no rule `{id}`"), "see `ilm rule ls`"))
}

fn read(bucket: &RemotePath) -> Result<Vec<Value>> {
    let document = bucket.remote.document(&bucket.bucket_call("GET", "lifecycle"));
    let document = match document {
        // Some stores give no code.
        Err(error) if error.status() == Some(404) && error.code().is_empty() => Ok(None),
        document => unless("NoSuchLifecycleConfiguration", document),
    };
    let document = document.context(|| format!("cannot read the lifecycle rules of `{bucket}`"))?;
    Ok(document.unwrap_or_default()["Rule"]
        .items()
        .iter()
        .filter(|it| it.is_object())
        .cloned()
        .collect())
}

fn write(bucket: &RemotePath, rules: &[Value]) -> Result<()> {
    let call = match rules.is_empty() {
        true => bucket.bucket_call("DELETE", "lifecycle"),
        false => bucket
            .bucket_call("PUT", "lifecycle")
            .document(xml::write("LifecycleConfiguration", &json!({ "Rule": rules }))),
    };
    bucket
        .remote
        .send(&call)
        .map(drop)
        .map_err(without_xml)
        .context(|| format!("cannot change the lifecycle rules of `{bucket}`"))
}

/// The user has given flags or JSON, and never sees the XML that the store complains of.
fn without_xml(error: Error) -> Error {
    if error.status() != Some(400) || !error.cause.contains("XML") {
        return error;
    }
    let detail = error.cause.split_once(": ").filter(|(_, detail)| !detail.contains("XML"));
    let cause = match detail {
        Some((_, detail)) => format!("the store does not accept the rules: {detail}"),
        None => "the store does not accept the rules".to_owned(),
    };
    let remedy = "check that it supports each action and condition, and their combination";
    Error { cause, remedy, ..error }
}

/// `None` if the caller may not read the rules.
fn readable(bucket: &RemotePath) -> Result<Option<Vec<Value>>> {
    match read(bucket) {
        Err(error) if error.status() == Some(403) => Ok(None),
        rules => rules.map(Some),
    }
}

/// Some stores accept what they do not implement, and leave it out. A rule without one of its
/// conditions would delete more than it should, so the rules from `before` are then put back.
fn replace(
    session: &Session,
    bucket: &RemotePath,
    before: Option<&[Value]>,
    sent: &[Value],
) -> Result<()> {
    write(bucket, sent)?;
    let Some(before) = before else { return Ok(()) };
    let stored = read(bucket)?;
    for (at, rule) in sent.iter().enumerate() {
        let (name, stored) = match rule["ID"].text() {
            "" => (format!("`Rules[{at}]`"), stored.get(at)),
            id => (format!("the rule `{id}`"), stored.iter().find(|it| it["ID"] == id)),
        };
        let lost = stored.map(|it| import::dropped_conditions(rule, it)).unwrap_or_default();
        if !lost.is_empty() {
            let cause = format!("the store drops the condition {} of {name}", lost.join(", "));
            let (what, remedy) = match write(bucket, before) {
                Ok(()) => ("are not changed", "use only conditions that this store supports"),
                Err(_) => ("now select too much", "remove that rule at once with `ilm rule rm`"),
            };
            let what = format!("the lifecycle rules of `{bucket}` {what}");
            return Err(Error { what, ..Error::new(cause, remedy) });
        }
        let dropped = import::dropped_actions(rule, stored.unwrap_or(&Value::Null));
        if !dropped.is_empty() {
            let cause = format!("the store has not kept {} of {name}", dropped.join(", "));
            let remedy = "check with `ilm rule ls` that the rule still does what you want";
            session.output.warn(&Error::new(cause, remedy));
        }
    }
    Ok(())
}
