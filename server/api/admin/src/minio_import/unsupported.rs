//! Reports the settings and variables of MinIO that have no effect in Basalt, or another one.

use std::fs;
use std::path::Path;

use basalt_config::catalog::{Effect, Section};
use basalt_config::environment::Environment;
use basalt_config::parse::is_on;
use basalt_config::stored::Stored;
use basalt_settings::DynamicConfig;

use super::effective::{EffectiveSection, target_of};
use super::findings::Findings;

const NEEDS_SERVICE: &str =
    "Basalt cannot use this service for identities, keys or access decisions";
const UNSUPPORTED: &str = "Basalt does not support it";

/// No key of these subsystems changes a response.
const WITHOUT_RESPONSES: [&str; 9] =
    ["batch", "browser", "callhome", "drive", "heal", "ilm", "scanner", "storage_class", "subnet"];

/// Keys of `api` that old releases of MinIO stored. They changed no response.
const RETIRED_KEYS: [&str; 5] = [
    "expiry_workers",
    "extend_list_cache_life",
    "ready_deadline",
    "replication_failed_workers",
    "replication_workers",
];

/// Variables without a stored setting that change responses or access, and the consequence.
const VARIABLES: [(&str, &str); 8] = [
    ("API_SECURE_CIPHERS", "clients that need old TLS ciphers cannot connect"),
    ("API_SELECT_PARQUET", "S3 Select is not supported"),
    ("AUDIT_LOGGER_HTTP_ENDPOINT", "it gets no audit entries; use MINIO_AUDIT_WEBHOOK_ENDPOINT"),
    ("CROSSDOMAIN_XML", "this document is not served"),
    ("DNS_WEBHOOK_ENDPOINT", "new buckets get no DNS records"),
    ("IDENTITY_LDAP_USERNAME_FORMAT", "LDAP users are found only by a search"),
    ("LOGGER_HTTP_ENDPOINT", "it gets no log entries; use MINIO_LOGGER_WEBHOOK_ENDPOINT"),
    ("STS_DURATION", "temporary credentials last as long as their client requests"),
];

/// `config` is what Basalt makes of the same settings, unless it refuses them.
pub(super) fn report_section(
    source: &EffectiveSection,
    config: Option<&DynamicConfig>,
    findings: &mut Findings,
) {
    let (name, is_target) = (source.name(), source.is_target());
    match Section::parse(name) {
        None if source.is_enabled() => report_subsystem(source, findings),
        None => {}
        Some(_) if is_target && !source.is_enabled() => {}
        Some(_) if is_target && config.is_some_and(|config| !has_target(config, name)) => {
            let reason = "Basalt cannot use its settings, and sends nothing to it";
            findings.differs(kind_of(source), name, reason);
        }
        Some(section) => {
            source.values().keys().for_each(|key| report_key(&section, source, key, findings));
        }
    }
}

fn has_target(config: &DynamicConfig, name: &str) -> bool {
    config.audits.iter().chain(&config.reports).chain(&config.events).any(|it| it.name == name)
}

fn kind_of(source: &EffectiveSection) -> &'static str {
    match source.subsystem().split('_').next() {
        Some("audit" | "logger") => "log-target",
        Some("notify") => "event-target",
        _ => "setting",
    }
}

/// Names the variable, because the operator would otherwise look for a stored setting.
fn with_origin(text: &str, variable: Option<&str>) -> String {
    variable.map_or_else(|| text.to_owned(), |variable| format!("{text} (set by {variable})"))
}

fn report_subsystem(source: &EffectiveSection, findings: &mut Findings) {
    let (name, variable) = (source.name(), source.enabling_variable());
    let item = with_origin(&format!("setting {name}"), variable);
    let reason = match source.subsystem() {
        // Basalt reads the same variables, but no stored setting of KES.
        "kms_kes" if variable.is_some() => return,
        "etcd" | "kms_kes" | "kms_vault" | "policy_opa" | "policy_plugin" => {
            return findings.unsupported(item, NEEDS_SERVICE);
        }
        "cache" => return findings.leave(item, UNSUPPORTED),
        "identity_plugin" | "identity_tls" => "its users can no longer get temporary credentials",
        "lambda_webhook" => "objects can no longer be read through this function",
        _ if kind_of(source) == "setting" => UNSUPPORTED,
        _ => "Basalt does not support this target, and sends nothing to it",
    };
    findings.differs(kind_of(source), name, with_origin(reason, variable));
}

fn report_key(
    section: &Section<'_>,
    source: &EffectiveSection,
    key: &str,
    findings: &mut Findings,
) {
    let (name, value, variable) = (source.name(), &source.values()[key], source.variable(key));
    let setting = section.subsystem.setting(key);
    // The error would quote the value, which may be a secret.
    let is_valid = Stored::default().add(section, key, value.clone()).is_ok();
    let is_off = setting.is_some_and(|it| it.usual == "off") && is_on(value) == Ok(false);
    let is_without_effect =
        setting.is_some_and(|it| matches!(it.effect, Effect::Nothing | Effect::Retired));
    // Releases before 2021-09 stored this default, which is also Basalt's.
    let is_unused_ldap = name == "identity_ldap" && !source.values().contains_key("server_addr");
    match key {
        "queue_dir" => findings
            .leave(format!("entries that MinIO queued in {value}"), "they are not delivered"),
        "vendor" => {
            let reason = "access keys stay valid when the provider removes their user";
            findings.differs("setting", &format!("{name}.{key}"), with_origin(reason, variable));
        }
        // Every value is carried over.
        "root_access" => {}
        // The default here too.
        "sts_expiry" if &**value == "1h" => {}
        _ if is_valid || is_off || is_without_effect => {}
        _ if WITHOUT_RESPONSES.contains(&name) || RETIRED_KEYS.contains(&key) || is_unused_ldap => {
            findings.leave(with_origin(&format!("setting {name} {key}"), variable), UNSUPPORTED);
        }
        _ if kind_of(source) == "setting" => {
            let reason = with_origin("Basalt does not support it, and ignores it", variable);
            findings.differs("setting", &format!("{name}.{key}"), reason);
        }
        _ => {
            let reason = format!("Basalt does not support its {key}, so deliveries may fail");
            findings.differs(kind_of(source), name, with_origin(&reason, variable));
        }
    }
}

pub(super) fn report_variables(environment: &Environment, findings: &mut Findings) {
    for (name, value) in environment.of_minio() {
        let variable = format!("MINIO_{name}");
        if matches!(name, "IAM_OPA_URL" | "KMS_SERVER") {
            findings.unsupported(format!("variable {variable}"), NEEDS_SERVICE);
        } else if value.starts_with("env://") || value.starts_with("env+tls://") {
            findings.differs("variable", &variable, "Basalt does not fetch values from a URL");
        } else if let Some((_, reason)) = VARIABLES.iter().find(|it| is_named(name, it.0)) {
            let is_harmless = match name {
                "API_SECURE_CIPHERS" => value == "on",
                "API_SELECT_PARQUET" => value != "on",
                _ => false,
            };
            if !is_harmless {
                findings.differs("variable", &variable, reason);
            }
        }
    }
}

fn is_named(variable: &str, name: &str) -> bool {
    variable == name || (name.ends_with("_HTTP_ENDPOINT") && target_of(variable, name).is_some())
}

/// Whether MinIO has undelivered entries in a target's `queue_dir`. This call blocks.
pub(super) fn has_queued_entries(directory: &Path) -> bool {
    let queues = fs::read_dir(directory).into_iter().flatten().flatten();
    queues
        .filter(|queue| queue.file_name().as_encoded_bytes().starts_with(b"minio-"))
        .any(|queue| fs::read_dir(queue.path()).is_ok_and(|mut entries| entries.next().is_some()))
}
