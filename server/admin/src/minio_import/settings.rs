//! Decides which of MinIO's server settings are imported.

use basalt_config::catalog::{Effect, Section};
use basalt_config::stored::Stored;
use basalt_config::stored::text::USUAL_OF_MINIO;
use basalt_iam::providers::Providers;
use basalt_minio::system::config;
use basalt_settings::{BaseConfig, DynamicConfig};

use super::findings::Findings;

/// Subsystems that hold identities or keys, or decide access, and the key that enables each.
const EXTERNAL_SERVICES: [(&str, &str); 5] = [
    ("etcd", "endpoints"),
    ("kms_kes", "endpoint"),
    ("kms_vault", "endpoint"),
    ("policy_opa", "url"),
    ("policy_plugin", "url"),
];
/// The settings that a takeover turns on, so that clients keep getting MinIO's answers.
const TURNED_ON: &[&str] = &["compat drop_leading_slash=on"];
const NEEDS_SERVICE: &str =
    "Basalt cannot use this service for identities, keys or access decisions";
const UNSUPPORTED: &str = "Basalt does not support it";

pub(super) struct PlannedSettings {
    pub stored: Stored,
    /// The result together with the environment; `None` if the settings are refused.
    pub effective: Option<DynamicConfig>,
    pub providers: Providers,
}

impl PlannedSettings {
    pub(super) fn new(
        sections: &[config::Section],
        base: &BaseConfig,
        findings: &mut Findings,
    ) -> Self {
        for (subsystem, key) in EXTERNAL_SERVICES {
            let variable = format!("{subsystem}_{key}").to_uppercase();
            if base.environment.names().any(|name| name == variable) {
                findings.unsupported(format!("variable MINIO_{variable}"), NEEDS_SERVICE);
            }
        }
        let mut stored = Stored::default().with(&TURNED_ON.join("\n")).expect("valid settings");
        for source in sections {
            match Section::parse(&source.name) {
                Some(section) => add_section(&mut stored, &section, source, findings),
                None if source.is_enabled() => report_subsystem(&source.name, findings),
                None => {}
            }
        }
        drop_impossible_parity(&mut stored, base, findings);
        let effective = base
            .consider(&stored)
            .map_err(|reason| findings.unsupported("server settings", reason))
            .ok();
        // An error here has been reported above.
        let providers =
            Providers::decide(&base.environment.over(stored.as_variables())).unwrap_or_default();
        Self { stored, effective, providers }
    }

    pub(super) fn has_event_target(&self, name: &str) -> bool {
        self.effective.iter().flat_map(|config| &config.events).any(|target| target.name == name)
    }
}

fn report_subsystem(name: &str, findings: &mut Findings) {
    let item = format!("setting {name}");
    if EXTERNAL_SERVICES.iter().any(|(subsystem, _)| *subsystem == name) {
        findings.unsupported(item, NEEDS_SERVICE);
    } else if name == "compression" {
        findings
            .leave(item, "compressed objects stay readable, and new objects are not compressed");
    } else {
        findings.differs("setting", name, UNSUPPORTED);
    }
}

fn add_section(
    stored: &mut Stored,
    section: &Section<'_>,
    source: &config::Section,
    findings: &mut Findings,
) {
    let subsystem = section.subsystem;
    for (key, value) in &source.values {
        let is_retired =
            subsystem.setting(key).is_some_and(|setting| setting.effect == Effect::Retired);
        if is_retired || (subsystem.name, key.as_str(), value.as_str()) == USUAL_OF_MINIO {
            continue;
        }
        let item = format!("setting {} {key}", source.name);
        // The error would quote the value, which may be a secret.
        match (stored.add(section, key, value.clone()), key.as_str()) {
            (Ok(()), "queue_dir") => {
                findings.leave(
                    format!("entries that MinIO queued in {value}"),
                    "they are not delivered",
                );
            }
            (Ok(()), _) => {}
            (Err(_), "root_access") => {
                findings.unsupported(item, "Basalt cannot disable the root user")
            }
            (Err(_), _) => findings.leave(item, UNSUPPORTED),
        }
    }
    // MinIO stores `enable=off` by default. It must not disable an endpoint from the environment.
    if stored.lacks_endpoint(section) {
        stored.unset(section, "enable");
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
