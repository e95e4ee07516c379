//! Parses and writes object lock headers and documents. Unrecognized input is rejected, because
//! ignoring it would leave a version unprotected without the client's knowledge.

use basalt_encoding::date;
use basalt_encoding::xml::Writer;
use basalt_engine::record::{Retention, RetentionMode};
use basalt_store::{Lock, Period};
use http::{HeaderMap, HeaderName};

use crate::error::{Code, S3Error};
use crate::protocol::headers::HeaderLookup;
use crate::xml::{self, malformed};

pub const MODE: HeaderName = HeaderName::from_static("x-amz-object-lock-mode");
pub const UNTIL: HeaderName = HeaderName::from_static("x-amz-object-lock-retain-until-date");
pub const HOLD: HeaderName = HeaderName::from_static("x-amz-object-lock-legal-hold");

const DAYS_MAX: u16 = 36_500;
const YEARS_MAX: u16 = 100;

/// The retention and legal hold that a request specifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestedLock {
    pub retention: Option<Retention>,
    pub is_held: Option<bool>,
}

impl RequestedLock {
    pub fn of(headers: &HeaderMap) -> Result<Self, S3Error> {
        let (mut mode, mut until_ms, mut is_held) = (None, None, None);
        for (name, value) in headers {
            let Some(word) = name.as_str().strip_prefix("x-amz-object-lock-") else { continue };
            let text = String::from_utf8_lossy(value.as_bytes());
            let invalid = |why: &'static str| S3Error::argument(name.as_str(), &*text, why);
            let is_repeated = match word {
                "mode" => {
                    let why = "The mode must be GOVERNANCE or COMPLIANCE.";
                    let said = mode_of(&text.to_ascii_uppercase()).ok_or_else(|| invalid(why))?;
                    mode.replace(said).is_some()
                }
                "retain-until-date" => {
                    let why = "The retain until date must be provided in ISO 8601 format";
                    until_ms.replace(date::parse_iso(&text).ok_or_else(|| invalid(why))?).is_some()
                }
                "legal-hold" => {
                    let why = "Legal Hold must be either of 'ON' or 'OFF'";
                    let said = hold_of(&text.to_ascii_uppercase()).ok_or_else(|| invalid(why))?;
                    is_held.replace(said).is_some()
                }
                _ => return Err(S3Error::not_implemented(&format!("The header {name}"))),
            };
            if is_repeated {
                return Err(invalid("The header occurs more than once."));
            }
        }
        if mode.is_some() != until_ms.is_some() {
            let text = format!("{UNTIL} and {MODE} must both be supplied");
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        let retention = mode.zip(until_ms).map(|(mode, until_ms)| Retention { mode, until_ms });
        Ok(Self { retention, is_held })
    }

    pub(crate) fn check_future(self, now_ms: u64) -> Result<(), S3Error> {
        if self.retention.is_some_and(|retention| retention.until_ms <= now_ms) {
            let text = "The retain until date must be in the future.";
            return Err(S3Error::new(Code::InvalidRequest, text));
        }
        Ok(())
    }
}

/// The lock that the headers of CreateBucket ask for.
pub(crate) fn of_new_bucket(headers: &HeaderMap) -> Result<Option<Lock>, S3Error> {
    let name = "x-amz-bucket-object-lock-enabled";
    match headers.value_of(name).map(|value| value.as_bytes().to_ascii_lowercase()).as_deref() {
        None | Some(b"" | b"false") => Ok(None),
        Some(b"true") => Ok(Some(Lock::default())),
        Some(_) => {
            Err(S3Error::new(Code::InvalidRequest, format!("{name} must be true or false.")))
        }
    }
}

pub fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

fn mode_of(name: &str) -> Option<RetentionMode> {
    let modes = [RetentionMode::Governance, RetentionMode::Compliance];
    modes.into_iter().find(|mode| mode_name(*mode) == name)
}

fn parse_mode(name: Option<&str>) -> Result<RetentionMode, S3Error> {
    name.and_then(mode_of).ok_or_else(|| malformed("Mode must be GOVERNANCE or COMPLIANCE"))
}

pub fn hold_name(is_held: bool) -> &'static str {
    if is_held { "ON" } else { "OFF" }
}

fn hold_of(name: &str) -> Option<bool> {
    [true, false].into_iter().find(|is_held| hold_name(*is_held) == name)
}

pub(crate) fn parse_lock(document: &[u8]) -> Result<Lock, S3Error> {
    let root = xml::parse(document, "ObjectLockConfiguration")?;
    root.allow_only(&["ObjectLockEnabled", "Rule"], &[])?;
    if root.word("ObjectLockEnabled")? != Some("Enabled") {
        return Err(malformed("ObjectLockEnabled must be Enabled"));
    }
    let Some(rule) = root.child("Rule") else { return Ok(Lock::default()) };
    rule.allow_only(&["DefaultRetention"], &[])?;
    let default = rule.child("DefaultRetention").ok_or_else(|| malformed("its Rule is empty"))?;
    default.allow_only(&["Mode", "Days", "Years"], &[])?;
    let mode = parse_mode(default.word("Mode")?)?;
    let count = |text: &str, max: u16| {
        text.parse().ok().filter(|count| (1..=max).contains(count)).ok_or_else(|| {
            let text = format!("Default retention period must be an integer from 1 to {max}.");
            S3Error::new(Code::InvalidRetentionPeriod, text)
        })
    };
    let period = match (default.word("Days")?, default.word("Years")?) {
        (Some(days), None) => Period::Days(count(days, DAYS_MAX)?),
        (None, Some(years)) => Period::Years(count(years, YEARS_MAX)?),
        _ => return Err(malformed("DefaultRetention must have either Days or Years")),
    };
    Ok(Lock { default: Some((mode, period)) })
}

pub fn lock_document(lock: Lock) -> String {
    let mut xml = Writer::s3("ObjectLockConfiguration");
    xml.text("ObjectLockEnabled", "Enabled");
    if let Some((mode, period)) = lock.default {
        xml.element("Rule", |xml| {
            xml.element("DefaultRetention", |xml| {
                xml.text("Mode", mode_name(mode));
                match period {
                    Period::Days(days) => xml.number("Days", days.into()),
                    Period::Years(years) => xml.number("Years", years.into()),
                }
            });
        });
    }
    xml.finish()
}

/// An empty document asks for no retention.
pub fn parse_retention(document: &[u8]) -> Result<RequestedLock, S3Error> {
    // Some SDKs call it by the name of its type.
    let root = xml::parse_as(document, &["Retention", "ObjectLockRetention"])?;
    root.allow_only(&["Mode", "RetainUntilDate"], &[])?;
    let (mode, until) = (root.word("Mode")?, root.word("RetainUntilDate")?);
    if mode.is_none() && until.is_none() {
        return Ok(RequestedLock::default());
    }
    let until_ms = until.and_then(date::parse_iso);
    let until_ms = until_ms.ok_or_else(|| malformed("RetainUntilDate must be an ISO 8601 date"))?;
    Ok(RequestedLock {
        retention: Some(Retention { mode: parse_mode(mode)?, until_ms }),
        is_held: None,
    })
}

pub fn retention_document(retention: Retention) -> String {
    let mut xml = Writer::s3("Retention");
    xml.text("Mode", mode_name(retention.mode));
    xml.text("RetainUntilDate", &date::precise(retention.until_ms));
    xml.finish()
}

pub fn parse_hold(document: &[u8]) -> Result<RequestedLock, S3Error> {
    // Some SDKs call it by the name of its type.
    let root = xml::parse_as(document, &["LegalHold", "ObjectLockLegalHold"])?;
    root.allow_only(&["Status"], &[])?;
    let is_held = root.word("Status")?.and_then(hold_of);
    let is_held = is_held.ok_or_else(|| malformed("Status must be ON or OFF"))?;
    Ok(RequestedLock { retention: None, is_held: Some(is_held) })
}

pub fn hold_document(is_held: bool) -> String {
    let mut xml = Writer::s3("LegalHold");
    xml.text("Status", hold_name(is_held));
    xml.finish()
}
