//! Parses the values of environment variables.

use crate::environment::Environment;

/// Reads a variable that format 1 builds ignored. A value that `read` rejects is still ignored,
/// with a warning, so that an upgraded node always starts.
pub fn parse_or_warn<T>(
    environment: &Environment,
    name: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Option<T> {
    let variable = environment.get(name)?;
    let value = read(variable.value.trim());
    if value.is_none() {
        let (name, value) = (variable.name, variable.value);
        tracing::warn!(
            "{name}={value} is not valid and has no effect: see `basalt manual settings`"
        );
    }
    value
}

/// Parses a boolean in MinIO's notation.
pub fn is_on(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "t" | "1" | "enable" | "enabled" | "yes" => Ok(true),
        "off" | "false" | "f" | "0" | "disable" | "disabled" | "no" => Ok(false),
        _ => Err(format!("{text:?} is neither on nor off")),
    }
}
