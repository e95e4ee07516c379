//! What prevents a takeover is named, and nothing is imported.

use basalt_admin::minio_import::Error;
use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_fixture::world::World;
use basalt_minio::DriveId;
use basalt_minio::system::testing::binary;
use basalt_s3::testing::ACCESS;
use serde_json::{Value, json};

use super::{ARN, Minio, SECRET, TRANSITION, VERSIONED, items, policy, replication, restricted_by};

#[track_caller]
fn assert_refused(item: &str, prepare: impl FnOnce(&mut Minio)) {
    let (world, mut minio) = (World::new(1), Minio::new());
    prepare(&mut minio);
    let error = world.simulation.block_on(&world.runtime, minio.run(&world, true)).expect_err(item);
    assert!(matches!(&error, Error::Refused(findings) if items(findings) == [item]), "{error}");
    assert!(!error.to_string().contains(SECRET), "{error}");
    assert_eq!(world.ask("HEAD", "/data", &[], b"").status, 404);
}

#[test]
fn unreadable_identities() {
    let path = "config/iam/users/dora/identity.json";
    for content in [
        encrypt_admin_body_fast("other:credentials", b"{}"),
        json!({ "credentials": SECRET }).to_string().into(),
        json!({ "version": 2, "credentials": { "secretKey": SECRET, "status": "on" } })
            .to_string()
            .into(),
        Vec::new(),
    ] {
        assert_refused(path, |minio| minio.0.system_object(path, content));
    }
    assert_refused("config/iam/roles/a.json", |minio| minio.iam("roles/a.json", &json!({})));
    for name in [ACCESS, "alice", "with space"] {
        assert_refused(&format!("user {name}"), |minio| minio.user(name, ""));
    }
}

#[test]
fn restrictions_that_cannot_be_enforced() {
    let invalid = policy("Forbid", "a");
    assert_refused("policy odd", |minio| {
        minio.iam("policies/odd/policy.json", &invalid);
        minio.iam("policies/unused/policy.json", &invalid);
        minio.user("dora", "readwrite,odd");
    });
    assert_refused(&format!("access key key of {ACCESS}"), |minio| {
        minio.access_key("key", ACCESS, &restricted_by(&invalid), &[]);
    });
    for claims in [json!({}), json!({ "sa-policy": "embedded-policy" })] {
        assert_refused("config/iam/service-accounts/key/identity.json", |minio| {
            minio.access_key("key", ACCESS, &claims, &[]);
        });
    }
}

#[test]
fn server_settings() {
    for (item, line) in [
        ("setting etcd", "etcd endpoints=http://etcd.test"),
        ("setting policy_plugin", "policy_plugin url=http://plugin.test"),
        ("server settings", "identity_ldap server_addr=ldap.test"),
    ] {
        assert_refused(item, |minio| minio.settings(&[line]));
    }
    let tiers = binary(&json!({ "Tiers": { "COLD": { "Azure": { "AccountKey": SECRET } } } }));
    assert_refused("tier COLD", |minio| minio.0.system_object("config/tier-config.bin", tiers));
    let sites = json!({ "srState": { "peers": { "id": { "name": "east" } } } }).to_string();
    assert_refused("site replication", |minio| {
        minio.0.system_object("config/site-replication/state.json", sites)
    });
}

#[test]
fn bucket_settings() {
    let encryption = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
                      <SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>\
                      </ServerSideEncryptionConfiguration>";
    for (item, member, document) in [
        ("object lock", "ObjectLockConfigXML", "<ObjectLock"),
        ("policy", "PolicyConfigJSON", "{"),
        ("default encryption", "EncryptionConfigXML", encryption),
        ("lifecycle rules", "LifecycleConfigXML", TRANSITION),
        (&format!("replication target {ARN}"), "ReplicationConfigXML", &replication()),
        ("FutureConfigXML", "FutureConfigXML", "<Future/>"),
    ] {
        assert_refused(&format!("{item} of bucket data"), |minio| {
            minio.0.bucket_with("data", &[VERSIONED, (member, document)]);
        });
    }
}

#[test]
fn a_rule_that_expires_all_versions_beside_object_lock() {
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                </ObjectLockConfiguration>";
    let rules = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration>\
                 <Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions>\
                 </Expiration></Rule></LifecycleConfiguration>";
    assert_refused("lifecycle rules of bucket data", |minio| {
        let settings = [VERSIONED, ("ObjectLockConfigXML", lock), ("LifecycleConfigXML", rules)];
        minio.0.bucket_with("data", &settings);
    });
}

#[test]
fn bucket_settings_without_a_quorum_are_not_absent() {
    assert_refused("settings of bucket data", |minio| {
        for position in 1..4 {
            assert!(
                minio.0.files(DriveId { set: 0, position }).remove_tree(".minio.sys/buckets/data")
            );
        }
    });
}

#[test]
fn objects_that_are_moving_between_pools() {
    let pools = |minio: &mut Minio, states: &[Value]| {
        let pools: Value = states.iter().map(|state| json!({ "cl": "/d", "dec": state })).collect();
        minio.0.system_object("pool.bin", binary(&json!({ "pls": pools })));
    };
    let rebalance = |minio: &mut Minio, stopped: u64| {
        let state = json!({ "stopTs": stopped, "rss": [{ "par": true, "inf": { "status": 1 } }] });
        minio.0.system_object("rebalance.bin", binary(&state));
    };
    assert_refused("pool /d", |minio| pools(minio, &[json!({ "cmp": false })]));
    assert_refused("pool /d", |minio| pools(minio, &[json!({ "cmp": true })]));
    assert_refused("pool /data", |minio| {
        let pools =
            json!([{ "cl": "/data", "dec": { "cmp": true } }, { "cl": "/new", "dec": null }]);
        minio.0.system_object("pool.bin", binary(&json!({ "pls": pools })));
    });
    assert_refused("command line", |minio| pools(minio, &[Value::Null, json!({ "fl": true })]));
    assert_refused("rebalance", |minio| rebalance(minio, 0));

    let mut minio = Minio::new();
    pools(&mut minio, &[json!({ "cmp": true }), json!({ "cnl": true })]);
    rebalance(&mut minio, 1);
    assert_eq!(minio.preflight(&World::new(1)).unwrap().counts().buckets, 1);
}
