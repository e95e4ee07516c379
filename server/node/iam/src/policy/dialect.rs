//! Decides whether a statement applies to a request, by S3's rules or by MinIO's.

use super::document::{Effect, Statement};
use super::pattern::Pattern;
use super::{AccessRequest, Action, Resource};

/// The rules by which policies are evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    S3,
    /// S3's, for policies that may have been written for MinIO: what a statement withholds from an
    /// object, it also withholds from a request that names a version.
    TakenOver,
    /// MinIO's, for S3 actions. The caller asks about the action that MinIO would check.
    Minio,
}

/// A dialect, and the setting that narrows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    pub dialect: Dialect,
    /// Whether only a resource that matches a bucket's name allows actions on the bucket, as in S3. Denials keep
    /// their reach, so that the setting never grants anything.
    pub has_s3_bucket_resources: bool,
}

impl From<Dialect> for Rules {
    fn from(dialect: Dialect) -> Self {
        Self { dialect, has_s3_bucket_resources: false }
    }
}

impl Rules {
    /// `path` is that of the request's resource.
    pub(super) fn applies(
        self,
        statement: &Statement,
        request: &AccessRequest<'_>,
        path: &str,
    ) -> bool {
        let must_match_name = self.has_s3_bucket_resources
            && statement.effect == Effect::Allow
            && request.action.scope().is_of_s3()
            && matches!(request.resource, Resource::Bucket(_));
        let matches_name = || {
            statement.resources.iter().any(|pattern| pattern.matches(path, request.facts))
                != statement.not_resources
        };
        self.dialect.applies(statement, request, path) && (!must_match_name || matches_name())
    }
}

impl Dialect {
    fn applies(self, statement: &Statement, request: &AccessRequest<'_>, path: &str) -> bool {
        statement.includes(request.caller)
            && self.covers(statement, request.action)
            && match self {
                Self::Minio if request.action.scope().is_of_s3() => {
                    matches_in_minio(statement, request, path)
                }
                Self::S3 | Self::TakenOver | Self::Minio => statement.matches(request, path),
            }
    }

    pub(super) fn covers(self, statement: &Statement, action: Action) -> bool {
        match self {
            Self::Minio if action.scope().is_of_s3() => statement.minio_actions.contains(&action),
            Self::TakenOver => covers_after_takeover(statement, action),
            Self::S3 | Self::Minio => statement.actions.contains(&action),
        }
    }
}

fn covers_after_takeover(statement: &Statement, action: Action) -> bool {
    let covers = |action| statement.actions.contains(&action);
    match (action.without_version(), statement.effect, statement.not_actions) {
        (Some(plain), Effect::Deny, false) => covers(action) || covers(plain),
        (Some(plain), Effect::Allow, true) => covers(action) && covers(plain),
        _ => covers(action),
    }
}

/// An identity policy sees a bucket as its name with a slash, and the service as a slash. A
/// pattern without wildcards also matches a path that has a slash after it.
fn matches_in_minio(statement: &Statement, request: &AccessRequest<'_>, path: &str) -> bool {
    let facts = request.facts;
    let is_object = matches!(request.resource, Resource::Object(..));
    let with_slash = (statement.principals.is_none() && !is_object).then(|| format!("{path}/"));
    let path = with_slash.as_deref().unwrap_or(path);
    let matches = |pattern: &Pattern| {
        let matches_exactly = |path| !pattern.has_wildcard() && pattern.matches(path, facts);
        pattern.matches(path, facts) || path.strip_suffix('/').is_some_and(matches_exactly)
    };
    statement.resources.iter().any(matches) != statement.not_resources
        && statement.conditions.iter().all(|condition| condition.holds_in_minio(facts))
}
