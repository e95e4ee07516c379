//! Why a document is no policy.

#[derive(Debug, PartialEq, Eq)]
pub struct Flaw {
    /// What S3 says of all flaws of this kind, where it has one text for them. Programs compare it.
    pub summary: Option<String>,
    /// A phrase that says what exactly is wrong.
    pub reason: String,
}

impl Flaw {
    pub(super) fn new(summary: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { summary: Some(summary.into()), reason: reason.into() }
    }

    /// Gives reasons this summary.
    pub(super) fn of(summary: &str) -> impl Fn(String) -> Self + Copy {
        move |reason| Self::new(summary, reason)
    }
}

impl From<String> for Flaw {
    fn from(reason: String) -> Self {
        Self { summary: None, reason }
    }
}

impl From<&str> for Flaw {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}
