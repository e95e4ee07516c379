//! Converts the errors of admin calls to responses.

use basalt_s3::error::S3Error;

use crate::calls::{iam, settings};

impl From<iam::Error> for S3Error {
    fn from(error: iam::Error) -> Self {
        match error {
            iam::Error::Refused(refusal) => refusal.into(),
            iam::Error::Failed(error) => error.into(),
            iam::Error::Aside(error) => Self::no_thread(error),
        }
    }
}

impl From<settings::Error> for S3Error {
    fn from(error: settings::Error) -> Self {
        match error {
            settings::Error::Refused(refusal) => refusal.into(),
            settings::Error::Failed(error) => error.into(),
        }
    }
}
