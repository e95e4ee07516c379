#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::os::unix::fs::PermissionsExt;

use super::*;

fn given(variables: &[(&str, &str)]) -> Result<EnvCredentials, CommandError> {
    from_environment(&Environment::of(variables))
}

#[test]
fn root_credentials_are_read_from_the_environment() {
    let found =
        given(&[("MINIO_ROOT_USER", "operator"), ("BASALT_ROOT_PASSWORD", "12345678")]).unwrap();
    let credentials = found.credentials.unwrap();
    assert_eq!((credentials.user.as_str(), credentials.secret.as_str()), ("operator", "12345678"));
    assert_eq!(credentials.origin, Origin::Environment);
    assert!(found.warnings.is_empty());
    assert!(given(&[]).unwrap().credentials.is_none());
}

#[test]
fn incomplete_or_invalid_credentials_are_refused() {
    let password = ("MINIO_ROOT_PASSWORD", "12345678");
    for (variables, expected) in [
        (vec![("MINIO_ROOT_USER", "operator")], "are incomplete"),
        (vec![password], "are incomplete"),
        (vec![("MINIO_ACCESS_KEY", "operator")], "are incomplete"),
        (vec![password, ("MINIO_ACCESS_KEY", "operator")], "are incomplete"),
        (vec![("MINIO_ROOT_USER", "ab"), password], "MINIO_ROOT_USER is too short"),
        (
            vec![("MINIO_ROOT_USER", "abc"), ("MINIO_ROOT_PASSWORD", "1234567")],
            "MINIO_ROOT_PASSWORD is too short",
        ),
        (vec![("MINIO_ROOT_USER", "a=b"), password], "= or ,"),
    ] {
        let refused = given(&variables).unwrap_err();
        assert!(refused.what.contains(expected), "{variables:?}: {refused}");
        assert!(!refused.to_string().contains("1234567"), "a secret in a message");
    }
}

#[test]
fn deprecated_variables_and_default_credentials_cause_warnings() {
    let old = given(&[("MINIO_ACCESS_KEY", "operator"), ("MINIO_SECRET_KEY", "12345678")]).unwrap();
    assert_eq!(old.credentials.unwrap().user, "operator");
    assert!(old.warnings[0].contains("deprecated"));
    let pair = [("MINIO_ROOT_USER", NOTORIOUS), ("MINIO_ROOT_PASSWORD", NOTORIOUS)];
    assert!(given(&pair).unwrap().warnings[0].contains("well-known default"));
    let both = [
        ("MINIO_ACCESS_KEY", "old"),
        ("MINIO_SECRET_KEY", "87654321"),
        ("MINIO_ROOT_USER", "new"),
        ("MINIO_ROOT_PASSWORD", "12345678"),
    ];
    let both = given(&both).unwrap();
    assert_eq!(both.credentials.unwrap().user, "new");
    assert!(both.warnings.is_empty());
}

#[test]
fn values_from_files() {
    let place = tempfile::tempdir().unwrap();
    fs::write(place.path().join("user"), "operator\n").unwrap();
    fs::write(place.path().join("password"), "12345678\n").unwrap();
    fs::write(place.path().join("empty"), "\n").unwrap();
    let path = |name| place.path().join(name).display().to_string();
    let given = |password| {
        given(&[
            ("MINIO_ROOT_USER_FILE", &path("user")),
            ("MINIO_ROOT_PASSWORD_FILE", &path(password)),
        ])
    };
    let credentials = given("password").unwrap().credentials.unwrap();
    assert_eq!((credentials.user.as_str(), credentials.secret.as_str()), ("operator", "12345678"));
    assert!(given("empty").unwrap_err().cause.contains("empty"));
    assert!(given("missing").unwrap_err().what.contains("missing"));
}

#[test]
fn credentials_are_generated_once_and_reused() {
    let place = tempfile::tempdir().unwrap();
    let drive = place.path().join("d1");
    let made = kept_or_made_beside(&drive).unwrap();
    let path = place.path().join(".basalt-root-d1");
    assert_eq!(made.origin, Origin::File { path: path.clone(), fresh: true });
    assert!(made.user.starts_with("root-") && made.secret.len() == GENERATED_SECRET_CHARACTERS);
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1, "no temporary file is left");

    let kept = kept_or_made_beside(&drive).unwrap();
    assert_eq!((&kept.user, &kept.secret), (&made.user, &made.secret));
    assert_eq!(kept.origin, Origin::File { path, fresh: false });
    assert_ne!(kept_or_made_beside(&place.path().join("d2")).unwrap().secret, made.secret);
    assert!(!format!("{made:?}").contains(&made.secret));
}

#[test]
fn a_temporary_file_left_by_a_crash_does_not_affect_generated_credentials() {
    let place = tempfile::tempdir().unwrap();
    let drive = place.path().join("d1");
    fs::write(place.path().join(".basalt-root-d1.new"), "half a li").unwrap();
    let made = kept_or_made_beside(&drive).unwrap();
    assert_eq!(kept_or_made_beside(&drive).unwrap().secret, made.secret);
}

#[test]
fn a_credentials_file_that_is_readable_by_others_or_damaged_is_refused() {
    let place = tempfile::tempdir().unwrap();
    let drive = place.path().join("d1");
    let made = kept_or_made_beside(&drive).unwrap();
    let path = place.path().join(".basalt-root-d1");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    assert!(kept_or_made_beside(&drive).unwrap_err().cause.contains("0640"));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(kept_or_made_beside(&drive).unwrap().secret, made.secret);
    fs::write(&path, "BASALT_ROOT_USER=root-x\n").unwrap();
    let refused = kept_or_made_beside(&drive).unwrap_err();
    assert!(refused.what.contains("cannot be parsed"), "{refused}");
}

#[test]
fn every_volume_of_a_container_holds_a_copy() {
    let place = tempfile::tempdir().unwrap();
    let drives = ["d1", "d2", "lost"].map(|name| place.path().join(name));
    drives[..2].iter().for_each(|drive| fs::create_dir(drive).unwrap());
    let made = load_or_generate_on(&drives, &drives).unwrap();
    let [first, second, _] = drives.each_ref().map(|drive| drive.join(".basalt-root"));
    assert_eq!(made.origin, Origin::File { path: first.clone(), fresh: true });
    assert_eq!(fs::read_dir(place.path()).unwrap().count(), 2, "nothing is beside the drives");

    fs::remove_file(first).unwrap();
    fs::set_permissions(&second, fs::Permissions::from_mode(0o660)).unwrap();
    assert_eq!(load_or_generate_on(&drives, &[]).unwrap().secret, made.secret);
    fs::set_permissions(&second, fs::Permissions::from_mode(0o664)).unwrap();
    assert!(load_or_generate_on(&drives, &drives).unwrap_err().what.contains("not private"));
}

#[test]
fn a_file_beside_a_volume_is_still_used() {
    let place = tempfile::tempdir().unwrap();
    let drives = [place.path().join("d1")];
    fs::create_dir(&drives[0]).unwrap();
    let made = load_or_generate_on(&drives, &[]).unwrap();
    assert_eq!(load_or_generate_on(&drives, &drives).unwrap().secret, made.secret);
    assert_eq!(fs::read_dir(&drives[0]).unwrap().count(), 0);
}

#[test]
fn the_files_on_a_volume_are_not_foreign_data() {
    let place = tempfile::tempdir().unwrap();
    let drives = [place.path().to_owned()];
    load_or_generate_on(&drives, &drives).unwrap();
    fs::write(place.path().join(".basalt-root.new"), "half a li").unwrap();
    let examined = basalt_cluster::drives::examine(&drives, true).unwrap();
    assert_eq!(examined.drives[0].state, basalt_cluster::drives::State::Blank);
}

#[test]
fn copies_on_volumes_survive_a_replaced_drive_a_damaged_copy_and_a_start_without_them() {
    let place = tempfile::tempdir().unwrap();
    let drives = ["d1", "d2"].map(|name| place.path().join(name));
    drives.iter().for_each(|drive| fs::create_dir(drive).unwrap());
    let made = load_or_generate_on(&drives, &drives).unwrap();
    let copies = drives.each_ref().map(|drive| drive.join(".basalt-root"));
    let secret = || load_or_generate_on(&drives, &drives).unwrap().secret;

    for copy in &copies {
        fs::remove_file(copy).unwrap();
        assert_eq!(secret(), made.secret);
    }
    fs::write(&copies[0], "damaged").unwrap();
    assert_eq!(secret(), made.secret);
    assert_ne!(kept_or_made_beside(&drives[0]).unwrap().secret, made.secret);
    assert_eq!(secret(), made.secret);
}
