//! The stored form of the settings: a JSON document of subsystems and their targets. Secrets in it
//! are encrypted with the same keyring as users' secrets.

pub mod text;

use std::collections::BTreeMap;
use std::fmt;

use basalt_encoding::secret::Secret;
use serde::{Deserialize, Serialize};

use crate::catalog::{Section, Setting};

/// Values by section and key. An absent setting has its default.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stored(pub(crate) BTreeMap<String, BTreeMap<String, Value>>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Value {
    Plain(String),
    Sealed {
        sealed: String,
    },
    /// In memory alone: it cannot be written.
    #[serde(skip)]
    Secret(Secret),
}

/// Shows no secret, be it sealed.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(text) => write!(f, "{text:?}"),
            Self::Sealed { .. } | Self::Secret(_) => f.write_str("Secret"),
        }
    }
}

/// Encrypts secrets for storage. A ciphertext is bound to the `name` of the value that holds it.
pub trait SecretCipher {
    fn seal(&self, name: &str, secret: &Secret) -> String;
    fn open(&self, name: &str, sealed: &str) -> Option<Secret>;
    /// Whether the newest key encrypted `sealed`.
    fn is_of_newest(&self, sealed: &str) -> bool;
}

impl Stored {
    /// The value of a setting, unless it is a secret that is still encrypted.
    pub fn get(&self, section: &str, key: &str) -> Option<&str> {
        match self.0.get(section)?.get(key)? {
            Value::Plain(text) => Some(text),
            Value::Secret(secret) => Some(secret.reveal()),
            Value::Sealed { .. } => None,
        }
    }

    /// Whether anything was set there.
    pub fn has(&self, section: &str) -> bool {
        self.0.contains_key(section)
    }

    /// All sections in which something was set.
    pub fn sections(&self) -> impl Iterator<Item = Section<'_>> {
        self.0.keys().filter_map(|name| Section::parse(name))
    }

    /// The settings that have an effect, each as its environment variable, name and value.
    pub fn as_variables(&self) -> impl Iterator<Item = (String, String, &str)> {
        self.sections().flat_map(|section| {
            let name = section.name();
            let found = section.subsystem.settings.iter().filter_map(|setting| {
                let value = self.get(&name, setting.key).filter(|_| setting.has_effect())?;
                Some((section.variable(setting), format!("{name} {}", setting.key), value))
            });
            found.collect::<Vec<_>>()
        })
    }

    pub fn set(&mut self, section: &Section<'_>, setting: &Setting, value: String) {
        if value == setting.usual {
            return self.unset(section, setting.key);
        }
        let value = match setting.is_secret {
            true => Value::Secret(Secret::new(value)),
            false => Value::Plain(value),
        };
        self.0.entry(section.name()).or_default().insert(setting.key.to_owned(), value);
    }

    pub fn unset(&mut self, section: &Section<'_>, key: &str) {
        let name = section.name();
        let Some(keys) = self.0.get_mut(&name) else { return };
        keys.remove(key);
        if keys.is_empty() {
            self.0.remove(&name);
        }
    }

    /// Decrypts the secrets. One that cannot be decrypted is left unchanged.
    pub fn open(&mut self, keys: &impl SecretCipher) {
        self.each(|name, value| {
            if let Value::Sealed { sealed } = value
                && let Some(secret) = keys.open(name, sealed)
            {
                *value = Value::Secret(secret);
            }
        });
    }

    /// Encrypts the plain-text secrets so that the settings can be written.
    pub fn seal(&mut self, keys: &impl SecretCipher) {
        self.each(|name, value| {
            if let Value::Secret(secret) = value {
                *value = Value::Sealed { sealed: keys.seal(name, secret) };
            }
        });
    }

    pub fn has_open_secrets(&self) -> bool {
        self.0.values().flat_map(BTreeMap::values).any(|value| matches!(value, Value::Secret(_)))
    }

    pub fn has_sealed(&self) -> bool {
        self.sealed().next().is_some()
    }

    /// The section, key and ciphertext of each secret that is still encrypted.
    pub fn sealed(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.0.iter().flat_map(|(section, keys)| {
            keys.iter().filter_map(move |(key, value)| match value {
                Value::Sealed { sealed } => Some((section.as_str(), key.as_str(), sealed.as_str())),
                Value::Plain(_) | Value::Secret(_) => None,
            })
        })
    }

    /// Re-encrypts the secrets that use an older key and returns their number.
    pub fn reencrypt(&mut self, keys: &impl SecretCipher) -> usize {
        let mut count = 0;
        self.each(|name, value| {
            if let Value::Sealed { sealed } = value
                && !keys.is_of_newest(sealed)
                && let Some(secret) = keys.open(name, sealed)
            {
                *value = Value::Sealed { sealed: keys.seal(name, &secret) };
                count += 1;
            }
        });
        count
    }

    /// Names of values are those that they are sealed for.
    fn each(&mut self, mut change: impl FnMut(&str, &mut Value)) {
        for (section, keys) in &mut self.0 {
            for (key, value) in keys {
                change(&format!("settings/{section} {key}"), value);
            }
        }
    }
}
