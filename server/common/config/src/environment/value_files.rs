//! Reads the variables whose values are in files, as Docker and Kubernetes provide secrets:
//! `NAME_FILE` names a file with the value of `NAME`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use basalt_encoding::text_encoding;

use super::{Environment, PREFIXES, RawValue, Variable};
use crate::confirmation::{LikelyMistake, StartupCheck};
use crate::error::CommandError;

/// Where Docker mounts secrets.
pub(super) const SECRETS_DIRECTORY: &str = "/run/secrets";

/// The variables that have a `_FILE` form, in order of precedence.
pub const WITH_FILE: [&str; 14] = [
    "ROOT_USER",
    "ROOT_PASSWORD",
    "KMS_SECRET_KEY",
    "ACCESS_KEY",
    "SECRET_KEY",
    "API_PORT_NUMBER",
    "BROWSER",
    "CONSOLE_PORT_NUMBER",
    "DATA_DIR",
    "DEFAULT_BUCKETS",
    "DISTRIBUTED_MODE_ENABLED",
    "SCHEME",
    "SERVER_URL",
    "KMS_VAULT_APPROLE_SECRET",
];

/// An unusable file for one of these stops the start. For the others it causes a warning.
const REQUIRED: [&str; 6] = [
    "ROOT_USER",
    "ROOT_PASSWORD",
    "KMS_SECRET_KEY",
    "KMS_VAULT_APPROLE_SECRET",
    "BROWSER",
    "SCHEME",
];

const SECRETS: [&str; 5] =
    ["ROOT_USER", "ROOT_PASSWORD", "KMS_SECRET_KEY", "ACCESS_KEY", "SECRET_KEY"];

/// MinIO's image sets these file names, whether or not the files exist.
const IMAGE_DEFAULTS: [&str; 3] = ["access_key", "secret_key", "kms_master_key"];

/// A problem with the file of one variable.
#[derive(Clone, Debug)]
pub(super) struct FileProblem {
    /// The `_FILE` variable, with its prefix.
    variable: String,
    /// As messages show it.
    path: String,
    kind: ProblemKind,
}

#[derive(Clone, Debug)]
enum ProblemKind {
    /// The variable `name` has no value because of this.
    Required {
        name: &'static str,
        cause: String,
    },
    Skipped {
        cause: String,
    },
    /// This variable has another value.
    Overridden {
        by: String,
        is_secret: bool,
    },
    SeveralLines,
}

impl Environment {
    /// Problems are only recorded, because most commands need none of the values.
    pub(super) fn read_value_files(&mut self, secrets: &Path) {
        for name in WITH_FILE {
            let Some(file) = self.effective(&format!("{name}_FILE")) else { continue };
            let (variable, path) = (file.name, file.value.to_owned());
            if let Some(kind) = self.read_value_file(name, &variable, &path, secrets) {
                let path = if is_clearly_a_path(&path, secrets) {
                    path
                } else {
                    "a nonexistent path".to_owned()
                };
                self.file_problems.push(FileProblem { variable, path, kind });
            }
        }
    }

    fn read_value_file(
        &mut self,
        name: &'static str,
        variable: &str,
        path: &str,
        secrets: &Path,
    ) -> Option<ProblemKind> {
        // As in MinIO, the files of the deprecated names set the current ones, unless the pair is
        // given under the deprecated names.
        let has_any = |names: [&str; 2]| names.iter().any(|name| self.effective(name).is_some());
        let uses_current_names =
            has_any(["ROOT_USER", "ROOT_PASSWORD"]) || !has_any(["ACCESS_KEY", "SECRET_KEY"]);
        let name_in_effect = match name {
            "ACCESS_KEY" if uses_current_names => "ROOT_USER",
            "SECRET_KEY" if uses_current_names => "ROOT_PASSWORD",
            name => name,
        };
        let given = self.effective(name_in_effect);
        if given.as_ref().is_some_and(|given| given.name.ends_with("_FILE")) {
            return None;
        }
        let file = locate(path, secrets);
        if IMAGE_DEFAULTS.contains(&path) && is_absent(&file) {
            return None;
        }
        let text = match text_encoding::read_secret(&file) {
            Ok(text) => text,
            Err(error) if given.is_none() && REQUIRED.contains(&name) => {
                return Some(ProblemKind::Required { name, cause: error.to_string() });
            }
            Err(error) => return Some(ProblemKind::Skipped { cause: error.to_string() }),
        };
        if let Some(given) = given {
            let is_secret = SECRETS.contains(&name);
            return (given.value != text)
                .then_some(ProblemKind::Overridden { by: given.name, is_secret });
        }
        let has_several_lines = text.contains(['\n', '\r']);
        let prefix = PREFIXES.into_iter().find(|prefix| variable.starts_with(prefix))?;
        self.values
            .insert(format!("{prefix}{name_in_effect}"), RawValue::of_file((variable, file), text));
        has_several_lines.then_some(ProblemKind::SeveralLines)
    }

    /// The file from which the value of `name` was read, for a caller that follows its changes.
    pub fn file_of(&self, name: &str) -> Option<&Path> {
        let given = PREFIXES.iter().find_map(|prefix| self.values.get(&format!("{prefix}{name}")));
        Some(&given?.source.as_ref()?.1)
    }

    /// As [`Self::get`], but fails if the value should have come from a file that is unusable.
    pub fn get_or_file(&self, wanted: &str) -> Result<Option<Variable<'_>>, CommandError> {
        for FileProblem { variable, path, kind } in &self.file_problems {
            if let ProblemKind::Required { name, cause } = kind
                && *name == wanted
            {
                return Err(CommandError::machine(
                    format!("{variable} names {path}, which cannot be used"),
                    cause,
                    "put the value into that file, readable for the user that the server runs as",
                ));
            }
        }
        Ok(self.get(wanted))
    }

    /// Fails if security depends on an unusable file, and warns of the other problems.
    pub fn review_value_files(&self, warnings: &mut Vec<String>) -> Result<(), CommandError> {
        for name in REQUIRED {
            self.get_or_file(name)?;
        }
        self.warn_of_value_files(warnings);
        Ok(())
    }

    fn warn_of_value_files(&self, warnings: &mut Vec<String>) {
        for FileProblem { variable, path, kind } in &self.file_problems {
            match kind {
                ProblemKind::Skipped { cause } => warnings
                    .push(format!("{variable} has no effect, because {path} is unusable: {cause}")),
                ProblemKind::SeveralLines => warnings.push(format!(
                    "{variable} names a file of several lines; all of them are part of the value"
                )),
                ProblemKind::Overridden { by, is_secret: false } => {
                    warnings
                        .push(format!("{variable} has no effect, because {by} has another value"));
                }
                ProblemKind::Required { .. } | ProblemKind::Overridden { .. } => {}
            }
        }
    }

    /// MinIO prefers the file, but existing Basalt deployments run with the variable. Either choice
    /// could replace credentials unnoticed, so a first start asks.
    pub(super) fn overridden_files(&self) -> impl Iterator<Item = LikelyMistake> {
        self.file_problems.iter().filter_map(|FileProblem { variable, kind, .. }| {
            let ProblemKind::Overridden { by, is_secret: true } = kind else { return None };
            let question = CommandError::usage(
                format!("is the value of {by} intended?"),
                format!("it overrides another value in the file that {variable} names"),
                format!("remove {by} to use the file, as MinIO does"),
            );
            Some(LikelyMistake { matter: StartupCheck::Secrets, question })
        })
    }
}

/// The file at `path`, or else at `path` below `secrets`.
fn locate(path: &str, secrets: &Path) -> PathBuf {
    let secret = secrets.join(path.trim_start_matches('/'));
    if Path::new(path).is_file() || is_absent(&secret) { path.into() } else { secret }
}

/// A dangling link, or a file in an inaccessible directory, is not absent.
fn is_absent(file: &Path) -> bool {
    file.symlink_metadata()
        .is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// Whether the file or its directory exists. Otherwise `path` may be a secret that was put into the
/// wrong variable. The root directory does not count, because base64 can begin with a slash.
fn is_clearly_a_path(path: &str, secrets: &Path) -> bool {
    let directory = Path::new(path).parent().filter(|directory| directory.parent().is_some());
    directory.is_some_and(Path::is_dir) || locate(path, secrets).symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const FILES: [(&str, &str); 5] = [
        ("user", "operator\n"),
        ("other", "\u{feff}another\r\n"),
        ("secret_key", "12345678"),
        ("empty", "\n"),
        ("lines", "one\ntwo\n"),
    ];

    fn load(variables: &[(&str, &str)]) -> Environment {
        let secrets = tempfile::tempdir().unwrap();
        for (name, text) in FILES {
            fs::write(secrets.path().join(name), text).unwrap();
        }
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        Environment::load_with_secrets(variables, secrets.path()).unwrap()
    }

    fn value(environment: &Environment, name: &str) -> Option<String> {
        let variable = environment.get_or_file(name).unwrap()?;
        Some(format!("{}: {}", variable.name, variable.value))
    }

    fn warnings(environment: &Environment) -> String {
        let mut warnings = Vec::new();
        environment.warn_of_value_files(&mut warnings);
        warnings.join("\n")
    }

    #[test]
    fn every_listed_variable_is_read_from_its_file() {
        for name in
            WITH_FILE.into_iter().filter(|name| !["ACCESS_KEY", "SECRET_KEY"].contains(name))
        {
            let variable = format!("MINIO_{name}_FILE");
            let environment = load(&[(&variable, "other"), (&format!("MINIO_{name}"), "")]);
            assert_eq!(
                environment.effective(name),
                Some(Variable { name: variable, value: "another" })
            );
        }
    }

    #[test]
    fn deprecated_files_set_the_current_names_unless_those_have_files() {
        let old = ("MINIO_ACCESS_KEY_FILE", "other");
        assert_eq!(value(&load(&[old]), "ROOT_USER").unwrap(), "MINIO_ACCESS_KEY_FILE: another");
        let both = load(&[old, ("MINIO_ROOT_USER_FILE", "user")]);
        assert_eq!(value(&both, "ROOT_USER").unwrap(), "MINIO_ROOT_USER_FILE: operator");
        assert_eq!(both.doubts().count(), 0);
    }

    #[test]
    fn the_defaults_of_minios_image_may_be_missing() {
        let environment = load(&[
            ("MINIO_ACCESS_KEY_FILE", "access_key"),
            ("MINIO_ROOT_USER_FILE", "access_key"),
            ("MINIO_SECRET_KEY_FILE", "secret_key"),
            ("MINIO_ROOT_PASSWORD_FILE", "secret_key"),
            ("MINIO_KMS_SECRET_KEY_FILE", "kms_master_key"),
        ]);
        assert_eq!(value(&environment, "ROOT_USER"), None);
        assert_eq!(value(&environment, "KMS_SECRET_KEY"), None);
        assert!(value(&environment, "ROOT_PASSWORD").unwrap().ends_with(": 12345678"));
        assert_eq!(warnings(&environment), "");
    }

    #[test]
    fn an_unusable_file_fails_only_if_security_depends_on_it() {
        for name in ["ROOT_USER", "ROOT_PASSWORD", "KMS_SECRET_KEY", "BROWSER", "SCHEME"] {
            for (path, cause) in
                [("missing", "No such file"), ("empty", "empty"), ("/", "directory")]
            {
                let file = (&*format!("MINIO_{name}_FILE"), path);
                let error = load(&[file]).review_value_files(&mut Vec::new()).unwrap_err();
                assert!(error.what.contains(file.0) && error.cause.contains(cause), "{error}");
                let given = load(&[file, (&format!("BASALT_{name}"), "given")]);
                assert!(value(&given, name).unwrap().ends_with(": given"));
                assert!(warnings(&given).contains(file.0));
            }
        }
        let optional = load(&[("MINIO_SERVER_URL_FILE", "./missing")]);
        assert_eq!(value(&optional, "SERVER_URL"), None);
        assert!(warnings(&optional).contains("missing is unusable"));
    }

    #[test]
    fn a_variable_that_differs_from_its_file_wins_and_is_flagged_as_a_likely_mistake() {
        for (name, file) in [
            ("MINIO_ROOT_USER", "BASALT_ROOT_USER_FILE"),
            ("MINIO_ROOT_USER", "MINIO_ACCESS_KEY_FILE"),
            ("MINIO_ACCESS_KEY", "MINIO_ACCESS_KEY_FILE"),
        ] {
            assert_eq!(load(&[(name, "operator"), (file, "user")]).doubts().count(), 0);
            let environment = load(&[(name, "given"), (file, "user")]);
            assert_eq!(environment.first_of(&["ROOT_USER", "ACCESS_KEY"]).unwrap().value, "given");
            let question = environment.doubts().next().unwrap().question.to_string();
            assert!(question.contains(file) && !question.contains("operator"), "{question}");
        }
    }

    #[test]
    fn a_non_secret_variable_that_differs_from_its_file_only_gets_a_warning() {
        let environment = load(&[("MINIO_BROWSER", "off"), ("MINIO_BROWSER_FILE", "user")]);
        assert_eq!(environment.doubts().count(), 0);
        assert!(warnings(&environment).contains("MINIO_BROWSER has another value"));
    }

    #[test]
    fn a_default_file_that_is_empty_or_a_dangling_link_is_not_skipped() {
        let secrets = tempfile::tempdir().unwrap();
        fs::write(secrets.path().join("kms_master_key"), "").unwrap();
        std::os::unix::fs::symlink("gone", secrets.path().join("secret_key")).unwrap();
        for (name, path) in [("KMS_SECRET_KEY", "kms_master_key"), ("ROOT_PASSWORD", "secret_key")]
        {
            let variables = [(format!("MINIO_{name}_FILE").into(), path.into())].into_iter();
            let environment = Environment::load_with_secrets(variables, secrets.path()).unwrap();
            assert!(environment.get_or_file(name).unwrap_err().what.contains(path));
        }
    }

    #[test]
    fn a_secret_in_place_of_a_path_is_not_shown() {
        for secret in ["key:swordfish=", "key:a/swordfish=", "/swordfish"] {
            let environment =
                load(&[("MINIO_KMS_SECRET_KEY_FILE", secret), ("MINIO_SECRET_KEY_FILE", secret)]);
            let error = environment.get_or_file("KMS_SECRET_KEY").unwrap_err();
            let said = format!("{error} {}", warnings(&environment));
            assert!(
                said.contains("MINIO_SECRET_KEY_FILE") && !said.contains("swordfish"),
                "{said}"
            );
        }
    }

    #[test]
    fn a_deprecated_variable_pairs_with_a_deprecated_file() {
        for (given, from_file) in [("ACCESS_KEY", "SECRET_KEY"), ("SECRET_KEY", "ACCESS_KEY")] {
            let [variable, file] = [format!("MINIO_{given}"), format!("MINIO_{from_file}_FILE")];
            let environment = load(&[(&variable, "given"), (&file, "other")]);
            assert_eq!(environment.get(from_file).unwrap().value, "another");
            assert_eq!(environment.first_of(&["ROOT_USER", "ROOT_PASSWORD"]), None);
        }
    }

    #[test]
    fn several_lines_are_one_value_with_a_warning() {
        let environment = load(&[("MINIO_ROOT_PASSWORD_FILE", "lines")]);
        assert!(value(&environment, "ROOT_PASSWORD").unwrap().ends_with("one\ntwo"));
        assert!(warnings(&environment).contains("several lines"));
    }
}
