//! The catalog's errors, with the statuses and types of the REST specification.
//!
//! Invariant: only a decision of the catalog gives status 409, and never a failure of the store.
//! Clients delete their new files after a 409, so it must prove that nothing was committed.

use basalt_s3::error::{Code, S3Error};
use http::StatusCode;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug)]
pub(crate) struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) message: String,
    /// The file is intact, and can be read again once an operator enables or configures its key.
    pub(crate) lacks_key: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ErrorKind {
    BadRequest,
    /// A bad request for which the Java client expects the exception that its own check would throw.
    IllegalArgument,
    NotAuthorized,
    Forbidden,
    NotFound,
    NoSuchWarehouse,
    NoSuchNamespace,
    NoSuchTable,
    NoSuchView,
    MethodNotAllowed,
    AlreadyExists,
    NamespaceNotEmpty,
    CommitFailed,
    Unprocessable,
    Internal,
    CommitStateUnknown,
    Unavailable,
    StorageFull,
    /// A concurrent change interfered, perhaps this undecided transaction. Nothing was committed.
    Raced(Option<String>),
}

impl ErrorKind {
    pub(crate) fn with(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into(), lacks_key: false }
    }

    pub(crate) fn status_and_type(&self) -> (StatusCode, &'static str) {
        use StatusCode as S;
        match self {
            Self::BadRequest => (S::BAD_REQUEST, "BadRequestException"),
            Self::IllegalArgument => (S::BAD_REQUEST, "IllegalArgumentException"),
            Self::NotAuthorized => (S::UNAUTHORIZED, "NotAuthorizedException"),
            Self::Forbidden => (S::FORBIDDEN, "ForbiddenException"),
            Self::NotFound => (S::NOT_FOUND, "NotFoundException"),
            Self::NoSuchWarehouse => (S::NOT_FOUND, "NoSuchWarehouseException"),
            Self::NoSuchNamespace => (S::NOT_FOUND, "NoSuchNamespaceException"),
            Self::NoSuchTable => (S::NOT_FOUND, "NoSuchTableException"),
            Self::NoSuchView => (S::NOT_FOUND, "NoSuchViewException"),
            Self::MethodNotAllowed => (S::METHOD_NOT_ALLOWED, "UnsupportedOperationException"),
            Self::AlreadyExists => (S::CONFLICT, "AlreadyExistsException"),
            Self::NamespaceNotEmpty => (S::CONFLICT, "NamespaceNotEmptyException"),
            Self::CommitFailed => (S::CONFLICT, "CommitFailedException"),
            Self::Unprocessable => (S::UNPROCESSABLE_ENTITY, "UnprocessableEntityException"),
            Self::Internal => (S::INTERNAL_SERVER_ERROR, "InternalServerError"),
            Self::CommitStateUnknown => (S::INTERNAL_SERVER_ERROR, "CommitStateUnknownException"),
            Self::Unavailable | Self::Raced(_) => {
                (S::SERVICE_UNAVAILABLE, "ServiceUnavailableException")
            }
            Self::StorageFull => (S::INSUFFICIENT_STORAGE, "ServiceFailureException"),
        }
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    ErrorKind::BadRequest.with(message)
}

pub(crate) fn raced(transaction: Option<&str>) -> Error {
    let text = "Concurrent changes kept interfering, and nothing was committed; try again.";
    ErrorKind::Raced(transaction.map(str::to_owned)).with(text)
}

impl Error {
    /// Whether a file or record is damaged, so that another attempt would fail too.
    pub(crate) fn is_permanent(&self) -> bool {
        use ErrorKind::{BadRequest, Forbidden, Internal};
        !self.lacks_key && matches!(self.kind, BadRequest | Forbidden | Internal)
    }

    /// Whether another attempt may succeed without an operator.
    pub(crate) fn is_temporary(&self) -> bool {
        !self.lacks_key && !self.is_permanent()
    }

    /// Whether the catalog has rejected what it read.
    pub(crate) fn is_invalid(&self) -> bool {
        self.kind == ErrorKind::BadRequest && self.is_permanent()
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<S3Error> for Error {
    fn from(error: S3Error) -> Self {
        let kind = match (error.code, error.code.status().as_u16()) {
            (Code::NoSuchBucket, _) => {
                return ErrorKind::NoSuchWarehouse
                    .with("Warehouse does not exist; create a bucket of that name.");
            }
            (
                Code::InvalidToken
                | Code::InvalidAccessKeyId
                | Code::SignatureDoesNotMatch
                | Code::RequestTimeTooSkewed
                | Code::AuthorizationHeaderMalformed,
                _,
            ) => ErrorKind::NotAuthorized,
            (_, 403) => ErrorKind::Forbidden,
            (_, 409 | 503) => ErrorKind::Unavailable,
            (_, 507) => ErrorKind::StorageFull,
            (_, 400..500) => ErrorKind::BadRequest,
            _ => ErrorKind::Internal,
        };
        kind.with(error.message)
    }
}

impl From<basalt_store::Error> for Error {
    fn from(error: basalt_store::Error) -> Self {
        use basalt_store::EncryptionError::{NoMasterKey, OtherMasterKey, Service};
        let lacks_key = matches!(
            error,
            basalt_store::Error::Encryption(NoMasterKey | OtherMasterKey { .. } | Service(_))
        );
        Self { lacks_key, ..S3Error::from(error).into() }
    }
}
