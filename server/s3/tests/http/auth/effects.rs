//! A compound operation succeeds for a key exactly where the plain one with the same result does.

use basalt_engine::sim::Prng;
use basalt_fixture::requests::keyed;
use basalt_fixture::world::{Response, World, world};
use basalt_s3::testing::ALICE;
use basalt_s3::testing::tarballs::tar;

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
fn an_empty_tarball_is_no_success_without_rights() {
    let world = world();
    set(&world, "bucket", &[allow("s3:GetObject")]);
    denied(&world.ask_unsigned("PUT", "/bucket/all.tar", &[UNPACK], &tar(&[])));
}
