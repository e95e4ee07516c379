use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::SetIndex;
use basalt_fixture::admin::{ROOT, ask, put_sealed, put_text};
use basalt_fixture::form::TestForm;
use basalt_fixture::world::{Response, World, crc32, etag, refused, world};
use basalt_iam::identity::stored_settings::CURRENT;
use basalt_s3::testing::tarballs::tar;
use basalt_s3::testing::{ACCESS, ALICE, NOW_MS, Pipe, TestRequest};
use basalt_store::testing::TestStore;
use basalt_store::{Condition, Deleted, Deletion};
use basalt_transport::outbound;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

const ARN: &str = "arn:minio:sqs::hook:webhook";
const TARGET: [(&str, &str); 2] = [
    ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook", "http://hook.example/events"),
    ("MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_hook", "word"),
];
const CREATED: &str = "<Event>s3:ObjectCreated:*</Event>";
const ALL: &str = "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:*</Event>\
                   <Event>s3:ObjectAccessed:*</Event><Event>s3:BucketRemoved:*</Event>";

fn rule(arn: &str, content: &str) -> String {
    format!("<QueueConfiguration><Id>a</Id>{content}<Queue>{arn}</Queue></QueueConfiguration>")
}

fn filter(name: &str, value: &str) -> String {
    let rule = format!("<FilterRule><Name>{name}</Name><Value>{value}</Value></FilterRule>");
    format!("<Filter><S3Key>{rule}</S3Key></Filter>{CREATED}")
}

fn set(world: &World, rules: &str) -> Response {
    let text = format!("<NotificationConfiguration>{rules}</NotificationConfiguration>");
    world.ask("PUT", "/bucket?notification", &[], text.as_bytes())
}

fn done(world: &World, method: &'static str, target: &str, body: &str) -> Response {
    let response = world.ask(method, target, &[], body.as_bytes());
    assert!(response.status < 300, "{method} {target}: {}", response.text());
    response
}

/// Gives out what has arrived since the last call.
fn hook(world: &World) -> impl Fn() -> Vec<Value> {
    let arrived: Rc<RefCell<Vec<Value>>> = Rc::default();
    let taken = Rc::clone(&arrived);
    world.connect_to(move |outbound_request| {
        assert_eq!(outbound_request.headers["authorization"], "Bearer word");
        taken.borrow_mut().push(serde_json::from_slice(&outbound_request.body).expect("JSON"));
        let (status, headers) = (StatusCode::OK, HeaderMap::new());
        Some(outbound::Response { status, headers, body: Bytes::new() })
    });
    world.adjust(&TARGET);
    world.start_event_delivery();
    move || {
        world.simulation.run_for(Duration::from_secs(1));
        arrived.take()
    }
}

/// Kind and key of each.
fn short(documents: &[Value]) -> String {
    let one = |document: &Value| {
        let text = |path| document["Records"][0].pointer(path)?.as_str();
        let kind = text("/eventName")?.trim_end_matches(":*").rsplit(':').next()?;
        Some(format!("{kind} {}", text("/s3/object/key")?).trim().to_owned())
    };
    documents.iter().filter_map(one).collect::<Vec<_>>().join(", ")
}

#[test]
fn every_object_operation_emits_its_event() {
    let world = world();
    let arrived = hook(&world);
    assert_eq!(set(&world, &rule(ARN, ALL)).status, 200);
    done(&world, "PUT", "/bucket/a", "a");
    world.ask("PUT", "/bucket/f/b", &[("x-amz-copy-source", "bucket/a")], b"");
    TestForm::new("c", b"c").sign().send(&world);
    let unpack = [("x-amz-meta-snowball-auto-extract", "true")];
    world.ask("PUT", "/bucket/t.tar", &unpack, &tar(&[(b'0', "d", b"d")]));
    let id = done(&world, "POST", "/bucket/e?uploads", "").element("UploadId").to_owned();
    done(&world, "PUT", &format!("/bucket/e?partNumber=1&uploadId={id}"), "e");
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", etag(b"e"));
    let parts = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    done(&world, "POST", &format!("/bucket/e?uploadId={id}"), &parts);
    assert_eq!(short(&arrived()), "Put a, Copy f%2Fb, Post c, Put d, CompleteMultipartUpload e");

    done(&world, "PUT", "/bucket/a?tagging", "<Tagging><TagSet/></Tagging>");
    done(&world, "DELETE", "/bucket/a?tagging", "");
    done(&world, "GET", "/bucket/a", "");
    done(&world, "HEAD", "/bucket/a", "");
    world.ask("GET", "/bucket/a?attributes", &[("x-amz-object-attributes", "ETag")], b"");
    assert_eq!(short(&arrived()), "PutTagging a, DeleteTagging a, Get a, Head a, Attributes a");

    assert_eq!(world.ask("PUT", "/bucket/a", &[("if-none-match", "*")], b"").status, 412);
    assert_eq!(world.ask("GET", "/bucket/a", &[("if-none-match", "*")], b"").status, 304);
    assert_eq!(world.ask_as(ALICE, "DELETE", "/bucket/a", &[], b"").status, 403);
    done(&world, "DELETE", "/bucket/absent", "");
    done(&world, "DELETE", "/bucket/a?versionId=6b264fba-8824-492c-a6e9-0123456789ab", "");
    assert_eq!(short(&arrived()), "");

    let force = [("x-minio-force-delete", "true")];
    done(&world, "DELETE", "/bucket/a", "");
    let keys = b"<Delete><Object><Key>c</Key></Object><Object><Key>d</Key></Object></Delete>";
    world.ask("POST", "/bucket?delete", &[("x-amz-checksum-crc32", &crc32(keys))], keys);
    world.ask("DELETE", "/bucket/f", &force, b"");
    let deleted = short(&arrived()).replace("Delete d, Delete c", "Delete c, Delete d");
    assert_eq!(deleted, "Delete a, Delete c, Delete d, Delete f%2Fb");

    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    done(&world, "PUT", "/bucket?versioning", enabled);
    let marker = done(&world, "DELETE", "/bucket/e", "").header("x-amz-version-id").to_owned();
    done(&world, "DELETE", &format!("/bucket/e?versionId={marker}"), "");
    world.ask("DELETE", "/bucket", &force, b"");
    // Its successor has no rules.
    done(&world, "PUT", "/bucket", "");
    done(&world, "PUT", "/bucket/new", "");
    let last = arrived();
    assert_eq!(short(&last), "DeleteMarkerCreated e, Delete e, Delete e, BucketRemoved");
    assert_eq!(last[0]["Records"][0]["s3"]["object"]["versionId"], marker);
}

#[test]
fn an_event_describes_the_object_and_contains_no_secrets() {
    let world = world();
    let arrived = hook(&world);
    set(&world, &rule(ARN, ALL));
    let request = TestRequest::new("PUT", "/bucket/a%20b%2B", "UNSIGNED-PAYLOAD");
    let request = request.with("x-amz-meta-my-name", "b").with("cookie", "hidden").sign();
    let put = world.send(&request, b"content");
    let document = arrived().remove(0);
    assert_eq!(document["Key"], "bucket/a b+");
    for (member, expected) in [
        ("/userIdentity/principalId", json!(ACCESS)),
        ("/responseElements/x-amz-request-id", json!(put.header("x-amz-request-id"))),
        ("/s3/object/key", json!("a+b%2B")),
        ("/s3/object/size", json!(7)),
        ("/s3/object/eTag", json!(put.header("etag").trim_matches('"'))),
        ("/s3/object/userMetadata/X-Amz-Meta-My-Name", json!("b")),
    ] {
        assert_eq!(document["Records"][0].pointer(member), Some(&expected), "{document}");
    }
    let signature = request.header("authorization").and_then(|all| all.rsplit('=').next());
    for secret in [signature.expect("it is signed"), "hidden"] {
        assert!(!document.to_string().contains(secret), "{document}");
    }

    let server = world.server().clone();
    world.simulation.block_on(&world.runtime, async move {
        let deletion = Deletion {
            key: "old".into(),
            version: None,
            condition: Condition::None,
            may_bypass_governance: false,
        };
        server.notifier().announce_expiry("bucket", &deletion, Deleted::default()).await;
    });
    assert_eq!(short(&arrived()), "Delete old");
}

#[test]
fn a_document_has_the_storage_class_and_the_length_of_the_response() {
    let world = world();
    let arrived = hook(&world);
    set(&world, &rule(ARN, ALL));
    world.ask("PUT", "/bucket/a", &[("x-amz-storage-class", "REDUCED_REDUNDANCY")], b"content");
    let copy = world.ask("PUT", "/bucket/b", &[("x-amz-copy-source", "bucket/a")], b"");
    done(&world, "DELETE", "/bucket/b", "");
    let mut documents = arrived();
    world.ask("GET", "/bucket/a", &[("range", "bytes=1-3")], b"");
    documents.extend(arrived());
    let each =
        |path| Value::from_iter(documents.iter().map(|it| it["Records"][0].pointer(path).cloned()));
    assert_eq!(
        each("/s3/object/userMetadata/x-amz-storage-class"),
        json!(["REDUCED_REDUNDANCY", null, null, "REDUCED_REDUNDANCY"])
    );
    let copied = copy.body.len().to_string();
    assert_eq!(each("/responseElements/content-length"), json!([null, copied, "0", "3"]));
}

#[test]
fn rules_take_effect_as_soon_as_they_are_acknowledged() {
    let world = world();
    let arrived = hook(&world);
    let rules = rule(ARN, &filter("prefix", "a")) + &rule(ARN, &filter("suffix", "z"));
    done(&world, "PUT", "/bucket/a-before", "");
    set(&world, &rules);
    for key in ["az", "b", "bz"] {
        done(&world, "PUT", &format!("/bucket/{key}"), "");
    }
    done(&world, "DELETE", "/bucket/az", "");
    let current_rules = || done(&world, "GET", "/bucket?notification", "").text().to_owned();
    assert!(current_rules().contains(&rules), "{}", current_rules());
    assert_eq!(short(&arrived()), "Put az, Put bz");
    world.adjust(&[]);
    assert!(!current_rules().contains(ARN), "its target is gone");
    world.adjust(&TARGET);
    done(&world, "PUT", "/bucket/again", "");
    set(&world, "");
    done(&world, "PUT", "/bucket/after", "");
    assert_eq!(short(&arrived()), "Put again");
}

#[test]
fn wrong_rules_are_refused() {
    let world = world();
    world.adjust(&[TARGET[0], ("MINIO_SITE_REGION", "us-east-1")]);
    for rules in [
        rule("arn:minio:sqs::other:webhook", CREATED),
        rule("arn:minio:sqs::hook:kafka", CREATED),
        rule("arn:minio:sqs:elsewhere:hook:webhook", CREATED),
        rule(ARN, "<Event>s3:*</Event>"),
        rule(ARN, &CREATED.repeat(2)),
        rule(ARN, CREATED).repeat(2),
        rule(ARN, &filter("infix", "a")),
        rule(ARN, &filter("prefix", &"a".repeat(1025))),
    ] {
        refused(&set(&world, &rules), 400, "InvalidArgument");
    }
    refused(&set(&world, &rule(ARN, "")), 400, "MalformedXML");
    refused(&set(&world, "<TopicConfiguration/>"), 400, "UnsupportedNotification");
    assert_eq!(set(&world, &rule(ARN, "<Event>s3:Replication:*</Event>")).status, 200);
}

#[test]
fn rules_and_listeners_are_refused_until_all_nodes_are_upgraded() {
    let world = World::over(TestStore::new(1, NOW_MS.cast_signed()), false, |_| ());
    world.adjust(&TARGET);
    done(&world, "PUT", "/bucket", "");
    assert_eq!(set(&world, "").status, 200);
    assert!(set(&world, &rule(ARN, CREATED)).text().contains("rule is unavailable until"));
    let listening = world.ask("GET", "/?events=s3:ObjectCreated:Put", &[], b"");
    assert!(listening.text().contains("events is unavailable until"));
}

#[test]
fn an_invalid_variable_is_ignored_and_an_invalid_setting_is_refused() {
    let world = world();
    world.adjust(&[TARGET[0], ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_odd", "nowhere")]);
    assert_eq!(ask(&world, ROOT, "GET", "info").document["sqsARN"], json!([ARN]));
    let response =
        put_text(&world, ("PUT", "set-config-kv"), "notify_webhook:odd endpoint=nowhere");
    assert_eq!(response.status, 400);
}

#[test]
fn an_event_target_is_tested_when_it_is_configured() {
    let (world, directory) = (world(), tempfile::tempdir().expect("a directory"));
    let set = |text: &str| put_text(&world, ("PUT", "set-config-kv"), text);
    std::fs::write(directory.path().join("file"), "").expect("written");
    let with =
        |queue: &str| format!("notify_webhook:a endpoint=http://hook.example queue_dir={queue}");
    let below = |name: &str| with(directory.path().join(name).to_str().expect("text"));
    for (text, cause) in [
        ("notify_webhook:a endpoint=http://dead.example/?key=k".to_owned(), "dead.example: conn"),
        (below("file/queue"), "Not a directory"),
        (with("queue"), "not absolute"),
    ] {
        let response = set(&text);
        response.is(400, "XMinioAdminConfigBadJSON");
        assert!(response.document["Message"].to_string().contains(cause), "{response:?}");
    }
    ask(&world, ROOT, "GET", "get-config-kv?key=notify_webhook:a").is(400, "XMinioConfigError");
    set("notify_webhook:off endpoint=http://dead.example enable=off").is_done();
    set("audit_webhook endpoint=http://dead.example").is_done();
    // One that is not named keeps no other from being set.
    put_text(&world, ("PUT", "config"), "notify_webhook:b endpoint=http://dead.example").is_done();
    set(&below("queue")).is_done();
}

#[test]
fn an_unreachable_target_is_reported_offline_before_its_first_event() {
    let world = world();
    world.adjust(&[
        ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_dead", "http://dead.example"),
        ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_live", "http://hook.example"),
    ]);
    let expected = json!([{"dead": {"status": "offline"}}, {"live": {"status": "online"}}]);
    let info = ask(&world, ROOT, "GET", "info").document;
    assert_eq!(info["services"]["notifications"][0]["webhook"], expected);
}

/// As a core that has just started, of a deployment that has a target and a rule for it.
fn restarted(world: &World, meanwhile: impl FnOnce()) {
    set(world, &rule(ARN, CREATED));
    let target = "notify_webhook:hook endpoint=http://hook.example auth_token=word";
    put_text(world, ("PUT", "set-config-kv"), target).is_done();
    world.adjust(&[]);
    world.delay_requests(Duration::from_millis(20));
    meanwhile();
    let (server, stored) = (world.server().clone(), world.server().settings().clone());
    world.runtime.spawn(basalt_settings::follow_forever(stored, move |now| server.adjust(&now)));
    world.simulation.run_until(|| world.server().settings().are_unread(), Duration::from_secs(1));
    assert!(world.server().settings().are_unread());
}

#[test]
fn a_write_right_after_a_start_waits_for_the_targets() {
    let world = world();
    let arrived = hook(&world);
    restarted(&world, || ());
    done(&world, "PUT", "/bucket/a", "");
    assert_eq!(short(&arrived()), "Put a");
}

#[test]
fn requests_right_after_a_start_wait_for_the_stored_settings() {
    let world = world();
    let _arrived = hook(&world);
    restarted(&world, || ());
    assert_eq!(world.ask_unsigned("GET", "/minio/health/live", &[], b"").status, 200);
    assert!(world.server().settings().are_unread(), "health waits for nothing");
    // This one needs no drive.
    assert_eq!(world.ask_unsigned("OPTIONS", "/", &[], b"").status / 100, 4);
    assert!(!world.server().settings().are_unread());
}

#[test]
fn rules_are_not_returned_without_their_targets() {
    let world = world();
    let _arrived = hook(&world);
    restarted(&world, || (0..3).for_each(|drive| world.lose(drive)));
    world.simulation.run_for(Duration::from_secs(10));
    world.recover();
    world.delay_requests(Duration::ZERO);
    assert!(world.ask("GET", "/bucket?notification", &[], b"").text().contains(":hook:webhook"));
}

#[test]
fn rules_survive_a_round_trip_through_a_node_that_cannot_use_the_settings() {
    let world = world();
    let _arrived = hook(&world);
    restarted(&world, || {
        let store = world.store.clone();
        world.simulation.block_on(&world.runtime, async move {
            let before = store.values().get_for_update(CURRENT).await.unwrap();
            store.values().update(before, Some(Bytes::from("not JSON"))).await.unwrap();
        });
    });
    for _ in 0..2 {
        let rules = done(&world, "GET", "/bucket?notification", "");
        assert!(rules.text().contains(":hook:webhook"));
        assert_eq!(world.ask("PUT", "/bucket?notification", &[], &rules.body).status, 200);
        let unknown = rules.text().replace(":hook:webhook", ":unknown:webhook");
        assert_eq!(world.ask("PUT", "/bucket?notification", &[], unknown.as_bytes()).status, 400);
    }
}

/// Stores settings without validation, as a node with other variables or another release may.
fn store_settings(world: &World, settings: &Value) {
    let (store, text) = (world.store.clone(), Bytes::from(settings.to_string()));
    world.simulation.block_on(&world.runtime, async move {
        let before = store.values().get_for_update(CURRENT).await.unwrap();
        store.values().update(before, Some(text)).await.unwrap();
    });
}

#[test]
fn an_invalid_stored_setting_stops_neither_events_nor_other_changes() {
    let world = world();
    let arrived = hook(&world);
    let settings = json!({
        "storage_class": {"standard": "EC:9"},
        "notify_webhook:broken": {"endpoint": "no URL"},
        "notify_webhook:hook": {"endpoint": "http://hook.example", "auth_token": "word"},
    });
    restarted(&world, || store_settings(&world, &settings));
    world.simulation.run_for(Duration::from_secs(2));
    done(&world, "PUT", "/bucket/a", "");
    assert_eq!(short(&arrived()), "Put a");
    let change = |line| put_text(&world, ("PUT", "set-config-kv"), line).status;
    assert_eq!(change("api requests_max=100"), 200);
    assert_eq!(change("storage_class standard=EC:8"), 400);
    assert_eq!(change("storage_class standard=EC:1"), 200);
}

#[test]
fn events_are_stored_for_a_target_that_the_node_cannot_load() {
    for settings in [json!({"notify_webhook:hook": {"endpoint": "no URL"}}), json!("undecodable")] {
        let world = world();
        let _arrived = hook(&world);
        restarted(&world, || store_settings(&world, &settings));
        world.simulation.run_for(Duration::from_secs(2));
        done(&world, "PUT", "/bucket/a", "");
        let mut queue = world.store.event_queue().scan(SetIndex(0), "notify_webhook:hook");
        let batch =
            world.simulation.block_on(&world.runtime, async move { queue.next_batch().await });
        assert_eq!(batch.unwrap().map(|batch| batch.events), Some(1), "{settings}");
    }
}

fn read(world: &World, pipe: &Pipe) -> String {
    world.simulation.run_for(Duration::from_secs(2));
    pipe.receive()
}

fn heard(world: &World, pipe: &Pipe) -> String {
    let text = read(world, pipe);
    short(&text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect::<Vec<_>>())
}

#[test]
fn listeners_get_only_the_events_that_match_their_filter() {
    let world = world();
    world.adjust(&[("MINIO_API_REQUESTS_MAX", "1")]);
    let listen = |target| {
        let pipe = world.begin("GET", target, &[], b"");
        assert!(read(&world, &pipe).starts_with("HTTP/1.1 200"));
        pipe
    };
    let all = listen("/?events=s3:BucketCreated:*&events=s3:ObjectCreated:Put&ping=1");
    done(&world, "PUT", "/bucket/a0", "");
    let one =
        listen("/bucket?events=s3:ObjectCreated:*&events=s3:ObjectRemoved:*&prefix=a&suffix=");
    for target in ["/other", "/other/a", "/bucket/a/1", "/bucket/b"] {
        done(&world, "PUT", target, "");
    }
    done(&world, "DELETE", "/bucket/a0", "");
    assert_eq!(heard(&world, &all), "Put a0, BucketCreated, Put a, Put a/1, Put b");
    assert_eq!(heard(&world, &one), "Put a/1, Delete a0");
    assert!(read(&world, &all).contains("{\"Records\":null}\n"));
    [all, one].iter().for_each(Pipe::close);
    world.simulation.run_for(Duration::from_secs(60));
    done(&world, "PUT", "/bucket/a", "");
    assert!(!world.server().listeners().is_active());
    refused(&world.ask("GET", "/bucket?events=none", &[], b""), 400, "InvalidArgument");
    refused(&world.ask("GET", "/absent?events=s3:ObjectCreated:*", &[], b""), 404, "NoSuchBucket");
}

#[test]
fn a_listener_is_disconnected_when_its_permission_is_revoked() {
    const USER: (&str, &str) = ("listener", "a long secret");
    const QUERY: &str = "events=s3%3AObjectCreated%3APut";
    let policy = json!({"Version": "2012-10-17", "Statement": [{
        "Effect": "Allow", "Principal": "*",
        "Action": "s3:ListenBucketNotification", "Resource": "arn:aws:s3:::bucket",
    }]});
    let ends: [fn(&World); 2] = [
        |world| drop(done(world, "DELETE", "/bucket?policy", "")),
        |world| ask(world, ROOT, "DELETE", "remove-user?accessKey=listener").is_done(),
    ];
    for end in ends {
        let (world, user) = (world(), json!({"secretKey": USER.1, "status": "enabled"}));
        put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=listener"), &user).is_done();
        assert_eq!(world.ask_as(USER, "GET", &format!("/bucket?{QUERY}"), &[], b"").status, 403);
        done(&world, "PUT", "/bucket?policy", &policy.to_string());
        assert_eq!(world.ask_as(USER, "GET", &format!("/?{QUERY}"), &[], b"").status, 403);
        let mut request = TestRequest::new("GET", "/bucket", "UNSIGNED-PAYLOAD").by(USER);
        request.query = QUERY.to_owned();
        let pipe = world.connect();
        pipe.send(&request.presign("60").wire(b""));
        // Longer than the signature is good.
        world.simulation.run_for(Duration::from_secs(120));
        done(&world, "PUT", "/bucket/before", "");
        assert_eq!(heard(&world, &pipe), "Put before");
        end(&world);
        done(&world, "PUT", "/bucket/after", "");
        let rest = read(&world, &pipe);
        assert!(!rest.contains("after") && rest.ends_with("0\r\n\r\n"), "{rest}");
    }
}

#[test]
fn a_listener_on_all_buckets_gets_no_events_of_denied_buckets() {
    const USER: (&str, &str) = ("listener", "a long secret");
    let (world, user) = (world(), json!({"secretKey": USER.1, "status": "enabled"}));
    put_sealed(&world, ROOT, ("PUT", "add-user?accessKey=listener"), &user).is_done();
    let attach = "set-user-or-group-policy?isGroup=false&policyName=readwrite&userOrGroup=listener";
    ask(&world, ROOT, "PUT", attach).is_done();
    let denial = json!({"Version": "2012-10-17", "Statement": [{
        "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::secret",
    }]});
    done(&world, "PUT", "/secret", "");
    done(&world, "PUT", "/secret?policy", &denial.to_string());
    let mut request = TestRequest::new("GET", "/", "UNSIGNED-PAYLOAD").by(USER);
    request.query = "events=s3%3AObjectCreated%3APut".to_owned();
    let pipe = world.connect();
    pipe.send(&request.sign().wire(b""));
    assert!(read(&world, &pipe).starts_with("HTTP/1.1 200"));
    done(&world, "PUT", "/secret/hidden", "");
    done(&world, "PUT", "/bucket/open", "");
    assert_eq!(heard(&world, &pipe), "Put open");
}

#[test]
fn a_core_limits_its_number_of_listeners() {
    const TARGET: &str = "/bucket?events=s3:ObjectCreated:*";
    let world = world();
    let listen = || world.begin("GET", TARGET, &[], b"");
    let pipes = [(); basalt_s3::events::listening::LISTENERS_MAX].map(|()| listen());
    read(&world, &pipes[0]);
    refused(&world.ask("GET", TARGET, &[], b""), 503, "SlowDown");
    pipes[0].close();
    read(&world, &pipes[1]);
    assert!(read(&world, &listen()).starts_with("HTTP/1.1 200"));
}

#[test]
fn cached_rules_are_used_after_one_wait_while_the_drives_hang() {
    let world = world();
    world.adjust(&TARGET);
    set(&world, &rule(ARN, CREATED));
    done(&world, "PUT", "/bucket/a", "");
    world.delay_requests(Duration::from_secs(600));
    for waits in [true, false] {
        world.simulation.run_for(Duration::from_secs(1));
        let (server, began) = (world.server().clone(), world.runtime.now());
        let rules = async move { server.notifier().recent_rules("bucket").await };
        assert!(!world.simulation.block_on(&world.runtime, rules).expect("the last").is_empty());
        assert_eq!(world.runtime.now().since(began) > Duration::from_secs(1), waits);
    }
}

#[test]
fn a_put_that_shares_a_commit_has_an_event_with_a_size_although_a_delete_follows() {
    let world = world();
    let arrived = hook(&world);
    assert_eq!(set(&world, &rule(ARN, CREATED)).status, 200);
    world.delay_requests(Duration::from_millis(20));
    let mut pipes = Vec::new();
    for _ in 0..40 {
        pipes.extend([(); 4].map(|()| world.begin("PUT", "/bucket/a", &[], b"abc")));
        // A core that has not met the other writers does not queue behind them.
        pipes.push(world.beside().begin("DELETE", "/bucket/a", &[], b""));
        world.simulation.run_for(Duration::from_millis(25));
    }
    assert!(pipes.into_iter().all(|pipe| world.end(pipe).status < 300));
    let events = [(); 20].map(|()| arrived()).concat();
    let sizes = events.iter().map(|event| event["Records"][0]["s3"]["object"]["size"].as_u64());
    assert_eq!(Vec::from_iter(sizes), [Some(3); 160]);
}
