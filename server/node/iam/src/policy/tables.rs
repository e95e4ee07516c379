//! Decides requests to the Iceberg catalog, and requests about every object in a folder.
//!
//! A table action is allowed by a statement that names it. It is also allowed to whoever may do the
//! corresponding S3 actions to every object of the warehouse, and could thus do the same by hand. A
//! statement that denies the S3 action in the whole warehouse overrides both.
//!
//! A condition on an object's tags or on an S3 request's headers cannot be evaluated here. It counts
//! as false where that would give access, and as true where that could take access away.

use super::document::Statement;
use super::pattern::Pattern;
use super::{
    AccessRequest, Action, Caller, ConditionValues, Effect, Key, Policy, Resource, Verdict, decide,
};

/// An action on a warehouse, namespace, table or view.
#[derive(Clone, Copy, Debug)]
pub struct TableRequest<'a> {
    pub caller: &'a Caller,
    pub facts: &'a ConditionValues,
    pub action: Action,
    pub warehouse: &'a str,
    /// `sales/orders` for a table, `sales/` for a namespace, and empty for the warehouse.
    pub path: &'a str,
}

impl TableRequest<'_> {
    pub fn is_allowed(&self, policies: &[&Policy]) -> bool {
        let Self { caller, facts, action, warehouse: bucket, .. } = *self;
        let in_bucket = |action| FolderRequest { caller, facts, action, bucket, folder: "" };
        let needed: &[Action] = match action {
            Action::ListNamespaces | Action::ListTables => &[Action::ListBucket],
            Action::GetNamespace | Action::GetTable | Action::GetTableData => &[Action::GetObject],
            _ => &[Action::PutObject, Action::GetObject, Action::DeleteObject],
        };
        match self.verdict(policies) {
            Verdict::Denied => false,
            Verdict::Allowed => !in_bucket(needed[0]).is_denied_for_all(policies),
            Verdict::Silent => needed.iter().all(|action| in_bucket(*action).is_allowed(policies)),
        }
    }

    /// What the statements with table actions say.
    pub fn verdict(&self, policies: &[&Policy]) -> Verdict {
        let Self { caller, facts, action, warehouse, path } = *self;
        let resource = Resource::Table(warehouse, path);
        decide(policies.iter().copied(), &AccessRequest { caller, action, resource, facts })
    }
}

/// An S3 action on every object whose key begins with `folder`, or a listing of the whole bucket.
#[derive(Clone, Copy, Debug)]
pub struct FolderRequest<'a> {
    pub caller: &'a Caller,
    pub facts: &'a ConditionValues,
    pub action: Action,
    pub bucket: &'a str,
    pub folder: &'a str,
}

impl FolderRequest<'_> {
    /// Whether one statement allows it for all of the objects, and none denies it for any.
    pub fn is_allowed(&self, policies: &[&Policy]) -> bool {
        self.statements(policies, Effect::Allow).any(|it| self.covers_all(it))
            && !self.is_denied(policies)
    }

    /// Whether a statement could deny it for some of the objects.
    pub fn is_denied(&self, policies: &[&Policy]) -> bool {
        self.statements(policies, Effect::Deny).any(|it| self.may_cover_some(it))
    }

    fn is_denied_for_all(&self, policies: &[&Policy]) -> bool {
        self.statements(policies, Effect::Deny).any(|it| self.covers_all(it))
    }

    /// Whether a statement denies it for the object whose key is `folder`.
    pub fn is_denied_for_object(&self, policies: &[&Policy]) -> bool {
        let path = [self.bucket, "/", self.folder].concat();
        self.statements(policies, Effect::Deny).any(|statement| {
            let is_named = statement.resources.iter().any(|it| it.matches(&path, self.facts));
            is_named != statement.not_resources && self.always_applies(statement)
        })
    }

    fn always_applies(&self, statement: &Statement) -> bool {
        let mut conditions = statement.conditions.iter();
        conditions.all(|it| !it.uses(Key::depends_on_request) && it.holds(self.facts))
    }

    fn statements<'a>(
        &'a self,
        policies: &'a [&Policy],
        effect: Effect,
    ) -> impl Iterator<Item = &'a Statement> {
        let statements = policies.iter().flat_map(|policy| &policy.statements);
        statements.filter(move |it| it.effect == effect && it.covers(self.caller, self.action))
    }

    fn covers_all(&self, statement: &Statement) -> bool {
        let (all, some) = self.resources_match(statement);
        (if statement.not_resources { !some } else { all }) && self.always_applies(statement)
    }

    fn may_cover_some(&self, statement: &Statement) -> bool {
        let (all, some) = self.resources_match(statement);
        let mut conditions = statement.conditions.iter();
        (if statement.not_resources { !all } else { some })
            && conditions.all(|it| it.uses(Key::depends_on_request) || it.holds(self.facts))
    }

    /// Whether a resource of the statement matches all of the objects, and whether one may match some.
    fn resources_match(&self, statement: &Statement) -> (bool, bool) {
        let any = |matches: &dyn Fn(&Pattern) -> bool| statement.resources.iter().any(matches);
        if self.action == Action::ListBucket {
            let has = |path: &str| any(&|pattern| pattern.matches(path, self.facts));
            let is_named = Resource::Bucket(self.bucket).is_named_by(
                self.bucket,
                statement.is_read_as_by_minio,
                has,
            );
            return (is_named, is_named);
        }
        let prefix = [self.bucket, "/", self.folder].concat();
        (
            any(&|it| {
                !it.uses(Key::depends_on_request) && it.matches_all_with_prefix(&prefix, self.facts)
            }),
            any(&|it| it.may_match_with_prefix(&prefix)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{BUILTIN, PolicyOwner};

    const ACTIONS: [Action; 4] =
        [Action::ListTables, Action::GetTableData, Action::PutTableData, Action::DeleteTable];

    fn allowed(document: &str, path: &str) -> [bool; 4] {
        let policy = Policy::parse(document.as_bytes(), PolicyOwner::User).expect(document);
        let (caller, facts) = (&Caller::User("alice".to_owned()), &ConditionValues::default());
        let request = |action| TableRequest { caller, facts, action, warehouse: "lake", path };
        ACTIONS.map(|action| request(action).is_allowed(&[&policy]))
    }

    fn document(statements: &[(&str, &str)]) -> String {
        let statement =
            |(effect, rest): &(&str, &str)| format!(r#"{{"Effect":"{effect}",{rest}}}"#);
        format!(
            r#"{{"Statement":[{}]}}"#,
            Vec::from_iter(statements.iter().map(statement)).join(",")
        )
    }

    #[test]
    fn built_in_policies_reach_tables_as_far_as_objects() {
        let (all, none, reads) = ([true; 4], [false; 4], [false, true, false, false]);
        for ((name, document), expected) in BUILTIN.iter().zip([all, none, reads, all, none]) {
            assert_eq!(allowed(document, "sales/orders"), expected, "{name}");
        }
    }

    #[test]
    fn a_policy_for_s3_gains_nothing_through_tables() {
        let everything = ("Allow", r#""Action":"*","Resource":"*""#);
        let only_lists = [true, false, false, false];
        let tagged = |operator| {
            format!(
                r#""Action":"s3:*","Resource":"*","Condition":{{"{operator}":{{"s3:ExistingObjectTag/a":"b"}}}}"#
            )
        };
        for (statements, expected) in [
            (&[everything, ("Deny", &tagged("StringEquals"))][..], [false; 4]),
            (&[("Allow", &tagged("StringNotEquals"))], [false; 4]),
            (&[everything], [true; 4]),
            (&[("Allow", r#""Action":"*","NotResource":"arn:aws:s3:::lake/hr/*""#)], only_lists),
            (
                &[("Allow", r#""NotAction":"s3:DeleteObject","Resource":"*""#)],
                [true, true, false, false],
            ),
            (
                &[
                    everything,
                    ("Deny", r#""Action":"s3:*Object","Resource":"arn:aws:s3:::*/hr/*""#),
                ],
                only_lists,
            ),
            (
                &[everything, ("Deny", r#""Action":"s3:*","Resource":"arn:aws:s3:::lake2/*""#)],
                [true; 4],
            ),
            (&[("Allow", r#""Action":"s3:*","Resource":"arn:aws:s3:::lake/sales/*""#)], [false; 4]),
        ] {
            let document = document(statements);
            assert_eq!(allowed(&document, "sales/orders"), expected, "{document}");
        }
    }

    #[test]
    fn a_grant_covers_its_namespace_and_yields_to_a_denial() {
        let sales = (
            "Allow",
            r#""Action":"s3tables:*","Resource":"arn:aws:s3tables:::bucket/lake/sales/*""#,
        );
        for (path, is_covered) in
            [("sales/", true), ("sales/eu/orders", true), ("sales2/t", false), ("*/*", false)]
        {
            assert_eq!(allowed(&document(&[sales]), path), [is_covered; 4], "{path}");
        }
        for (denial, expected) in [
            (r#""Action":"*","Resource":"arn:aws:s3:::*""#, [false; 4]),
            (r#""Action":"s3:*","NotResource":"arn:aws:s3:::other/*""#, [false; 4]),
            (
                r#""Action":"s3:PutObject","Resource":"arn:aws:s3:::lake/*""#,
                [true, true, false, false],
            ),
            (r#""Action":"s3:*","Resource":"arn:aws:s3:::lake/hr/*""#, [true; 4]),
        ] {
            assert_eq!(
                allowed(&document(&[sales, ("Deny", denial)]), "sales/orders"),
                expected,
                "{denial}"
            );
        }
        for resource in
            ["arn:aws:s3:::lake/*", "arn:aws:s3tables:::bucket/lake", "arn:aws:s3tables:::lake/*"]
        {
            let text = document(&[(
                "Allow",
                &format!(r#""Action":"s3tables:*","Resource":"{resource}""#),
            )]);
            assert!(Policy::parse(text.as_bytes(), PolicyOwner::User).is_err(), "{resource}");
        }
    }
}
