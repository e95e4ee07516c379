use super::*;
use crate::config::Settings;
use crate::config::tests::decide;

const POOLS: &str = "pools:\n  - args: [/oak, /elm]\n";
const ROOT: [(&str, &str); 2] =
    [("MINIO_ROOT_USER", "operator"), ("MINIO_ROOT_PASSWORD", "a good secret")];

fn with_file(
    text: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<Settings, CommandError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    decide(&[&["--config", file.path().to_str().unwrap()], arguments].concat(), variables)
}

fn drives(settings: &Settings) -> Vec<String> {
    settings.topology.drives().map(|drive| settings.topology.name(drive)).collect()
}

fn ports(settings: &Settings) -> (u16, u16) {
    (settings.listen.port(), settings.console.as_ref().unwrap().named.unwrap().port())
}

#[test]
fn both_versions_describe_the_same_pools() {
    let v1 = "version: v1\npools:\n  - [/oak, /elm]\n  -\n    - /d{1...4}\n";
    let v2 = "version: 'v2'\npools:\n- args: [/oak, /elm]\n  set-drive-count: 0\n- args:\n  - /d{1...4}\n";
    let [v1, v2] = [v1, v2].map(|text| with_file(text, &[], &[]).unwrap());
    assert_eq!(v1.topology, v2.topology);
    assert_eq!(Vec::from_iter(v2.topology.sets().map(<[_]>::len)), [2, 4]);
    assert_eq!([v1.warnings, v2.warnings].concat(), Vec::<String>::new());
    let sized = "version: v2\npools:\n- args: ['/d{1...4}']\n  set-drive-count: 2\n";
    assert_eq!(with_file(sized, &[], &[]).unwrap().topology.sets().count(), 2);
}

#[test]
fn the_file_overrides_flags_and_variables_except_for_credentials() {
    let text = format!(
        "version: v2\naddress: :9100\nconsole-address: ':9101'\ncerts-dir: /no/certs\n\
         rootUser: yes\nrootPassword: 00123456\n{POOLS}"
    );
    let flags = ["--address", ":1", "-S", "/", "/data"];
    let settings = with_file(&text, &flags, &[("MINIO_CONSOLE_ADDRESS", ":2")]).unwrap();
    assert_eq!(ports(&settings), (9100, 9101));
    assert_eq!(drives(&settings), ["/oak", "/elm"]);
    let warnings = settings.warnings.join("\n");
    assert!(
        warnings.contains("override the drives") && warnings.contains("/no/certs"),
        "{warnings}"
    );
    let root = settings.credentials.unwrap();
    assert_eq!((root.user.as_str(), root.secret.as_str()), ("yes", "00123456"));
    for root in [ROOT, [("MINIO_ACCESS_KEY", "operator"), ("MINIO_SECRET_KEY", "12345678")]] {
        assert_eq!(with_file(&text, &[], &root).unwrap().credentials.unwrap().user, "operator");
    }
}

#[test]
fn empty_fields_are_absent_and_unknown_ones_are_named() {
    let text = format!(
        "version: v2\naddress: ''\nrootUser:\ncert-dir: /certs\n\
         options:\n  ftp:\n  sftp:\n    address: ''\n{POOLS}    set-drives-count: 2\n"
    );
    let settings = with_file(&text, &["--address", ":1"], &[]).unwrap();
    assert_eq!((settings.listen.port(), settings.credentials), (1, None));
    assert!(settings.warnings[0].ends_with("no effect: cert-dir, pools.set-drives-count"));
}

#[test]
fn errors_name_their_line_and_show_no_password() {
    for (lines, expected) in [
        ("version: v3", "line 3"),
        ("version: v1\npools:\n- args: [/a, /b]", "line 5"),
        ("version: v2\npools:\n- [/a, /b]", "line 5"),
        ("version: v2\npools:\n- args: /a", "line 5"),
        ("version: v2\npools:\n\t- args: [/a, /b]", "line 5"),
        ("version: v2\npools:\n- args:\n  - /a\n  - /b{1..2}", "line 7"),
        ("version: v2\npools:\n- args: [/a, /b]\n- args: [/c, /d]\n  set-drive-count: 3", "line 6"),
        ("version: v2\npools:\n- args: [/a, /b]\n  set-drive-count: two", "line 6"),
        ("version: v2\npools: [args: [/a]]\naddress: 9000", "line 5"),
        ("version: v2\npools: [args: [/a]]\noptions:\n  sftp:\n    address: ':8022'", "line 7"),
        ("version: v2\npools: [args: [/a]]\nrootPassword: again", "line 5"),
        ("version: v2\npools: [args: [/a]]", "rootUser (line 1 of"),
        ("version: v2\npools:", "no pools"),
        (POOLS, "no version"),
    ] {
        let text = format!("rootUser: me\nrootPassword: swordfish\n{lines}\n");
        let error = with_file(&text, &[], &[]).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("swordfish"), "{lines}\n{error}");
    }
    assert!(with_file("", &[], &[]).unwrap_err().cause.contains("no version"));
    let missing = decide(&[], &[("MINIO_CONFIG", "/no/such/file")]).unwrap_err();
    assert!(missing.what.contains("/no/such/file"), "{missing}");
    assert!(decide(&["--config", "/no/such/file", "/data"], &[]).is_err());
    for password in ["{swordfish, swordfish}", "*swordfish", "!!swordfish a", "[swordfish]"] {
        let text = format!("version: v2\nrootPassword: {password}\n{POOLS}");
        let error = with_file(&text, &[], &[]).unwrap_err().to_string();
        assert!(!error.contains("swordfish"), "{error}");
    }
}

#[test]
fn the_minio_config_file_overrides_only_drives_without_a_deployment() {
    let place = tempfile::tempdir().unwrap();
    let path = |name| place.path().join(name).display().to_string();
    let (data, file) = (path("data"), path("pools.yaml"));
    let chosen = || decide(&[&data], &[("MINIO_CONFIG", &file)]);
    let assert_kept = |reason| {
        let settings = chosen().unwrap();
        assert_eq!((drives(&settings), settings.credentials), (vec![data.clone()], None));
        assert!(settings.warnings[0].ends_with(reason), "{:?}", settings.warnings);
    };
    assert_kept("does not exist");
    std::fs::write(&file, format!("version: v2\npools: [args: ['{data}', /elm]]")).unwrap();
    assert_kept("the same paths");
    let valid = format!("version: v2\nrootUser: operator\nrootPassword: swordfish\n{POOLS}");
    std::fs::write(&file, &valid).unwrap();
    assert_eq!(drives(&chosen().unwrap()), ["/oak", "/elm"]);

    std::fs::create_dir(&data).unwrap();
    std::fs::write(Path::new(&data).join(basalt_cluster::drives::DATA_FILE), "data").unwrap();
    for text in [valid.as_str(), "version: v3"] {
        std::fs::write(&file, text).unwrap();
        assert_kept("they hold a deployment");
    }
}

#[test]
fn bitnamis_variables_apply_only_without_other_drives() {
    let variables = [("MINIO_DATA_DIR", "/bitnami"), ("MINIO_API_PORT_NUMBER", "9100")];
    let settings = decide(&[], &variables).unwrap();
    assert_eq!((drives(&settings), ports(&settings)), (vec!["/bitnami".to_owned()], (9100, 9001)));
    let settings = decide(&["/data"], &variables).unwrap();
    assert_eq!((drives(&settings), settings.listen.port()), (vec!["/data".to_owned()], 9000));
    assert!(settings.warnings[0].contains("MINIO_API_PORT_NUMBER, MINIO_DATA_DIR"));
    let settings = decide(&["/data"], &[("MINIO_SCHEME", "https")]).unwrap();
    assert!(settings.warnings[0].contains("MINIO_SCHEME"));
    for wrong in [
        ("MINIO_CONSOLE_PORT_NUMBER", "console"),
        ("MINIO_SCHEME", "htps"),
        ("MINIO_SCHEME", "https"),
        ("MINIO_DISTRIBUTED_MODE_ENABLED", "yes"),
        ("MINIO_DISTRIBUTED_MODE_ENABLED", "maybe"),
    ] {
        assert!(decide(&[], &[variables[0], wrong]).unwrap_err().what.starts_with(wrong.0));
    }
}

#[test]
fn bitnamis_nodes_are_hosts_or_patterns() {
    let drives = |mode, nodes| {
        let variables = [
            ("MINIO_DISTRIBUTED_MODE_ENABLED", mode),
            ("MINIO_DISTRIBUTED_NODES", nodes),
            ("MINIO_DATA_DIR", "/d"),
            ("MINIO_API_PORT_NUMBER", "80"),
        ];
        drives(&decide(&[], &[&variables[..], &ROOT].concat()).unwrap()).join(" ")
    };
    assert_eq!(drives("yes", "a, b;c"), "http://a:80/d http://b:80/d http://c:80/d");
    assert_eq!(drives("yes", "n{0...1}/data"), "http://n0:80/data http://n1:80/data");
    assert_eq!(drives("no", "a,b"), "/d");
}
