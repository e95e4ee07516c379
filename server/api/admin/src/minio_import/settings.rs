//! Decides which of MinIO's server settings are imported.

use basalt_config::catalog::{Effect, LIKE_MINIO, Section};
use basalt_config::stored::Stored;
use basalt_config::stored::text::USUAL_OF_MINIO;
use basalt_iam::providers::Providers;
use basalt_minio::system::config;
use basalt_settings::{BaseConfig, DynamicConfig};

use super::effective::{self, EffectiveSection};
use super::findings::Findings;
use super::{Setup, unsupported};

pub(super) struct PlannedSettings {
    pub stored: Stored,
    /// The result together with the environment; `None` if the settings are refused.
    pub effective: Option<DynamicConfig>,
    pub providers: Providers,
    /// The name and `queue_dir` of MinIO's webhooks and brokers.
    pub queues: Vec<(String, String)>,
}

impl PlannedSettings {
    pub(super) fn new(
        sections: &[config::Section],
        setup: &Setup,
        findings: &mut Findings,
    ) -> Self {
        let base = &*setup.base_config;
        let of_minio = effective::sections(sections, &base.environment);
        let mut stored = Stored::default().with(LIKE_MINIO).expect("valid settings");
        sections.iter().for_each(|source| add_section(&mut stored, source));
        of_minio.iter().for_each(|source| keep_webhook_off(&mut stored, source, findings));
        drop_impossible_parity(&mut stored, base, findings);
        let effective = base
            .consider(&stored)
            .map_err(|reason| findings.unsupported("server settings", reason))
            .ok();
        for source in &of_minio {
            unsupported::report_section(source, effective.as_ref(), findings);
        }
        unsupported::report_variables(&base.environment, findings);
        if let Some(config) = &effective {
            compare_regions(effective::region(sections, &base.environment), config, findings);
        }
        // An error here has been reported above.
        let providers =
            Providers::decide(&base.environment.over(stored.as_variables())).unwrap_or_default();
        let queues = of_minio
            .iter()
            .filter(|source| source.is_enabled() && source.is_target())
            .filter_map(|it| Some((it.name().to_owned(), it.values().get("queue_dir")?.clone())))
            .collect();
        Self { stored, effective, providers, queues }
    }

    pub(super) fn has_event_target(&self, name: &str) -> bool {
        self.effective.iter().flat_map(|config| &config.events).any(|target| target.name == name)
    }
}

/// [`unsupported`] reports the values that are left out.
fn add_section(stored: &mut Stored, source: &config::Section) {
    let Some(section) = &Section::parse(&source.name) else { return };
    let subsystem = section.subsystem;
    for (key, value) in &source.values {
        let is_retired =
            subsystem.setting(key).is_some_and(|setting| setting.effect == Effect::Retired);
        if is_retired || (subsystem.name, key.as_str(), value.as_str()) == USUAL_OF_MINIO {
            continue;
        }
        // MinIO disables root for any value but `on`.
        let value = if key == "root_access" && value != "on" { "off" } else { value.as_str() };
        let _ = stored.add(section, key, value.to_owned());
    }
    // MinIO stores `enable=off` by default. It must not disable an endpoint from the environment.
    if stored.lacks_endpoint(section) {
        stored.unset(section, "enable");
    }
}

/// An endpoint in the environment enables a webhook in Basalt, but not in MinIO.
fn keep_webhook_off(stored: &mut Stored, source: &EffectiveSection, findings: &mut Findings) {
    if let Some(variable) = source.variable("endpoint").filter(|_| !source.is_enabled())
        && let Some(section) = Section::parse(source.name())
        && stored.add(&section, "enable", "off".to_owned()).is_ok()
    {
        findings.leave(format!("variable {variable}"), "this webhook is not enabled in MinIO");
    }
}

/// Basalt reads the variables of the region in another order than MinIO.
fn compare_regions(of_minio: Option<&str>, config: &DynamicConfig, findings: &mut Findings) {
    let own = config.region.as_deref();
    if own != of_minio {
        let [own, of_minio] = [own, of_minio].map(|region| region.unwrap_or("any region"));
        let reason = format!(
            "clients must sign for {own} instead of {of_minio}; use only MINIO_SITE_REGION"
        );
        findings.differs("setting", "site.region", reason);
    }
}

/// MinIO stores a default parity even where it ignores it, as on a single drive.
fn drop_impossible_parity(stored: &mut Stored, base: &BaseConfig, findings: &mut Findings) {
    let Err(reason) = base.consider(stored) else { return };
    for keys in ["storage_class rrs", "storage_class"] {
        if let Ok(rest) = stored.without(keys)
            && base.consider(&rest).is_ok()
        {
            *stored = rest;
            return findings.leave(
                format!("setting {keys}"),
                format!("the default applies, because {reason}"),
            );
        }
    }
}
