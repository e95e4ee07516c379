//! Parses the users file, a JSON list of `{"name": …, "secret": …, "policy": {…}}`.
//!
//! The file is read once, at start-up. A user's permissions come from bucket policies and from its
//! own optional policy.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fmt, fs};

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;

use crate::policy::{Json, Policy, PolicyError, PolicyOwner, USER_NAMES, is_user_name};

const SECRET_CHARACTERS_MIN: usize = 8;

#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The access key.
    pub name: String,
    pub secret: String,
    pub policy: Option<Policy>,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "User({})", self.name)
    }
}

/// Reads the users file that the environment names, if any.
pub fn from_environment(environment: &Environment) -> Result<Vec<User>, CommandError> {
    let Some(file) = environment.get("USERS_FILE") else { return Ok(Vec::new()) };
    let what = || format!("{} names {}, which cannot be used", file.name, file.value);
    let path = Path::new(file.value);
    let read = fs::read(path).and_then(|text| Ok((text, fs::metadata(path)?.mode() & 0o777)));
    let (text, mode) = read.map_err(|error| {
        let remedy = "make the file readable for the user that the server runs as";
        CommandError::machine(what(), error.to_string(), remedy)
    })?;
    if mode & 0o077 != 0 {
        return Err(CommandError::machine(
            what(),
            format!("its mode is {mode:04o}, so others on this machine can read the secrets"),
            format!("chmod 600 {}", path.display()),
        ));
    }
    parse(&text).map_err(|cause| {
        let remedy = "write a JSON list of {\"name\": …, \"secret\": …, \"policy\": {…}}";
        CommandError::usage(what(), cause, remedy)
    })
}

fn parse(text: &[u8]) -> Result<Vec<User>, String> {
    let document = Json::parse_saved(text)?;
    users(&document).map_err(|flaw| flaw.with_line(&document, text).reason)
}

fn users(document: &Json) -> Result<Vec<User>, PolicyError> {
    let Json::List(listed) = document else { return Err("it is not a list".into()) };
    let mut names = BTreeSet::new();
    let mut users = Vec::with_capacity(listed.len());
    for (value, number) in listed.iter().zip(1..) {
        let user = user(value).map_err(|flaw| flaw.at(value).within(&format!("user {number}")))?;
        if !names.insert(user.name.clone()) {
            return Err(PolicyError::from(format!("the user {} occurs twice", user.name)).at(value));
        }
        users.push(user);
    }
    Ok(users)
}

fn user(value: &Json) -> Result<User, PolicyError> {
    let Json::Object(members) = value else { return Err("it is not an object".into()) };
    let (mut name, mut secret, mut policy) = (None, None, None);
    for (member, value) in members {
        let wrong = |reason: String| Err(PolicyError::from(reason).at(value));
        match (member.as_str(), value) {
            ("name", Json::Text(text)) if is_user_name(text) => name = Some(text.clone()),
            ("name", _) => return wrong(format!("its name must be {USER_NAMES}, in quotes")),
            ("secret", Json::Text(text)) if text.chars().count() >= SECRET_CHARACTERS_MIN => {
                secret = Some(text.clone());
            }
            ("secret", _) => {
                return wrong(format!(
                    "its secret must have {SECRET_CHARACTERS_MIN} characters or more, in quotes"
                ));
            }
            ("policy", _) => {
                let parsed = Policy::of_json(value, PolicyOwner::Declared);
                policy = Some(parsed.map_err(|flaw| flaw.within("its policy"))?);
            }
            (other, _) => {
                return wrong(format!("unknown field {other:?}: expected name, secret or policy"));
            }
        }
    }
    let (name, secret) = (name.ok_or("it has no name")?, secret.ok_or("it has no secret")?);
    Ok(User { name, secret, policy })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn users_have_names_secrets_and_perhaps_policies() {
        let text = br#"[{"name": "alice", "secret": "alice-secret"},
            {"name": "a.b@c", "secret": "eight888", "policy": {"Version": "2012-10-17",
            "Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}}]"#;
        let users = parse(text).expect("parses");
        assert_eq!(users[0].name, "alice");
        assert_eq!(users[0].policy, None);
        assert!(users[1].policy.is_some());
        assert!(!format!("{users:?}").contains("eight888"), "a secret is shown");
    }

    #[test]
    fn an_invalid_users_file_is_refused() {
        for text in [
            "",
            "{}",
            r#"["alice"]"#,
            r#"[{"name": "alice"}]"#,
            r#"[{"secret": "alice-secret"}]"#,
            r#"[{"name": "alice", "secret": "short"}]"#,
            r#"[{"name": "al", "secret": "alice-secret"}]"#,
            r#"[{"name": "a/b/c", "secret": "alice-secret"}]"#,
            r#"[{"name": "a*c", "secret": "alice-secret"}]"#,
            r#"[{"name": "alice", "secret": "alice-secret", "admin": true}]"#,
            r#"[{"name": "alice", "secret": "alice-secret", "secret": "other-secret"}]"#,
            r#"[{"name": "alice", "secret": "alice-secret", "policy": {"Statement": []}}]"#,
            r#"[{"name": "alice", "secret": "alice-secret"},
                {"name": "alice", "secret": "other-secret"}]"#,
        ] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn the_file_is_private() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("users");
        fs::write(&path, r#"[{"name": "alice", "secret": "alice-secret"}]"#).expect("written");
        let environment = Environment::of(&[("BASALT_USERS_FILE", path.to_str().expect("text"))]);
        let with_mode = |mode| {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("set");
            from_environment(&environment)
        };
        assert_eq!(with_mode(0o600).expect("users").len(), 1);
        assert!(with_mode(0o640).is_err());
        assert!(with_mode(0o604).is_err());
        assert_eq!(from_environment(&Environment::of(&[])).expect("none"), []);
    }
}
