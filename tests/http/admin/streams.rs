use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_fixture::form::TestForm;
use basalt_fixture::world::{World, world};
use basalt_s3::testing::{ACCESS, ALICE, NOW_MS, Pipe, SECRET, TestRequest};
use basalt_transport::outbound::Response;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

/// Somebody who looks at requests.
struct Subscriber<'a> {
    world: &'a World,
    pipe: Pipe,
}

impl<'a> Subscriber<'a> {
    fn new(world: &'a World, query: &str) -> Self {
        let pipe = world.begin("GET", &format!("/minio/admin/v3/trace?{query}"), &[], b"");
        let subscriber = Self { world, pipe };
        let begin = subscriber.read();
        assert!(begin.starts_with("HTTP/1.1 200 OK"), "{begin}");
        subscriber
    }

    fn read(&self) -> String {
        self.world.simulation.run_for(Duration::from_secs(1));
        self.pipe.receive()
    }

    fn events(&self) -> Vec<Value> {
        let text = self.read();
        let lines = text.lines().filter(|line| line.starts_with('{'));
        lines.map(|line| serde_json::from_str(line).expect("a whole event")).collect()
    }
}

const ALL: &str = "s3=true&internal=true&os=true&err=false&threshold=0s";

fn names(events: &[Value]) -> Vec<&str> {
    events.iter().map(|event| event["funcname"].as_str().expect("a name")).collect()
}

#[test]
fn every_request_is_traced_even_if_it_fails() {
    let world = world();
    let subscriber = Subscriber::new(&world, ALL);
    assert_eq!(world.ask("PUT", "/bucket/a%20b", &[("x-amz-meta-a", "b")], b"content").status, 200);
    assert_eq!(world.ask("GET", "/bucket/absent?x-id=GetObject", &[], b"").status, 404);
    assert_eq!(world.ask_as((ALICE.0, "other"), "GET", "/bucket", &[], b"").status, 403);
    assert_eq!(world.ask("GET", "/minio/admin/v3/storageinfo", &[], b"").status, 200);
    assert_eq!(world.ask_unsigned("GET", "/minio/health/live", &[], b"").status, 200);
    let turned_away = world.connect_as_too_many();
    turned_away.send(&TestRequest::new("GET", "/bucket", "").sign().wire(b""));
    assert_eq!(world.answer(&turned_away, false).status, 503);
    let events = subscriber.events();
    let expected = [
        "s3.PutObject",
        "s3.GetObject",
        "s3.ListObjectsV1",
        "admin.StorageInfo",
        "health.Live",
        "s3.ListObjectsV1",
    ];
    assert_eq!(names(&events), expected);
    let (put, http) = (&events[0], &events[0]["http"]);
    assert_eq!((&put["type"], &put["nodename"]), (&4.into(), &"node:9000".into()));
    assert_eq!(
        (&put["path"], &put["custom"]["accessKey"]),
        (&"/bucket/a b".into(), &ACCESS.into())
    );
    assert!(
        put["time"].as_str().is_some_and(|time| time.starts_with("2013-05-24T00:00:")),
        "{put}"
    );
    assert_eq!(http["request"]["headers"]["X-Amz-Meta-A"][0], "b");
    assert_eq!(http["response"]["statuscode"], 200);
    assert!(http["response"]["headers"]["Etag"][0].is_string(), "{put}");
    assert!(
        http["stats"]["inputbytes"].as_u64() > Some(7) && put["dur"].as_u64() > Some(0),
        "{put}"
    );
    let (absent, stranger) = (&events[1], &events[2]);
    assert_eq!(absent["http"]["response"]["statuscode"], 404);
    assert_eq!(absent["error"], "NoSuchKey: The specified key does not exist.");
    assert_eq!((&stranger["custom"], &events[3]["type"]), (&Value::Null, &8.into()));
}

#[test]
fn trace_subscribers_get_only_the_requests_that_match_their_filter() {
    let world = world();
    let views = ["s3=true", "internal=true", "s3=true&internal=true&err=true", "storage=true"];
    let views = views.map(|query| Subscriber::new(&world, query));
    let slow = Subscriber::new(&world, "s3=true&threshold=1h0m0s");
    assert_eq!(world.ask("HEAD", "/bucket", &[], b"").status, 200);
    assert_eq!(world.ask("HEAD", "/absent", &[], b"").status, 404);
    assert_eq!(world.ask("GET", "/minio/admin/v3/storageinfo", &[], b"").status, 200);
    let seen = views.each_ref().map(|subscriber| subscriber.events().len());
    assert_eq!((seen, slow.events().len()), ([2, 1, 1, 0], 0));
    let may_not = world.ask_as(ALICE, "GET", "/minio/admin/v3/trace?s3=true", &[], b"");
    assert_eq!(may_not.status, 403);
    let unclear = world.ask("GET", "/minio/admin/v3/trace?s3=true&threshold=soon", &[], b"");
    assert_eq!(unclear.status, 400);
}

#[test]
fn requests_are_traced_only_while_there_is_a_subscriber() {
    let world = world();
    assert!(!world.is_looked_on());
    let subscriber = Subscriber::new(&world, ALL);
    assert!(world.is_looked_on());
    // Who does not take what it is told holds up nobody, and is told again later.
    subscriber.pipe.block();
    world.simulation.run_for(Duration::from_secs(60));
    assert_eq!(world.ask("HEAD", "/bucket", &[], b"").status, 200);
    subscriber.pipe.unblock();
    drop(subscriber.read());
    assert_eq!(world.ask("HEAD", "/bucket", &[], b"").status, 200);
    assert_eq!(names(&subscriber.events()), ["s3.HeadBucket"]);
    subscriber.pipe.close();
    world.simulation.run_for(Duration::from_secs(5));
    assert_eq!(world.ask("HEAD", "/bucket", &[], b"").status, 200);
    assert!(!world.is_looked_on());
}

/// Has accounts of requests sent to a webhook, and gives them out.
fn audit(world: &World) -> Rc<RefCell<Vec<String>>> {
    let accounts: Rc<RefCell<Vec<String>>> = Rc::default();
    let taken = Rc::clone(&accounts);
    world.connect_to(move |outbound_request| {
        taken.borrow_mut().push(String::from_utf8(outbound_request.body.to_vec()).expect("text"));
        let (status, headers) = (StatusCode::OK, HeaderMap::new());
        Some(Response { status, headers, body: Bytes::new() })
    });
    world.adjust(&[("MINIO_AUDIT_WEBHOOK_ENDPOINT_hook", "http://logs.example/audit")]);
    accounts
}

#[test]
fn the_audit_entry_of_a_multi_object_delete_names_all_its_objects() {
    let world = world();
    let accounts = audit(&world);
    let body = b"<Delete><Object><Key>a</Key></Object><Object><Key>b</Key><VersionId>null</VersionId></Object></Delete>";
    let sum = basalt_fixture::world::crc32(body);
    assert_eq!(
        world.ask("POST", "/bucket?delete", &[("x-amz-checksum-crc32", &sum)], body).status,
        200
    );
    world.simulation.run_for(Duration::from_secs(1));
    let account: Value = serde_json::from_str(&accounts.take()[0]).expect("JSON");
    let named = json!([{"objectName": "a"}, {"objectName": "b", "versionId": "null"}]);
    assert_eq!(account["api"]["objects"], named);
}

#[test]
fn the_audit_log_shows_keys_unchanged_but_no_signature_of_a_url_that_was_encoded_twice() {
    let world = world();
    let accounts = audit(&world);
    let (key, path) = ("report?token=7.txt", "/bucket/report%3Ftoken%3D7.txt");
    assert_eq!(world.ask("PUT", path, &[], b"content").status, 200);
    assert_eq!(world.ask_unsigned("GET", path, &[], b"").status, 403);
    assert_eq!(world.ask("PUT", "/bucket/copy", &[("x-amz-copy-source", path)], b"").status, 200);
    assert_eq!(world.ask("GET", "/bucket?prefix=report%3Ftoken%3D7", &[], b"").status, 200);
    let twice = "/bucket/key%3FX-Amz-Signature%3Dc2lnbmVk";
    assert_eq!(world.ask_unsigned("GET", twice, &[], b"").status, 403);
    world.simulation.run_for(Duration::from_secs(1));
    let texts = accounts.take();
    let entry = |index: usize| serde_json::from_str::<Value>(&texts[index]).expect("JSON");
    for index in [0, 1] {
        assert_eq!(entry(index)["api"]["object"], key);
    }
    assert_eq!(entry(2)["requestHeader"]["X-Amz-Copy-Source"], path);
    assert_eq!(entry(3)["requestQuery"]["prefix"], "report?token=7");
    assert!(!texts[4].contains("c2lnbmVk"), "{}", texts[4]);
}

#[test]
fn an_audit_entry_is_sent_for_each_request() {
    let world = world();
    let accounts = audit(&world);
    let put =
        world.ask("PUT", "/bucket/a%20b?x-id=PutObject", &[("user-agent", "test")], b"content");
    assert_eq!(put.status, 200);
    assert_eq!(world.ask_as(ALICE, "GET", "/bucket/a%20b", &[], b"").status, 403);
    assert_eq!(world.ask_unsigned("GET", "/minio/health/live", &[], b"").status, 200);
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let sign_in = b"Action=AssumeRoleWithWebIdentity&Version=2011-06-15&WebIdentityToken=none";
    assert_eq!(world.ask_unsigned("POST", "/", &form, sign_in).status, 400);
    world.simulation.run_for(Duration::from_secs(1));
    let accounts: Vec<Value> =
        accounts.take().iter().map(|text| serde_json::from_str(text).expect("JSON")).collect();
    let [put, get, sign_in] = &accounts[..] else {
        panic!("monitoring is not accounted for: {accounts:?}")
    };
    for (member, expected) in [
        ("/version", json!("1")),
        ("/trigger", json!("incoming")),
        ("/api/name", json!("PutObject")),
        ("/api/bucket", json!("bucket")),
        ("/api/object", json!("a b")),
        ("/api/status", json!("OK")),
        ("/api/statusCode", json!(200)),
        ("/api/rx", json!(7)),
        ("/requestPath", json!("/bucket/a b")),
        ("/requestQuery", json!({ "x-id": "PutObject" })),
        ("/userAgent", json!("test")),
        ("/remotehost", json!("127.0.0.1")),
        ("/accessKey", json!(ACCESS)),
    ] {
        assert_eq!(put.pointer(member), Some(&expected), "{member} of {put}");
    }
    assert_eq!((&get["accessKey"], &get["api"]["statusCode"]), (&json!(ALICE.0), &json!(403)));
    assert!(get["error"].as_str().is_some_and(|error| error.starts_with("AccessDenied")), "{get}");
    assert_eq!(sign_in["api"]["name"], "AssumeRoleWithWebIdentity");
    let sent = world.counts().audits["audit_webhook:hook"];
    assert_eq!((sent.documents, sent.waiting, sent.failures), (3, 0, 0));
    world.adjust(&[]);
    assert_eq!(world.ask("HEAD", "/bucket", &[], b"").status, 200);
    assert!(!world.is_looked_on() && world.counts().audits.is_empty());
}

#[test]
fn background_status_is_sent_as_often_as_requested() {
    let world = world();
    let read_stream = |query: &str| {
        let pipe =
            world.begin("GET", &format!("/minio/admin/v3/metrics?types=1&{query}"), &[], b"");
        world.simulation.run_for(Duration::from_secs(10));
        let text = pipe.receive();
        pipe.close();
        let count = |is_last: &str| text.matches(&format!("is_last: {is_last}")).count();
        (count("false"), count("true"), text.ends_with("0\r\n\r\n"))
    };
    assert_eq!(read_stream("n=3&interval=2s"), (2, 1, true));
    assert_eq!(read_stream("n=0&interval=3s"), (4, 0, false));
}

/// What stands behind one of these, until something that belongs to no signature.
fn proofs(text: &str) -> Vec<String> {
    let names = ["Signature=", "signature=", &format!("AWS {ACCESS}:")].map(str::to_owned);
    let behind = |name: &String| text.split(name.as_str()).skip(1).collect::<Vec<_>>();
    let is_of_proof = |one: char| one.is_ascii_alphanumeric() || "%+/".contains(one);
    let proofs = names.iter().flat_map(behind);
    proofs.map(|rest| rest.chars().take_while(|one| is_of_proof(*one)).collect()).collect()
}

#[test]
fn traces_contain_no_secrets() {
    const TOKEN: &str = "dG9rZW4gb2Ygc29tZWJvZHk";
    const KEY: &str = "a2V5IG9mIGEgY3VzdG9tZXI";
    let world = world();
    let subscriber = Subscriber::new(&world, ALL);
    let accounts = audit(&world);
    let get = || TestRequest::new("GET", "/bucket/key", "UNSIGNED-PAYLOAD");
    let mut with_token = get();
    with_token.query = format!("X-Amz-Security-Token={TOKEN}");
    let minute = NOW_MS / 1000 + 60;
    let link = get().presign("60");
    let requests = [
        get().sign(),
        get().by(("nobody", SECRET)).sign(),
        get().with("x-amz-security-token", TOKEN).sign(),
        get().with("x-amz-server-side-encryption-customer-key", KEY).sign(),
        get().with("x-amz-server-side-encryption-customer-key-md5", KEY).sign(),
        get().with("x-amz-copy-source-server-side-encryption-customer-key", KEY).sign(),
        get().sign_2(),
        get().by((ACCESS, "other")).sign_2(),
        link.clone(),
        with_token.presign("60"),
        get().presign_2(minute),
        get().with("x-amz-security-token", TOKEN).presign_2(minute),
        get().with("referer", &format!("http://localhost:9000/bucket/key?{}", link.query)).sign(),
        // A link that was encoded once more.
        TestRequest::new("GET", &format!("/bucket/key%3F{}", link.query.replace('%', "%25")), "")
            .sign(),
        get().with("authorization", &format!("Bearer {TOKEN}")),
        get().with("cookie", &format!("session={TOKEN}")),
    ];
    let mut secrets = vec![TOKEN.to_owned(), KEY.to_owned(), SECRET.to_owned()];
    for request in &requests {
        let wire = request.wire(b"");
        secrets.extend(proofs(std::str::from_utf8(&wire).expect("text")));
        drop(world.send(request, b""));
    }
    let form = TestForm::new("key", b"content").sign();
    assert_eq!(form.send(&world).status, 204);
    secrets.push(form.signature().to_owned());
    let body = "Action=AssumeRole&Version=2011-06-15";
    let type_of_form = "application/x-www-form-urlencoded";
    let ask = TestRequest::new("POST", "/", "").by(ALICE).with("content-type", type_of_form);
    let made = world.send(&ask.for_tokens().sign_unsaid(body.as_bytes()), body.as_bytes());
    for secret in ["SecretAccessKey", "SessionToken"] {
        secrets.push(made.element(secret).to_owned());
    }
    let mut ldap = TestRequest::new("POST", "/", "").with("content-type", type_of_form);
    ldap.query = format!("Action=AssumeRoleWithLDAPIdentity&LDAPPassword={TOKEN}");
    assert!(world.send(&ldap, b"").status >= 400);
    let output = subscriber.read();
    let accounts = accounts.take().join("\n");
    assert_eq!(output.matches("\"funcname\"").count(), requests.len() + 3);
    assert_eq!(accounts.matches("\"deploymentid\"").count(), requests.len() + 3);
    assert!(
        secrets.len() > requests.len() && secrets.iter().all(|secret| secret.len() > 8),
        "{secrets:?}"
    );
    for secret in secrets {
        assert!(!output.contains(&secret) && !accounts.contains(&secret), "{secret} leaked");
    }
    assert!(output.contains(&format!("Credential={ACCESS}/")), "who signed is no secret");
}
