//! Tests encryption under the keys of a key service: its cache, its outages and its named keys.

mod losses;

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::Runner;
use basalt_engine::seam::Clock;
use basalt_engine::sim::WallSkew;
use basalt_fixture::admin::{ROOT, ask};
use basalt_fixture::key_hosts::{CACHE_TIME, KES, KeyHosts, VAULT, Variables};
use basalt_fixture::requests::{begin, complete, master, put_part};
use basalt_fixture::world::{Response, World, refused, world};
use basalt_s3::protocol::encryption::{AES, ALGORITHM, KEY_ID, KMS};
use basalt_s3::testing::NOW_MS;
use basalt_services::rewrap;
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::testing::WALL_START_MS;
use serde_json::json;

const BODY: &[u8] = b"a secret";
const SSE_S3: &[(&str, &str)] = &[(ALGORITHM, AES)];
const SSE_KMS: &[(&str, &str)] = &[(ALGORITHM, KMS)];
const TENANT: &[(&str, &str)] = &[(ALGORITHM, KMS), (KEY_ID, "arn:aws:kms:tenant")];

struct Test {
    world: World,
    hosts: Rc<KeyHosts>,
}

fn without_master_key() -> WrappingKeys {
    WrappingKeys::new([9; 32], Vec::new())
}

impl Test {
    fn new(service: Variables) -> Self {
        let test = Self { world: world(), hosts: KeyHosts::new() };
        test.configure(without_master_key(), &[service]);
        test
    }

    /// As after a restart, but without the task that rewraps keys.
    fn configure(&self, wrapping: WrappingKeys, services: &[Variables]) {
        self.world.store.keyring().wrap_with(wrapping);
        self.hosts.connect(&self.world.store, services);
    }

    fn start_rewrapping(&self) {
        rewrap::start_for_keys(&Runner::new(self.world.runtime.clone()), &self.world.store);
        self.pass(Duration::from_secs(2));
    }

    fn pass(&self, time: Duration) {
        self.world.simulation.run_for(time);
    }

    fn put(&self, key: &str, headers: &[(&str, &str)]) -> Response {
        self.world.ask("PUT", &format!("/bucket/{key}"), headers, BODY)
    }

    fn get(&self, key: &str) -> Response {
        self.world.ask("GET", &format!("/bucket/{key}"), &[], b"")
    }

    fn put_each_kind(&self) {
        for (key, headers) in
            [("plain", &[][..]), ("s3", SSE_S3), ("kms", SSE_KMS), ("tenant", TENANT)]
        {
            assert_eq!(self.put(key, headers).status, 200, "{key}");
        }
    }

    /// The keys of [`Self::put_each_kind`] that can be read.
    fn readable(&self) -> Vec<&'static str> {
        ["plain", "s3", "kms", "tenant"]
            .into_iter()
            .filter(|key| self.get(key).body == BODY)
            .collect()
    }

    fn set_default(&self, key: &str) -> Response {
        let document = format!(
            "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
             <SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>{key}</KMSMasterKeyID>\
             </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
        );
        self.world.ask("PUT", "/bucket?encryption", &[], document.as_bytes())
    }
}

#[test]
fn a_bucket_default_names_the_key_of_puts_and_uploads() {
    for service in [VAULT, KES] {
        let test = Test::new(service);
        let missing = test.set_default("misspelt");
        refused(&missing, 400, "KMS.NotFoundException");
        assert!(missing.text().contains("misspelt"));
        assert_eq!(test.set_default("tenant").status, 200);

        assert_eq!(test.put("put", &[]).header(KEY_ID), "arn:aws:kms:tenant");
        let id = begin(&test.world, "upload", &[]);
        let part = put_part(&test.world, "upload", &id, 1, BODY);
        complete(&test.world, "upload", &id, &[(1, part.header("etag"))]);
        assert_eq!(test.put("replica", SSE_KMS).status, 200);
        for key in ["put", "upload", "replica"] {
            let read = test.get(key);
            assert_eq!((&read.body[..], read.header(KEY_ID)), (BODY, "arn:aws:kms:tenant"));
        }

        // A node without the service must not fall back to its master key.
        test.configure(master(7, &[]), &[]);
        refused(&test.put("other", &[]), 503, "ServiceUnavailable");
        refused(&test.get("put"), 503, "ServiceUnavailable");
    }
}

#[test]
fn requests_under_load_share_one_call_and_then_never_wait_for_the_service() {
    let test = Test::new(VAULT);
    test.put_each_kind();
    test.configure(without_master_key(), &[VAULT]);
    let calls = || test.hosts.vault.borrow().count("/transit/");
    let before = calls();
    let reads = test.world.ask_together(&[("GET", "/bucket/tenant", &[][..], &b""[..]); 20]);
    assert!(reads.iter().all(|read| read.body == BODY));
    assert_eq!(calls() - before, 1);

    // Only a refresh in the background can hide an outage of less than half the cache time.
    for second in (0..3 * CACHE_TIME.as_secs()).step_by(10) {
        test.hosts.are_hung.set((140..280).contains(&second));
        let began = test.world.runtime.now();
        assert_eq!(test.get("tenant").body, BODY, "after {second} s");
        assert!(test.world.runtime.now().since(began) < Duration::from_secs(1));
        test.pass(Duration::from_secs(10));
    }
    assert!(calls() - before <= 7, "one call in half the cache time");
}

#[test]
fn a_disabled_key_locks_only_its_own_objects_within_the_cache_time() {
    let test = Test::new(VAULT);
    test.put_each_kind();
    test.hosts.vault.borrow_mut().key("tenant").is_disabled = true;
    for _ in 0..10 {
        test.pass(CACHE_TIME / 10);
        test.readable();
    }
    assert_eq!(test.readable(), ["plain", "s3", "kms"]);
    refused(&test.get("tenant"), 400, "KMS.DisabledException");
    refused(&test.put("new", TENANT), 400, "KMS.DisabledException");
    refused(&test.get("new"), 404, "NoSuchKey");

    // A new key of the same name must not replace the stored one.
    let original = test.hosts.vault.borrow_mut().key("tenant").clone();
    test.hosts.vault.borrow_mut().create("tenant");
    test.pass(CACHE_TIME);
    refused(&test.put("new", TENANT), 400, "KMS.DisabledException");
    *test.hosts.vault.borrow_mut().key("tenant") = original;
    test.hosts.vault.borrow_mut().key("tenant").is_disabled = false;
    assert_eq!(test.readable().len(), 4);
}

#[test]
fn a_hung_service_fails_encrypted_requests_quickly_and_nothing_else() {
    let test = Test::new(VAULT);
    test.put_each_kind();
    test.configure(without_master_key().encrypting_all(true), &[VAULT]);
    test.hosts.are_hung.set(true);
    assert_eq!(test.readable(), ["plain"]);
    let began = test.world.runtime.now();
    refused(&test.get("tenant"), 503, "ServiceUnavailable");
    assert!(test.world.runtime.now().since(began) < Duration::from_secs(1));
    refused(&test.put("new", &[]), 503, "ServiceUnavailable");
    refused(&test.get("new"), 404, "NoSuchKey");
    assert_eq!(test.world.ask("GET", "/bucket", &[], b"").elements("Key").len(), 4);
    assert_eq!(test.world.ask("HEAD", "/bucket/tenant", &[], b"").status, 200);

    test.hosts.are_hung.set(false);
    test.pass(Duration::from_secs(10));
    assert_eq!(test.readable().len(), 4);
    assert_eq!(test.put("new", &[]).header(KEY_ID), "arn:aws:kms:default");
}

#[test]
fn after_a_rotation_no_object_needs_the_old_version() {
    let test = Test::new(VAULT);
    test.put_each_kind();
    test.start_rewrapping();
    for key in ["default", "tenant"] {
        test.hosts.vault.borrow_mut().key(key).rotate();
    }
    let status = ask(&test.world, ROOT, "GET", "/minio/kms/v1/key/status?key-id=tenant");
    assert_eq!(status.document, json!({ "key-id": "tenant" }));
    test.hosts.vault.borrow_mut().key("tenant").min_version = 2;
    test.pass(Duration::from_hours(1));
    // The fixture signs all requests with one time.
    let offset_ms = NOW_MS as i64 - WALL_START_MS - 3_600_000;
    test.world.runtime.set_wall(WallSkew { offset_ms, drift_ppm: 0 });
    test.hosts.vault.borrow_mut().key("default").min_version = 2;
    test.pass(CACHE_TIME);
    assert_eq!(test.readable().len(), 4);
}

#[test]
fn objects_of_the_master_key_move_under_the_default_key() {
    let test = Test::new(VAULT);
    test.configure(master(7, &[]), &[VAULT]);
    test.put_each_kind();
    assert_eq!(test.get("kms").header(KEY_ID), "arn:aws:kms:my-key");
    test.configure(WrappingKeys::new([9; 32], vec![[7; 32]]), &[VAULT]);
    assert_eq!(test.readable().len(), 4);
    test.start_rewrapping();
    test.hosts.vault.borrow_mut().key("default").is_disabled = true;
    test.pass(CACHE_TIME);
    assert_eq!(test.readable(), ["plain", "tenant"]);
    test.hosts.vault.borrow_mut().key("default").is_disabled = false;
    test.configure(without_master_key(), &[VAULT]);
    assert_eq!(test.readable().len(), 4);
}

#[test]
fn objects_are_rewrapped_only_from_a_key_that_is_marked_as_old() {
    const RENAMED: Variables = &[("MINIO_KMS_VAULT_KEY_NAME", "tenant")];
    const OLD_NAME: Variables = &[("BASALT_KMS_KEY_NAME_OLD", "default")];
    for (wrapping, variables, moves) in [
        (master(7, &[]), &[VAULT][..], false),
        (without_master_key(), &[KES, VAULT], false),
        (without_master_key(), &[VAULT, RENAMED], false),
        (without_master_key(), &[VAULT, RENAMED, OLD_NAME], true),
    ] {
        let test = Test::new(VAULT);
        test.put_each_kind();
        test.configure(wrapping, variables);
        test.start_rewrapping();
        test.configure(without_master_key(), &[VAULT]);
        assert_eq!(test.readable().len(), 4, "{variables:?}");
        let status = ask(&test.world, ROOT, "GET", "/minio/kms/v1/key/status").document;
        assert_eq!(
            status.to_string().contains("BASALT_KMS_KEY_NAME_OLD=tenant"),
            moves,
            "{status}"
        );
        test.hosts.vault.borrow_mut().key("default").is_disabled = true;
        test.pass(CACHE_TIME);
        assert_eq!(test.readable().contains(&"s3"), moves, "{variables:?}");
    }
}

#[test]
fn only_a_new_deployment_creates_a_missing_default_key_and_only_in_kes() {
    for (service, has_objects, is_created) in
        [(KES, false, true), (KES, true, false), (VAULT, false, false)]
    {
        let test = Test::new(service);
        if has_objects {
            test.put_each_kind();
        }
        let hosts = [&test.hosts.kes, &test.hosts.vault];
        hosts.iter().for_each(|host| host.borrow_mut().keys.clear());
        test.start_rewrapping();
        assert_eq!(hosts.iter().any(|host| !host.borrow().keys.is_empty()), is_created);
    }
}

#[test]
fn the_admin_calls_manage_the_keys_of_the_service() {
    for (service, name) in [(VAULT, "Vault"), (KES, "KES")] {
        let test = Test::new(service);
        let call =
            |method, path: &str| ask(&test.world, ROOT, method, &format!("/minio/kms/v1/{path}"));
        let status = call("GET", "status").document;
        assert_eq!((&status["name"], &status["default-key-id"]), (&json!(name), &json!("default")));
        assert!(call("GET", "key/status?key-id=team").document["encryption-error"].is_string());
        assert_eq!(call("POST", "key/create?key-id=team").status, 200);
        call("POST", "key/create?key-id=team").is(409, "kms:KeyAlreadyExists");
        call("POST", "key/create?key-id=a%2Fb").is(400, "XMinioAdminInvalidArgument");
        assert_eq!(call("GET", "key/status?key-id=team").document, json!({ "key-id": "team" }));
        let listed = call("GET", "key/list?pattern=te%2A").document;
        assert_eq!(
            Vec::from_iter(listed.as_array().unwrap().iter().map(|key| &key["name"])),
            ["team", "tenant"]
        );

        test.hosts.are_hung.set(true);
        call("GET", "key/list").is(503, "ServiceUnavailable");
        assert!(call("GET", "status").document["endpoints"].to_string().contains("offline"));
        let metrics = call("GET", "metrics").document;
        for counter in ["kms_req_success", "kms_req_error", "kms_req_failure"] {
            assert!(metrics[counter].as_u64() > Some(0), "{metrics}");
        }
    }
}
