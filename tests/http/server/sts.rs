//! Temporary credentials over HTTP.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_engine::sim::WallSkew;
use basalt_fixture::admin::{self, ROOT, put_sealed};
use basalt_fixture::world::{Response, World, refused, world};
use basalt_iam::identity::Holder;
use basalt_s3::testing::{ALICE, CAROL, NOW_MS, TestRequest};
use serde_json::json;

const FORM: &str = "application/x-www-form-urlencoded; charset=utf-8";

/// Sends AssumeRole as SDKs do: signed for the service `sts`, and without the payload hash header.
fn ask(world: &World, signer: (&'static str, &'static str), more: &str) -> Response {
    let body = format!("Action=AssumeRole&Version=2011-06-15{more}");
    let request = TestRequest::new("POST", "/", "").by(signer).with("content-type", FORM);
    world.send(&request.for_tokens().sign_unsaid(body.as_bytes()), body.as_bytes())
}

/// Leaks the text, because test requests need `'static` credentials.
fn kept(text: &str) -> &'static str {
    Box::leak(text.to_owned().into_boxed_str())
}

/// Sends a GET that is signed with the temporary credentials in `made`.
fn get(world: &World, made: &Response, target: &str, token: &str) -> Response {
    let signer = (kept(made.element("AccessKeyId")), kept(made.element("SecretAccessKey")));
    let request = TestRequest::new("GET", target, "UNSIGNED-PAYLOAD").by(signer);
    world.send(&request.with("x-amz-security-token", token).sign(), b"")
}

#[test]
fn temporary_credentials_are_limited_by_their_user_and_their_session_policy() {
    let world = world();
    assert_eq!(world.ask("PUT", "/carols", &[], b"").status, 200);
    assert_eq!(world.ask("PUT", "/carols/key", &[], b"content").status, 200);
    let made = ask(&world, CAROL, "&DurationSeconds=900");
    assert_eq!(made.status, 200, "{made:?}");
    let token = made.element("SessionToken").to_owned();
    assert_eq!(get(&world, &made, "/carols/key", &token).status, 200);
    refused(&get(&world, &made, "/bucket/key", &token), 403, "AccessDenied");
    // Presigned URLs carry the token too. Signature version 2 signs it as a header, which moves to the query.
    let signer = (kept(made.element("AccessKeyId")), kept(made.element("SecretAccessKey")));
    let link = || TestRequest::new("GET", "/carols/key", "").by(signer);
    let mut plain = link();
    plain.query = format!("X-Amz-Security-Token={token}");
    assert_eq!(world.send(&plain.presign("60"), b"").status, 200);
    let old = link().with("x-amz-security-token", &token).presign_2(NOW_MS / 1000 + 60);
    let mut moved = old.without("x-amz-security-token");
    moved.query.push_str(&format!("&x-amz-security-token={token}"));
    assert_eq!(world.send(&moved, b"").status, 200);
    refused(&get(&world, &made, "/carols/key", &token[1..]), 400, "InvalidToken");
    let policy = "%7B%22Version%22%3A%222012-10-17%22%2C%22Statement%22%3A%7B%22Effect%22%3A%22Allow%22%2C%22\
                  Action%22%3A%22s3%3AListBucket%22%2C%22Resource%22%3A%22*%22%7D%7D";
    let bound = ask(&world, CAROL, &format!("&Policy={policy}"));
    assert_eq!(bound.status, 200, "{bound:?}");
    let token = bound.element("SessionToken").to_owned();
    refused(&get(&world, &bound, "/carols/key", &token), 403, "AccessDenied");
    assert_eq!(get(&world, &bound, "/carols", &token).status, 200);
}

#[test]
fn credentials_from_a_clock_that_was_far_ahead_are_invalid_once_it_is_corrected() {
    let world = world();
    assert_eq!(world.ask("PUT", "/carols", &[], b"").status, 200);
    world.runtime.set_wall(WallSkew::default());
    let base_ms = world.runtime.wall().0.cast_signed();
    let set_clock = |ahead_ms: i64| {
        world.runtime.set_wall(WallSkew {
            offset_ms: NOW_MS.cast_signed() + ahead_ms - base_ms,
            drift_ppm: 0,
        });
    };
    let status_after_a_step = |ahead_ms| {
        set_clock(ahead_ms);
        let identities = world.server().identities().clone();
        let made = world.simulation.block_on(&world.runtime, async move {
            let lasting = Duration::from_secs(900);
            identities.make_temporary(Holder::User(CAROL.0), lasting, None).await.unwrap()
        });
        set_clock(0);
        let signer = (kept(&made.access_key), kept(made.secret.reveal()));
        let request = TestRequest::new("GET", "/carols", "UNSIGNED-PAYLOAD").by(signer);
        world.send(&request.with("x-amz-security-token", &made.token).sign(), b"").status
    };
    assert_eq!([600_000, 365 * 86_400_000].map(status_after_a_step), [200, 400]);
}

#[test]
fn invalid_or_unauthorized_assume_role_requests_are_refused() {
    let world = world();
    let asked = |signer, more: &str| {
        let answer = ask(&world, signer, more);
        (answer.status, answer.element("Code").to_owned())
    };
    let refused = |status, code: &str| (status, code.to_owned());
    assert_eq!(asked(("nobody", ALICE.1), ""), refused(403, "InvalidAccessKeyId"));
    assert_eq!(asked((ALICE.0, CAROL.1), ""), refused(403, "SignatureDoesNotMatch"));
    assert_eq!(asked(ALICE, "&DurationSeconds=60"), refused(400, "InvalidParameterValue"));
    assert_eq!(asked(ALICE, "&Policy=%7B%7D"), refused(400, "MalformedPolicy"));
    let made = ask(&world, ALICE, "");
    assert_eq!(made.status, 200, "{made:?}");
    // Temporary credentials cannot call AssumeRole.
    let signer = (kept(made.element("AccessKeyId")), kept(made.element("SecretAccessKey")));
    let body = "Action=AssumeRole&Version=2011-06-15";
    let request = TestRequest::new("POST", "/", "").by(signer).with("content-type", FORM);
    let request = request.with("x-amz-security-token", made.element("SessionToken"));
    let answer = world.send(&request.for_tokens().sign_unsaid(body.as_bytes()), body.as_bytes());
    assert_eq!((answer.status, answer.element("Code")), (403, "AccessDenied"), "{answer:?}");
    // A signature for S3 is not valid for STS, and vice versa.
    let request = TestRequest::new("POST", "/", "").by(ALICE).with("content-type", FORM);
    let answer = world.send(&request.sign_unsaid(body.as_bytes()), body.as_bytes());
    assert_eq!(answer.status, 400, "{answer:?}");
    let request = TestRequest::new("GET", "/", "UNSIGNED-PAYLOAD").by(ALICE).for_tokens().sign();
    assert_eq!(world.send(&request, b"").status, 400);
}

#[test]
fn administrators_see_temporary_credentials_until_they_are_revoked() {
    let (world, ann) = (world(), ("ann", "secret-of-ann"));
    let user = json!({"secretKey": ann.1, "status": "enabled"});
    put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=ann"), &user).is_done();
    let made = ask(&world, ann, "");
    let name = made.element("AccessKeyId");
    let admin_call = |signer, path: &str| admin::ask(&world, signer, "GET", path);
    let list = "list-access-keys-bulk?listType=sts-only&users=ann";
    assert_eq!(admin_call(ROOT, list).document["ann"]["stsKeys"][0]["accessKey"], name);
    for call in ["temporary-account-info", "info-access-key"] {
        let path = format!("{call}?accessKey={name}");
        assert_eq!(admin_call(ROOT, &path).document["parentUser"], "ann");
        admin_call(ALICE, &path).is(403, "AccessDenied");
    }
    admin::ask(&world, ROOT, "POST", "revoke-tokens/builtin?user=ann&fullRevoke=true").is_done();
    assert_eq!(admin_call(ROOT, list).document, json!({}));
}

#[test]
fn any_valid_credentials_get_their_caller_identity() {
    let world = world();
    let body = b"Action=GetCallerIdentity&Version=2011-06-15";
    let request = || TestRequest::new("POST", "/", "").with("content-type", FORM);
    let send = |request: TestRequest| world.send(&request.for_tokens().sign_unsaid(body), body);
    let is = |answer: Response, user: &str, arn: &str| {
        let arn = format!("arn:aws:iam::000000000000:{arn}");
        let elements = ["UserId", "Account", "Arn"].map(|name| answer.element(name));
        assert_eq!((answer.status, elements), (200, [user, "000000000000", &arn]), "{answer:?}");
        assert!(answer.text().contains("<GetCallerIdentityResult>"), "{answer:?}");
    };
    let (ann, key) = (("ann", "secret-of-ann"), ("key-of-ann", "secret-of-the-key"));
    let user = json!({"secretKey": ann.1, "status": "enabled"});
    put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=ann"), &user).is_done();
    let wanted = json!({"accessKey": key.0, "secretKey": key.1, "targetUser": "ann"});
    put_sealed(&world, ROOT, ("PUT", "add-service-account"), &wanted).is_done();
    is(send(request().by(ROOT)), ROOT.0, "root");
    is(send(request().by(ann)), "ann", "user/ann");
    is(send(request().by(key)), "ann", "user/ann");
    assert_eq!(ask(&world, key, "").status, 403, "an access key still cannot assume a role");
    let made = ask(&world, ann, "");
    let temporary = (kept(made.element("AccessKeyId")), kept(made.element("SecretAccessKey")));
    let with_token = |token| send(request().by(temporary).with("x-amz-security-token", token));
    is(with_token(made.element("SessionToken")), "ann", "user/ann");
    let unsigned = request().without("x-amz-date").without("x-amz-content-sha256");
    for (answer, code) in [
        (with_token("wrong"), "InvalidToken"),
        (send(request().by((ann.0, key.1))), "SignatureDoesNotMatch"),
        (world.send(&unsigned, body), "AccessDenied"),
    ] {
        assert_eq!(answer.element("Code"), code);
    }
}
