//! The setting `api root_access=off`, with the statuses that MinIO answers.

use basalt_fixture::admin::{self, ROOT, put_sealed};
use basalt_fixture::world::{World, refused, world};
use basalt_s3::testing::{ALICE, TestRequest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::json;

type Signer = (&'static str, &'static str);

const KEY: Signer = ("key-of-root", "secret-of-the-key");
const NARROW: Signer = ("narrow-of-root", "secret-of-the-key");

fn assume_role(world: &World, signer: Signer) -> basalt_fixture::world::Response {
    let body = b"Action=AssumeRole&Version=2011-06-15";
    let request = TestRequest::new("POST", "/", "").by(signer);
    let request = request.with("content-type", "application/x-www-form-urlencoded");
    world.send(&request.for_tokens().sign_unsaid(body), body)
}

/// The statuses of an S3 request, an admin request, a scrape and a sign-in to the console.
fn statuses(world: &World, signer @ (name, secret): Signer) -> [u16; 4] {
    let [header, claims] = [json!({"alg": "HS512"}), json!({"sub": name})];
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let mac = Hmac::<sha2::Sha512>::new_from_slice(secret.as_bytes()).unwrap();
    let signature = BASE64.encode(mac.chain_update(&signed).finalize().into_bytes());
    let bearer = format!("Bearer {signed}.{signature}");
    let sign_in = TestRequest::new("POST", "/api/session", "");
    let shown = json!({"name": name, "secret": secret}).to_string();
    [
        world.ask_as(signer, "GET", "/bucket", &[], b""),
        admin::answer(world, signer, ("GET", "list-users"), b""),
        world.ask_unsigned("GET", "/minio/v2/metrics/node", &[("authorization", &bearer)], b""),
        world.send_to_console(&sign_in.with("x-console-token", &"a".repeat(64)), shown.as_bytes()),
    ]
    .map(|response| response.status)
}

#[test]
fn disabling_root_access_refuses_only_root_its_service_accounts_and_its_sessions() {
    let world = world();
    let statement = json!({"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"});
    let narrow = json!({"Version": "2012-10-17", "Statement": [statement]});
    for ((name, secret), policy) in [(KEY, None), (NARROW, Some(narrow))] {
        let key = json!({"accessKey": name, "secretKey": secret, "policy": policy});
        put_sealed(&world, ROOT, ("PUT", "add-service-account"), &key).is_done();
    }
    let made = assume_role(&world, ROOT);
    let [name, secret] =
        ["AccessKeyId", "SecretAccessKey"].map(|it| &*made.element(it).to_owned().leak());
    let by_session = || {
        let request = TestRequest::new("GET", "/bucket", "UNSIGNED-PAYLOAD").by((name, secret));
        world.send(&request.with("x-amz-security-token", made.element("SessionToken")).sign(), b"")
    };
    let before = [ROOT, KEY, NARROW, ALICE].map(|signer| statuses(&world, signer));
    assert_eq!((before[0], before[2][0], by_session().status), ([200; 4], 200, 200));

    for value in ["off", "true"] {
        world.adjust(&[("MINIO_API_ROOT_ACCESS", value)]);
        for signer in [ROOT, KEY, NARROW] {
            assert_eq!(statuses(&world, signer), [403; 4], "{}", signer.0);
        }
        refused(&by_session(), 403, "InvalidAccessKeyId");
        assert_eq!(assume_role(&world, ROOT).status, 403);
        assert_eq!((statuses(&world, ALICE), assume_role(&world, ALICE).status), (before[3], 200));
    }
    world.adjust(&[("MINIO_API_ROOT_ACCESS", "on")]);
    assert_eq!(statuses(&world, ROOT), [200; 4]);
}
