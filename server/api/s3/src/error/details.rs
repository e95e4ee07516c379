//! Adds the code-specific fields of S3 error documents. Programs read them, for example the object
//! size from InvalidRange, the signing region, or the failed condition.

use std::borrow::Cow;

use super::{Code, S3Error};

impl S3Error {
    /// Creates an error with one of S3's several messages for the code. `reason` is the specific
    /// cause.
    pub(crate) fn with_reason(
        code: Code,
        text: impl Into<Cow<'static, str>>,
        reason: impl Into<String>,
    ) -> Self {
        Self::new(code, text).with("Reason", reason)
    }

    /// Creates an error for the value of a header, parameter or element.
    pub(crate) fn argument(
        name: &str,
        value: impl Into<String>,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(Code::InvalidArgument, message)
            .with("ArgumentName", name)
            .with("ArgumentValue", value)
    }

    /// Creates an error for an exceeded size limit.
    pub(crate) fn too_large(
        code: Code,
        size: u64,
        size_max: u64,
        message: impl Into<Cow<'static, str>>,
    ) -> Self {
        let size_name = if code == Code::EntityTooLarge { "ProposedSize" } else { "Size" };
        Self::new(code, message)
            .about_limit()
            .with(size_name, size.to_string())
            .with("MaxSizeAllowed", size_max.to_string())
    }

    /// Adds a field unless it is already set.
    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        if self.detail(name).is_none() {
            self.details.push((name, value.into()));
        }
        self
    }

    pub fn detail(&self, name: &str) -> Option<&str> {
        self.details.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }
}
