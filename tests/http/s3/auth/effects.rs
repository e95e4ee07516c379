//! A compound operation succeeds for a key exactly where the plain one with the same result does.

use basalt_engine::sim::Prng;
use basalt_fixture::requests::{content_md5, keyed, locked};
use basalt_fixture::world::{Response, World, world};
use basalt_s3::protocol::replication::{REQUEST, STATE, STATUS, SourceState};
use basalt_s3::testing::tarballs::tar;
use basalt_s3::testing::{ALICE, NOW_MS};
use basalt_store::Stamps;

use super::{ALL, allow, denied, deny, put, set, statement};

type Headers<'a> = [(&'a str, &'a str)];

const FORCE: (&str, &str) = ("x-minio-force-delete", "true");
const UNPACK: (&str, &str) = ("x-amz-meta-snowball-auto-extract", "true");
const IGNORE_ERRORS: (&str, &str) = ("x-amz-meta-snowball-ignore-errors", "true");
const ENCRYPTED: (&str, &str) = ("x-amz-server-side-encryption", "AES256");
/// Each is an attribute that a policy below refuses or requires.
const ATTRIBUTES: [(&str, &str); 3] =
    [("x-amz-tagging", "public=yes"), ("x-amz-storage-class", "REDUCED_REDUNDANCY"), ENCRYPTED];

fn deny_put_if(condition: &str) -> String {
    statement("Deny", r#""s3:PutObject""#, ALL, condition)
}

/// Allows everything but a random choice of these.
fn random_policy(prng: &mut Prng) -> Vec<String> {
    let denials = [
        deny_put_if(r#"{"StringEquals": {"s3:RequestObjectTag/public": "yes"}}"#),
        deny_put_if(r#"{"StringEquals": {"s3:x-amz-storage-class": "REDUCED_REDUNDANCY"}}"#),
        deny_put_if(r#"{"Null": {"s3:x-amz-server-side-encryption": "true"}}"#),
        deny("s3:PutObject", "bucket/keep/*"),
        deny("s3:DeleteObject", "bucket/keep/*"),
    ];
    let chosen = denials.into_iter().filter(|_| prng.below(3) == 0);
    chosen.chain([allow("s3:*")]).collect()
}

fn exists(world: &World, target: &str) -> bool {
    world.ask("HEAD", target, &[], b"").status == 200
}

/// Root creates the upload, and the user sends a part and completes it twice.
fn finish_upload(world: &World, target: &str, headers: &Headers<'_>) -> [Response; 3] {
    let begun = world.ask("POST", &format!("{target}?uploads"), headers, b"");
    let upload = format!("{target}?uploadId={}", begun.element("UploadId"));
    let part = format!("{upload}&partNumber=1");
    let by_user = world.ask_as(ALICE, "PUT", &part, &[], b"content");
    let by_root = world.ask("PUT", &part, &[], b"content");
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
        by_root.header("etag")
    );
    let complete = || world.ask_as(ALICE, "POST", &upload, &[], parts.as_bytes());
    [by_user, complete(), complete()]
}

#[test]
fn a_compound_operation_is_allowed_where_the_plain_one_is() {
    let (world, mut prng, mut allowed) = (keyed(), Prng::new(1), [0; 2]);
    for round in 0..24 {
        let policy = random_policy(&mut prng);
        set(&world, "bucket", &policy);
        let headers: Vec<_> = ATTRIBUTES.into_iter().filter(|_| prng.below(2) == 0).collect();
        let folder = format!("{}/{round}", ["keep", "free"][prng.below(2) as usize]);
        let target = |name: &str| format!("/bucket/{folder}/{name}");
        let case = format!("{folder} with {headers:?} under {policy:?}");

        let plain = world.ask_as(ALICE, "PUT", &target("plain"), &headers, b"content").status;
        assert_eq!(world.ask("PUT", "/bucket/source", &headers, b"content").status, 200);
        let mut copying = vec![("x-amz-copy-source", "/bucket/source")];
        copying.extend(headers.iter().filter(|(name, _)| *name != "x-amz-tagging"));
        let copy = world.ask_as(ALICE, "PUT", &target("copy"), &copying, b"");
        let unpacking = [&[UNPACK, IGNORE_ERRORS], &headers[..]].concat();
        let tarball = tar(&[(b'0', &format!("{folder}/entry"), b"content")]);
        let unpacked = world.ask_as(ALICE, "PUT", "/bucket/all.tar", &unpacking, &tarball);
        let upload = finish_upload(&world, &target("upload"), &headers);
        for answer in [copy, unpacked].iter().chain(&upload) {
            assert_eq!(answer.status, plain, "{case}: {answer:?}");
        }
        for name in ["copy", "entry", "upload"] {
            assert_eq!(exists(&world, &target(name)), plain == 200, "{name} of {case}");
        }
        allowed[usize::from(plain == 200)] += 1;

        put(&world, &target("plain"));
        put(&world, &target("forced"));
        let plain = world.ask_as(ALICE, "DELETE", &target("plain"), &[], b"").status;
        let top = format!("/bucket/{}", &folder[..4]);
        assert_eq!(world.ask_as(ALICE, "DELETE", &top, &[FORCE], b"").status, plain, "{case}");
        assert_eq!(exists(&world, &target("forced")), plain == 403, "{case}");
    }
    assert!(allowed.iter().all(|count| *count >= 3), "{allowed:?}");
}

const SECRET: (&str, &str) = ("x-amz-tagging", "class=secret");
const HELD: (&str, &str) = ("x-amz-object-lock-legal-hold", "ON");
const GOVERNED: [(&str, &str); 2] = [
    ("x-amz-object-lock-mode", "GOVERNANCE"),
    ("x-amz-object-lock-retain-until-date", "2030-01-01T00:00:00Z"),
];

/// A change to a version, as a replica states it and as a client asks for it.
struct Change {
    stored: &'static Headers<'static>,
    replicated: &'static Headers<'static>,
    /// Method, subresource and body.
    plain: [&'static str; 3],
}

const CHANGES: [Change; 5] = [
    Change { stored: &[SECRET], replicated: &[], plain: ["DELETE", "tagging", ""] },
    Change {
        stored: &[SECRET],
        replicated: &[("x-amz-tagging", "public=yes")],
        plain: [
            "PUT",
            "tagging",
            "<Tagging><TagSet><Tag><Key>public</Key><Value>yes</Value></Tag></TagSet></Tagging>",
        ],
    },
    Change { stored: &GOVERNED, replicated: &[], plain: ["PUT", "retention", "<Retention/>"] },
    Change {
        stored: &[HELD],
        replicated: &[],
        plain: ["PUT", "legal-hold", "<LegalHold><Status>OFF</Status></LegalHold>"],
    },
    Change {
        stored: &[],
        replicated: &[HELD],
        plain: ["PUT", "legal-hold", "<LegalHold><Status>ON</Status></LegalHold>"],
    },
];

/// Allows everything but a random choice of changes to versions.
fn random_version_policy(prng: &mut Prng) -> Vec<String> {
    let deny_if = |action: &str, key: &str, value: &str| {
        let condition = format!(r#"{{"StringEquals": {{"s3:{key}": "{value}"}}}}"#);
        statement("Deny", &format!(r#""s3:{action}""#), ALL, &condition)
    };
    let denials = [
        deny("s3:DeleteObjectVersionTagging", "bucket/*"),
        deny("s3:PutObjectRetention", "bucket/*"),
        deny("s3:BypassGovernanceRetention", "bucket/*"),
        deny_if("*VersionTagging", "ExistingObjectTag/class", "secret"),
        deny_if("PutObjectVersionTagging", "RequestObjectTag/public", "yes"),
        deny_if("PutObjectLegalHold", "object-lock-legal-hold", "OFF"),
        deny_if("PutObjectLegalHold", "object-lock-legal-hold", "ON"),
    ];
    let chosen = denials.into_iter().filter(|_| prng.below(4) == 0);
    chosen.chain([allow("s3:*")]).collect()
}

/// Sends a replica whose attributes all changed after the stored ones.
fn send_replica(
    world: &World,
    method: &'static str,
    target: &str,
    more: &Headers<'_>,
    body: &[u8],
) -> u16 {
    let ms = NOW_MS + 800_000;
    let stamps =
        Stamps { tags_ms: ms, retention_ms: ms, bypass_ms: ms, hold_ms: ms, ..Stamps::default() };
    let state = SourceState { modified_ms: NOW_MS, stamps, ..SourceState::default() }.encode();
    let headers = [&[(REQUEST, "true"), (STATUS, "REPLICA"), (STATE, &state)], more].concat();
    world.ask_as(ALICE, method, target, &headers, body).status
}

#[test]
#[ignore = "slow"]
fn a_replica_changes_a_version_only_where_the_plain_request_does() {
    let (world, mut prng, mut allowed) = (locked(), Prng::new(1), [[0; 2]; CHANGES.len()]);
    let attributes = |version: &str| {
        ["tagging", "retention", "legal-hold"].map(|which| {
            let answer = world.ask("GET", &format!("{version}&{which}"), &[], b"");
            ["Key", "Mode", "Status"].map(|name| answer.elements(name).join(" ").replace("OFF", ""))
        })
    };
    for round in 0..16 {
        let policy = random_version_policy(&mut prng);
        set(&world, "bucket", &policy);
        for (index, Change { stored, replicated, plain }) in CHANGES.iter().enumerate() {
            let case = format!("{stored:?} to {replicated:?} under {policy:?}");
            let [by_client, by_put, by_copy, deleted] = [0, 1, 2, 3].map(|number| {
                let key = format!("/bucket/{round}/{index}/{number}");
                let written = world.ask("PUT", &key, stored, b"content");
                format!("{key}?versionId={}", written.header("x-amz-version-id"))
            });
            let [method, subresource, body] = *plain;
            let md5 = content_md5(body.as_bytes());
            let headers = [("x-amz-bypass-governance-retention", "true"), ("content-md5", &md5)];
            let target = format!("{by_client}&{subresource}");
            let is_allowed =
                world.ask_as(ALICE, method, &target, &headers, body.as_bytes()).status < 300;
            allowed[index][usize::from(is_allowed)] += 1;

            let copying = [&[("x-amz-copy-source", by_copy.as_str())], *replicated].concat();
            let statuses = [
                send_replica(&world, "PUT", &by_put, replicated, b"content"),
                send_replica(&world, "PUT", &by_copy, &copying, b""),
            ];
            assert_eq!(statuses, [if is_allowed { 200 } else { 403 }; 2], "{case}");
            for version in [&by_put, &by_copy] {
                assert_eq!(attributes(version), attributes(&by_client), "{case}");
            }
            if *stored == [HELD] {
                let status = send_replica(&world, "DELETE", &deleted, &[], b"");
                assert_eq!(status, if is_allowed { 204 } else { 403 }, "{case}");
            }
        }
    }
    assert!(allowed.as_flattened().iter().all(|count| *count > 0), "{allowed:?}");
}

#[test]
fn a_forced_deletion_of_a_bucket_leaves_what_may_not_be_deleted() {
    let world = world();
    let enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], enabled).status, 200);
    for key in ["free", "keep/a", "versions/a", "zero"] {
        put(&world, &format!("/bucket/{key}"));
    }
    let keep = deny("s3:DeleteObject", "bucket/keep/*");
    let versions = deny("s3:DeleteObjectVersion", "bucket/versions/*");
    set(&world, "bucket", &[allow("s3:*"), keep, versions]);
    denied(&world.ask_as(ALICE, "DELETE", "/bucket", &[FORCE], b""));
    assert_eq!(world.ask("GET", "/bucket", &[], b"").elements("Key"), ["keep/a", "versions/a"]);
    set(&world, "bucket", &[allow("s3:*")]);
    assert_eq!(world.ask_as(ALICE, "DELETE", "/bucket", &[FORCE], b"").status, 204);
}

#[test]
fn a_part_cannot_claim_an_encryption_that_its_upload_lacks() {
    let world = keyed();
    let begun = world.ask("POST", "/bucket/key?uploads", &[], b"");
    let part = format!("/bucket/key?uploadId={}&partNumber=1", begun.element("UploadId"));
    let unencrypted = deny_put_if(r#"{"Null": {"s3:x-amz-server-side-encryption": "true"}}"#);
    set(&world, "bucket", &[allow("s3:*"), unencrypted]);
    denied(&world.ask_as(ALICE, "PUT", &part, &[ENCRYPTED], b"content"));
}

#[test]
fn an_empty_tarball_is_denied_without_write_permission() {
    let world = world();
    set(&world, "bucket", &[allow("s3:GetObject")]);
    denied(&world.ask_unsigned("PUT", "/bucket/all.tar", &[UNPACK], &tar(&[])));
}
