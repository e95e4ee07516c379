//! The lines of a rescue's report.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Damage that costs no object by itself.
    Note,
    /// What is served is intact, but may not be what the deployment last held.
    Doubtful,
    /// The object may be intact, but could not be exported, for example without its key.
    Failed,
    Lost,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub severity: Severity,
    /// An object, a bucket, a range of keys, a drive or an erasure set.
    pub subject: String,
    pub reason: String,
}

impl Finding {
    pub fn new(severity: Severity, subject: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { severity, subject: subject.into(), reason: reason.into() }
    }

    /// The subject for an object. It is quoted and escaped, so that a finding stays on one line.
    pub fn object(bucket: &str, key: &[u8], version: Option<&dyn fmt::Display>) -> String {
        let name = format!("{bucket}/{}", String::from_utf8_lossy(key));
        match version {
            Some(version) => format!("{name:?} version {version}"),
            None => format!("{name:?}"),
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Note => "note",
            Self::Doubtful => "doubtful",
            Self::Failed => "failed",
            Self::Lost => "lost",
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.severity, self.subject, self.reason)
    }
}
