//! Subresources that always have their default value.

use basalt_fixture::world::{refused, world};

#[test]
fn unset_configurations_get_s3_responses() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"x").status, 200);
    let missing = [
        ("encryption", 404, "ServerSideEncryptionConfigurationNotFoundError"),
        ("lifecycle", 404, "NoSuchLifecycleConfiguration"),
        ("object-lock", 404, "ObjectLockConfigurationNotFoundError"),
        ("replication", 404, "ReplicationConfigurationNotFoundError"),
        ("replication-metrics=2", 404, "ReplicationConfigurationNotFoundError"),
        ("website", 404, "NoSuchWebsiteConfiguration"),
    ];
    for (name, status, code) in missing {
        refused(&world.ask("GET", &format!("/bucket?{name}"), &[], b""), status, code);
        refused(&world.ask("GET", &format!("/absent?{name}"), &[], b""), 404, "NoSuchBucket");
    }
    for (name, root) in [
        ("accelerate", "AccelerateConfiguration"),
        ("acl", "AccessControlPolicy"),
        ("logging", "BucketLoggingStatus"),
        ("notification", "NotificationConfiguration"),
        ("requestPayment", "RequestPaymentConfiguration"),
    ] {
        let answer = world.ask("GET", &format!("/bucket?{name}"), &[], b"");
        assert_eq!(answer.status, 200, "{name}");
        assert!(answer.text().contains(&format!("<{root} xmlns=")), "{}", answer.text());
    }
    for name in ["analytics", "intelligent-tiering", "inventory", "metrics"] {
        let all = world.ask("GET", &format!("/bucket?{name}"), &[], b"");
        assert_eq!((all.status, all.element("IsTruncated")), (200, "false"), "{name}");
        let one = world.ask("GET", &format!("/bucket?{name}&id=daily"), &[], b"");
        refused(&one, 404, "NoSuchConfiguration");
    }
    let acl = world.ask("GET", "/bucket/key?acl", &[], b"");
    assert_eq!(acl.elements("Permission"), ["FULL_CONTROL"]);
    for name in ["legal-hold", "retention"] {
        let target = format!("/bucket/key?{name}");
        refused(&world.ask("GET", &target, &[], b""), 400, "InvalidRequest");
        refused(&world.ask("PUT", &target, &[], b"<x/>"), 400, "InvalidRequest");
    }
    refused(&world.ask("GET", "/bucket/absent?acl", &[], b""), 404, "NoSuchKey");
}

#[test]
fn an_unsupported_configuration_can_be_deleted_but_not_set() {
    let world = world();
    assert_eq!(world.ask("DELETE", "/bucket?website", &[], b"").status, 204);
    refused(&world.ask("DELETE", "/absent?website", &[], b""), 404, "NoSuchBucket");
    let put = world.ask("PUT", "/bucket?website", &[], b"<x/>");
    refused(&put, 501, "NotImplemented");
    assert!(put.element("Message").contains("website"), "{put:?}");
}

#[test]
fn the_private_acl_is_the_only_one() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"x").status, 200);
    for target in ["/bucket?acl", "/bucket/key?acl"] {
        let acl = |acl: &str| world.ask("PUT", target, &[("x-amz-acl", acl)], b"");
        assert_eq!(acl("private").status, 200);
        refused(&acl("public-read"), 501, "NotImplemented");
        let document = world.ask("GET", target, &[], b"").body;
        assert_eq!(world.ask("PUT", target, &[], &document).status, 200);
        let text = String::from_utf8(document).expect("text");
        let read = text.replace("FULL_CONTROL", "READ");
        refused(&world.ask("PUT", target, &[], read.as_bytes()), 501, "NotImplemented");
        let other = text.replace("0000001</ID></Grantee>", "0000002</ID></Grantee>");
        let other =
            other.replace("1</ID><DisplayName>basalt</DisplayName></Grantee>", "2</ID></Grantee>");
        refused(&world.ask("PUT", target, &[], other.as_bytes()), 501, "NotImplemented");
        refused(&world.ask("PUT", target, &[], b""), 400, "MalformedXML");
    }
}
