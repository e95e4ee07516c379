//! Admin calls for identity providers (`mc idp`). A provider is a section of the settings, so
//! `mc admin config` can make the same changes.

use basalt_config::catalog::{COMMENT, Section};
use basalt_config::environment::Environment;
use basalt_config::stored::Stored;
use basalt_encoding::admin::call::BodyFormat;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::policy::Action;
use basalt_iam::providers::Providers;
use basalt_settings::Settings;
use serde_json::{Value, json};

use super::settings::Error;

/// What clients call the one that has no name.
const NAMELESS: &str = "_";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    List,
    Info,
    Add,
    Update,
    Remove,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call<'a> {
    verb: Verb,
    /// `openid` or `ldap`.
    kind: &'a str,
    /// Empty for the one that has no name.
    name: &'a str,
}

type Result<T> = std::result::Result<T, Error>;

impl<'a> Call<'a> {
    /// `idp-config/KIND`, or `idp-config/KIND/NAME`.
    pub fn of(method: &str, path: &'a str) -> Option<Self> {
        let rest = path.strip_prefix("idp-config/")?;
        let (kind, name) = rest.split_once('/').unwrap_or((rest, ""));
        let verb = match (method, name) {
            ("GET", "") => Verb::List,
            (_, "") => return None,
            ("GET", _) => Verb::Info,
            ("PUT", _) => Verb::Add,
            ("POST", _) => Verb::Update,
            ("DELETE", _) => Verb::Remove,
            _ => return None,
        };
        Some(Self { verb, kind, name: if name == NAMELESS { "" } else { name } })
    }

    pub fn carries(&self) -> BodyFormat {
        if self.is_change() && self.verb != Verb::Remove {
            BodyFormat::Sealed
        } else {
            BodyFormat::Nothing
        }
    }

    pub fn answers(&self) -> BodyFormat {
        if self.is_change() { BodyFormat::Nothing } else { BodyFormat::Sealed }
    }

    /// Whether the call changes settings. The response then reports that no restart is needed.
    pub(crate) fn is_change(&self) -> bool {
        matches!(self.verb, Verb::Add | Verb::Update | Verb::Remove)
    }

    /// Checks the caller's permissions before the body is read.
    pub fn check(asking: &AdminCaller<'_>) -> std::result::Result<(), AdminError> {
        asking.check(&[Action::ConfigUpdate])
    }

    /// Runs the call and returns the response body, which may be empty.
    pub async fn run(&self, settings: &Settings, body: &[u8]) -> Result<String> {
        let section = self.section()?;
        let stored = settings.stored().await?;
        let environment = settings.environment();
        let is_there = stored.has(&section.name()) || is_in(environment, &section);
        match self.verb {
            Verb::List => return Ok(self.list(&stored, environment).to_string()),
            Verb::Info if !is_there && !self.name.is_empty() => {
                return Err(AdminError::from(Reason::NoSuchTarget).into());
            }
            Verb::Info => return Ok(self.info(&section, &stored, environment).to_string()),
            Verb::Add if is_there => return Err(AdminError::from(Reason::ProviderExists).into()),
            Verb::Update if !is_there => {
                return Err(AdminError::from(Reason::ProviderMissing).into());
            }
            Verb::Remove if !is_there => return Err(AdminError::from(Reason::NoSuchTarget).into()),
            Verb::Remove if is_in(environment, &section) => {
                return Err(AdminError::from(Reason::ProviderOfEnvironment).into());
            }
            Verb::Remove => settings.reset(&section.name()).await?,
            Verb::Add | Verb::Update => {
                // One line: what follows would be about something else.
                let said = String::from_utf8_lossy(body).replace(['\r', '\n'], " ");
                settings.set(&format!("{} {said}", section.name())).await?;
            }
        }
        Ok(String::new())
    }

    fn section(&self) -> std::result::Result<Section<'a>, AdminError> {
        let subsystem = match self.kind {
            "openid" => "identity_openid",
            "ldap" => "identity_ldap",
            _ => return Err(Reason::ProviderKindInvalid.into()),
        };
        let invalid = || {
            let what = "the name may contain only letters, digits, dots, dashes and underscores";
            AdminError::because(Reason::InvalidArgument, what)
        };
        Section::of(subsystem, self.name).ok_or_else(invalid)
    }

    fn list(&self, stored: &Stored, environment: &Environment) -> Value {
        let Ok(Section { subsystem, .. }) = self.section() else { return json!([]) };
        let providers = self.providers(stored, environment);
        let targets = stored.targets(subsystem, environment);
        let listed = targets.iter().map(|name| {
            let shown = if name.is_empty() { NAMELESS } else { name };
            let is_enabled = self.is_enabled(&providers, name);
            let mut entry = json!({"type": self.kind, "name": shown, "enabled": is_enabled});
            if let Some(arn) = self.role_arn(&providers, name) {
                entry["roleARN"] = arn.into();
            }
            entry
        });
        listed.collect()
    }

    fn is_enabled(&self, providers: &Providers, name: &str) -> bool {
        match self.kind {
            "ldap" => providers.ldap.is_some(),
            _ => providers.openid.iter().any(|one| one.name == name),
        }
    }

    fn role_arn<'p>(&self, providers: &'p Providers, name: &str) -> Option<&'p str> {
        let mut named =
            providers.openid.iter().filter(|one| self.kind == "openid" && one.name == name);
        named.next()?.role_arn()
    }

    /// What was set, without secrets.
    fn info(&self, section: &Section<'_>, stored: &Stored, environment: &Environment) -> Value {
        let name = section.name();
        let entry = |key: &str, value: &str, is_of_environment: bool| json!({"key": key, "value": value, "isCfg": true, "isEnv": is_of_environment});
        let mut info = Vec::new();
        let providers = self.providers(stored, environment);
        let is_enabled = self.is_enabled(&providers, section.target);
        for setting in
            section.subsystem.settings.iter().chain([&COMMENT]).filter(|setting| !setting.is_secret)
        {
            let variable = match setting.has_effect() {
                true => environment.get(&section.variable(setting)),
                false => None,
            };
            match (variable, stored.get(&name, setting.key)) {
                (Some(variable), _) => info.push(entry(setting.key, variable.value, true)),
                (None, Some(value)) => info.push(entry(setting.key, value, false)),
                (None, None) if setting.key == "enable" && is_enabled => {
                    info.push(entry(setting.key, "on", false));
                }
                (None, None) => {}
            }
        }
        if let Some(arn) = self.role_arn(&providers, section.target) {
            info.push(json!({"key": "roleARN", "value": arn, "isCfg": false, "isEnv": false}));
        }
        info.sort_by_key(|one| one["key"].as_str().map(str::to_owned));
        let shown = if self.name.is_empty() { NAMELESS } else { self.name };
        json!({"type": self.kind, "name": shown, "info": info})
    }

    fn providers(&self, stored: &Stored, environment: &Environment) -> Providers {
        // What cannot be used is not switched on.
        Providers::usable(&environment.over(stored.as_variables()))
    }
}

/// Whether the environment of this node says anything about it.
fn is_in(environment: &Environment, section: &Section<'_>) -> bool {
    let mut set = environment.names().filter_map(|name| section.subsystem.of_variable(name));
    set.any(|(_, target)| target == section.target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_name_a_kind_and_a_provider() {
        let of = |method, path| {
            Call::of(method, path)
                .map(|call| (call.verb, call.kind.to_owned(), call.name.to_owned()))
        };
        let is = |verb, name: &str| Some((verb, "openid".to_owned(), name.to_owned()));
        assert_eq!(of("GET", "idp-config/openid"), is(Verb::List, ""));
        assert_eq!(of("GET", "idp-config/openid/_"), is(Verb::Info, ""));
        assert_eq!(of("PUT", "idp-config/openid/dex"), is(Verb::Add, "dex"));
        assert_eq!(of("POST", "idp-config/openid/dex"), is(Verb::Update, "dex"));
        assert_eq!(of("DELETE", "idp-config/openid/dex"), is(Verb::Remove, "dex"));
        assert_eq!(of("DELETE", "idp-config/openid"), None);
        assert_eq!(of("GET", "idp-config"), None);
    }
}
