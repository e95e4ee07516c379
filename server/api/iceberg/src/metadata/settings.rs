//! The table properties that control Basalt's table maintenance.

use serde::{Deserialize, Serialize};

use crate::error::{Result, invalid};
use crate::records::Properties;

pub(crate) const MODE: &str = "basalt.maintenance";
const ORPHAN_AGE: &str = "basalt.maintenance.orphan-age-ms";
const GRACE_PERIOD: &str = "basalt.maintenance.grace-period-ms";
pub(crate) const SKIP_UNREADABLE: &str = "basalt.maintenance.skip-unreadable-manifests";
const HOUR_MS: u64 = 60 * 60 * 1000;
/// The default of Iceberg's `remove_orphan_files`.
const ORPHAN_AGE_MS: u64 = 3 * 24 * HOUR_MS;
/// The files of a running write are orphans until it commits.
const ORPHAN_AGE_MS_MIN: u64 = HOUR_MS;
const GRACE_PERIOD_MS: u64 = 3 * 24 * HOUR_MS;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    #[default]
    Off,
    DryRun,
    On,
}

impl Mode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::DryRun => "dry-run",
            Self::On => "on",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Off, Self::DryRun, Self::On].into_iter().find(|mode| mode.name() == text)
    }
}

/// `None` if the property is not set. A value from a later release counts as `off`.
pub(crate) fn mode(properties: &Properties) -> Option<Mode> {
    properties.get(MODE).map(|text| Mode::parse(text).unwrap_or_default())
}

pub(super) fn orphan_age_ms(properties: &Properties) -> Result<u64> {
    let Some(text) = properties.get(ORPHAN_AGE) else { return Ok(ORPHAN_AGE_MS) };
    text.parse().ok().filter(|ms| *ms >= ORPHAN_AGE_MS_MIN).ok_or_else(|| {
        invalid(format!(
            "The property {ORPHAN_AGE} must be at least {ORPHAN_AGE_MS_MIN} (one hour), not {text:?}."
        ))
    })
}

/// How long an unreferenced file stays.
pub(super) fn grace_period_ms(properties: &Properties) -> Result<u64> {
    let Some(text) = properties.get(GRACE_PERIOD) else { return Ok(GRACE_PERIOD_MS) };
    text.parse().map_err(|_| {
        invalid(format!("The property {GRACE_PERIOD} must be a whole number, not {text:?}."))
    })
}

/// Whether the table's owner has stated that the manifests which Basalt cannot read, such as encrypted
/// ones, name no file outside the table's location.
pub(super) fn skips_unreadable(properties: &Properties) -> bool {
    properties.get(SKIP_UNREADABLE).is_some_and(|value| value == "true")
}

/// The properties that this module owns.
pub(super) fn of(properties: &Properties) -> Properties {
    starting_with(properties, &[MODE])
}

/// Iceberg's properties that table maintenance follows.
pub(super) fn retention(properties: &Properties) -> Properties {
    starting_with(
        properties,
        &["gc.enabled", "history.expire.", "write.metadata.previous-versions-max"],
    )
}

fn starting_with(properties: &Properties, starts: &[&str]) -> Properties {
    let chosen = properties.iter().filter(|(name, _)| starts.iter().any(|it| name.starts_with(it)));
    chosen.map(|(name, value)| (name.clone(), value.clone())).collect()
}

pub(super) fn check(settings: &Properties) -> Result<()> {
    settings.iter().try_for_each(|(name, value)| match &name[..] {
        MODE => Mode::parse(value).map(drop).ok_or_else(|| {
            invalid(format!("The property {MODE} must be on, off or dry-run, not {value:?}."))
        }),
        ORPHAN_AGE => orphan_age_ms(settings).map(drop),
        GRACE_PERIOD => grace_period_ms(settings).map(drop),
        SKIP_UNREADABLE => value.parse::<bool>().map(drop).map_err(|_| {
            invalid(format!("The property {name} must be true or false, not {value:?}."))
        }),
        _ => Err(invalid(format!(
            "The property {name} is unknown; use {MODE}, {GRACE_PERIOD}, {ORPHAN_AGE} or {SKIP_UNREADABLE}."
        ))),
    })
}
