//! What became of each document in one attempt to deliver several.

use std::time::Duration;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The document was not sent, or the target was unavailable.
    Pending,
    Accepted,
    /// The document failed, but the target may accept others, and this one later.
    Failed(String),
    /// The target does not accept this document, for example because of its size.
    Rejected(String),
}

/// No cause contains a secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// In the order of the documents.
    pub outcomes: Vec<Outcome>,
    /// Why the target accepts nothing at present.
    pub outage: Option<String>,
    /// The pause that the target has asked for.
    pub retry_after: Duration,
}

impl Attempt {
    pub fn all(count: usize, outcome: Outcome) -> Self {
        Self { outcomes: vec![outcome; count], outage: None, retry_after: Duration::ZERO }
    }

    pub fn unavailable(count: usize, cause: impl Into<String>) -> Self {
        Self { outage: Some(cause.into()), ..Self::all(count, Outcome::Pending) }
    }

    pub fn accepted(&self) -> usize {
        self.outcomes.iter().filter(|outcome| **outcome == Outcome::Accepted).count()
    }

    /// The cause of the outage, or else of the first failure.
    pub fn cause(&self) -> Option<&str> {
        self.outage.as_deref().or_else(|| self.outcomes.iter().find_map(Outcome::cause))
    }
}

impl Outcome {
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Failed(cause) | Self::Rejected(cause) => Some(cause),
            Self::Pending | Self::Accepted => None,
        }
    }
}
