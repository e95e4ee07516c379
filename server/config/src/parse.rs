//! Parses the values of environment variables.

use crate::environment::Environment;
use basalt_engine::seam::Clock;

/// The value of a variable that the first release passed over. One that `read` does not understand is passed over still,
/// so that no upgrade ends in a node that does not start.
pub fn understood<T>(
    environment: &Environment,
    name: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Option<T> {
    let variable = environment.get(name)?;
    let value = read(variable.value.trim());
    if value.is_none() {
        let (name, value) = (variable.name, variable.value);
        tracing::warn!(
            "{name}={value} cannot be understood and has no effect: see `basalt manual settings`"
        );
    }
    value
}

/// A switch as MinIO writes it.
pub fn is_on(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "1" | "enable" | "enabled" | "yes" => Ok(true),
        "off" | "false" | "0" | "disable" | "disabled" | "no" => Ok(false),
        _ => Err(format!("{text:?} is neither on nor off")),
    }
}
