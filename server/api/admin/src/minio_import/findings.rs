//! The items that cannot be carried over, and the errors of the import.

use std::fmt::{self, Display};

use serde::Serialize;

use super::differences::{Accepted, Difference, KINDS};

/// An item that cannot be carried over. It never quotes a secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    pub item: String,
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<&'static str>,
}

impl Finding {
    pub(super) fn new(item: impl Display, reason: impl Display) -> Self {
        let reason = reason.to_string().trim_end_matches('.').to_owned();
        Self { item: item.to_string(), reason, remedy: None }
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(f, &format!("{}: {}", self.item, self.reason))?;
        self.remedy.map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
    }
}

/// Clients choose object names, and the operator's terminal shows them.
pub(super) fn write_escaped(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    text.chars().try_for_each(|character| match character.is_control() {
        true => write!(f, "{}", character.escape_default()),
        false => write!(f, "{character}"),
    })
}

/// Starts a new, indented line for each finding.
pub(super) fn lines(findings: impl IntoIterator<Item: Display>) -> String {
    findings.into_iter().map(|finding| format!("\n  {finding}")).collect()
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The operator has to act.
    #[error("these items prevent the takeover:{}", lines(.0))]
    Refused(Vec<Finding>),
    /// The operator has to remove or accept them.
    #[error("Basalt would behave differently from MinIO:{}", lines(.0))]
    Differs(Vec<Difference>),
    /// Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<basalt_store::Error> for Error {
    fn from(error: basalt_store::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[derive(Default)]
pub(super) struct Findings {
    pub refusals: Vec<Finding>,
    pub left_behind: Vec<Finding>,
    pub differences: Vec<Difference>,
    accepted: Accepted,
}

impl Findings {
    pub(super) fn new(accepted: &Accepted) -> Self {
        Self { accepted: accepted.clone(), ..Self::default() }
    }

    pub(super) fn require_no_refusals(&self) -> Result<(), Error> {
        if self.refusals.is_empty() { Ok(()) } else { Err(Error::Refused(self.refusals.clone())) }
    }

    /// The one decision of the check and of a first start.
    pub(super) fn verdict(&self) -> Result<(), Error> {
        self.require_no_refusals()?;
        let open: Vec<_> = self.differences.iter().filter(|it| !it.accepted).cloned().collect();
        if open.is_empty() { Ok(()) } else { Err(Error::Differs(open)) }
    }

    pub(super) fn refuse(
        &mut self,
        item: impl Display,
        reason: impl Display,
        remedy: &'static str,
    ) {
        self.refusals.push(Finding { remedy: Some(remedy), ..Finding::new(item, reason) });
    }

    /// Refuses an item that MinIO accepts and Basalt does not.
    pub(super) fn unsupported(&mut self, item: impl Display, reason: impl Display) {
        self.refuse(item, reason, "change or remove it in MinIO first");
    }

    /// Reports that clients would get other answers than from MinIO. `kind` is one of [`KINDS`],
    /// `subject` names the bucket, policy or setting, and `reason` states the consequence.
    pub(super) fn differs(&mut self, kind: &'static str, subject: &str, reason: impl Display) {
        let remedy = KINDS.iter().find(|(name, _)| *name == kind).map_or("", |(_, remedy)| *remedy);
        debug_assert!(!remedy.is_empty(), "{kind} is not listed");
        let Finding { item: subject, reason, .. } = Finding::new(subject, reason);
        let accepted = self.accepted.covers(kind, &subject);
        let difference = Difference { kind, subject, reason, remedy, accepted };
        if self.differences.last() != Some(&difference) {
            self.differences.push(difference);
        }
    }

    pub(super) fn leave(&mut self, item: impl Display, reason: impl Display) {
        self.left_behind.push(Finding::new(item, reason));
    }

    /// Returns what was read, or refuses the item. Offline drives end the whole attempt.
    pub(super) fn require<T>(
        &mut self,
        item: impl Display,
        read: basalt_minio::Result<T>,
    ) -> Result<Option<T>, Error> {
        use basalt_minio::Error::{Damaged, Key, KeyService, Unavailable, Unsupported};
        match read {
            Ok(value) => return Ok(Some(value)),
            Err(Unavailable(reason) | KeyService(reason)) => {
                return Err(Error::Unavailable(format!("cannot read MinIO's {item}: {reason}")));
            }
            Err(Key(reason)) => {
                self.refuse(
                    item,
                    reason,
                    "use MinIO's root credentials and MINIO_KMS_SECRET_KEY, or its KES variables",
                );
            }
            Err(Damaged(reason)) => self.refuse(item, reason, "heal it or set it again in MinIO"),
            Err(Unsupported(reason)) => self.unsupported(item, reason),
        }
        Ok(None)
    }
}
