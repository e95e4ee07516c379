//! The settings that MinIO runs with: those on its drives, overridden by its variables.

use std::collections::BTreeMap;

use basalt_config::catalog::{subsystem, subsystems};
use basalt_config::environment::Environment;
use basalt_config::parse::is_on;
use basalt_minio::system::config;

/// MinIO's subsystems that Basalt does not have, and the key that enables each.
const ABSENT: [(&str, &str); 11] = [
    ("etcd", "endpoints"),
    ("identity_plugin", "url"),
    ("identity_tls", "enable"),
    ("kms_kes", "endpoint"),
    ("kms_vault", "endpoint"),
    ("lambda_webhook", "enable"),
    ("notify_elasticsearch", "enable"),
    ("notify_mysql", "enable"),
    ("notify_nsq", "enable"),
    ("policy_opa", "url"),
    ("policy_plugin", "url"),
];

/// A subsystem, or one of its targets.
pub(super) struct EffectiveSection {
    section: config::Section,
    /// The variables that have set values, by key.
    variables: BTreeMap<String, String>,
}

impl EffectiveSection {
    pub(super) fn name(&self) -> &str {
        &self.section.name
    }

    pub(super) fn subsystem(&self) -> &str {
        self.name().split_once(':').map_or(self.name(), |(subsystem, _)| subsystem)
    }

    pub(super) fn values(&self) -> &BTreeMap<String, String> {
        &self.section.values
    }

    pub(super) fn variable(&self, key: &str) -> Option<&str> {
        self.variables.get(key).map(String::as_str)
    }

    /// The variable that enables an optional subsystem, if it is not enabled by a stored value.
    pub(super) fn enabling_variable(&self) -> Option<&str> {
        self.variable(self.enabling_key()?)
    }

    /// Whether an optional subsystem or a target is in use.
    pub(super) fn is_enabled(&self) -> bool {
        match self.enabling_key().map(|key| (key, self.values().get(key))) {
            Some(("enable", Some(value))) => is_on(value) == Ok(true),
            Some((_, value)) => value.is_some(),
            None => self.section.is_enabled(),
        }
    }

    fn enabling_key(&self) -> Option<&'static str> {
        let absent = ABSENT.iter().find(|(subsystem, _)| *subsystem == self.subsystem());
        absent.map(|(_, key)| *key).or(self.is_target().then_some("enable"))
    }

    /// Whether it is a webhook or broker that Basalt has.
    pub(super) fn is_target(&self) -> bool {
        subsystem(self.subsystem()).is_some_and(|subsystem| subsystem.address().is_some())
    }
}

/// Sorted by name.
pub(super) fn sections(
    stored: &[config::Section],
    environment: &Environment,
) -> Vec<EffectiveSection> {
    let new = |name: &str, values| EffectiveSection {
        section: config::Section { name: name.to_owned(), values },
        variables: BTreeMap::new(),
    };
    let mut sections: BTreeMap<String, EffectiveSection> =
        stored.iter().map(|it| (it.name.clone(), new(&it.name, it.values.clone()))).collect();
    for (variable, value) in environment.of_minio() {
        let Some((subsystem, key, target)) = setting_of(variable) else { continue };
        let name = match target {
            "" => subsystem.to_owned(),
            target => format!("{subsystem}:{target}"),
        };
        let found = sections.entry(name).or_insert_with_key(|name| new(name, BTreeMap::new()));
        found.section.values.insert(key.to_owned(), value.to_owned());
        found.variables.insert(key.to_owned(), format!("MINIO_{variable}"));
    }
    sections.into_values().collect()
}

/// The subsystem, key and target that a variable sets.
fn setting_of(variable: &str) -> Option<(&'static str, &'static str, &str)> {
    let of_basalt = subsystems().iter().find_map(|subsystem| {
        let (setting, target) = subsystem.of_variable(variable)?;
        Some((subsystem.name, setting.key, target))
    });
    of_basalt.or_else(|| {
        ABSENT.into_iter().find_map(|(subsystem, key)| {
            let name = format!("{subsystem}_{key}").to_uppercase();
            Some((subsystem, key, target_of(variable, &name)?))
        })
    })
}

/// The target in a variable that is `name` or `name_TARGET`.
pub(super) fn target_of<'a>(variable: &'a str, name: &str) -> Option<&'a str> {
    let rest = variable.strip_prefix(name)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('_') }
}

/// The region that MinIO requires in signatures. It ignores `MINIO_REGION_NAME`.
pub(super) fn region<'a>(
    stored: &'a [config::Section],
    environment: &'a Environment,
) -> Option<&'a str> {
    let variable = |name| environment.of_minio().find(|it| it.0 == name).map(|it| it.1);
    let setting = |name, key: &str| {
        stored.iter().find(|it| it.name == name)?.values.get(key).map(String::as_str)
    };
    let variables = variable("REGION").or_else(|| variable("SITE_REGION"));
    variables.or_else(|| setting("site", "region")).or_else(|| setting("region", "name"))
}
