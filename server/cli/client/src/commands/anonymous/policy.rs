//! Edits the anonymous access to one prefix in a bucket policy, in the statements that `mc` writes and reads.
//!
//! Invariant: an edit grants nothing beyond its prefix, and keeps denials, conditions and the rights of
//! named principals.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::output::Field;

pub(super) const ARN_PREFIX: &str = "arn:aws:s3:::";
pub(super) const LOCATE: &str = "s3:GetBucketLocation";
const LIST: &str = "s3:ListBucket";
pub(super) const LIST_UPLOADS: &str = "s3:ListBucketMultipartUploads";
pub(super) const READ: &str = "s3:GetObject";
pub(super) const WRITE: &str = "s3:PutObject";
pub(super) const WRITE_ACTIONS: [&str; 4] =
    ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListMultipartUploadParts", WRITE];
const LISTED_PREFIXES: &str = "/Condition/StringEquals/s3:prefix";

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Access {
    pub(super) reads: bool,
    pub(super) writes: bool,
}

impl Access {
    pub(super) fn with(self, other: Self) -> Self {
        Self { reads: self.reads || other.reads, writes: self.writes || other.writes }
    }

    pub(super) fn name(self) -> &'static str {
        match (self.reads, self.writes) {
            (false, false) => "private",
            (true, false) => "download",
            (false, true) => "upload",
            (true, true) => "public",
        }
    }
}

pub(super) struct Policy {
    /// The document without its statements.
    document: Value,
    statements: Vec<Value>,
}

fn is_public(statement: &Value) -> bool {
    let principal = statement["Principal"].get("AWS").unwrap_or(&statement["Principal"]);
    statement["Effect"] == "Allow" && principal.texts() == ["*"]
}

fn is_unconditional(statement: &Value) -> bool {
    is_public(statement) && statement["Condition"].as_object().is_none_or(|it| it.is_empty())
}

/// Removes the strings that `is_removed` selects. Returns false if that has emptied the list.
fn remove(list: &mut Value, is_removed: impl Fn(&str) -> bool) -> bool {
    if list.texts().into_iter().any(&is_removed) {
        *list = list.texts().into_iter().filter(|it| !is_removed(it)).collect();
        return !list.items().is_empty();
    }
    true
}

impl Policy {
    pub(super) fn new(mut document: Value) -> Result<Self> {
        let invalid =
            || Error::new("the policy is no JSON object with statements", "correct the document");
        let members = document.as_object_mut().ok_or_else(invalid)?;
        let statements = members.remove("Statement");
        if statements.as_ref().is_some_and(Value::is_null) {
            return Err(invalid());
        }
        // Such a document would otherwise delete the bucket's policy.
        if statements.is_none() && !members.is_empty() {
            return Err(invalid());
        }
        members.entry("Version").or_insert("2012-10-17".into());
        let statements = statements.unwrap_or_default().items().to_vec();
        statements
            .iter()
            .all(Value::is_object)
            .then_some(Self { document, statements })
            .ok_or_else(invalid)
    }

    /// `None` without statements.
    pub(super) fn document(&self) -> Option<Value> {
        let mut document = self.document.clone();
        document["Statement"] = self.statements.clone().into();
        (!self.statements.is_empty()).then_some(document)
    }

    pub(super) fn statements(&self) -> &[Value] {
        &self.statements
    }

    /// The public object patterns. Their statements depend on the bucket's statements, which must therefore stay.
    fn public_resources(&self) -> BTreeMap<String, Access> {
        let mut resources = BTreeMap::<String, Access>::new();
        for statement in self.statements.iter().filter(|it| is_unconditional(it)) {
            let actions = statement["Action"].texts();
            let allows =
                |action| actions.iter().any(|it| wildmatch::WildMatch::new(it).matches(action));
            let patterns = statement["Resource"]
                .texts()
                .into_iter()
                .map(|it| it.strip_prefix(ARN_PREFIX).unwrap_or(it));
            for pattern in
                patterns.filter(|it| it.contains(['/', '*']) && (allows(READ) || allows(WRITE)))
            {
                let access = resources.entry(pattern.to_owned()).or_default();
                *access = access.with(Access { reads: allows(READ), writes: allows(WRITE) });
            }
        }
        resources
    }

    pub(super) fn set(&mut self, bucket: &str, prefix: &str, access: Access) {
        let prefix = prefix.strip_suffix('*').unwrap_or(prefix);
        let (bucket, objects) =
            (format!("{ARN_PREFIX}{bucket}"), format!("{ARN_PREFIX}{bucket}/{prefix}*"));
        self.statements.retain_mut(|statement| match is_unconditional(statement) {
            true => {
                statement.get_mut("Resource").is_none_or(|list| remove(list, |it| it == objects))
            }
            false if is_public(statement) && statement["Action"].texts() == [LIST] => statement
                .pointer_mut(LISTED_PREFIXES)
                .is_none_or(|list| remove(list, |it| it == prefix)),
            false => true,
        });
        let others = self.public_resources();
        let is_unused = |action: &str| match action {
            LIST => prefix.is_empty(),
            LIST_UPLOADS => !others.values().any(|other| other.writes),
            LOCATE => others.is_empty(),
            "s3:*" | "*" => prefix.is_empty(),
            _ => action == READ || WRITE_ACTIONS.contains(&action),
        };
        self.statements.retain_mut(|statement| {
            let is_of_bucket =
                is_unconditional(statement) && statement["Resource"].texts() == [&bucket];
            !is_of_bucket || statement.get_mut("Action").is_none_or(|list| remove(list, is_unused))
        });
        let Access { reads, writes } = access;
        let on_bucket =
            [(LOCATE, reads || writes), (LIST, reads && prefix.is_empty()), (LIST_UPLOADS, writes)];
        self.allow(&bucket, on_bucket.into_iter().filter(|it| it.1).map(|it| it.0).collect(), None);
        if reads && !prefix.is_empty() {
            self.allow(
                &bucket,
                vec![LIST],
                Some(json!({ "StringEquals": { "s3:prefix": [prefix] } })),
            );
        }
        let on_objects = WRITE_ACTIONS.into_iter().filter(|_| writes).chain(reads.then_some(READ));
        self.allow(&objects, on_objects.collect(), None);
    }

    /// Adds to the unconditional statement for `resource`, if there is one.
    fn allow(&mut self, resource: &str, actions: Vec<&str>, condition: Option<Value>) {
        let is_same = |it: &Value| {
            condition.is_none() && is_unconditional(it) && it["Resource"].texts() == [resource]
        };
        let same = self.statements.iter().position(|it| is_same(it) && it.get("Action").is_some());
        let mut statement = match same {
            Some(at) => self.statements.remove(at),
            None => {
                json!({ "Effect": "Allow", "Principal": { "AWS": ["*"] }, "Resource": [resource] })
            }
        };
        let before = statement["Action"].take();
        let mut actions = [actions, before.texts()].concat();
        actions.sort_unstable();
        actions.dedup();
        if let Some(condition) = condition {
            statement["Condition"] = condition;
        }
        statement["Action"] = actions.as_slice().into();
        self.statements.extend((!actions.is_empty()).then_some(statement));
    }
}

#[cfg(test)]
mod tests {
    use super::super::exposure::Exposure;
    use super::*;

    const DOWNLOAD: Access = Access { reads: true, writes: false };

    #[test]
    fn prefixes_are_set_and_removed_independently() {
        let mut policy = Policy::new(json!({})).unwrap();
        policy.set("b", "pub/", DOWNLOAD);
        let one = policy.document();
        policy.set("b", "pub/", DOWNLOAD);
        assert_eq!(policy.document(), one, "a repeated edit changes nothing");
        policy.set("b", "", Access { reads: true, writes: true });
        assert_eq!(
            ["", "pub/", "x"].map(|it| Exposure::at_most(&policy, "b", it).permission),
            ["public", "public", "public"]
        );
        policy.set("b", "", Access::default());
        assert_eq!(
            ["", "pub/", "x"].map(|it| Exposure::at_most(&policy, "b", it).permission),
            ["custom", "download", "custom"]
        );
        let document = policy.document().unwrap().to_string();
        assert!(!document.contains("PutObject") && !document.contains(LIST_UPLOADS), "{document}");
        assert_eq!(document.matches("\"s3:ListBucket\"").count(), 1, "{document}");
        policy.set("b", "pub/", Access::default());
        assert_eq!(policy.document(), None);
    }

    #[test]
    fn other_statements_stay_as_they_are() {
        let others = json!([
            { "Effect": "Deny", "Principal": "*", "Action": READ, "Resource": "arn:aws:s3:::b/pub/*" },
            { "Effect": "Allow", "Principal": { "AWS": "u" }, "Action": READ, "Resource": "arn:aws:s3:::b/pub/*" },
            { "Effect": "Allow", "Principal": "*", "Action": READ, "Resource": "arn:aws:s3:::b/unlisted/*" },
        ]);
        let mut policy = Policy::new(json!({ "Statement": others })).unwrap();
        policy.set("b", "pub/", DOWNLOAD);
        policy.set("b", "pub/", Access::default());
        assert_eq!(policy.statements[..3], others.items()[..]);
        assert!(!policy.document().unwrap().to_string().contains("\"s3:ListBucket\""));
        assert!(Policy::new(json!({ "statement": [] })).is_err());
    }
}
