//! Tests key services that are restored from a backup or lose a key, and lost master keys.

use basalt_fixture::key_hosts::MockKey;
use serde_json::Value;

use super::*;

const ALL: [&str; 4] = ["plain", "s3", "kms", "tenant"];
const SECOND: Variables =
    &[("MINIO_KMS_VAULT_KEY_NAME", "second"), ("MINIO_KMS_KES_KEY_NAME", "second")];
const OLD_NAME: Variables = &[("BASALT_KMS_KEY_NAME_OLD", "default")];

impl Test {
    fn restart(&self, wrapping: WrappingKeys, services: &[Variables]) {
        self.configure(wrapping, services);
        self.start_rewrapping();
    }

    /// Rewraps what the key protects, and empties the cache.
    fn check(&self, key: &str) {
        let status =
            ask(&self.world, ROOT, "GET", &format!("/minio/kms/v1/key/status?key-id={key}"));
        assert_eq!(status.document, json!({ "key-id": key }));
        self.configure(without_master_key(), &[VAULT]);
    }

    fn stored(&self, name: &'static str) -> Vec<u8> {
        let store = self.world.store.clone();
        let read = async move { store.values().get(name).await };
        self.world.simulation.block_on(&self.world.runtime, read).unwrap().unwrap().to_vec()
    }

    /// Of the wraps of the tenant's key-encryption key, the current one first.
    fn versions(&self) -> Vec<u64> {
        let stored: Value =
            serde_json::from_slice(&self.stored("encryption/named/tenant")).unwrap();
        let wraps = [&stored].into_iter().chain(stored["earlier"].as_array().into_iter().flatten());
        wraps.map(|wrap| wrap["version"].as_u64().unwrap()).collect()
    }
}

#[test]
fn every_backup_of_the_service_decrypts_objects_and_wrapped_keys_stay_bounded() {
    let test = Test::new(VAULT);
    test.put_each_kind();
    let mut backups = Vec::new();
    for _ in 0..20 {
        backups.push(test.hosts.vault.borrow().keys.clone());
        for key in ["default", "tenant"] {
            test.hosts.vault.borrow_mut().key(key).rotate();
            test.check(key);
        }
    }
    assert_eq!(test.versions(), [21, 20, 19, 18, 17, 16, 15, 1]);
    for backup in backups {
        test.hosts.vault.borrow_mut().keys = backup;
        test.configure(without_master_key(), &[VAULT]);
        assert_eq!(test.readable(), ALL);
        test.put_each_kind();
    }
}

#[test]
fn a_retired_version_loses_its_wrap_and_a_restore_loses_none() {
    let test = Test::new(VAULT);
    test.put_each_kind();
    let change = |change: &dyn Fn(&mut MockKey)| {
        change(test.hosts.vault.borrow_mut().key("tenant"));
        test.check("tenant");
        assert_eq!(test.readable(), ALL);
        test.versions()
    };
    let backup = || test.hosts.vault.borrow_mut().key("tenant").clone();
    let first = backup();
    assert_eq!(change(&|key| _ = key.rotate()), [2, 1]);
    let second = backup();
    // Nodes of earlier releases read only the current wrap.
    assert_eq!(change(&|key| *key = first.clone()), [1, 2]);
    assert_eq!(change(&|key| *key = second.clone()), [2, 1]);
    let rotate_differently = |key: &mut MockKey| {
        *key = first.clone();
        key.rotate();
    };
    assert_eq!(change(&rotate_differently), [2, 2, 1]);
    assert_eq!(change(&|key| key.min_version = key.rotate() - 1), [3, 2, 2]);
    assert_eq!(change(&|key| key.min_version = 3), [3]);
}

#[test]
fn a_new_default_key_works_after_a_loss_and_the_old_one_when_it_returns() {
    for service in [VAULT, KES] {
        let test = Test::new(service);
        let host = if service == VAULT { &test.hosts.vault } else { &test.hosts.kes };
        test.put_each_kind();
        let lost = host.borrow_mut().keys.remove("default").unwrap();
        host.borrow_mut().create("second");
        test.restart(without_master_key(), &[service, SECOND]);
        refused(&test.put("new", SSE_S3), 400, "KMS.NotFoundException");

        test.restart(without_master_key(), &[service, SECOND, OLD_NAME]);
        test.configure(without_master_key(), &[service, SECOND]);
        assert_eq!(test.put("new", SSE_S3).status, 200);
        assert_eq!(test.readable(), ["plain", "tenant"]);
        refused(&test.get("s3"), 400, "KMS.NotFoundException");
        let status = ask(&test.world, ROOT, "GET", "/minio/kms/v1/key/status");
        assert_eq!(status.document, json!({ "key-id": "second" }));

        host.borrow_mut().keys.insert("default".to_owned(), lost);
        test.pass(Duration::from_secs(2));
        assert_eq!(test.readable(), ALL);
        test.restart(without_master_key(), &[service, SECOND, OLD_NAME]);
        host.borrow_mut().keys.remove("default");
        test.configure(without_master_key(), &[service, SECOND]);
        assert_eq!(test.readable(), ["plain", "s3", "tenant"]);
        assert_eq!(test.get("new").body, BODY);
    }
}

#[test]
fn a_key_that_is_disabled_or_offline_is_not_replaced() {
    for is_disabled in [true, false] {
        let test = Test::new(VAULT);
        test.put_each_kind();
        let before = test.stored("encryption/key");
        test.hosts.vault.borrow_mut().create("second");
        test.hosts.vault.borrow_mut().key("default").is_disabled = is_disabled;
        test.hosts.vault.borrow_mut().is_sealed = !is_disabled;
        test.restart(without_master_key(), &[VAULT, SECOND, OLD_NAME]);
        assert_ne!(test.put("new", SSE_S3).status, 200);
        assert_eq!(test.stored("encryption/key"), before);
    }
}

#[test]
fn each_of_several_master_keys_opens_its_objects_and_all_can_be_merged() {
    let test = Test::new(VAULT);
    let readable = || Vec::from_iter((1..=7).filter(|key| test.get(&key.to_string()).body == BODY));
    for key in 1..=7 {
        test.restart(master(key, &[]).with_lost_master_key(true), &[]);
        assert_eq!(test.put(&key.to_string(), SSE_S3).status, if key < 7 { 200 } else { 503 });
    }
    for key in 1..=6 {
        test.restart(master(key, &[]), &[]);
        assert_eq!(readable(), [key]);
        assert_eq!(test.put(&key.to_string(), SSE_S3).status, 200);
    }
    for key in 1..=6 {
        test.restart(master(7, &[key]), &[]);
    }
    test.restart(master(7, &[]), &[]);
    assert_eq!(readable(), [1, 2, 3, 4, 5, 6]);
    test.restart(master(1, &[]), &[]);
    assert!(readable().is_empty());
}

#[test]
fn a_key_service_replaces_a_lost_master_key() {
    let test = Test::new(VAULT);
    test.configure(master(7, &[]), &[VAULT]);
    test.put_each_kind();
    test.restart(without_master_key().with_lost_master_key(true), &[VAULT]);
    assert_eq!(test.readable(), ["plain", "tenant"]);
    assert_eq!(test.put("new", SSE_S3).status, 200);
    test.restart(WrappingKeys::new([9; 32], vec![[7; 32]]), &[VAULT]);
    test.configure(without_master_key(), &[VAULT]);
    assert_eq!(test.readable(), ALL);
    assert_eq!(test.get("new").body, BODY);
}
