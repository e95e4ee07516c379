//! Fuzz targets for the system documents. No input may cause a panic, reveal a secret in an error,
//! or lift a service account's restriction.

use basalt_encoding::fuzz;
use serde_json::json;

use super::bucket::BucketMetadata;
use super::testing::{binary, service_account};
use super::{config, encryption, iam, pools};
use crate::{Error, Keys, Result};

const SECRET: &str = "never-quoted";
const WORDS: [&str; 10] = ["null", "{}", "[]", "\"", ",", ":", ".", "-1", "1e99", "\u{7ff}"];

fn keys() -> Keys {
    Keys::new("root", "password", vec![("key".to_owned(), [1; 32])])
}

/// Decodes `valid` and then its mutations.
fn mutate<T>(name: &str, valid: &[u8], decode: impl Fn(&[u8]) -> Result<T>) {
    assert_eq!(decode(valid).err(), None, "{name}");
    fuzz::run(name, |random| {
        if let Err(error) = decode(&random.spoiled(&[valid], &WORDS)) {
            assert!(!error.to_string().contains(SECRET), "{error}");
        }
    });
}

#[test]
fn binary_documents() {
    let valid = binary(&json!({
        "pls": [{ "cl": "/a", "dec": null }, { "cl": "/b", "dec": { "cmp": false, "fl": true } }],
        "rss": [{ "par": true, "inf": { "status": 1 } }],
        "Tiers": { "COLD": { "S3": { "SecretKey": SECRET, "AWSRole": false }, "GCS": null } },
        "Created": 1,
        "LockEnabled": true,
        "PolicyConfigJSON": "{}",
        "BucketTargetsConfigJSON": json!({ "Targets": [{ "arn": "a", "key": SECRET }] }).to_string(),
        "BucketTargetsConfigMetaJSON": "",
    }));
    mutate("binary_documents", &valid, |bytes| {
        let bucket = BucketMetadata::decode(bytes, "bucket", &keys());
        bucket.and(config::tiers(bytes)).and(pools::pools(bytes)).and(pools::is_rebalancing(bytes))
    });
}

#[test]
fn server_settings() {
    let valid =
        json!({ "ldap": { "_": [{ "key": "k", "value": SECRET }] }, "srState": { "peers": null } });
    mutate("server_settings", valid.to_string().as_bytes(), |bytes| {
        config::sections(bytes).and(config::sites(bytes))
    });
}

#[test]
fn iam_documents() {
    let claims = json!({ "sa-policy": "embedded-policy", "sessionPolicy": "e30=" });
    let mut valid = service_account("alice", SECRET, &claims);
    valid["status"] = "enabled".into();
    valid["members"] = json!(["alice"]);
    valid["policy"] = "a,b".into();
    valid["CreateDate"] = "2024-02-29T01:02:03.456+05:30".into();
    let paths = [
        "service-accounts/a/identity.json",
        "users/a/identity.json",
        "groups/a/members.json",
        "policies/a/policy.json",
        "policydb/users/a.json",
    ];
    mutate("iam_documents", valid.to_string().as_bytes(), |bytes| {
        let mut documents = iam::Documents::default();
        let added = paths.map(|path| documents.add(&format!("{}{path}", iam::FOLDER), bytes));
        assert!(documents.service_accounts.values().all(|account| account.policy.is_some()));
        added.into_iter().collect::<Result<()>>()
    });
}

#[test]
fn encryption_headers() {
    let header = json!({ "keyid": "key", "kmskey": "A".repeat(102) + "==", "algorithm": "AES-256-GCM", "nonce": "AAAAAAAAAAA=" }).to_string();
    let forged =
        [&[1][..], &(header.len() as u32).to_le_bytes(), header.as_bytes(), &[0xff; 20]].concat();
    assert!(matches!(encryption::decrypt(&keys(), "name", &forged), Err(Error::Key(_))));
    fuzz::run("encryption_headers", |random| {
        let stored = random.spoiled(&[&forged], &WORDS);
        if !encryption::needs_key_derivation(&stored)
            && let Ok(plain) = encryption::decrypt(&keys(), "name", &stored)
        {
            assert_eq!(plain, stored, "only plain text needs no key");
        }
    });
}
