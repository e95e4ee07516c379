//! Policy validation errors and their position in the document.

use basalt_encoding::text_encoding;

use super::json::{Json, JsonPosition};

#[derive(Debug, PartialEq, Eq)]
pub struct PolicyError {
    /// What S3 says of all flaws of this kind, where it has one text for them. Programs compare it.
    pub summary: Option<String>,
    /// A phrase that says what exactly is wrong.
    pub reason: String,
    pub(super) spot: Option<JsonPosition>,
}

impl PolicyError {
    pub fn new(summary: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { summary: Some(summary.into()), reason: reason.into(), spot: None }
    }

    /// Returns a function that builds errors with this summary.
    pub fn of(summary: &str) -> impl Fn(String) -> Self + Copy {
        move |reason| Self::new(summary, reason)
    }

    /// Locates the error at this value, unless it already has a more precise position.
    pub fn at(self, value: &Json) -> Self {
        Self { spot: self.spot.or(Some(value.spot())), ..self }
    }

    /// Prefixes the reason with the part of the document that it concerns.
    pub fn within(self, part: &str) -> Self {
        Self { reason: format!("{part}: {}", self.reason), ..self }
    }

    /// Appends the line number to the reason if `saved`, the source of `document`, has several
    /// lines.
    pub fn with_line(mut self, document: &Json, saved: &[u8]) -> Self {
        let text = text_encoding::narrow(saved).unwrap_or_default();
        let spot = self.spot.take().filter(|_| text.trim_ascii_end().contains(&b'\n'));
        if let Some(line) = spot.and_then(|spot| document.line_of(spot, &text)) {
            self.reason += &format!(" (line {line})");
        }
        self
    }
}

impl From<String> for PolicyError {
    fn from(reason: String) -> Self {
        Self { summary: None, reason, spot: None }
    }
}

impl From<&str> for PolicyError {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}
