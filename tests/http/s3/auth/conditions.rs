//! Condition keys for conditional writes, and for clients behind trusted proxies.

use basalt_encoding::trusted_proxies::TrustedProxies;
use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{begin, put_part};
use basalt_fixture::world::{World, etag, world};
use basalt_s3::testing::tarballs::tar;

/// Allows everything on objects to everybody, but for requests that meet the condition.
fn deny_if(world: &World, condition: &str) {
    let common = r#""Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*""#;
    let policy = format!(
        r#"{{"Statement": [{{"Effect": "Allow", {common}}},
        {{"Effect": "Deny", {common}, "Condition": {condition}}}]}}"#
    );
    let answer = world.ask("PUT", "/bucket?policy", &[], policy.as_bytes());
    assert_eq!(answer.status, 204, "{}", answer.text());
}

#[test]
fn a_policy_can_forbid_every_way_to_overwrite() {
    let world = world();
    deny_if(
        &world,
        r#"{"Null": {"s3:if-none-match": "true"}, "Bool": {"s3:ObjectCreationOperation": "true"}}"#,
    );
    let absent = ("if-none-match", "*");
    let put = |key: &str, headers: &[(&str, &str)], body: &[u8]| {
        world.ask_unsigned("PUT", &format!("/bucket/{key}"), headers, body).status
    };
    assert_eq!([put("key", &[], b"1"), put("key", &[absent], b"2")], [403, 200]);
    assert_eq!(put("key", &[absent], b"3"), 412);
    assert_eq!(put("key", &[("if-none-match", "\"other\"")], b"4"), 403);
    let source = ("x-amz-copy-source", "bucket/key");
    assert_eq!([put("copy", &[source], b""), put("copy", &[source, absent], b"")], [403, 200]);
    let (unpack, tarball) = (("x-amz-snowball-auto-extract", "true"), tar(&[(b'0', "key", b"5")]));
    assert_eq!(
        [put("tar", &[unpack], &tarball), put("tar", &[unpack, absent], &tarball)],
        [403, 501]
    );
    assert_eq!(TestForm::new("key", b"6").send(&world).status, 403);

    assert_eq!(world.ask_unsigned("POST", "/bucket/key?uploads", &[], b"").status, 200);
    let id = begin(&world, "key", &[]);
    put_part(&world, "key", &id, 1, b"7");
    assert_eq!(put(&format!("key?partNumber=2&uploadId={id}"), &[], b"8"), 200);
    let parts =
        format!("<C><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></C>", etag(b"7"));
    let complete = |headers: &[(&str, &str)]| {
        let target = format!("/bucket/key?uploadId={id}");
        world.ask_unsigned("POST", &target, headers, parts.as_bytes()).status
    };
    assert_eq!([complete(&[]), complete(&[absent])], [403, 412]);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").body, b"2");
}

#[test]
fn a_policy_can_require_if_match_of_writes_and_deletions() {
    let world = world();
    world.ask("PUT", "/bucket/key", &[], b"");
    deny_if(&world, r#"{"Null": {"s3:if-match": "true"}}"#);
    let tag = etag(b"");
    let matching = [("if-match", tag.as_str())];
    // Tagging ignores the header.
    assert_eq!(world.ask_unsigned("DELETE", "/bucket/key?tagging", &matching, b"").status, 403);
    for (method, status) in [("PUT", 200), ("DELETE", 204)] {
        assert_eq!(world.ask_unsigned(method, "/bucket/key", &[], b"").status, 403);
        assert_eq!(world.ask_unsigned(method, "/bucket/key", &matching, b"").status, status);
    }
}

#[test]
fn only_a_trusted_proxy_reports_address_and_transport() {
    let world = World::set_up(1, false, |settings| {
        settings.trusted_proxies = TrustedProxies::parse("10.0.0.0/8").unwrap();
    });
    world.ask("PUT", "/bucket", &[], b"");
    for (condition, header, good, bad) in [
        (
            r#"{"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}"#,
            "x-forwarded-for",
            "192.0.2.7",
            "192.0.2.7, 198.51.100.7",
        ),
        (r#"{"Bool": {"aws:SecureTransport": "false"}}"#, "x-forwarded-proto", "https", "http"),
    ] {
        deny_if(&world, condition);
        for (peer, value, status) in
            [("10.0.0.1", good, 200), ("10.0.0.1", bad, 403), ("203.0.113.1", good, 403)]
        {
            world.peer.set(peer.parse().unwrap());
            let answer = world.ask_unsigned("PUT", "/bucket/key", &[(header, value)], b"");
            assert_eq!(answer.status, status, "{header}: {value} from {peer}");
        }
    }
}
