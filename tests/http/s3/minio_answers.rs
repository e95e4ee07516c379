//! The settings `minio_metadata` and `minio_responses`. The expected values are those of MinIO 2025-01-20.

use basalt_fixture::requests::{begin, complete, keyed, locked, put_part};
use basalt_fixture::world::{World, etag, world};
use basalt_s3::testing::TestRequest;

fn like_minio(world: &World) {
    world.adjust(&[("MINIO_COMPAT_MINIO_METADATA", "on"), ("MINIO_COMPAT_MINIO_RESPONSES", "on")]);
}

#[test]
fn metadata_is_returned_as_it_was_sent() {
    let world = world();
    let sent = [
        ("x-amz-meta-raw", "Größe"),
        ("x-amz-meta-word", "=?UTF-8?Q?=C3=A4?="),
        ("x-minio-meta-note", "é"),
    ];
    let round_trip = || {
        assert_eq!(world.ask("PUT", "/bucket/key", &sent, b"data").status, 200);
        let head = world.ask("HEAD", "/bucket/key", &[], b"");
        sent.map(|(name, _)| {
            head.headers.get(name).map(|it| String::from_utf8_lossy(it.as_bytes()).into_owned())
        })
    };
    let in_s3 = [Some("=?UTF-8?B?R3LDtsOfZQ==?="), Some("=?UTF-8?B?w6Q=?="), None];
    assert_eq!(round_trip(), in_s3.map(|value| value.map(str::to_owned)));
    like_minio(&world);
    assert_eq!(round_trip(), sent.map(|(_, value)| Some(value.to_owned())));
    let page = world.ask("GET", "/bucket?list-type=2&metadata=true", &[], b"");
    assert_eq!(page.element("X-Minio-Meta-Note"), "é");
}

#[test]
fn parts_with_gaps_are_counted_by_position() {
    let world = world();
    let (first, last) = (vec![1; 5 << 20], b"last");
    let id = begin(&world, "key", &[]);
    assert_eq!(put_part(&world, "key", &id, 2, &first).status, 200);
    assert_eq!(put_part(&world, "key", &id, 7, last).status, 200);
    assert_eq!(complete(&world, "key", &id, &[(2, &etag(&first)), (7, &etag(last))]).status, 200);
    let lengths = || {
        [1, 2, 3, 7].map(|number| {
            let head = world.ask("HEAD", &format!("/bucket/key?partNumber={number}"), &[], b"");
            (head.status == 206).then(|| head.header("content-length").parse::<usize>().unwrap())
        })
    };
    assert_eq!(lengths(), [None, Some(first.len()), None, Some(last.len())]);
    like_minio(&world);
    assert_eq!(lengths(), [Some(first.len()), Some(last.len()), None, Some(last.len())]);
}

#[test]
fn a_single_put_is_one_part() {
    let world = world();
    like_minio(&world);
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    let wanted = [("x-amz-object-attributes", "ObjectParts")];
    let attributes = world.ask("GET", "/bucket/key?attributes", &wanted, b"");
    assert_eq!(
        ["PartsCount", "PartNumber", "Size"].map(|it| attributes.element(it)),
        ["1", "1", "4"]
    );
    assert_eq!(world.ask("PUT", "/bucket/empty", &[], b"").status, 200);
    assert_eq!(world.ask("GET", "/bucket/empty?partNumber=1", &[], b"").status, 206);
}

#[test]
fn a_read_does_not_name_the_null_version() {
    let world = world();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], b"data").status, 200);
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], enabled).status, 200);
    assert_eq!(world.ask("GET", "/bucket/key", &[], b"").header("x-amz-version-id"), "null");
    like_minio(&world);
    assert!(!world.ask("GET", "/bucket/key", &[], b"").headers.contains_key("x-amz-version-id"));
}

#[test]
fn a_listing_with_metadata_has_the_encryption_and_the_lock() {
    let listed = |world: World, headers: &[(&str, &str)], names: [&str; 2]| {
        assert_eq!(world.ask("PUT", "/bucket/key", headers, b"data").status, 200);
        let list = || world.ask("GET", "/bucket?list-type=2&metadata=true", &[], b"");
        assert!(list().elements(names[0]).is_empty());
        like_minio(&world);
        names.map(|name| list().element(name).to_owned())
    };
    let headers =
        [("x-amz-server-side-encryption", "AES256"), ("x-amz-storage-class", "REDUCED_REDUNDANCY")];
    let names = ["X-Amz-Server-Side-Encryption", "x-amz-storage-class"];
    assert_eq!(listed(keyed(), &headers, names), ["AES256", "REDUCED_REDUNDANCY"]);
    let headers = [
        ("x-amz-object-lock-mode", "GOVERNANCE"),
        ("x-amz-object-lock-retain-until-date", "2090-01-02T03:04:05Z"),
        ("x-amz-object-lock-legal-hold", "OFF"),
    ];
    assert_eq!(listed(locked(), &headers, [headers[0].0, headers[2].0]), ["GOVERNANCE", "OFF"]);
}

#[test]
fn the_expiration_header_names_the_last_rule_and_is_sent_for_the_current_id() {
    let world = locked();
    let rule = |id| {
        format!(
            "<Rule><ID>{id}</ID><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>"
        )
    };
    let rules =
        format!("<LifecycleConfiguration>{}{}</LifecycleConfiguration>", rule("a"), rule("b"));
    assert_eq!(world.ask("PUT", "/bucket?lifecycle", &[], rules.as_bytes()).status, 200);
    let put = || {
        format!(
            "?versionId={}",
            world.ask("PUT", "/bucket/key", &[], b"").header("x-amz-version-id")
        )
    };
    let queries = [put(), put(), String::new()];
    let named = || {
        queries.each_ref().map(|query| {
            let head = world.ask("HEAD", &format!("/bucket/key{query}"), &[], b"");
            head.headers.get("x-amz-expiration")?.to_str().ok()?.chars().nth_back(1)
        })
    };
    assert_eq!(named(), [None, None, Some('a')]);
    like_minio(&world);
    assert_eq!(named(), [None, Some('b'), Some('b')]);
}

#[test]
fn a_completion_names_no_checksum_that_was_not_asked_for() {
    let world = world();
    let names_checksum = || {
        let id = begin(&world, "key", &[]);
        assert_eq!(put_part(&world, "key", &id, 1, b"part").status, 200);
        complete(&world, "key", &id, &[(1, &etag(b"part"))]).text().contains("<Checksum")
    };
    assert!(names_checksum());
    like_minio(&world);
    assert!(!names_checksum());
}

#[test]
fn a_presigned_put_may_have_unsigned_headers_that_change_nothing() {
    let world = world();
    let put = |name, value| {
        let request = TestRequest::new("PUT", "/bucket/key", "").presign("60");
        world.send(&request.with(name, value), b"data").status
    };
    assert_eq!(put("x-amz-acl", "private"), 403);
    like_minio(&world);
    assert_eq!([put("x-amz-acl", "private"), put("x-amz-storage-class", "STANDARD")], [200; 2]);
    assert_eq!(put("x-amz-storage-class", "REDUCED_REDUNDANCY"), 403);
    assert_eq!([put("x-amz-tagging", "a=b"), put("x-amz-copy-source", "bucket/key")], [403; 2]);
}

#[test]
fn only_grants_to_the_owner_are_accepted() {
    let world = world();
    let owner = world.ask("GET", "/bucket?acl", &[], b"").element("ID").to_owned();
    for (grantees, status) in [
        (format!("id=\"{owner}\""), 200),
        (format!("id={owner}, id=other"), 501),
        ("uri=\"http://acs.amazonaws.com/groups/global/AllUsers\"".to_owned(), 501),
    ] {
        let grant = [("x-amz-grant-full-control", grantees.as_str())];
        for (method, target) in
            [("PUT", "/bucket/key"), ("POST", "/bucket/key?uploads"), ("PUT", "/bucket/key?acl")]
        {
            assert_eq!(
                world.ask(method, target, &grant, b"").status,
                status,
                "{target} {grantees}"
            );
        }
    }
}
