//! Parses a policy document into statements. Anything unrecognised is an error with a reason, so
//! evaluation never meets an unknown element.

use std::collections::BTreeSet;

use super::action::{self, Action, Scope};
use super::condition::Condition;
use super::error::PolicyError;
use super::json::{Json, compact};
use super::key::{ConditionValues, Key, Kind};
use super::pattern::{Pattern, Syntax};
use super::principal::{Principals, is_wildcard_principal};

/// Longest policy, in bytes without white space.
pub const POLICY_BYTES_MAX: usize = 20 << 10;
/// The prefixes before a resource's bucket. Accounts and regions have no meaning here.
const RESOURCE_PREFIXES: [&str; 2] = ["arn:aws:s3:::", "arn:aws:s3::*:"];
/// The prefix before the name of a master key.
const MASTER_KEY_PREFIX: &str = "arn:minio:kms:::";
/// The prefix before a warehouse of the Iceberg catalog.
const WAREHOUSE_PREFIX: &str = "arn:aws:s3tables:::bucket/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Allow,
    Deny,
}

/// What a policy is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyOwner<'a> {
    /// This bucket's: it names principals, and resources in the bucket.
    Bucket(&'a str),
    /// An identity's (a user's, a group's, an access key's): it names no principals, and may speak of
    /// administration. Such policies were written for MinIO, and are read as there, where they allow and where they
    /// deny: an action covers versions, `bucket/*` the bucket, and a plain operator a key of several values.
    User,
    /// As [`Self::User`], of a user whom a file declares. These policies are older than administration: what speaks
    /// of all actions there speaks of S3's, and administration has to be named.
    Declared,
}

impl PolicyOwner<'_> {
    pub(super) fn is_identity(self) -> bool {
        !matches!(self, Self::Bucket(_))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) effect: Effect,
    /// `None`: of whom the policy is.
    pub(super) principals: Option<Principals>,
    pub(super) actions: BTreeSet<Action>,
    /// The actions that it covers in MinIO, which checks other ones for some requests.
    pub(super) minio_actions: BTreeSet<Action>,
    pub(super) not_actions: bool,
    /// Of S3.
    pub(super) resources: Vec<Pattern>,
    /// See [`PolicyOwner::User`]. A bucket is among them also where its name with a slash behind it is.
    pub(super) is_read_as_by_minio: bool,
    pub(super) master_keys: Vec<Pattern>,
    pub(super) tables: Vec<Pattern>,
    /// Everything but these.
    pub(super) not_resources: bool,
    pub(super) conditions: Vec<Condition>,
}

/// The statements of a document.
pub(super) fn parse(text: &[u8], home: PolicyOwner<'_>) -> Result<Vec<Statement>, PolicyError> {
    let bytes = compact(text).count();
    if bytes > POLICY_BYTES_MAX {
        let why =
            format!("it has {bytes} bytes without white space; {POLICY_BYTES_MAX} are allowed");
        return Err(why.into());
    }
    let summary = match text.trim_ascii_start().first() {
        Some(b'{') => "This policy contains invalid Json",
        _ => "Policies must be valid JSON and the first byte must be '{'",
    };
    match Json::parse(text).map_err(PolicyError::of(summary))? {
        document @ Json::Object(_) => {
            read(&document, home).map_err(|flaw| flaw.with_line(&document, text))
        }
        _ => Err(PolicyError::new(summary, "the policy must be an object")),
    }
}

pub(super) fn read(document: &Json, home: PolicyOwner<'_>) -> Result<Vec<Statement>, PolicyError> {
    let members = members(document, "the policy", &["Version", "Id", "ID", "Statement"])?;
    let variables = match get(members, "Version") {
        None => false,
        Some(Json::Text(version)) if version == "2012-10-17" => true,
        Some(Json::Text(version)) if version == "2008-10-17" => false,
        Some(other) => {
            return Err(PolicyError::new(
                "The policy must contain a valid version string",
                "the Version must be 2012-10-17",
            )
            .at(other));
        }
    };
    let (id, _) = one_of(["Id", "ID"].map(|name| (name, get(members, name))))?.unzip();
    if let Some(id) = id.filter(|id| !matches!(id, Json::Text(_))) {
        return Err(PolicyError::from("the Id must be a string").at(id));
    }
    let listed = match get(members, "Statement") {
        Some(Json::List(list)) => &list[..],
        Some(one @ Json::Object(_)) => std::slice::from_ref(one),
        _ => {
            return Err(PolicyError::new(
                "Missing required field Statement",
                "it has no Statement",
            ));
        }
    };
    // Of an identity it is one that allows nothing.
    if listed.is_empty() && home != PolicyOwner::User {
        return Err(PolicyError::new(
            "Could not parse the policy: Statement is empty!",
            "it has no statements",
        ));
    }
    let mut names = BTreeSet::new();
    let mut statements = Vec::with_capacity(listed.len());
    for (index, value) in listed.iter().enumerate() {
        let here = |flaw: PolicyError| flaw.at(value).within(&format!("statement {}", index + 1));
        let (name, statement) = Statement::parse(value, home, variables).map_err(here)?;
        // Policies of identities are put together from others, with their names.
        if home != PolicyOwner::User && name.is_some_and(|name| !names.insert(name)) {
            return Err(here("its Sid occurs twice".into()));
        }
        statements.push(statement);
    }
    Ok(statements)
}

const ELEMENTS: [&str; 9] = [
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];

impl Statement {
    /// The statement, and its Sid where that is not empty.
    fn parse<'a>(
        value: &'a Json,
        home: PolicyOwner<'_>,
        variables: bool,
    ) -> Result<(Option<&'a str>, Self), PolicyError> {
        let members = members(value, "it", &ELEMENTS)?;
        // MinIO takes an empty list for none, and stores a null Action beside a NotAction.
        let either = |plain, negated| {
            let is_said = |value: &&Json| {
                home != PolicyOwner::User || ![Json::Null, Json::List(Vec::new())].contains(value)
            };
            one_of([plain, negated].map(|name| (name, get(members, name).filter(is_said))))
        };
        let name = match get(members, "Sid") {
            None => None,
            Some(Json::Text(name)) => Some(name.as_str()).filter(|name| !name.is_empty()),
            Some(other) => return Err(PolicyError::from("its Sid must be a string").at(other)),
        };
        let effect = match get(members, "Effect") {
            Some(Json::Text(effect)) if effect == "Allow" => Effect::Allow,
            Some(Json::Text(effect)) if effect == "Deny" => Effect::Deny,
            Some(value @ Json::Text(other)) => {
                return Err(PolicyError::new(
                    format!("Invalid effect: {other}"),
                    "its Effect must be Allow or Deny",
                )
                .at(value));
            }
            other => {
                return Err(PolicyError::from("its Effect must be Allow or Deny")
                    .at(other.unwrap_or(value)));
            }
        };
        let principals = match (home, either("Principal", "NotPrincipal")?) {
            (PolicyOwner::User, Some((named, false))) if is_wildcard_principal(named) => None,
            (PolicyOwner::Bucket(_), None) => return Err("it has no Principal".into()),
            (PolicyOwner::User | PolicyOwner::Declared, Some((named, _))) => {
                return Err(PolicyError::from("a user's policy must not name principals").at(named));
            }
            (_, named) => named,
        };
        let (listed, not_actions) = either("Action", "NotAction")?.ok_or("it has no Action")?;
        let of_action = PolicyError::of("Policy has invalid action");
        let patterns = texts(listed, "Action").map_err(|why| of_action(why).at(listed))?;
        let named = patterns.iter().zip(listed.items()).map(|(pattern, item)| {
            action::named(pattern, home).map_err(|why| of_action(why).at(item))
        });
        let mut named = named.collect::<Result<Vec<_>, _>>()?;
        let named_in_minio: BTreeSet<Action> = (patterns.iter().zip(&named))
            .flat_map(|(pattern, named)| {
                action::named_in_minio(pattern, named, (effect == Effect::Deny) != not_actions)
            })
            .collect();
        if home == PolicyOwner::User {
            for actions in &mut named {
                actions.extend(actions.clone().into_iter().filter_map(Action::of_versions));
            }
        }
        let of_resource = PolicyError::of("Policy has invalid resource");
        let needs_resource = |action: &Action| {
            not_actions || action.scope().is_of_s3() || action.scope() == Scope::Tables
        };
        let everything = Json::Text("*".to_owned());
        let (given, not_resources) = match either("Resource", "NotResource")? {
            Some(given) => given,
            None if named.iter().flatten().any(needs_resource) => {
                return Err("it has no Resource".into());
            }
            None => (&everything, false),
        };
        let listed = texts(given, "Resource").map_err(|why| of_resource(why).at(given))?;
        // So MinIO writes a single star.
        let listed: Vec<&str> =
            listed.iter().map(|one| if *one == "**" { "*" } else { one }).collect();
        let (mut resources, mut master_keys, mut tables) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_aws_keys = false;
        for (text, item) in listed.iter().zip(given.items()) {
            if home.is_identity() && is_of_aws_kms(text) {
                has_aws_keys = true;
                continue;
            }
            if home.is_identity() && text.starts_with("arn:aws:s3tables:") {
                tables.push(table(text, variables).map_err(|why| of_resource(why).at(item))?);
                continue;
            }
            let name = text.strip_prefix(MASTER_KEY_PREFIX).filter(|_| home.is_identity());
            let (kind, pattern) = match name {
                Some(name) => {
                    (&mut master_keys, master_key(text, name, variables).map_err(PolicyError::from))
                }
                None => (&mut resources, resource(text, home, variables).map_err(of_resource)),
            };
            kind.push(pattern.map_err(|flaw| flaw.at(item))?);
            if *text == "*" {
                master_keys.extend(resources.last().cloned());
            }
        }
        let covers_all = resources.iter().any(|one| one.matches("/", &ConditionValues::default()));
        let names_table_actions = !not_actions
            && (patterns.iter().zip(&named)).any(|(pattern, named)| {
                *pattern != "*" && named.iter().any(|action| action.scope() == Scope::Tables)
            });
        // A table action reaches objects. A statement that was written for S3 must not allow one,
        // but one that denies everything denies them too.
        let denies_everywhere = effect == Effect::Deny && covers_all && !not_resources;
        if denies_everywhere || (names_table_actions && listed.contains(&"*")) {
            tables.push(Pattern::parse("*", Syntax { wildcards: true, variables: false })?);
        }
        match home {
            PolicyOwner::Bucket(bucket) if !not_actions && !not_resources => {
                check_application(&named, &resources, bucket).map_err(PolicyError::of(
                    "Action does not apply to any resource(s) in statement",
                ))?;
            }
            PolicyOwner::User | PolicyOwner::Declared if !not_actions => {
                let has_keys = has_aws_keys || !master_keys.is_empty();
                check_kinds(&named, &resources, has_keys, !tables.is_empty())?;
            }
            _ => {}
        }
        // Allowing all actions on S3 resources allows only S3 actions. A denial applies wherever it
        // does in MinIO.
        let denies_all =
            home == PolicyOwner::User && effect == Effect::Deny && covers_all != not_resources;
        let speaks_of_all =
            denies_all || (home != PolicyOwner::Declared && listed.contains(&"*") != not_resources);
        let speaks_of_keys =
            speaks_of_all || (home == PolicyOwner::User && !master_keys.is_empty());
        let is_meant = |action: &Action| match action.scope() {
            Scope::Service | Scope::Bucket | Scope::Object => true,
            Scope::Keys => speaks_of_keys,
            Scope::Tables => !tables.is_empty(),
            Scope::Administration | Scope::Tokens => speaks_of_all,
        };
        let mut actions: BTreeSet<Action> = if not_actions {
            let others = |action: &Action| !named.iter().any(|named| named.contains(action));
            action::all(home).filter(others).filter(is_meant).collect()
        } else {
            let by_pattern = patterns.iter().zip(&named);
            let meant = by_pattern.flat_map(|(pattern, named)| {
                named.iter().copied().filter(|action| *pattern != "*" || is_meant(action))
            });
            meant.collect()
        };
        if has_aws_keys && master_keys.is_empty() && !not_resources {
            // Otherwise `kms:*` on a key of AWS would cover the calls here that name no key.
            actions.retain(|action| action.scope() != Scope::Keys);
        }
        let minio_actions = action::all(home)
            .filter(|action| named_in_minio.contains(action) != not_actions)
            .filter(|action| action.scope().is_of_s3() || covers_all != not_resources)
            .collect();
        let conditions = match get(members, "Condition") {
            None => Vec::new(),
            // The statement never applies, and its condition keys may be those of AWS KMS.
            Some(_) if actions.is_empty() && !not_actions => Vec::new(),
            Some(value) => conditions(value, home, variables).map_err(|flaw| flaw.at(value))?,
        };
        let principals = principals.map(|(value, negated)| {
            Principals::parse(value, negated, effect)
                .map_err(|why| PolicyError::new("Invalid principal in policy", why).at(value))
        });
        let principals = principals.transpose()?;
        let statement = Self {
            effect,
            principals,
            actions,
            minio_actions,
            not_actions,
            resources,
            is_read_as_by_minio: home == PolicyOwner::User,
            master_keys,
            tables,
            not_resources,
            conditions,
        };
        Ok((name, statement))
    }
}

/// The path that a resource's ARN names: a bucket, or a bucket and a key.
fn resource(text: &str, home: PolicyOwner<'_>, variables: bool) -> Result<Pattern, String> {
    let invalid = |why: &str| format!("the resource {text:?} is not valid: {why}");
    let path = RESOURCE_PREFIXES.iter().find_map(|prefix| text.strip_prefix(prefix));
    let path = if text == "*" { Some(text) } else { path };
    let path = path
        .filter(|path| !path.is_empty() && !path.starts_with('/'))
        .ok_or_else(|| invalid("it must be of the form arn:aws:s3:::bucket/key"))?;
    let pattern = Pattern::parse(path, Syntax { wildcards: true, variables })?;
    if let PolicyOwner::Bucket(bucket) = home {
        let named = pattern.before_slash();
        if named.has_variable() || !named.matches(bucket, &ConditionValues::default()) {
            return Err(invalid("a bucket policy may refer only to that bucket and its objects"));
        }
    }
    Ok(pattern)
}

/// Whether a resource is a key or alias of AWS KMS, in any partition.
fn is_of_aws_kms(text: &str) -> bool {
    let mut fields = text.split(':');
    fields.next() == Some("arn")
        && fields.next().is_some_and(|partition| partition.starts_with("aws"))
        && fields.next() == Some("kms")
}

/// Parses the name in the ARN of a master key.
fn master_key(text: &str, name: &str, variables: bool) -> Result<Pattern, String> {
    if name.is_empty() || name.contains(['/', '\\', '.']) {
        return Err(format!(
            "the resource {text:?} is not valid: KMS key names must not contain a slash, \
             backslash or dot"
        ));
    }
    Pattern::parse(name, Syntax { wildcards: true, variables })
}

/// Parses the path in the ARN of a warehouse, namespace or table.
fn table(text: &str, variables: bool) -> Result<Pattern, String> {
    let path = text.strip_prefix(WAREHOUSE_PREFIX);
    let path = path.filter(|path| path.contains('/') || path.ends_with('*')).ok_or_else(|| {
        format!(
            "the resource {text:?} is not valid: it must be of the form \
             {WAREHOUSE_PREFIX}warehouse/namespace/table, or end in /*"
        )
    })?;
    Pattern::parse(path, Syntax { wildcards: true, variables })
}

/// As [`check_application`], for the policy of an identity: by the kind of its resources.
fn check_kinds(
    named: &[BTreeSet<Action>],
    resources: &[Pattern],
    has_keys: bool,
    has_tables: bool,
) -> Result<(), String> {
    let applies = |action: &Action| match action.scope() {
        Scope::Service | Scope::Bucket | Scope::Object => !resources.is_empty(),
        Scope::Keys => has_keys,
        Scope::Tables => has_tables,
        Scope::Administration | Scope::Tokens => true,
    };
    check_each(named, applies)
}

/// Rejects an action that applies to no resource of its statement: it could never take effect.
fn check_application(
    named: &[BTreeSet<Action>],
    resources: &[Pattern],
    bucket: &str,
) -> Result<(), String> {
    let nothing = ConditionValues::default();
    let applies = |action: &Action| {
        resources.iter().any(|resource| match action.scope() {
            Scope::Administration | Scope::Keys | Scope::Tokens | Scope::Tables => false,
            // Policies for MinIO name `s3:ListAllMyBuckets` beside a bucket's actions. No bucket is asked about it.
            Scope::Service | Scope::Bucket => resource.matches(bucket, &nothing),
            Scope::Object => resource.may_hold_slash(),
        })
    };
    check_each(named, applies)
}

fn check_each(named: &[BTreeSet<Action>], applies: impl Fn(&Action) -> bool) -> Result<(), String> {
    match named.iter().find(|actions| !actions.is_empty() && !actions.iter().any(&applies)) {
        None => Ok(()),
        Some(actions) => {
            let action = actions.first().expect("a pattern names one");
            Err(format!("the action {action} does not apply to any of its resources"))
        }
    }
}

fn conditions(
    value: &Json,
    home: PolicyOwner<'_>,
    variables: bool,
) -> Result<Vec<Condition>, PolicyError> {
    let Json::Object(operators) = value else {
        return Err("its Condition must be an object".into());
    };
    let mut conditions = Vec::new();
    for (operator, keys) in operators {
        let Json::Object(keys) = keys else {
            return Err(format!("the operator {operator} must hold an object").into());
        };
        if keys.is_empty() {
            return Err(format!("the operator {operator} has no keys").into());
        }
        for (key, values) in keys {
            let set = unsaid_set(operator, key, home);
            let condition = Condition::parse(&format!("{set}{operator}"), key, values, variables);
            let condition = condition.map_err(|flaw| flaw.at(values))?;
            conditions.push(if home == PolicyOwner::User {
                condition.with_minio_semantics(!set.is_empty())
            } else {
                condition
            });
        }
    }
    Ok(conditions)
}

/// How the several values of a key count where the operator does not say it: one has to fit, or, negated, none may.
fn unsaid_set(operator: &str, key: &str, home: PolicyOwner<'_>) -> &'static str {
    let has_several = Key::parse(key).is_some_and(|key| key.kind() == Kind::Texts);
    match operator.strip_prefix("String").filter(|_| has_several && home == PolicyOwner::User) {
        None => "",
        Some(rest) if rest.starts_with("Not") => "ForAllValues:",
        Some(_) => "ForAnyValue:",
    }
}

/// Reads a string or a non-empty list of strings.
pub(super) fn texts<'a>(value: &'a Json, what: &str) -> Result<Vec<&'a str>, String> {
    let text = |item: &'a Json| match item {
        Json::Text(text) => Some(text.as_str()),
        _ => None,
    };
    let texts = value.items().iter().map(text).collect::<Option<Vec<_>>>();
    texts
        .filter(|texts| !texts.is_empty())
        .ok_or_else(|| format!("{what} must be a string or a list of strings"))
}

type Members = [(String, Json)];

fn members<'a>(value: &'a Json, what: &str, known: &[&str]) -> Result<&'a Members, PolicyError> {
    let Json::Object(members) = value else {
        return Err(format!("{what} must be an object").into());
    };
    match members.iter().find(|(name, _)| !known.contains(&name.as_str())) {
        None => Ok(members),
        Some((name, value)) => {
            Err(PolicyError::from(format!("{what} holds the unknown element {name:?}")).at(value))
        }
    }
}

fn get<'a>(members: &'a Members, name: &str) -> Option<&'a Json> {
    members.iter().find(|(there, _)| there == name).map(|(_, value)| value)
}

/// One of two elements that exclude each other, and whether it is the negated one.
fn one_of<'a>(
    [(plain, one), (negated, other)]: [(&str, Option<&'a Json>); 2],
) -> Result<Option<(&'a Json, bool)>, String> {
    match (one, other) {
        (None, None) => Ok(None),
        (Some(value), None) => Ok(Some((value, false))),
        (None, Some(value)) => Ok(Some((value, true))),
        (Some(_), Some(_)) => Err(format!("it holds both {plain} and {negated}")),
    }
}
