//! What clients would notice prevents the first start until the operator accepts it.

use std::sync::Arc;

use basalt_admin::minio_import::{self, Accepted, Error, Plan, Setup};
use basalt_config::environment::Environment;
use basalt_fixture::world::World;
use basalt_settings::BaseConfig;
use serde_json::json;

use super::{Minio, items, names, setup};

type Variables<'a> = &'a [(&'a str, &'a str)];

fn setup_with(variables: Variables<'_>, accepted: &str) -> Setup {
    let base_config = Arc::new(BaseConfig::new(vec![4], Environment::of(variables)));
    Setup { base_config, accepted: Accepted::parse([accepted]).unwrap(), ..setup() }
}

/// The names of the differences that are not accepted.
fn open(outcome: Result<Plan, Error>) -> Vec<String> {
    match outcome {
        Ok(_) => Vec::new(),
        Err(Error::Differs(differences)) => names(&differences),
        Err(error) => panic!("{error}"),
    }
}

fn differences(lines: &[&str], variables: Variables<'_>) -> Vec<String> {
    let mut minio = Minio::new();
    minio.settings(lines);
    open(minio.preflight_with(&World::new(1), setup_with(variables, "")))
}

#[test]
fn the_check_and_the_start_need_the_same_acceptance_and_a_resumed_import_none() {
    let (world, mut minio) = (World::new(1), Minio::new());
    minio.settings(&["notify_nats:a enable=on", "notify_nats:b enable=on"]);
    for (accepted, expected) in [
        ("", &["event-target/notify_nats:a", "event-target/notify_nats:b"][..]),
        ("setting, event-target/notify_nats:a", &["event-target/notify_nats:b"]),
        ("event-target/notify_nats:a,event-target/notify_nats:b", &[]),
        ("event-target", &[]),
    ] {
        assert_eq!(open(minio.preflight_with(&world, setup_with(&[], accepted))), expected);
        let (runtime, drives) = (world.store.runtime().clone(), minio.0.deployment().0);
        let check = async move {
            minio_import::check(&runtime, &drives, &setup_with(&[], accepted), &[], &|_| ()).await
        };
        let report = world.simulation.block_on(&world.runtime, check).unwrap();
        assert_eq!(report.has_problems(), !expected.is_empty(), "{report}");
        assert!(report.to_string().contains("event-target/notify_nats:a: "), "{report}");
        let first = &serde_json::to_value(&report).unwrap()["differences"][0];
        assert_eq!(first["accepted"], !accepted.is_empty());
    }
    assert!(Accepted::parse(["event-targets"]).is_err());
    minio.import(&world);
    assert_eq!(world.ask("HEAD", "/data", &[], b"").status, 200);
}

#[test]
fn a_setting_counts_whether_it_is_stored_or_a_variable() {
    for (line, variable, expected) in [
        (
            "notify_redis:a_1 enable=on",
            ("MINIO_NOTIFY_REDIS_ENABLE_a_1", "true"),
            "event-target/notify_redis:a_1",
        ),
        ("identity_tls enable=on", ("MINIO_IDENTITY_TLS_ENABLE", "on"), "setting/identity_tls"),
        (
            "identity_plugin url=http://a",
            ("MINIO_IDENTITY_PLUGIN_URL", "http://a"),
            "setting/identity_plugin",
        ),
        (
            "lambda_webhook:f enable=on",
            ("MINIO_LAMBDA_WEBHOOK_ENABLE_f", "on"),
            "setting/lambda_webhook:f",
        ),
        ("api gzip_objects=on", ("MINIO_API_GZIP_OBJECTS", "on"), "setting/api.gzip_objects"),
        (
            "api object_max_versions=9",
            ("MINIO_API_OBJECT_MAX_VERSIONS", "9"),
            "setting/api.object_max_versions",
        ),
    ] {
        assert_eq!(differences(&[line], &[]), [expected]);
        assert_eq!(differences(&[], &[variable]), [expected]);
    }
}

#[test]
fn variables_override_stored_settings_and_some_have_none() {
    let hook = "notify_webhook:a enable=on endpoint=http://a";
    let cases: [(&[&str], Variables<'_>, &[&str]); 12] = [
        (
            &["audit_webhook enable=on endpoint=http://a client_cert=a.crt"],
            &[],
            &["log-target/audit_webhook"],
        ),
        (&["audit_kafka enable=on brokers=a topic=b", "compression enable=on"], &[], &[]),
        (&["audit_kafka enable=on"], &[("MINIO_AUDIT_KAFKA_ENABLE", "False")], &[]),
        (&["api gzip_objects=on"], &[("MINIO_API_GZIP_OBJECTS", "off")], &[]),
        (&[hook], &[], &[]),
        (
            &[hook],
            &[("MINIO_NOTIFY_WEBHOOK_CLIENT_CERT_a", "a.crt")],
            &["event-target/notify_webhook:a"],
        ),
        (
            &[],
            &[("MINIO_NOTIFY_WEBHOOK_ENABLE", "on"), ("MINIO_NOTIFY_WEBHOOK_ENDPOINT", "a b")],
            &["event-target/notify_webhook"],
        ),
        (&["site region=eu"], &[("MINIO_SITE_REGION", "us")], &[]),
        (&[], &[("MINIO_REGION", "eu"), ("MINIO_SITE_REGION", "us")], &["setting/site.region"]),
        (&[], &[("MINIO_STS_DURATION", "15m")], &["variable/MINIO_STS_DURATION"]),
        (&[], &[("MINIO_KMS_SECRET_KEY_FILE", "/key"), ("MINIO_CONFIG", "/config")], &[]),
        (&[], &[("MINIO_KMS_SECRET_KEY_FILE", "kms_master_key"), ("MINIO_PORT", "9000")], &[]),
    ];
    for (lines, variables, expected) in cases {
        assert_eq!(differences(lines, variables), expected, "{lines:?} {variables:?}");
    }
}

#[test]
fn external_services_in_the_environment_are_refused() {
    let (world, minio) = (World::new(1), Minio::new());
    for name in ["KMS_VAULT_ENDPOINT", "KMS_SERVER", "POLICY_PLUGIN_URL", "IAM_OPA_URL"] {
        let name = format!("MINIO_{name}");
        let outcome = minio.preflight_with(&world, setup_with(&[(&name, "https://a")], "setting"));
        assert!(matches!(outcome, Err(Error::Refused(found)) if items(&found)[0].contains(&name)));
    }
}

#[test]
fn a_takeover_keeps_root_and_unused_webhooks_off_and_drops_leading_slashes() {
    let (world, mut minio) = (World::new(1), Minio::new());
    minio.settings(&["api root_access=false"]);
    let setup = setup_with(&[("MINIO_AUDIT_WEBHOOK_ENDPOINT", "http://a")], "");
    let (server, drives) = (world.server().clone(), minio.0.deployment().0);
    let config = world.simulation.block_on(&world.runtime, async move {
        minio_import::run(server.store(), server.identities(), &drives, &setup, true)
            .await
            .unwrap();
        setup.base_config.consider(&server.settings().stored().await.unwrap()).unwrap()
    });
    assert!(!config.permits_root && config.audits.is_empty() && config.compat.drops_leading_slash);
}

#[test]
fn keys_of_old_releases_differ_only_where_they_had_an_effect() {
    let ldap = "identity_ldap server_addr=ldap.test:636 lookup_bind_dn=cn=a lookup_bind_password=b \
                user_dn_search_base_dn=dc=c user_dn_search_filter=(uid=%s)";
    for (line, expected) in [
        ("api replication_workers=250".to_owned(), &[][..]),
        ("identity_ldap sts_expiry=5m".to_owned(), &[]),
        (format!("{ldap} sts_expiry=1h"), &[]),
        (format!("{ldap} sts_expiry=5m"), &["setting/identity_ldap.sts_expiry"]),
        (
            "identity_openid jwks_url=https://id.test".to_owned(),
            &["setting/identity_openid.jwks_url"],
        ),
    ] {
        assert_eq!(differences(&[&line], &[]), expected, "{line}");
    }
}

#[test]
fn lifecycle_rules_that_may_delete_more() {
    let rule = |filter: &str, action: &str| {
        format!("<Rule><Status>Enabled</Status><Filter>{filter}</Filter>{action}</Rule>")
    };
    let expiry = "<Expiration><Days>1</Days></Expiration>";
    let large = rule("<ObjectSizeGreaterThan>9</ObjectSizeGreaterThan>", expiry);
    let deleted = rule("", "<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>");
    let small = rule("<ObjectSizeLessThan>9</ObjectSizeLessThan>", expiry);
    let scanned = deleted.clone() + &rule("", expiry);
    for (rules, differs) in [(large, true), (small, true), (deleted, true), (scanned, false)] {
        let mut minio = Minio::new();
        let document = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        minio.0.bucket_with("data", &[("LifecycleConfigXML", &document)]);
        let found = open(minio.preflight_with(&World::new(1), setup_with(&[], "")));
        assert_eq!(found == ["lifecycle/data"], differs, "{rules}");
    }
}

#[test]
fn a_size_filter_beside_the_expiry_of_deleted_keys_is_imported_and_can_be_put_again() {
    let (world, mut minio) = (World::new(1), Minio::new());
    let document = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter>\
                    <ObjectSizeLessThan>9</ObjectSizeLessThan></Filter><DelMarkerExpiration>\
                    <Days>1</Days></DelMarkerExpiration></Rule></LifecycleConfiguration>";
    minio.0.bucket_with("data", &[("LifecycleConfigXML", document)]);
    minio.import(&world);
    let rules = world.ask("GET", "/data?lifecycle", &[], b"");
    assert_eq!(rules.element("ObjectSizeLessThan"), "9");
    assert_eq!(world.ask("PUT", "/new", &[], b"").status, 200);
    for (target, status) in [("/data?lifecycle", 200), ("/new?lifecycle", 400)] {
        assert_eq!(world.ask("PUT", target, &[], &rules.body).status, status);
    }
}

#[test]
fn credentials_of_a_provider_that_is_not_configured() {
    let mut minio = Minio::new();
    let claims = json!({ "sa-policy": "inherited-policy", "ldapUser": "uid=a,dc=corp" });
    minio.access_key("key", "uid=a,dc=corp", &claims, &[]);
    minio.session("SESSION", "uid=a,dc=corp", &claims, "minioadmin", 60_000);
    minio.session("EXPIRED", "uid=a,dc=corp", &claims, "minioadmin", 0);
    minio.iam("sts/UNREADABLE/identity.json", &json!({}));
    assert_eq!(
        open(minio.preflight_with(&World::new(1), setup_with(&[], ""))),
        ["temporary-credentials/UNREADABLE", "access-key/key", "temporary-credentials/SESSION"]
    );
}
