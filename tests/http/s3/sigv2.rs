//! Version 2 signatures over HTTP.

use basalt_fixture::world::{refused, world};
use basalt_s3::testing::{NOW_MS, TestRequest};

const NOW_SECONDS: u64 = NOW_MS / 1000;

fn request(method: &'static str, target: &str) -> TestRequest {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut request = TestRequest::new(method, path, "");
    request.query = query.to_owned();
    request
}

fn extended(request: &TestRequest, parameter: &str) -> TestRequest {
    let mut other = request.clone();
    let separator = if other.query.is_empty() { "" } else { "&" };
    other.query.push_str(&format!("{separator}{parameter}"));
    other
}

/// boto3 writes the headers that it signed into a link.
#[test]
fn a_presigned_url_may_carry_its_signed_headers_as_query_parameters() {
    let world = world();
    let signed = request("PUT", "/bucket/key")
        .with("content-type", "text/plain")
        .with("x-amz-meta-color", "blue")
        .presign_2(NOW_SECONDS + 60);
    let link = extended(&signed, "content-type=text%2Fplain&x-amz-meta-color=blue");
    assert_eq!(world.send(&link, b"data").status, 200, "sent too");
    let bare = link.clone().without("content-type").without("x-amz-meta-color");
    assert_eq!(world.send(&bare, b"data").status, 200);
    let head = world.ask("HEAD", "/bucket/key", &[], b"");
    assert_eq!(head.header("content-type"), "text/plain");
    assert_eq!(head.header("x-amz-meta-color"), "blue");
    let other = link.with("x-amz-meta-color", "red");
    refused(&world.send(&other, b"data"), 403, "SignatureDoesNotMatch");
}

#[test]
fn a_signed_content_md5_is_checked_against_the_body() {
    let world = world();
    let put = request("PUT", "/bucket/key").with("content-md5", "jXd/OF09/siBXSD3SWAm3A==");
    assert_eq!(world.send(&put.clone().sign_2(), b"data").status, 200);
    refused(&world.send(&put.sign_2(), b"dato"), 400, "BadDigest");
    // The bucket is signed where the host names it.
    let hosted = request("GET", "/bucket/key").sign_2();
    let hosted = TestRequest { path: "/key".to_owned(), ..hosted };
    assert_eq!(world.send(&hosted.clone().with("host", "bucket.s3.test"), b"").text(), "data");
    let other = world.send(&hosted.with("host", "other.s3.test"), b"");
    refused(&other, 403, "SignatureDoesNotMatch");
}
