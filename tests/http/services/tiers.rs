//! Tests tiers over HTTP, with an in-memory bucket as the tier.

mod restore;
mod workers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_fixture::admin::{ROOT, TestAdminResponse, ask, put_sealed};
use basalt_fixture::world::{World, refused, world};
use basalt_jobs::{Jobs, LifecyclePass};
use basalt_s3::testing::{ALICE, bytes};
use basalt_sets::wrapping::WrappingKeys;
use basalt_transport::outbound::testing::response;
use basalt_transport::outbound::{OutboundRequest, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use md5::{Digest, Md5};
use serde_json::json;

const RULE: &str = "<LifecycleConfiguration><Rule><ID>cold</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>\
    <Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition><NoncurrentVersionTransition>\
    <NoncurrentDays>7</NoncurrentDays><StorageClass>COLD</StorageClass></NoncurrentVersionTransition></Rule>\
    </LifecycleConfiguration>";

/// The in-memory tier `cold.test/bucket`, which accepts the access key `key`.
#[derive(Default)]
struct Other {
    objects: RefCell<BTreeMap<String, Bytes>>,
    is_down: Cell<bool>,
    /// Unless this is set, a read of a missing object fails the test.
    has_lost_objects: Cell<bool>,
}

impl Other {
    fn answer(&self, errand: &OutboundRequest) -> Option<Response> {
        let answer = |status, body: Bytes| {
            Some(Response {
                status: StatusCode::from_u16(status).unwrap(),
                headers: HeaderMap::new(),
                body,
            })
        };
        let error =
            |status, code| answer(status, format!("<Error><Code>{code}</Code></Error>").into());
        let header = |name| errand.headers.get(name).map_or("", |value| value.to_str().unwrap());
        if self.is_down.get() || errand.to.host() != Some("cold.test") {
            return None;
        }
        if !header("authorization").contains("Credential=key") {
            return error(403, "InvalidAccessKeyId");
        }
        let Some(name) = errand.to.path().strip_prefix("/bucket/") else {
            return error(404, "NoSuchBucket");
        };
        let mut objects = self.objects.borrow_mut();
        match errand.method {
            Method::PUT => {
                assert_eq!(header("content-md5"), BASE64.encode(Md5::digest(&errand.body)));
                objects.insert(name.to_owned(), errand.body.clone());
            }
            Method::DELETE => drop(objects.remove(name)),
            _ if self.has_lost_objects.get() && !objects.contains_key(name) => {
                return error(404, "NoSuchKey");
            }
            _ => {
                let span = basalt_s3::object::copy::parse_range(header("range")).unwrap();
                assert!((span.end - span.start) as usize <= errand.answer_bytes_max);
                return answer(206, objects[name].slice(span.start as usize..span.end as usize));
            }
        }
        answer(200, Bytes::new())
    }
}

fn with_other() -> (World, Rc<Other>) {
    let (world, other) = (world(), Rc::new(Other::default()));
    let there = Rc::clone(&other);
    world.connect_to(move |errand| there.answer(errand));
    (world, other)
}

/// Adds the tier, with one member of its document or of the nested `MinIO` object set to `value`.
fn add(world: &World, (member, value): (&str, &str)) -> TestAdminResponse {
    let place = json!({
        "Endpoint": "http://cold.test", "AccessKey": "key", "SecretKey": "of the tier", "Bucket": "bucket", "Prefix": "moved/",
    });
    let mut document = json!({ "Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": place });
    let within =
        if document.get(member).is_some() { &mut document } else { &mut document["MinIO"] };
    within[member] = value.into();
    put_sealed(world, ROOT, ("PUT", "tier?force=false"), &document)
}

const AS_IT_IS: (&str, &str) = ("Version", "v1");

fn pass(world: &World) {
    let store = world.server().store().clone();
    world.simulation.block_on(&world.runtime, async move {
        let mut pass = LifecyclePass::begin(&store.lifecycle(), "bucket")
            .await
            .unwrap()
            .expect("it has rules");
        while !Box::pin(pass.step(&async |_, _| ())).await.unwrap().is_last {}
    });
}

#[test]
fn names_and_prefixes_of_tiers_have_limits() {
    use basalt_fixture::limits::check_call;
    check_call("name of a tier", 64, 204, |bytes| {
        add(&with_other().0, ("Name", &"A".repeat(bytes)))
    });
    check_call("prefix of a tier", 512, 204, |bytes| {
        add(&with_other().0, ("Prefix", &("a".repeat(bytes - 1) + "/")))
    });
}

#[test]
fn a_tier_is_added_only_if_it_works_and_its_secret_is_never_shown() {
    let (world, other) = with_other();
    for (change, status, code) in [
        (("Type", "azure"), 400, "XMinioAdminTierTypeUnsupported"),
        (("Name", "cold"), 400, "XMinioAdminTierNameNotUpperCase"),
        (("Name", "A/B"), 400, "XMinioAdminTierNameNotUpperCase"),
        (("Name", "STANDARD"), 400, "XMinioAdminTierReserved"),
        (("Endpoint", "cold.test"), 400, "XMinioAdminTierInvalidConfig"),
        (("Endpoint", "http://nobody.test"), 400, "XMinioAdminTierInvalidConfig"),
        (("Bucket", "other"), 400, "XMinioAdminTierBucketNotFound"),
        (("AccessKey", "other"), 400, "XMinioAdminTierInvalidCredentials"),
        (("SecretKey", ""), 403, "XMinioAdminTierMissingCredentials"),
    ] {
        add(&world, change).is(status, code);
    }
    refused(
        &world.ask("PUT", "/bucket?lifecycle", &[], RULE.as_bytes()),
        400,
        "InvalidStorageClass",
    );
    add(&world, AS_IT_IS).is_done();
    add(&world, AS_IT_IS).is(409, "XMinioAdminTierAlreadyExists");
    assert!(other.objects.borrow().is_empty(), "a check leaves nothing");

    let update = |access| {
        put_sealed(&world, ROOT, ("POST", "tier/COLD"), &json!({"access": access, "secret": "new"}))
    };
    update("other").is(400, "XMinioAdminTierInvalidCredentials");
    update("key-2").is_done();
    let listed = ask(&world, ROOT, "GET", "tier").document;
    assert_eq!(
        (&listed[0]["MinIO"]["AccessKey"], &listed[0]["MinIO"]["SecretKey"]),
        (&json!("key-2"), &json!("REDACTED"))
    );
    ask(&world, ROOT, "GET", "tier/COLD").is_done();
    ask(&world, ROOT, "GET", "tier/OTHER").is(404, "XMinioAdminTierNotFound");
    for (method, path) in [
        ("GET", "tier"),
        ("GET", "tier-stats"),
        ("PUT", "tier"),
        ("POST", "tier/COLD"),
        ("DELETE", "tier/COLD"),
    ] {
        ask(&world, ALICE, method, path).is(403, "AccessDenied");
    }
}

#[test]
fn a_rule_transitions_objects_and_a_tier_in_use_is_removed_only_by_force() {
    let (world, other) = with_other();
    let (body, head) = (bytes(100_000), || world.ask("HEAD", "/bucket/key", &[], b""));
    add(&world, AS_IT_IS).is_done();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &body).status, 200);
    assert_eq!(world.ask("PUT", "/bucket?lifecycle", &[], RULE.as_bytes()).status, 200);
    let response = world.ask("GET", "/bucket?lifecycle", &[], b"");
    assert!(RULE.contains(response.elements("Rule")[0]), "{}", response.text());

    // `mc` sends the rule without `Days`.
    let without_days = RULE.replace("<Days>0</Days>", "");
    assert_eq!(world.ask("PUT", "/bucket?lifecycle", &[], without_days.as_bytes()).status, 200);

    other.is_down.set(true);
    pass(&world);
    assert_eq!(
        (head().header("x-amz-storage-class"), world.store.lifecycle().expiry_counts().failures),
        ("", 1)
    );
    other.is_down.set(false);
    pass(&world);
    assert_eq!(head().header("x-amz-storage-class"), "COLD");
    assert_eq!(world.ask("GET", "/bucket", &[], b"").element("StorageClass"), "COLD");
    assert!(other.objects.borrow().keys().all(|name| name.starts_with("moved/")));
    assert!(world.ask("GET", "/bucket/key", &[], b"").body == body);
    other.is_down.set(true);
    refused(&world.ask("GET", "/bucket/key", &[], b""), 503, "ServiceUnavailable");
    other.is_down.set(false);

    ask(&world, ROOT, "DELETE", "tier/COLD").is(400, "XMinioAdminTierBackendNotEmpty");
    ask(&world, ROOT, "DELETE", "tier/COLD?force=true").is_done();
    refused(&world.ask("GET", "/bucket/key", &[], b""), 503, "ServiceUnavailable");
    add(&world, AS_IT_IS).is_done();
    // A copy onto itself moves the object back from the tier.
    assert_eq!(
        world.ask("PUT", "/bucket/key", &[("x-amz-copy-source", "bucket/key")], b"").status,
        200
    );
    ask(&world, ROOT, "DELETE", "tier/COLD").is_done();
    assert!(
        other.objects.borrow().is_empty() && world.ask("GET", "/bucket/key", &[], b"").body == body
    );
}

#[test]
fn a_read_from_a_tier_has_five_attempts() {
    let ((world, other), body) = (with_other(), bytes(100_000));
    add(&world, AS_IT_IS).is_done();
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &body).status, 200);
    assert_eq!(world.ask("PUT", "/bucket?lifecycle", &[], RULE.as_bytes()).status, 200);
    pass(&world);
    let error =
        |status, code| Some(response(status, &[], &format!("<Error><Code>{code}</Code></Error>")));
    let get_after = |failures: Vec<Option<Response>>| {
        let (failures, other) = (RefCell::new(failures), Rc::clone(&other));
        world.connect_to(move |errand| {
            failures.borrow_mut().pop().unwrap_or_else(|| other.answer(errand))
        });
        world.ask("GET", "/bucket/key", &[], b"")
    };
    let four = vec![error(503, "SlowDown"), error(400, "RequestTimeout"), None, error(500, "")];
    assert!(get_after(four).body == body);
    refused(&get_after(vec![error(503, "SlowDown"); 5]), 503, "ServiceUnavailable");
    refused(&get_after(vec![error(403, "AccessDenied")]), 503, "ServiceUnavailable");
}

#[test]
fn a_tier_at_aws_learns_its_region_and_uses_virtual_host_style() {
    let (world, other) = with_other();
    world.connect_to(move |errand| {
        if errand.to.host() != Some("bucket.s3.eu-west-3.amazonaws.com") {
            return Some(response(301, &[("x-amz-bucket-region", "eu-west-3")], ""));
        }
        assert_eq!(errand.headers["host"], errand.to.host().unwrap());
        assert!(errand.headers["authorization"].to_str().unwrap().contains("/eu-west-3/s3/"));
        assert!(errand.to.path().starts_with("/moved/"), "{}", errand.to);
        let to = format!("http://cold.test/bucket{}", errand.to.path()).parse().unwrap();
        other.answer(&OutboundRequest { to, ..errand.clone() })
    });
    add(&world, ("Endpoint", "https://s3.amazonaws.com")).is_done();
    assert_eq!(ask(&world, ROOT, "GET", "tier").document[0]["MinIO"]["Region"], "eu-west-3");
}

#[test]
fn credentials_can_be_replaced_after_the_root_password_is_lost() {
    for (is_upgraded, is_added_again) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let ((world, other), body) = (with_other(), bytes(100_000));
        let world = if is_upgraded { world.at_newest_level() } else { world };
        add(&world, AS_IT_IS).is_done();
        assert_eq!(world.ask("PUT", "/bucket/key", &[], &body).status, 200);
        assert_eq!(world.ask("PUT", "/bucket?lifecycle", &[], RULE.as_bytes()).status, 200);
        pass(&world);
        // Returns the server, and whether it could unlock the keyring.
        let restart = |key: u8, previous: &[u8]| {
            let keys =
                WrappingKeys::new([key; 32], previous.iter().map(|key| [*key; 32]).collect());
            let (world, other) =
                (world.beside_with(|settings| settings.wrapping = keys), other.clone());
            world.connect_to(move |request| other.answer(request));
            let identities = world.server().identities().clone();
            let renewal = async move {
                identities.renew_keys().await.is_ok()
                    && identities.has_locked_keys().await == Ok(false)
            };
            let is_unlocked = world.simulation.block_on(&world.runtime, renewal);
            (world, is_unlocked)
        };
        let get = |world: &World| world.ask("GET", "/bucket/key", &[], b"");

        let (locked, _) = restart(8, &[]);
        refused(&get(&locked), 503, "ServiceUnavailable");
        if is_added_again {
            ask(&locked, ROOT, "DELETE", "tier/COLD?force=true").is_done();
            add(&locked, AS_IT_IS).is_done();
        } else {
            let credentials = json!({"access": "key", "secret": "new"});
            put_sealed(&locked, ROOT, ("POST", "tier/COLD"), &credentials).is_done();
        }
        assert!(get(&locked).body == body);

        // The password changes again. Later the lost one, 7, is found.
        for previous in [&[8][..], &[], &[7]] {
            let (world, is_unlocked) = restart(9, previous);
            assert!(get(&world).body == body);
            assert_eq!(is_unlocked, previous == [7]);
        }
    }
}
