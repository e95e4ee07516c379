//! Requests as real clients write them: empty headers, loose documents, limits counted as S3 counts them.

use basalt_fixture::form::TestForm;
use basalt_fixture::requests::{begin, content_md5, locked};
use basalt_fixture::world::{Response, World, refused, world};

fn put(world: &World, target: &str, document: &str) -> Response {
    world.ask("PUT", target, &[], document.as_bytes())
}

fn get(world: &World, target: &str) -> Response {
    world.ask("GET", target, &[], b"")
}

#[track_caller]
fn accepted(answer: Response) {
    assert!(answer.status < 300, "{}", answer.text());
}

#[test]
fn empty_optional_headers_count_as_absent() {
    let world = world();
    for name in [
        "x-amz-acl",
        "x-amz-storage-class",
        "x-amz-tagging",
        "x-amz-tagging-directive",
        "x-amz-metadata-directive",
        "x-amz-server-side-encryption",
        "x-amz-server-side-encryption-aws-kms-key-id",
        "x-amz-server-side-encryption-customer-algorithm",
        "x-amz-website-redirect-location",
        "x-amz-grant-read",
        "x-amz-object-lock-mode",
        "x-amz-checksum-algorithm",
        "x-amz-expected-bucket-owner",
    ] {
        accepted(world.ask("PUT", "/bucket/key", &[(name, "")], b"data"));
        let copy = [(name, ""), ("x-amz-copy-source", "bucket/key")];
        accepted(world.ask("PUT", "/bucket/copy", &copy, b""));
        begin(&world, "parts", &[(name, "")]);
    }
    let form = TestForm::new("form", b"data").with("x-amz-storage-class", "");
    accepted(form.sign().send(&world));
    // Without these a write would replace or accept what the client did not mean to.
    for name in ["x-amz-copy-source", "if-match", "content-md5", "x-amz-checksum-crc32"] {
        assert!(world.ask("PUT", "/bucket/key", &[(name, "")], b"").status >= 400, "{name}");
    }
    assert_eq!(get(&world, "/bucket/key").body, b"data");
}

#[test]
fn an_empty_version_id_names_no_version() {
    let world = locked();
    accepted(put(&world, "/bucket/key?versionId=", "data"));
    assert_eq!(get(&world, "/bucket/key?versionId=").body, b"data");
    let source = ("x-amz-copy-source", "bucket/key?versionId=");
    accepted(world.ask("PUT", "/bucket/copy", &[source], b""));
    let deleted = world.ask("DELETE", "/bucket/key?versionId=", &[], b"");
    assert_eq!(deleted.header("x-amz-delete-marker"), "true");
}

#[test]
fn harmless_extras_in_documents_are_ignored() {
    let world = world();
    let creation =
        "<?editor x?><CreateBucketConfiguration><Zone>a</Zone></CreateBucketConfiguration>";
    accepted(put(&world, "/other", creation));
    let tags = "<Tagging><Id/><TagSet><Tag><Key>a</Key></Tag><Note/></TagSet></Tagging>";
    accepted(put(&world, "/bucket?tagging", tags));
    assert!(get(&world, "/bucket?tagging").text().contains("<Key>a</Key><Value></Value>"));
    let versioning = "<VersioningConfiguration><Status>\n Enabled\n</Status><MfaDelete/><Later/>\
        <ExcludeFolders>True</ExcludeFolders></VersioningConfiguration>";
    accepted(put(&world, "/bucket?versioning", versioning));
    assert_eq!(get(&world, "/bucket?versioning").element("ExcludeFolders"), "true");
    let ownership = "<OwnershipControls><Id/><Rule><Id/><ObjectOwnership> ObjectWriter \
        </ObjectOwnership></Rule></OwnershipControls>";
    accepted(put(&world, "/bucket?ownershipControls", ownership));
    let block = "<PublicAccessBlockConfiguration><BlockPublicAcls>1</BlockPublicAcls>\
        <BlockPublicPolicy>False</BlockPublicPolicy></PublicAccessBlockConfiguration>";
    accepted(put(&world, "/bucket?publicAccessBlock", block));
    assert_eq!(get(&world, "/bucket?publicAccessBlock").element("BlockPublicAcls"), "true");
    let delete = b"<Delete><Quiet>True</Quiet><Object><Key>a</Key></Object></Delete>";
    let md5 = content_md5(delete);
    let deleted = world.ask("POST", "/bucket?delete", &[("content-md5", &md5)], delete);
    assert_eq!((deleted.status, deleted.elements("Deleted").len()), (200, 0));
}

#[test]
fn an_unknown_element_is_refused_where_it_could_have_protected_data() {
    let world = locked();
    accepted(put(&world, "/bucket/key", "data"));
    for (target, document) in [
        (
            "?publicAccessBlock",
            "<PublicAccessBlockConfiguration><BlockPolicy/></PublicAccessBlockConfiguration>",
        ),
        ("/key?retention", "<Retention><EventHold>ON</EventHold></Retention>"),
        ("/key?tagging", "<Tagging><TagSet><tag><Key>a</Key></tag></TagSet></Tagging>"),
        ("/key?tagging", "<Tagging><TagSet><Tag><Key>a</Key><value/></Tag></TagSet></Tagging>"),
    ] {
        refused(&put(&world, &format!("/bucket{target}"), document), 400, "MalformedXML");
    }
    let event_hold = ("x-amz-object-lock-event-hold", "ON");
    refused(&world.ask("PUT", "/bucket/key", &[event_hold], b""), 501, "NotImplemented");
}

#[test]
fn a_retention_date_may_have_any_common_form() {
    let world = locked();
    accepted(put(&world, "/bucket/key", "data"));
    for date in [
        "2030-01-02",
        "2030-01-02T00:00:00",
        "2030-01-02T00:00Z",
        "2030-01-02T01:00:00.000+0100",
        "2030-01-01T23:00:00-01",
        "20300102T000000Z",
    ] {
        let document = format!(
            "<Retention><Mode> GOVERNANCE </Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>"
        );
        accepted(put(&world, "/bucket/key?retention", &document));
        let kept = get(&world, "/bucket/key?retention");
        assert_eq!(kept.element("RetainUntilDate"), "2030-01-02T00:00:00.000Z", "{date}");
    }
}

#[test]
fn a_policy_is_measured_without_white_space() {
    let world = world();
    let policy = |bytes: usize, spaces: usize| {
        let end = r#" \" ","Statement":{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::bucket/*"}}"#;
        let id = "a".repeat(bytes - end.len() - r#"{"Id":""#.len());
        format!(r#"{{{}"Id":"{id}{end}"#, "\n".repeat(spaces))
    };
    accepted(put(&world, "/bucket?policy", &policy(20 << 10, 108 << 10)));
    assert!(get(&world, "/bucket?policy").text() == policy(20 << 10, 0));
    for (bytes, spaces, limit) in
        [((20 << 10) + 1, 0, "20480"), (20 << 10, (108 << 10) + 1, "131072")]
    {
        let answer = put(&world, "/bucket?policy", &policy(bytes, spaces));
        refused(&answer, 400, "EntityTooLarge");
        assert_eq!(answer.element("MaxSizeAllowed"), limit);
    }
}

#[test]
fn a_rule_id_is_measured_in_characters() {
    let world = world();
    let rules = |characters| {
        let rule = format!("<ID>{}</ID><Status>Enabled</Status>", "é".repeat(characters));
        let rule = format!("<Rule>{rule}<Expiration><Days>1</Days></Expiration></Rule>");
        put(
            &world,
            "/bucket?lifecycle",
            &format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"),
        )
    };
    accepted(rules(255));
    assert!(rules(256).text().contains("255 characters"));
}

#[test]
fn tags_are_measured_in_characters_while_they_fit_beside_the_metadata() {
    let world = world();
    let tag = |number| {
        format!(
            "<Tag><Key>{number}{}</Key><Value>{}</Value></Tag>",
            "鍵".repeat(127),
            "値".repeat(256)
        )
    };
    let tags =
        format!("<Tagging><TagSet>{}</TagSet></Tagging>", (0..10).map(tag).collect::<String>());
    // The tags take 11,580 bytes of the record, and the header 17 beside its value.
    for (length, status) in [(2051, 200), (2052, 400)] {
        let value = "a".repeat(length);
        let header = ("cache-control", value.as_str());
        accepted(world.ask("PUT", "/bucket/key", &[header], b"data"));
        let tagged = put(&world, "/bucket/key?tagging", &tags);
        assert_eq!((tagged.status, tagged.text().contains("13648")), (status, status == 400));
        accepted(put(&world, "/bucket/source", "data"));
        accepted(put(&world, "/bucket/source?tagging", &tags));
        let copy = [
            header,
            ("x-amz-copy-source", "bucket/source"),
            ("x-amz-metadata-directive", "REPLACE"),
        ];
        assert_eq!(world.ask("PUT", "/bucket/copy", &copy, b"").status, status);
    }
}

#[test]
fn the_session_token_is_outside_the_header_limit() {
    let token = "a".repeat(9 << 10);
    let answer = world().ask("GET", "/bucket", &[("x-amz-security-token", &token)], b"");
    refused(&answer, 400, "InvalidToken");
}

#[test]
fn the_limits_of_the_xml_reader_are_named() {
    let world = world();
    let tags = |extra: String| {
        put(&world, "/bucket?tagging", &format!("<Tagging><TagSet/>{extra}</Tagging>"))
    };
    let nested = |levels| "<a>".repeat(levels) + &"</a>".repeat(levels);
    accepted(tags(nested(7)));
    assert!(tags(nested(8)).text().contains("8 levels"));
    accepted(tags("<a/>".repeat(65_534)));
    assert!(tags("<a/>".repeat(65_535)).text().contains("65536 elements"));
}
