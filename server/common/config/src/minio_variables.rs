//! Decides what happens to each variable that is set: it works, it is ignored with a warning, or it
//! stops the start because ignoring it would weaken security.
//!
//! [`RULES`] covers the variables of MinIO and of Bitnami's image that Basalt does not implement.

mod rules;

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_encoding::duration;

use crate::catalog;
use crate::environment::{Environment, is_known, without_prefix};
use crate::error::CommandError;
use crate::parse::is_on;
pub use rules::RULES;

/// Variables that Basalt treats alike.
#[derive(Debug)]
pub struct Rule {
    /// Without their prefix. A trailing `…` matches any ending, such as the name of a target.
    pub names: &'static [&'static str],
    /// Why they have no effect, or what ignoring them would cause.
    pub reason: &'static str,
    pub stop: Option<Stop>,
}

/// When the variables of a rule stop the start.
#[derive(Debug)]
pub struct Stop {
    pub condition: Condition,
    /// A switch that disables the whole feature. A trailing `…` stands for the variable's target.
    pub unless_off: Option<&'static str>,
    pub remedy: &'static str,
}

#[derive(Clone, Copy, Debug)]
pub enum Condition {
    Set,
    /// This other variable is set too. A trailing `…` stands for the variable's target.
    SetWith(&'static str),
    /// This other variable is not set.
    SetWithout(&'static str),
    NotOff,
    NotZero,
    ShorterThan(Duration),
    /// The process runs as root, and this other variable is set too.
    AsRootWith(&'static str),
}

#[derive(Debug)]
enum Class<'a> {
    Works,
    Ignored(&'static str),
    Stops { reason: &'static str, stop: &'static Stop, target: &'a str },
    Unknown,
}

/// Fails on the first variable that must not be ignored, and warns of those that are ignored.
pub fn review(
    environment: &Environment,
    runs_as_root: bool,
    warnings: &mut Vec<String>,
) -> Result<(), CommandError> {
    let mut ignored: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (variable, value) in environment.all() {
        let name = without_prefix(variable).unwrap_or(variable);
        // Unit files put OPTS on the command line.
        if name == "OPTS" || is_service_link(name, value) {
            continue;
        }
        let reason = match classify(name) {
            Class::Works => {
                check_not_remote(environment, name)?;
                continue;
            }
            Class::Stops { reason, stop, target }
                if stop.applies(environment, (name, target), runs_as_root) =>
            {
                let what = format!("{variable} is not supported, and cannot be ignored safely");
                return Err(CommandError::usage(what, reason, stop.remedy));
            }
            Class::Stops { .. } => "not supported, and not needed with these values",
            Class::Ignored(reason) => reason,
            Class::Unknown => "unknown to Basalt",
        };
        ignored.entry(reason).or_default().push(variable);
    }
    for (reason, variables) in ignored {
        let variables = format!("{} ({reason})", variables.join(", "));
        warnings.push(format!(
            "set in the environment, but without effect in this release: {variables}"
        ));
    }
    Ok(())
}

fn classify(name: &str) -> Class<'_> {
    if is_known(name) {
        return Class::Works;
    }
    for rule in RULES {
        if let Some(target) = rule.names.iter().find_map(|pattern| ending(name, pattern)) {
            return match &rule.stop {
                Some(stop) => Class::Stops { reason: rule.reason, stop, target },
                None => Class::Ignored(rule.reason),
            };
        }
    }
    match catalog::subsystems().iter().find_map(|subsystem| subsystem.of_variable(name)) {
        Some((setting, _)) if !setting.is_fixed() => Class::Ignored(setting.description),
        _ => Class::Unknown,
    }
}

/// The part of `name` that the `…` of `pattern` matches, or `None` if the pattern does not match.
fn ending<'a>(name: &'a str, pattern: &str) -> Option<&'a str> {
    match pattern.strip_suffix('…') {
        Some(start) => name.strip_prefix(start),
        None => (name == pattern).then_some(""),
    }
}

impl Stop {
    fn applies(
        &self,
        environment: &Environment,
        (name, target): (&str, &str),
        runs_as_root: bool,
    ) -> bool {
        let value = |name: &str| environment.effective(name).map(|variable| variable.value);
        let is_off = |name: &str| value(name).is_some_and(|value| is_on(value) == Ok(false));
        if self.unless_off.is_some_and(|switch| is_off(&switch.replace('…', target))) {
            return false;
        }
        match self.condition {
            Condition::Set => true,
            Condition::SetWith(other) => value(&other.replace('…', target)).is_some(),
            Condition::SetWithout(other) => value(other).is_none(),
            Condition::NotOff => !is_off(name),
            Condition::NotZero => value(name) != Some("0"),
            Condition::ShorterThan(limit) => {
                value(name).and_then(parse_duration).is_none_or(|duration| duration < limit)
            }
            Condition::AsRootWith(other) => runs_as_root && value(other).is_some(),
        }
    }
}

fn parse_duration(text: &str) -> Option<Duration> {
    duration::parse_duration(text).or_else(|| duration::nanos(text).map(Duration::from_nanos))
}

/// MinIO fetches a value that begins with `env://` from that URL. Basalt would use the URL itself,
/// for example as the root password.
fn check_not_remote(environment: &Environment, name: &str) -> Result<(), CommandError> {
    let is_remote = |value: &str| value.starts_with("env://") || value.starts_with("env+tls://");
    match environment.effective(name).filter(|variable| is_remote(variable.value)) {
        None => Ok(()),
        Some(variable) => Err(CommandError::usage(
            format!("{} is an env:// URL", variable.name),
            "Basalt does not fetch values from a URL",
            "set the value itself, or put it into the file that MINIO_CONFIG_ENV_FILE names",
        )),
    }
}

/// Kubernetes sets variables such as `MINIO_PORT=tcp://…` and `MINIO_API_SERVICE_HOST` for each
/// service whose name begins with `minio` or `basalt`.
fn is_service_link(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let has_protocol = |words: &[&str]| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]);
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    (words.last() == Some(&"PORT") && is_url)
        || words.windows(2).any(|words| matches!(words, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(has_protocol)
}

#[cfg(test)]
mod tests;
