//! Reads the settings of the subsystem `compression`, also under the names of MinIO's older variables.

use basalt_config::catalog::{COMPRESSED_EXTENSIONS, COMPRESSED_MIME_TYPES};
use basalt_config::environment::Environment;
use basalt_config::parse::{is_on, parse_or_warn};
use basalt_sets::compression::Policy;

/// Earlier releases ignored these variables, so a wrong value gets a warning and stops no node.
pub(crate) fn policy(environment: &Environment) -> Option<Policy> {
    let switch = |names: &[&str]| {
        let used = environment.first_of(names);
        let name = names.iter().find(|name| environment.get(name) == used);
        name.and_then(|name| parse_or_warn(environment, name, |text| is_on(text).ok()))
            == Some(true)
    };
    let list = |names: &[&str], default: &str| {
        let text = match environment.first_of(names) {
            Some(variable) => variable.value,
            None if environment.is_stored_empty(names[0]) => "",
            None => default,
        };
        let items = text.split(',').map(|item| item.trim().trim_matches(['"', '\'']));
        let items = items.filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    };
    switch(&["COMPRESSION_ENABLE", "COMPRESS_ENABLE", "COMPRESS"]).then(|| Policy {
        allows_encryption: switch(&["COMPRESSION_ALLOW_ENCRYPTION", "COMPRESS_ALLOW_ENCRYPTION"]),
        extensions: list(&["COMPRESSION_EXTENSIONS", "COMPRESS_EXTENSIONS"], COMPRESSED_EXTENSIONS),
        mime_types: list(
            &["COMPRESSION_MIME_TYPES", "COMPRESS_MIME_TYPES", "COMPRESS_MIMETYPES"],
            COMPRESSED_MIME_TYPES,
        ),
    })
}

#[cfg(test)]
mod tests {
    use basalt_config::stored::Stored;

    use super::*;

    fn decide(variables: &[(&str, &str)], stored: &str) -> Option<Policy> {
        let stored = Stored::default().with(&format!("compression comment=a {stored}")).unwrap();
        policy(&Environment::of(variables).over(stored.as_variables()))
    }

    #[test]
    fn current_and_legacy_variables_override_the_stored_settings() {
        assert_eq!(decide(&[], ""), None);
        assert_eq!(decide(&[("MINIO_COMPRESS", "off")], "enable=on"), None);
        assert_eq!(decide(&[("MINIO_COMPRESSION_ENABLE", "onn")], ""), None);
        let usual = decide(&[("MINIO_COMPRESS", "on")], "").unwrap();
        assert!(usual.extensions.contains(&".csv".to_owned()) && !usual.allows_encryption);
        assert_eq!(decide(&[], "enable=on extensions= mime_types="), Some(Policy::default()));
        let variables = [("MINIO_COMPRESS_EXTENSIONS", ".a, .b,")];
        let own = decide(&variables, "enable=on extensions=.c allow_encryption=on").unwrap();
        let extensions = vec![".a".to_owned(), ".b".to_owned()];
        assert_eq!(own, Policy { extensions, allows_encryption: true, ..usual });
    }
}
