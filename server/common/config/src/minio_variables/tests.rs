use super::*;

fn names() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("names.txt").lines().filter(|line| !line.starts_with('#'));
    lines.flat_map(str::split_whitespace)
}

/// Reviews variables written as `NAME=VALUE NAME=VALUE`, and returns the warnings.
fn reviewed(variables: &str, runs_as_root: bool) -> Result<String, CommandError> {
    let pairs: Vec<_> = variables.split(' ').map(|pair| pair.split_once('=').unwrap()).collect();
    let mut warnings = Vec::new();
    review(&Environment::of(&pairs), runs_as_root, &mut warnings).map(|()| warnings.join("\n"))
}

#[test]
fn every_variable_of_minio_and_bitnami_is_classified() {
    let unknown = Vec::from_iter(names().filter(|name| matches!(classify(name), Class::Unknown)));
    assert_eq!(unknown, Vec::<&str>::new());
}

#[test]
fn every_pattern_matches_a_variable_that_is_not_implemented() {
    for pattern in RULES.iter().flat_map(|rule| rule.names) {
        assert!(
            names().any(|name| ending(name, pattern).is_some() && !is_known(name)),
            "{pattern}"
        );
    }
}

#[test]
fn variables_that_security_depends_on_stop_the_start() {
    for variables in [
        "BASALT_KMS_SERVER=https://kms",
        "MINIO_POLICY_PLUGIN_URL=http://opa",
        "MINIO_IAM_OPA_URL=http://opa",
        "MINIO_KMS_MASTER_KEY=key:swordfish",
        "MINIO_SSE_MASTER_KEY=key:swordfish",
        "MINIO_SSE_AUTO_ENCRYPTION=on",
        "MINIO_SSE_VAULT_ENDPOINT=https://vault",
        "MINIO_IDENTITY_LDAP_STS_EXPIRY=1h",
        "MINIO_IDENTITY_OPENID_VENDOR_a=keycloak MINIO_IDENTITY_OPENID_ENABLE=off",
        "MINIO_ETCD_ENDPOINTS=http://etcd",
        "MINIO_STS_DURATION=24h",
        "MINIO_AUDIT_LOGGER_HTTP_ENDPOINT=http://audit",
        "MINIO_AUDIT_WEBHOOK_CLIENT_CERT_a=a.crt MINIO_AUDIT_WEBHOOK_ENDPOINT_a=https://audit",
        "MINIO_WORM=onn",
        "MINIO_BROWSER_HSTS_SECONDS=31536000",
        "MINIO_INTERFACE=vrf0",
        "MINIO_USERNAME=minio MINIO_GROUPNAME=minio",
        "MINIO_ROOT_PASSWORD=env+tls://user:swordfish@operator/password",
    ] {
        let error = reviewed(variables, true).unwrap_err();
        assert!(error.what.starts_with(variables.split('=').next().unwrap()), "{error}");
        assert!(!error.to_string().contains("swordfish"), "{error}");
    }
}

#[test]
fn harmless_ignored_variables_are_named_in_a_warning() {
    for variables in [
        "MINIO_IDENTITY_TLS_ENABLE=off MINIO_IDENTITY_TLS_SKIP_VERIFY=on",
        "MINIO_IDENTITY_OPENID_VENDOR_a=keycloak MINIO_IDENTITY_OPENID_ENABLE_a=off",
        "MINIO_AUDIT_WEBHOOK_CLIENT_KEY=a.key MINIO_AUDIT_WEBHOOK_ENDPOINT=a MINIO_AUDIT_WEBHOOK_ENABLE=off",
        "MINIO_POLICY_PLUGIN_ENABLE_HTTP2=off MINIO_POLICY_PLUGIN_URL= MINIO_KMS_KES_ENDPOINT=",
        "MINIO_IDENTITY_PLUGIN_URL=http://plugin",
        "MINIO_IDENTITY_TLS_ENABLE=on",
        "MINIO_KMS_KES_KEY_PASSWORD=a MINIO_KMS_API_KEY=a MINIO_KMS_ENCLAVE=a MINIO_KMS_SSE_KEY=a",
        "MINIO_KMS_MASTER_KEY=old MINIO_KMS_SECRET_KEY=new",
        "MINIO_SSE_AUTO_ENCRYPTION=off",
        "MINIO_AUDIT_WEBHOOK_CLIENT_CERT_a=a.crt MINIO_AUDIT_WEBHOOK_ENDPOINT=https://audit",
        "MINIO_WORM=off",
        "MINIO_WORM=on BASALT_WORM=off",
        "MINIO_STS_DURATION=8760h",
        "MINIO_BROWSER_HSTS_SECONDS=0",
        "MINIO_BROWSER_HSTS_SECONDS=60 MINIO_BROWSER=off",
        "MINIO_USERNAME=admin",
        "MINIO_NOTIFY_NSQ_ENABLE=on",
        "MINIO_API_LIST_QUORUM=disk",
        "_MINIO_API_XFF_HEADER=off",
        "BASALT_REGOIN=typo",
    ] {
        let warnings = reviewed(variables, true).unwrap();
        assert!(warnings.contains(variables.split('=').next().unwrap()), "{warnings}");
    }
    assert!(reviewed("MINIO_USERNAME=minio MINIO_GROUPNAME=minio", false).is_ok());
}

#[test]
fn working_variables_and_service_links_cause_no_warning() {
    for variable in [
        "MINIO_ROOT_USER=operator",
        "MINIO_ACCESS_KEY_FILE=access_key",
        "MINIO_BROWSER_SESSION_DURATION=1.5h",
        "MINIO_OPTS=--quiet",
        "MINIO_PORT=tcp://10.96.0.7:9000",
        "MINIO_SERVICE_HOST=10.96.0.7",
        "MINIO_CONSOLE_SERVICE_PORT_HTTP=9001",
        "BASALT_PORT_9000_TCP_ADDR=10.96.0.7",
        "MINIO_KMS_KES_PORT=tcp://10.96.0.8:7373",
        "MINIO_KMS_KES_PORT_7373_TCP_PROTO=tcp",
    ] {
        assert_eq!(reviewed(variable, true).unwrap(), "", "{variable}");
    }
}
