//! The client's error: what failed, why, and what the user can do.

use std::{fmt, io};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug)]
pub(crate) struct Error {
    /// Empty until [`Context::context`] names the operation.
    pub(crate) what: String,
    pub(crate) cause: String,
    pub(crate) remedy: &'static str,
    pub(crate) kind: Kind,
    /// The file or directory that a listing could not read, relative to the listed one. Otherwise empty.
    pub(crate) unlisted: Box<str>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// The arguments are invalid, and nothing was done.
    Usage,
    /// No response arrived, and another attempt may get one.
    Unreachable {
        was_sent: bool,
    },
    /// The store responded with an error. `code` is empty for a HEAD request.
    Response {
        status: u16,
        code: String,
    },
    /// The store gave a copy the headers or the tags of its source, whatever the request said.
    IgnoredMetadata,
    /// A node of an earlier release made a copy without checking that its source is plain.
    IgnoredCondition,
    Other,
}

impl Error {
    pub(crate) fn new(cause: impl fmt::Display, remedy: &'static str) -> Self {
        let (what, unlisted) = Default::default();
        Self { what, cause: cause.to_string(), remedy, kind: Kind::Other, unlisted }
    }

    pub(crate) fn usage(cause: impl fmt::Display, remedy: &'static str) -> Self {
        Self { what: "invalid arguments".to_owned(), kind: Kind::Usage, ..Self::new(cause, remedy) }
    }

    pub(crate) fn unexpected(cause: impl fmt::Display) -> Self {
        let remedy = "check that the alias names the S3 port of an object store";
        Self::new(format!("unexpected response: {cause}"), remedy)
    }

    pub(crate) fn not_found() -> Self {
        Self::new("no such file, object or folder", "check the name and the alias")
    }

    pub(crate) fn response(status: u16, code: String, message: String) -> Self {
        let remedy = match (status, code.as_str()) {
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken") => {
                "set the alias again with a valid access key and secret key"
            }
            (_, "RequestTimeTooSkewed") => "synchronise the clocks of this machine and the server",
            (_, "NoSuchBucket") => "check the bucket's name, or create it with `mb`",
            (_, "BucketAlreadyOwnedByYou") => "add --ignore-existing to accept an existing bucket",
            (_, "BucketNotEmpty") => "add --force to delete the bucket with all its objects",
            (400 | 403, _) if message.contains("WORM") => {
                "wait until the retention ends, or add --bypass if its mode is governance"
            }
            (400, "") => "check whether the server uses http or https",
            (_, "XMinioAdminRebalanceNotStarted") => "",
            (403, _) => "use an access key whose policy allows this request",
            (404, _) => "check the name",
            (412, _) => "the object changed while it was read; run the command again",
            (500 | 502..=504, _) => "check the server's log, and run the command again",
            _ => "",
        };
        Self { kind: Kind::Response { status, code }, ..Self::new(message, remedy) }
    }

    pub(crate) fn status(&self) -> Option<u16> {
        match self.kind {
            Kind::Response { status, .. } => Some(status),
            _ => None,
        }
    }

    pub(crate) fn code(&self) -> &str {
        match &self.kind {
            Kind::Response { code, .. } => code,
            _ => "",
        }
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.kind, Kind::Unreachable { .. })
            || matches!(self.status(), Some(408 | 429 | 500 | 502..=504))
            || matches!(self.code(), "RequestTimeout" | "InternalError" | "SlowDown")
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        let remedy = match error.kind() {
            io::ErrorKind::StorageFull => "free some space, and run the command again",
            _ => "check the path and its permissions",
        };
        Self::new(error, remedy)
    }
}

pub(crate) trait Context<T> {
    /// Names the operation that failed, unless the error already names one.
    fn context(self, what: impl FnOnce() -> String) -> Result<T>;
}

impl<T, E: Into<Error>> Context<T> for std::result::Result<T, E> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| match error.into() {
            error if error.what.is_empty() => Error { what: what(), ..error },
            error => error,
        })
    }
}

/// Turns the error with `code` into `None`.
pub(crate) fn unless<T>(code: &str, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code() == code => Ok(None),
        result => result.map(Some),
    }
}
