//! The keys that wrap users' secrets and the object encryption key: the operator's master key, or a
//! key derived from the root credentials. After a change, the operator provides the previous ones
//! for one start.

use std::fmt;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::parse::is_on;
use basalt_sets::wrapping::WrappingKeys;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::Credentials;

const KEY: &str = "KMS_SECRET_KEY";
const FORMER_KEY: &str = "KMS_SECRET_KEY_OLD";
/// The value of [`FORMER_KEY`] that declares the previous master key lost.
const LOST: &str = "lost";
/// The name stands in the records of objects and buckets.
const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct WrappingKeyConfig {
    /// The operator's own, by its name.
    key: Option<(String, [u8; 32])>,
    former_key: Option<(String, [u8; 32])>,
    is_former_key_lost: bool,
    /// User and secret.
    former: Option<(String, String)>,
    /// Every object is to be encrypted.
    encrypts_all: bool,
}

impl fmt::Debug for WrappingKeyConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealing")
    }
}

impl WrappingKeyConfig {
    pub fn from_environment(
        environment: &Environment,
        warnings: &mut Vec<String>,
    ) -> Result<Self, CommandError> {
        let key = environment.get_or_file(KEY)?.map(|variable| {
            parse(variable.value).ok_or_else(|| {
                CommandError::usage(
                    format!("{} does not give a master key", variable.name),
                    "the value is not NAME:KEY with a key of 32 bytes in base64",
                    "correct it. If no object is encrypted yet, generate one: \
                     my-key:$(head -c 32 /dev/urandom | base64)",
                )
            })
        });
        let key = key.transpose()?;
        let former_key = environment.get(FORMER_KEY);
        let is_former_key_lost = former_key.as_ref().is_some_and(|it| it.value.trim() == LOST);
        let former_key = former_key.filter(|_| !is_former_key_lost).and_then(|variable| {
            let key = parse(variable.value);
            if key.is_none() {
                warnings.push(format!(
                    "{} is not NAME:KEY with a key of 32 bytes in base64, and has no effect",
                    variable.name
                ));
            }
            key
        });
        let former = ["ROOT_USER_OLD", "ROOT_PASSWORD_OLD"].map(|name| environment.get(name));
        let former = match former {
            [Some(user), Some(secret)] => Some((user.value.to_owned(), secret.value.to_owned())),
            [None, None] => None,
            _ => {
                let text = "only one of BASALT_ROOT_USER_OLD and BASALT_ROOT_PASSWORD_OLD is set, so it \
                 has no effect";
                warnings.push(text.to_owned());
                None
            }
        };
        let has_service =
            environment.first_of(&["KMS_KES_ENDPOINT", "KMS_VAULT_ENDPOINT"]).is_some();
        let encrypts_all = encrypts_all(environment, key.is_some() || has_service)?;
        Ok(Self { key, former_key, is_former_key_lost, former, encrypts_all })
    }

    /// The current master key and the former one, each with its name.
    pub(crate) fn master_keys(&self) -> [Option<(String, [u8; 32])>; 2] {
        [self.key.clone(), self.former_key.clone()]
    }

    /// Slow: a key that is derived from credentials costs tens of milliseconds.
    pub fn wrapping_keys(&self, root: &Credentials) -> WrappingKeys {
        let of_root = WrappingKeys::derive(&root.user, &root.secret);
        let former = self.former.as_ref();
        let mut others: Vec<_> =
            former.map(|(user, secret)| WrappingKeys::derive(user, secret)).into_iter().collect();
        others.extend(self.former_key.iter().map(|(_, key)| *key));
        let keys = match &self.key {
            None => WrappingKeys::new(of_root, others),
            Some((name, key)) => {
                others.insert(0, of_root);
                WrappingKeys::new(*key, others).named(name)
            }
        };
        keys.encrypting_all(self.encrypts_all).with_lost_master_key(self.is_former_key_lost)
    }
}

fn encrypts_all(environment: &Environment, has_key: bool) -> Result<bool, CommandError> {
    let Some(variable) = environment.get("KMS_AUTO_ENCRYPTION") else { return Ok(false) };
    let (cause, remedy) = match is_on(variable.value) {
        Ok(true) if !has_key => (
            "there is no master key",
            "set MINIO_KMS_SECRET_KEY or a key service, or remove the variable",
        ),
        Ok(is_on) => return Ok(is_on),
        Err(_) => ("it is neither on nor off", "set it to on or off"),
    };
    let what = format!("{}={} cannot be applied", variable.name, variable.value);
    Err(CommandError::usage(what, cause, remedy))
}

/// `NAME:KEY`, as MinIO takes it.
fn parse(text: &str) -> Option<(String, [u8; 32])> {
    let (name, key) = text.split_once(':')?;
    let (name, key) = (name.trim(), BASE64.decode(key.trim()).ok()?);
    Some((name.to_owned(), key.try_into().ok()?))
        .filter(|(name, _)| (1..=NAME_BYTES_MAX).contains(&name.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::Origin;

    #[test]
    fn a_key_has_a_name_and_32_bytes() {
        let key = BASE64.encode([7; 32]);
        assert_eq!(parse(&format!("name:{key}")), Some(("name".to_owned(), [7; 32])));
        for wrong in
            [key.clone(), format!(":{key}"), "name:".to_owned(), format!("name:{}", &key[4..])]
        {
            assert_eq!(parse(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn incomplete_key_settings_are_reported_and_ignored() {
        let mut warnings = Vec::new();
        let environment = Environment::of(&[
            ("MINIO_KMS_SECRET_KEY_OLD", "k"),
            ("BASALT_ROOT_USER_OLD", "admin"),
        ]);
        let sealing = WrappingKeyConfig::from_environment(&environment, &mut warnings).unwrap();
        assert_eq!(sealing, WrappingKeyConfig::default());
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("MINIO_KMS_SECRET_KEY_OLD"), "{warnings:?}");
    }

    #[test]
    fn encryption_that_cannot_be_provided_is_an_error() {
        for (name, value) in [
            ("MINIO_KMS_SECRET_KEY", "k"),
            ("MINIO_KMS_SECRET_KEY_FILE", "/no/such/file"),
            ("MINIO_KMS_AUTO_ENCRYPTION", "on"),
            ("MINIO_KMS_AUTO_ENCRYPTION", "always"),
        ] {
            let environment = Environment::of(&[(name, value)]);
            let error = WrappingKeyConfig::from_environment(&environment, &mut Vec::new());
            assert!(error.unwrap_err().what.contains(name));
        }
    }

    #[test]
    fn a_former_master_key_can_decrypt_only_while_it_is_configured() {
        let [old, new] = [7, 8].map(|byte| format!("name:{}", BASE64.encode([byte; 32])));
        let (user, secret) = ("admin".to_owned(), "long enough".to_owned());
        let root = Credentials { user, secret, origin: Origin::Environment };
        let keys = |variables: &[(&str, &str)]| {
            let mut warnings = Vec::new();
            let sealing =
                WrappingKeyConfig::from_environment(&Environment::of(variables), &mut warnings);
            assert_eq!(warnings, Vec::<String>::new());
            sealing.unwrap().wrapping_keys(&root)
        };
        let changed = keys(&[("MINIO_KMS_SECRET_KEY", &new), ("MINIO_KMS_SECRET_KEY_OLD", &old)]);
        assert!(changed.opens(&[7; 32]) && changed.opens(&[8; 32]));
        assert!(keys(&[("MINIO_KMS_SECRET_KEY_OLD", &old)]).opens(&[7; 32]), "none any more");
        assert!(!keys(&[("MINIO_KMS_SECRET_KEY", &new)]).opens(&[7; 32]));
    }
}
