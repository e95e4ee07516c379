//! Admin calls for settings (`mc admin config`).

use basalt_config::catalog::{Section, Setting, subsystems};
use basalt_config::stored::text::{find_setting, unknown};
use basalt_encoding::admin::call::{BodyFormat, Parameters};
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::date::iso;
use basalt_encoding::text_encoding;
use basalt_iam::admin_caller::AdminCaller;
use basalt_iam::identity::stored_settings::Error as Unset;
use basalt_iam::policy::Action;
use basalt_notify::webhook::Target;
use basalt_settings::Settings;
use serde_json::json;

use BodyFormat::{Nothing, Plain, Sealed};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Export,
    Import,
    Get,
    Set,
    Reset,
    Help,
    History,
    Restore,
    Forget,
}

/// Method and path, the call, what comes with it, what is answered. Sealed bodies are text here.
const CALLS: [(&str, &str, Call, BodyFormat, BodyFormat); 9] = [
    ("GET", "config", Call::Export, Nothing, Sealed),
    ("PUT", "config", Call::Import, Sealed, Nothing),
    ("GET", "get-config-kv", Call::Get, Nothing, Sealed),
    ("PUT", "set-config-kv", Call::Set, Sealed, Nothing),
    ("DELETE", "del-config-kv", Call::Reset, Sealed, Nothing),
    ("GET", "help-config-kv", Call::Help, Nothing, Plain),
    ("GET", "list-config-history-kv", Call::History, Nothing, Sealed),
    ("PUT", "restore-config-history-kv", Call::Restore, Nothing, Nothing),
    ("DELETE", "clear-config-history-kv", Call::Forget, Nothing, Nothing),
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] AdminError),
    #[error(transparent)]
    Failed(#[from] basalt_store::Error),
}

impl From<Unset> for Error {
    fn from(error: Unset) -> Self {
        match error {
            Unset::Refused(message) => {
                AdminError { reason: Reason::SettingRefused, message: message.into() }.into()
            }
            Unset::NoSuchPast => AdminError::from(Reason::NoSuchPast).into(),
            Unset::NoSuchTarget(name) => {
                let message = format!("sub-system {name} already deleted or does not exist");
                AdminError { reason: Reason::NothingToReset, message: message.into() }.into()
            }
            Unset::Store(error) => error.into(),
        }
    }
}

type Result<T> = std::result::Result<T, Error>;

impl Call {
    pub fn of(method: &str, path: &str) -> Option<Self> {
        CALLS.iter().find(|line| (line.0, line.1) == (method, path)).map(|line| line.2)
    }

    pub fn carries(self) -> BodyFormat {
        self.line().3
    }

    pub fn answers(self) -> BodyFormat {
        self.line().4
    }

    /// Whether the response reports that no restart is needed.
    pub(crate) fn applies_at_once(self) -> bool {
        matches!(self, Self::Set | Self::Reset)
    }

    /// Checks the caller's permissions before the body is read.
    pub fn check(asking: &AdminCaller<'_>) -> std::result::Result<(), AdminError> {
        asking.check(&[Action::ConfigUpdate])
    }

    fn line(self) -> &'static (&'static str, &'static str, Self, BodyFormat, BodyFormat) {
        CALLS.iter().find(|line| line.2 == self).expect("every call has its line")
    }

    /// Runs the call and returns the response body, which may be empty. An event target is stored
    /// only if it passes `probe`.
    pub async fn run(
        self,
        settings: &Settings,
        parameters: &Parameters,
        body: &[u8],
        probe: impl AsyncFn(&Target) -> std::result::Result<(), String>,
    ) -> Result<String> {
        let text =
            text_encoding::decode(body).map_err(|error| Unset::Refused(error.to_string()))?;
        let past = parameters.one("restoreId");
        match self {
            Self::Export => return Ok(settings.opened().await?.export(settings.environment())),
            Self::Get => return get(settings, parameters.one("key")).await,
            Self::Help => {
                let as_variables = parameters.all("env").next().is_some();
                return help(parameters.one("subSys"), parameters.one("key"), as_variables);
            }
            Self::History => return history(settings, parameters.one("count")).await,
            Self::Import => {
                settings.replace(&text.replace("\r\n", "\n").replace('\r', "\n")).await?
            }
            Self::Set => {
                for target in settings.targets_to_probe(&text).await? {
                    let unusable = |why| AdminError::because(Reason::TargetUnusable, why);
                    probe(&target).await.map_err(unusable)?;
                }
                settings.set(&text).await?;
            }
            Self::Reset => settings.reset(&text).await?,
            Self::Restore => settings.restore(past).await?,
            Self::Forget if past == "all" => {
                for one in settings.history().await? {
                    settings.forget(&one.id).await?;
                }
            }
            Self::Forget => settings.forget(past).await?,
        }
        Ok(String::new())
    }
}

async fn get(settings: &Settings, name: &str) -> Result<String> {
    let lines = settings.shown(name).await?.lines(name, settings.environment());
    Ok(lines.map_err(|message| AdminError {
        reason: Reason::SettingRefused,
        message: message.into(),
    })?)
}

/// The last `count` changes, the oldest of them first.
async fn history(settings: &Settings, count: &str) -> Result<String> {
    let count = count.parse().unwrap_or(usize::MAX);
    let past = settings.history().await?.into_iter().take(count).rev().map(
        |past| json!({"restoreId": past.id, "createTime": iso(past.at_ms), "data": past.text}),
    );
    Ok(past.collect::<serde_json::Value>().to_string())
}

/// Without a subsystem, all of them; without a key, all of the subsystem's.
fn help(name: &str, key: &str, as_variables: bool) -> Result<String> {
    let line = |key: &str, (kind, description): (&str, String), has_targets: bool| {
        json!({
            "key": key,
            "type": kind,
            "description": description,
            "optional": true,
            "multipleTargets": has_targets,
        })
    };
    let (description, lines): (&str, Vec<_>) = match name {
        "" => {
            let all = subsystems().iter();
            (
                "",
                all.map(|one| {
                    line(one.name, ("string", one.description.to_owned()), one.has_targets())
                })
                .collect(),
            )
        }
        name => {
            let section = Section::parse(name).ok_or_else(|| Unset::Refused(unknown(name)))?;
            if !key.is_empty() {
                find_setting(&section, key).map_err(Unset::Refused)?;
            }
            let subsystem = section.subsystem;
            let is_meant = |setting: &&Setting| key.is_empty() || setting.key == key;
            let settings = subsystem.settings.iter().filter(is_meant);
            let called = |one: &Setting| match as_variables {
                true => format!("MINIO_{}", section.variable(one)),
                false => one.key.to_owned(),
            };
            let lines = settings.map(|one| line(&called(one), one.help(), false)).collect();
            (subsystem.description, lines)
        }
    };
    Ok(json!({
        "subSys": name,
        "description": description,
        "multipleTargets": Section::parse(name).is_some_and(|one| one.subsystem.has_targets()),
        "keysHelp": lines,
    })
    .to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_describes_only_existing_subsystems_and_keys() {
        let help = |name: &str, key: &str| -> serde_json::Value {
            let text = help(name, key, false).expect("it is there");
            serde_json::from_str(&text).expect("JSON")
        };
        let all = help("", "");
        let names = all["keysHelp"].as_array().expect("a list").iter().map(|one| &one["key"]);
        assert!(names.clone().any(|name| name == "storage_class"), "{all}");
        assert_eq!(help("storage_class", "rrs")["keysHelp"].as_array().map(Vec::len), Some(1));
        assert!(super::help("api", "nothing", false).is_err());
        let idle = &help("api", "list_quorum")["keysHelp"][0];
        assert_eq!(idle["description"], "no effect: listings always read from a quorum");
        assert!(super::help("notify_nsq", "", false).is_err());
        assert_eq!(help("audit_webhook", "")["multipleTargets"], true);
        assert!(super::help("site", "", true).is_ok_and(|text| text.contains("MINIO_SITE_REGION")));
    }
}
