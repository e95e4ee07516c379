//! Validates the format of setting values. Settings without effect are validated too, so that typos
//! are reported and MinIO can import an export.

use basalt_encoding::duration::nanos;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueFormat {
    /// Anything, or whatever is taken where the setting has its effect.
    Text,
    /// Of a region or a site.
    Name,
    Count,
    Number,
    Span,
    Switch,
    OneOf(&'static [&'static str]),
}

impl ValueFormat {
    /// The type name in `mc`'s help.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Text | Self::Name | Self::OneOf(_) => "string",
            Self::Count | Self::Number => "number",
            Self::Span => "duration",
            Self::Switch => "on|off",
        }
    }

    /// Fails with a description of the expected format. An empty value is always accepted.
    pub(crate) fn check(self, value: &str) -> Result<(), String> {
        let (fits, wanted) = match self {
            Self::Text => return Ok(()),
            Self::Name => {
                let is_plain = |one: char| one.is_ascii_alphanumeric() || matches!(one, '-' | '_');
                let rest = value.strip_prefix(|one: char| one.is_ascii_alphabetic());
                let fits = rest.is_some_and(|rest| !rest.is_empty() && rest.chars().all(is_plain));
                (fits, "a letter followed by letters, digits, - or _, such as eu-west-1".to_owned())
            }
            Self::Count => (value.parse::<u64>().is_ok(), "a non-negative whole number".to_owned()),
            Self::Number => (value.parse().is_ok_and(f64::is_finite), "a number".to_owned()),
            Self::Span => (
                nanos(value).is_some(),
                "a duration with a unit, such as 250ms or 1h30m".to_owned(),
            ),
            Self::Switch => {
                let words = ["on", "off", "true", "false", "enabled", "disabled", "1", "0"];
                (words.iter().any(|word| word.eq_ignore_ascii_case(value)), "on or off".to_owned())
            }
            Self::OneOf(words) => (words.contains(&value), format!("one of {}", words.join(", "))),
        };
        if fits || value.is_empty() { Ok(()) } else { Err(wanted) }
    }
}
