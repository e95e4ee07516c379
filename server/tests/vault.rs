//! Tests encryption against the real Vault, with a private CA and storage that survives a restart.
//! Without the program that `cargo xtask ci` installs, each test reports that it is skipped.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]
#![allow(clippy::disallowed_methods, reason = "the mock does not run on a core")]

#[path = "secrets/manual.rs"]
mod manual;
#[path = "vault/recovery.rs"]
mod recovery;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use basalt_harness::{Cluster, KillOnDrop, expect_ok, free_address, server_program, text};
use basalt_s3_client::Answer;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

const VAULT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../target/toolchains/vault-2.0.1/bin/vault");
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operating/key-services.md");
const MASTER_KEY: &str = "old:BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";
const SSE: &str = "x-amz-server-side-encryption";
const TENANT: &[(&str, &str)] =
    &[(SSE, "aws:kms"), ("x-amz-server-side-encryption-aws-kms-key-id", "tenant")];
const BODY: &[u8] = b"a secret";

struct Setup {
    cluster: Cluster,
    address: SocketAddr,
    vault: Option<KillOnDrop>,
    unseal_key: Value,
    root_token: String,
}

impl Setup {
    /// Vault has the key `default` and the manual's policy. The node is stopped and has no login.
    fn new() -> Option<Self> {
        let mut setup = Self::stopped()?;
        setup.start_vault();
        let keys = setup.post("sys/init", json!({ "secret_shares": 1, "secret_threshold": 1 }));
        fs::write(setup.cluster.path("keys.json"), keys.to_string()).unwrap();
        setup.log_in();
        setup.post("sys/mounts/transit", json!({ "type": "transit" }));
        setup.post("transit/keys/default", json!({}));
        let page = std::fs::read_to_string(MANUAL).expect("the manual");
        let policy = page.split("```hcl").nth(1).unwrap().split("```").next();
        setup.post("sys/policies/acl/basalt", json!({ "policy": policy }));
        Some(setup)
    }

    /// Vault has no storage yet.
    fn stopped() -> Option<Self> {
        if !Path::new(VAULT).exists() {
            let _ = writeln!(std::io::stdout(), "SKIPPED: Vault. `cargo xtask ci` installs it.");
            return None;
        }
        let (mut cluster, address) = (Cluster::new(server_program!(), 1), free_address().unwrap());
        cluster.drives = vec!["d{1...4}".into()];
        let mut ca = rcgen::CertificateParams::default();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        ca.distinguished_name.push(rcgen::DnType::CommonName, "CA");
        let ca =
            rcgen::CertifiedIssuer::self_signed(ca, rcgen::KeyPair::generate().unwrap()).unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate =
            rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &ca);
        let config = json!({
            "disable_mlock": true,
            "disable_clustering": true,
            "storage": { "file": { "path": "vault" } },
            "listener": { "tcp": { "address": address, "tls_cert_file": "vault.crt", "tls_key_file": "vault.key" } },
        });
        for (name, content) in [
            ("ca.crt", ca.pem()),
            ("vault.crt", certificate.unwrap().pem()),
            ("vault.key", key.serialize_pem()),
            ("vault.json", config.to_string()),
        ] {
            fs::write(cluster.path(name), content).unwrap();
        }
        let cluster = cluster.with(&[
            ("MINIO_BROWSER", "off"),
            ("MINIO_KMS_VAULT_ENDPOINT", &format!("https://{address}")),
            ("MINIO_KMS_VAULT_CAPATH", "ca.crt"),
            ("MINIO_KMS_VAULT_KEY_NAME", "default"),
            ("BASALT_KMS_CACHE_TIME", "2s"),
        ]);
        Some(Self {
            cluster,
            address,
            vault: None,
            unseal_key: Value::Null,
            root_token: String::new(),
        })
    }

    fn log_in(&mut self) {
        let keys: Value =
            serde_json::from_slice(&fs::read(self.cluster.path("keys.json")).unwrap()).unwrap();
        self.unseal_key = keys["keys"][0].clone();
        self.root_token = keys["root_token"].as_str().unwrap().to_owned();
        self.unseal();
    }

    fn start_vault(&mut self) {
        let mut command = Command::new(VAULT);
        command.args(["server", "-config", "vault.json"]).current_dir(self.cluster.path(""));
        command.env_clear().stdout(Stdio::null()).stderr(Stdio::null());
        self.vault = Some(KillOnDrop(command.spawn().unwrap()));
        self.cluster
            .wait_until("Vault", || self.request("GET", "sys/seal-status", &json!({})).is_some());
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Option<Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--request", method, "--data", &body.to_string()]);
        curl.arg("--cacert").arg(self.cluster.path("ca.crt"));
        curl.arg("--header").arg(format!("x-vault-token: {}", self.root_token));
        let output = curl.arg(format!("https://{}/v1/{path}", self.address)).output().unwrap();
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    #[track_caller]
    fn post(&self, path: &str, body: Value) -> Value {
        let response = self.request("POST", path, &body).unwrap();
        assert!(response["errors"].is_null(), "{path}: {response}");
        response
    }

    fn unseal(&self) {
        self.post("sys/unseal", json!({ "key": self.unseal_key }));
    }

    fn signal(&self, signal: &str) {
        let pid = self.vault.as_ref().unwrap().0.id().to_string();
        assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    }

    fn use_approle(&mut self) {
        self.post("sys/auth/approle", json!({ "type": "approle" }));
        let role = json!({ "role_id": "basalt", "token_policies": "basalt", "token_ttl": 4, "token_max_ttl": 10 });
        self.post("auth/approle/role/basalt", role);
        self.post("auth/approle/role/basalt/custom-secret-id", json!({ "secret_id": "swordfish" }));
        self.cluster.set("MINIO_KMS_VAULT_APPROLE_ID", "basalt");
        self.cluster.set("MINIO_KMS_VAULT_APPROLE_SECRET", "swordfish");
    }

    fn restart_node(&mut self) {
        self.cluster.stop_all();
        self.cluster.start(&[]);
    }

    /// Starts the node, and writes one object of each kind.
    fn fill(&mut self) {
        self.restart_node();
        let client = self.cluster.client(0);
        client.call("POST", "/minio/kms/v1/key/create?key-id=tenant", b"");
        client.put("/bucket", b"");
        for (key, headers) in [("plain", &[][..]), ("s3", &[(SSE, "AES256")]), ("tenant", TENANT)] {
            expect_ok(client.ask("PUT", &format!("/bucket/{key}"), headers, BODY));
        }
    }

    fn get(&self, key: &str) -> Answer {
        self.cluster.client(0).exchange("GET", &format!("/bucket/{key}"), &[], b"")
    }

    /// Waits for these statuses of the SSE-S3 object and the tenant's. The plain one never fails.
    /// Returns the tenant's response, because a further request may reach a core that still caches the key.
    #[track_caller]
    fn await_statuses(&self, expected: [u16; 2]) -> String {
        let mut response = String::new();
        self.cluster.wait_until(&format!("statuses {expected:?}"), || {
            assert_eq!(self.get("plain").body, BODY);
            let answers = ["s3", "tenant"].map(|key| self.get(key));
            assert!(answers.iter().all(|answer| answer.status != 200 || answer.body == BODY));
            response = text(&answers[1].body);
            answers.map(|answer| answer.status) == expected
        });
        response
    }
}

#[test]
fn only_encrypted_objects_wait_for_a_vault_that_is_sealed_hung_or_stopped() {
    let Some(mut setup) = Setup::new() else { return };
    setup.use_approle();
    setup.fill();

    setup.post("sys/seal", json!({}));
    let response = setup.await_statuses([503, 503]);
    assert!(response.contains("sealed"), "{response}");
    setup.unseal();
    setup.await_statuses([200, 200]);

    setup.signal("-STOP");
    setup.await_statuses([503, 503]);
    setup.signal("-CONT");
    setup.await_statuses([200, 200]);

    setup.vault = None;
    setup.cluster.set("MINIO_KMS_AUTO_ENCRYPTION", "on");
    setup.restart_node();
    setup.cluster.await_line(0, &["key service is offline", &setup.address.to_string()]);
    setup.await_statuses([503, 503]);
    assert_eq!(setup.cluster.client(0).exchange("PUT", "/bucket/new", &[], BODY).status, 503);
    let status_is = |setup: &Setup, status: &str| {
        text(&setup.cluster.client(0).get("/minio/kms/v1/status")).contains(status)
    };
    assert!(status_is(&setup, "offline"));
    setup.start_vault();
    setup.unseal();
    setup.await_statuses([200, 200]);
    assert!(status_is(&setup, "online"));
    assert_eq!(
        setup.cluster.client(0).ask("PUT", "/bucket/new", &[], BODY).header(SSE),
        Some("aws:kms")
    );
    assert!(!setup.cluster.logs().contains("swordfish"));
}

#[test]
fn keys_move_from_the_master_key_and_are_rotated_and_deleted() {
    let Some(mut setup) = Setup::new() else { return };
    let token = setup.post("auth/token/create", json!({ "policies": ["basalt"], "period": "1h" }));
    setup.cluster.set("BASALT_KMS_VAULT_TOKEN", token["auth"]["client_token"].as_str().unwrap());
    setup.cluster.set("MINIO_KMS_SECRET_KEY", MASTER_KEY);
    setup.fill();
    setup.cluster.environment.remove("MINIO_KMS_SECRET_KEY");
    setup.cluster.set("BASALT_KMS_SECRET_KEY_OLD", MASTER_KEY);
    setup.restart_node();
    setup
        .cluster
        .await_line(0, &["all key-encryption keys are wrapped as this node is configured"]);
    setup.cluster.environment.remove("BASALT_KMS_SECRET_KEY_OLD");

    for key in ["default", "tenant"] {
        setup.post(&format!("transit/keys/{key}/rotate"), json!({}));
        let status = setup.cluster.client(0).get(&format!("/minio/kms/v1/key/status?key-id={key}"));
        assert_eq!(text(&status), json!({ "key-id": key }).to_string());
        let config = json!({ "min_decryption_version": 2, "deletion_allowed": true });
        setup.post(&format!("transit/keys/{key}/config"), config);
    }
    setup.restart_node();
    setup.await_statuses([200, 200]);
    assert!(text(&setup.cluster.client(0).get("/minio/kms/v1/key/list")).contains("tenant"));
    let again =
        setup.cluster.client(0).ask("POST", "/minio/kms/v1/key/create?key-id=tenant", &[], b"");
    assert_eq!(again.status, 409);

    setup.request("DELETE", "transit/keys/tenant", &json!({})).unwrap();
    let response = setup.await_statuses([200, 400]);
    assert!(response.contains("KMS.NotFoundException"), "{response}");
}

/// `vault.tar.gz` has the drives of the first server with format 7, and its Vault. Never regenerate it.
/// With `BASALT_NEW_IMAGE=PATH`, the test writes and checks a new image, for a new format.
#[test]
fn drives_of_format_7_with_the_keys_of_a_service_are_read() {
    let Some(mut setup) = Setup::stopped() else { return };
    let mut image = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vault.tar.gz");
    if let Some(new) = std::env::var_os("BASALT_NEW_IMAGE") {
        image = new.into();
        let mut writer = Setup::new().unwrap();
        writer.cluster.set("BASALT_KMS_VAULT_TOKEN", &writer.root_token);
        writer.fill();
        writer.cluster.stop_all();
        let pack = "for file in d?/basalt.data; do fallocate --dig-holes $file; done; \
                    tar --sparse --numeric-owner -czf \"$0\" d? vault keys.json";
        let mut shell = Command::new("sh");
        shell.args(["-ec", pack]).arg(&image).current_dir(writer.cluster.path(""));
        assert!(shell.status().unwrap().success());
    }
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(image).current_dir(setup.cluster.path(""));
    assert!(tar.status().unwrap().success());
    setup.start_vault();
    setup.log_in();
    setup.cluster.set("BASALT_KMS_VAULT_TOKEN", &setup.root_token);
    setup.restart_node();
    setup.await_statuses([200, 200]);
}

#[test]
#[ignore = "slow"]
fn a_token_with_only_the_manuals_policy_works_and_is_replaced_before_it_expires() {
    let Some(mut setup) = Setup::new() else { return };
    let write_token = |setup: &Setup, seconds: u64| {
        let wanted = json!({ "policies": ["basalt"], "no_default_policy": true, "explicit_max_ttl": seconds });
        let token = setup.post("auth/token/create", wanted)["auth"]["client_token"].take();
        fs::write(setup.cluster.path("token"), token.as_str().unwrap()).unwrap();
        token
    };
    let first = write_token(&setup, 60);
    setup.cluster.set("MINIO_KMS_VAULT_TOKEN_FILE", "token");
    setup.fill();
    setup.cluster.await_line(0, &["the token for the key service expires soon"]);
    write_token(&setup, 3600);
    setup.post("auth/token/revoke", json!({ "token": first }));
    let status = || setup.cluster.client(0).exchange("GET", "/minio/kms/v1/key/status", &[], b"");
    setup.cluster.wait_until("the new token", || !text(&status().body).contains("error"));
    setup.await_statuses([200, 200]);
}

#[test]
fn the_log_names_a_wrong_setting() {
    let Some(mut setup) = Setup::new() else { return };
    setup.use_approle();
    for (name, value, logged) in [
        ("MINIO_KMS_VAULT_KEY_NAME", "misspelt", "Vault has no key 'misspelt'"),
        ("MINIO_KMS_VAULT_APPROLE_SECRET", "wrong", "MINIO_KMS_VAULT_APPROLE_SECRET"),
        ("MINIO_KMS_VAULT_CAPATH", "", "certificate"),
    ] {
        let before = setup.cluster.environment.clone();
        setup.cluster.set(name, value);
        setup.restart_node();
        setup.cluster.await_line(0, &["an encryption key cannot be used", logged]);
        setup.cluster.environment = before;
    }
    let keys = setup.request("LIST", "transit/keys", &json!({})).unwrap();
    assert_eq!(keys["data"]["keys"], json!(["default"]));
}

#[test]
fn a_pod_logs_in_with_its_service_account() {
    let Some(mut setup) = Setup::new() else { return };
    setup.post("sys/auth/cluster", json!({ "type": "kubernetes" }));
    let host = format!("http://{}", serve_token_reviews());
    let ca = fs::read_to_string(setup.cluster.path("ca.crt")).unwrap();
    let config =
        json!({ "kubernetes_host": host, "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true });
    setup.post("auth/cluster/config", config);
    let role = json!({
        "bound_service_account_names": "basalt",
        "bound_service_account_namespaces": "lake",
        "token_policies": "basalt",
    });
    setup.post("auth/cluster/role/storage", role);
    let claims = json!({
        "sub": "system:serviceaccount:lake:basalt",
        "nbf": 1_600_000_000,
        "iat": 1_600_000_000,
        "exp": 4_000_000_000u64,
        "kubernetes.io": { "namespace": "lake", "serviceaccount": { "name": "basalt", "uid": "1" } },
    });
    let parts = [json!({ "alg": "RS256" }), claims, json!("signature")];
    fs::write(
        setup.cluster.path("jwt"),
        parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join("."),
    )
    .unwrap();
    setup.cluster.set("BASALT_KMS_VAULT_AUTH_MOUNT", "cluster");
    setup.cluster.set("BASALT_KMS_VAULT_KUBERNETES_ROLE", "storage");
    setup.cluster.set("BASALT_KMS_VAULT_KUBERNETES_TOKEN_FILE", "jwt");
    setup.fill();
    setup.await_statuses([200, 200]);
}

/// Stands in for Kubernetes' API server, which Vault asks whether a token is valid.
fn serve_token_reviews() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let user = json!({ "username": "system:serviceaccount:lake:basalt", "uid": "1" });
    let review = json!({ "status": { "authenticated": true, "user": user } }).to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let head =
                reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
            let length =
                head.filter_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok()).last();
            reader.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
            let head =
                format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", review.len());
            write!(stream, "{head}\r\n\r\n{review}").unwrap();
        }
    });
    address
}
