//! Temporary credentials that MinIO issued keep working, with their restrictions.

use std::time::Duration;

use basalt_fixture::admin::{self, ROOT};
use basalt_fixture::world::World;
use basalt_s3::testing::{ACCESS, TestRequest};
use serde_json::json;

use super::{Minio, SECRET, policy, restricted_by};

/// Which of the keys `a` and `b` in the bucket `data` the credentials may write.
fn writable(world: &World, access_key: &'static str, token: &str) -> String {
    let may_write = |key: &char| {
        let request = TestRequest::new("PUT", &format!("/data/{key}"), "UNSIGNED-PAYLOAD")
            .by((access_key, SECRET))
            .with("content-length", "0")
            .with("x-amz-security-token", token);
        let response = world.send(&request.sign(), b"");
        assert!([200, 400, 403].contains(&response.status), "{}", response.text());
        response.status == 200
    };
    "ab".chars().filter(may_write).collect()
}

#[test]
fn imported_sessions_need_their_token_and_end_on_expiry_or_with_their_user() {
    let (world, mut minio) = (World::new(1), Minio::new());
    minio.settings(&[
        "identity_ldap server_addr=ldap.test user_dn_search_base_dn=dc=corp user_dn_search_filter=(uid=%s)",
    ]);
    minio.user("writer", "readwrite");
    let (dn, hour) = ("uid=dora,dc=corp", 3_600_000);
    minio.mapping(&format!("sts-users/{dn}"), "readwrite");
    let of_ldap = json!({ "ldapUser": dn, "ldapUsername": "dora" });
    let only_b = restricted_by(&policy("Allow", "b"));
    let sessions = [
        ("WIDE", "writer", json!({ "id": 1 }), "minioadmin", hour),
        ("NARROW", "writer", only_b.clone(), "minioadmin", hour),
        ("ROOTS", ACCESS, only_b, "minioadmin", 60_000),
        ("LDAP", dn, of_ldap, "minioadmin", hour),
        ("STALE", "writer", json!({ "id": 2 }), "a former root password", hour),
        ("ORPHAN", "gone", json!({ "id": 3 }), "minioadmin", hour),
    ]
    .map(|(name, parent, claims, key, ms)| (name, minio.session(name, parent, &claims, key, ms)));
    minio.import(&world);
    let all = || sessions.each_ref().map(|(name, token)| writable(&world, name, token));
    assert_eq!(all(), ["ab", "b", "b", "ab", "", ""]);
    assert_eq!(writable(&world, "NARROW", &sessions[0].1), "");
    assert_eq!(super::writable(&world, "WIDE"), "");

    world.simulation.run_for(Duration::from_secs(60));
    admin::ask(&world, ROOT, "DELETE", "remove-user?accessKey=writer").is_done();
    assert_eq!(all(), ["", "", "", "ab", "", ""]);
}
