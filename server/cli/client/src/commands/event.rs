//! `event`

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::error::{Context, Error, Result};
use crate::location::RemotePath;
use crate::output::Field;
use crate::remote::xml;
use crate::session::Session;

/// By the service in an ARN: the element of a rule, and that of its ARN.
const SERVICES: [(&str, &str, &str); 3] = [
    ("sqs", "QueueConfiguration", "Queue"),
    ("sns", "TopicConfiguration", "Topic"),
    ("lambda", "CloudFunctionConfiguration", "CloudFunction"),
];
const EVENTS: [(&str, &[&str]); 6] = [
    ("put", &["s3:ObjectCreated:*"]),
    ("delete", &["s3:ObjectRemoved:*"]),
    ("get", &["s3:ObjectAccessed:*"]),
    ("replica", &["s3:Replication:*"]),
    ("ilm", &["s3:ObjectRestore:*", "s3:ObjectTransition:*"]),
    ("scanner", &["s3:Scanner:ManyVersions", "s3:Scanner:BigPrefix"]),
];
const DEFAULT_EVENTS: [&str; 3] = ["put", "delete", "get"];

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Send a bucket's events to a target
    Add {
        /// ALIAS/BUCKET
        bucket: String,
        /// Such as arn:minio:sqs::NAME:webhook
        arn: String,
        #[command(flatten)]
        filter: Filter,
        /// Succeed if the rule exists
        #[arg(long, short = 'p')]
        ignore_existing: bool,
    },
    /// Delete the rules of a target, or those that also match the flags
    #[command(visible_alias = "rm")]
    Remove {
        bucket: String,
        #[arg(required_unless_present = "force")]
        arn: Option<String>,
        #[command(flatten)]
        filter: Filter,
        /// Without an ARN, delete all rules
        #[arg(long)]
        force: bool,
    },
    /// List the rules
    #[command(visible_alias = "ls")]
    List { bucket: String, arn: Option<String> },
}

#[derive(Args, Debug)]
pub(crate) struct Filter {
    /// [default: put,delete,get]
    #[arg(long, alias = "events", value_delimiter = ',', value_parser = EVENTS.map(|it| it.0))]
    event: Vec<String>,
    /// Only keys that begin with this
    #[arg(long)]
    prefix: Option<String>,
    /// Only keys that end with this
    #[arg(long)]
    suffix: Option<String>,
}

impl Filter {
    fn words(&self) -> Vec<&str> {
        if self.event.is_empty() {
            DEFAULT_EVENTS.to_vec()
        } else {
            self.event.iter().map(String::as_str).collect()
        }
    }

    fn events(&self) -> Vec<&'static str> {
        let chosen = EVENTS.into_iter().filter(|(word, _)| self.words().contains(word));
        chosen.flat_map(|(_, events)| events).copied().collect()
    }

    fn is_of(&self, rule: &Value) -> bool {
        let (events, stored) = (self.events(), rule["Event"].texts());
        events.len() == stored.len()
            && events.iter().all(|event| stored.contains(event))
            && [&self.prefix, &self.suffix].map(|it| it.as_deref().unwrap_or("")) == affixes(rule)
    }
}

/// The prefix and the suffix.
fn affixes(rule: &Value) -> [&str; 2] {
    ["prefix", "suffix"].map(|name| {
        let mut filters = rule["Filter"]["S3Key"]["FilterRule"].items().iter();
        filters
            .find(|it| it["Name"].text().eq_ignore_ascii_case(name))
            .map_or("", |it| it["Value"].text())
    })
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Add { bucket, .. } | Self::Remove { bucket, .. } | Self::List { bucket, .. }) =
            &self;
        let path = session.bucket(bucket)?;
        let read = path.remote.document(&path.bucket_call("GET", "notification"));
        let mut rules = read.context(|| format!("cannot read the notifications of `{bucket}`"))?;
        if !rules.is_object() {
            rules = json!({});
        }
        match &self {
            Self::Add { arn, filter, ignore_existing, .. } => {
                if add(&mut rules, arn, filter)? {
                    write(&path, &rules)?;
                } else if !ignore_existing {
                    return Err(Error::new(
                        "the bucket has this rule already",
                        "add --ignore-existing",
                    ));
                }
                let [prefix, suffix] =
                    [&filter.prefix, &filter.suffix].map(|it| it.as_deref().unwrap_or(""));
                let fields = json!({ "arn": arn, "event": filter.words(), "prefix": prefix, "suffix": suffix });
                session.output.success(fields, format!("Successfully added {arn}"));
            }
            Self::Remove { arn, filter, .. } => {
                if remove(&mut rules, arn.as_deref(), filter) == 0 && arn.is_some() {
                    return Err(Error::new("the bucket has no such rule", "see `event ls`"));
                }
                write(&path, &rules)?;
                let text =
                    format!("Successfully removed {}", arn.as_deref().unwrap_or("all rules"));
                session.output.success(json!({ "arn": arn.as_deref().unwrap_or("") }), text);
            }
            Self::List { arn, .. } => list(session, &rules, arn.as_deref()),
        }
        Ok(())
    }
}

/// Returns false if the rule exists.
fn add(rules: &mut Value, arn: &str, filter: &Filter) -> Result<bool> {
    let service = SERVICES.into_iter().find(|(service, ..)| arn.split(':').nth(2) == Some(service));
    let remedy = "use one of those that `admin info` lists, such as arn:minio:sqs::NAME:webhook";
    let (_, list, target) =
        service.ok_or_else(|| Error::usage(format!("`{arn}` is no ARN of a target"), remedy))?;
    let mut all = rules[list].items().to_vec();
    if all.iter().any(|rule| rule[target] == arn && filter.is_of(rule)) {
        return Ok(false);
    }
    let affixes = [("prefix", &filter.prefix), ("suffix", &filter.suffix)].into_iter();
    let affixes = Vec::from_iter(
        affixes.filter_map(|(name, it)| Some(json!({ "Name": name, "Value": it.as_ref()? }))),
    );
    let keys = (!affixes.is_empty()).then(|| json!({ "S3Key": { "FilterRule": affixes } }));
    all.push(json!({ target: arn, "Event": filter.events(), "Filter": keys }));
    rules[list] = all.into();
    Ok(true)
}

/// Returns the number of removed rules.
fn remove(rules: &mut Value, arn: Option<&str>, filter: &Filter) -> usize {
    let has_filter = !filter.event.is_empty() || filter.prefix.is_some() || filter.suffix.is_some();
    let remove_from = |(_, list, target): (&str, &str, &str)| {
        let is_removed = |rule: &Value| {
            arn.is_none_or(|arn| rule[target] == arn) && (!has_filter || filter.is_of(rule))
        };
        let (removed, kept): (Vec<_>, Vec<_>) =
            rules[list].items().iter().cloned().partition(is_removed);
        rules[list] = kept.into();
        removed.len()
    };
    SERVICES.into_iter().map(remove_from).sum()
}

fn list(session: &Session, rules: &Value, wanted: Option<&str>) {
    for (_, list, target) in SERVICES {
        for rule in
            rules[list].items().iter().filter(|rule| wanted.is_none_or(|arn| rule[target] == arn))
        {
            let (arn, events, [prefix, suffix]) =
                (rule[target].text(), rule["Event"].texts(), affixes(rule));
            let filter =
                [("prefix", prefix), ("suffix", suffix)].into_iter().filter(|it| !it.1.is_empty());
            let filter: String = filter.map(|(name, value)| format!(" {name}={value:?}")).collect();
            let fields = json!({ "id": rule["Id"].text(), "event": events, "prefix": prefix, "suffix": suffix, "arn": arn });
            session
                .output
                .success(fields, format!("{arn}   {}   Filter:{filter}", events.join(",")));
        }
    }
}

fn write(bucket: &RemotePath, rules: &Value) -> Result<()> {
    let call = bucket
        .bucket_call("PUT", "notification")
        .document(xml::write("NotificationConfiguration", rules));
    bucket
        .remote
        .send(&call)
        .map(drop)
        .context(|| format!("cannot change the notifications of `{bucket}`"))
}
