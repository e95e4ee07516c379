//! Tests the event targets against real brokers, over TLS and with a password. A test whose broker is
//! not installed reports that it is skipped.
#![cfg(feature = "brokers")]
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_encoding::percent;
use basalt_harness::broker::{Broker, Kind, PASSWORD};
use basalt_harness::{Cluster, SECRET, expect_ok, free_address, server_program, text};
use basalt_s3_client::{Answer, Request};
use serde_json::{Value, json};

const ARGUMENTS: &[&str] = &["--certs-dir", "certs"];
const AWKWARD_KEYS: [&str; 3] = ["'); DROP TABLE events; --", "a/+/# \"ü\" \\ %41 *.>", "$1\t{}"];

struct Setup {
    cluster: Cluster,
    broker: Broker,
}

impl Setup {
    fn new(kind: Kind) -> Option<Self> {
        Self::of(Broker::start(kind))
    }

    fn of(broker: Result<Broker, String>) -> Option<Self> {
        let skip = |reason: &String| drop(writeln!(std::io::stdout(), "SKIPPED: {reason}"));
        let broker = broker.inspect_err(skip).ok()?;
        let mut cluster = Cluster::new(server_program!(), 1);
        cluster.set("MINIO_BROWSER", "off");
        cluster.set("MINIO_PROMETHEUS_AUTH_TYPE", "public");
        cluster.drives = vec!["d{1...4}".into()];
        broker.add_ca_to(&cluster.path("certs"));
        cluster.start(ARGUMENTS);
        cluster.client(0).put("/lake", b"");
        Some(Self { cluster, broker })
    }

    /// The broker's settings as `mc admin config set` takes them. Later keys override earlier ones.
    fn line(broker: &Broker, section: &str, more: &str) -> String {
        let pairs = broker.settings().into_iter().map(|(key, value)| format!(" {key}=\"{value}\""));
        format!("{section}{} {more}", String::from_iter(pairs))
    }

    fn try_set(&self, line: &str) -> Answer {
        let body = encrypt_admin_body_fast(SECRET, line.as_bytes());
        self.cluster.client(0).ask("PUT", "/minio/admin/v3/set-config-kv", &[], &body)
    }

    #[track_caller]
    fn assert_refused(&self, line: &str, named: &str) {
        let answer = self.try_set(line);
        let message = text(&answer.body);
        assert!(answer.status == 400 && message.contains(named), "{line}: {message}");
        assert!(!message.contains(PASSWORD) && !message.contains("guessed"), "{message}");
    }

    fn own_line(&self, more: &str) -> String {
        Self::line(&self.broker, &self.broker.kind.subsystem(), more)
    }

    fn enable(&self, more: &str) {
        expect_ok(self.try_set(&self.own_line(more)));
        self.cluster.client(0).put("/lake?notification=", self.broker.kind.rules().as_bytes());
    }

    fn send(&self, method: &'static str, key: &str, body: &[u8]) -> Answer {
        let mut client = self.cluster.client(0).connect(Duration::from_secs(300));
        let answer = client.call(&Request::new(method, "lake", key).body(body)).unwrap();
        assert!(answer.status < 300, "{method} {key}: {}", text(&answer.body));
        answer
    }

    fn metric(&self, name: &str) -> u64 {
        let metrics = text(&self.cluster.client(0).get("/minio/v2/metrics/node"));
        let line = metrics.lines().find(|line| line.starts_with(name));
        line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
    }

    fn has_broker_thread(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.cluster.server(0).pid())).unwrap();
        let mut names = threads.flat_map(|thread| fs::read_to_string(thread?.path().join("comm")));
        names.any(|name| name.starts_with("brokers"))
    }

    /// Waits for an event of each key, and returns all messages.
    #[track_caller]
    fn await_events(&self, keys: impl IntoIterator<Item = impl ToString>) -> Vec<Value> {
        let expected = BTreeSet::from_iter(keys.into_iter().map(|key| key.to_string()));
        self.cluster.wait_until("the events", || {
            expected.is_subset(&self.broker.messages().iter().map(key_of).collect())
        });
        self.broker.messages()
    }
}

fn record_of(message: &Value) -> &Value {
    let value = &message["value"];
    if value.is_array() { &value[0]["Event"][0] } else { &value["Records"][0] }
}

fn key_of(message: &Value) -> String {
    percent::decode(record_of(message)["s3"]["object"]["key"].as_str().unwrap(), true).unwrap()
}

/// Checks the errors for wrong settings, the format, and that no event is lost with the broker or the node.
fn check_delivery(setup: &mut Setup) {
    let (kind, address) = (setup.broker.kind, setup.broker.address);
    assert!(!setup.has_broker_thread());
    let (line, unused) = (setup.own_line(""), free_address().unwrap().port().to_string());
    setup.assert_refused(&line.replace(&address.port().to_string(), &unused), &unused);
    setup.assert_refused(&line.replace(PASSWORD, "guessed"), &address.to_string());
    setup.enable("");
    assert!(setup.has_broker_thread());

    AWKWARD_KEYS.iter().for_each(|key| drop(setup.send("PUT", key, b"12345")));
    for message in setup.await_events(AWKWARD_KEYS) {
        let (record, value) = (record_of(&message), &message["value"]);
        let (path, name) = (format!("lake/{}", key_of(&message)), "s3:ObjectCreated:Put");
        assert_eq!(
            (&record["eventName"], &record["s3"]["object"]["size"]),
            (&json!(name), &json!(5))
        );
        let expected = match kind {
            Kind::Postgres => json!({ "Records": [record] }),
            Kind::Redis => json!([{ "Event": [record], "EventTime": record["eventTime"] }]),
            _ => json!({ "EventName": name, "Key": path, "Records": [record] }),
        };
        assert_eq!(*value, expected);
        match kind {
            Kind::Amqp => assert_eq!(
                message["headers"],
                json!({ "minio-bucket": "lake", "minio-event": name })
            ),
            Kind::Kafka => assert_eq!(message["key"], path),
            _ => {}
        }
    }

    let acknowledged = write_while_both_are_killed(setup);
    setup.cluster.start(ARGUMENTS);
    setup.cluster.await_line(0, &[&kind.subsystem(), &address.to_string()]);
    setup.broker.resume();
    setup.await_events(acknowledged);
    assert!(setup.metric("minio_notify_target_failed_events") > 0);
    assert!(!setup.cluster.logs().contains(PASSWORD));
}

/// Four clients that never retry write until the node is gone. Returns the keys that it acknowledged.
fn write_while_both_are_killed(Setup { cluster, broker }: &mut Setup) -> Vec<String> {
    let acknowledged = &Mutex::new(Vec::new());
    thread::scope(|scope| {
        for writer in 0..4 {
            let mut client = cluster.client(0).connect(Duration::from_secs(300));
            scope.spawn(move || {
                for key in (0..).map(|number| format!("{writer}/{number}")) {
                    let Ok(answer) = client.call(&Request::new("PUT", "lake", &key)) else {
                        return;
                    };
                    assert_eq!(answer.status, 200, "{}", text(&answer.body));
                    acknowledged.lock().unwrap().push(key);
                }
            });
        }
        let await_writes = |cluster: &Cluster| {
            let goal = acknowledged.lock().unwrap().len() + 100;
            cluster.wait_until("writes", || acknowledged.lock().unwrap().len() > goal);
        };
        await_writes(cluster);
        broker.kill();
        await_writes(cluster);
        cluster.kill(0);
    });
    acknowledged.lock().unwrap().clone()
}

/// The events of an outage must leave exactly the objects that exist.
fn check_namespace(setup: &mut Setup, settings: &str) {
    setup.enable(&format!("format=namespace {settings}"));
    let await_rows = |setup: &Setup, expected: &Value| {
        setup.cluster.wait_until(&format!("the rows {expected}"), || {
            let rows = setup.broker.rows("objects");
            let etag = |row: &Value| row["Records"][0]["s3"]["object"]["eTag"].clone();
            let rows = rows.as_object().unwrap().iter();
            rows.map(|(key, row)| (key.clone(), etag(row))).collect::<Value>() == *expected
        });
    };
    let mut expected = json!({});
    let put = |setup: &Setup, expected: &mut Value, key: &str, body: &[u8]| {
        expected[format!("lake/{key}")] =
            setup.send("PUT", key, body).etag.trim_matches('"').into();
    };
    AWKWARD_KEYS.iter().for_each(|key| put(setup, &mut expected, key, b"first"));
    await_rows(setup, &expected);

    setup.broker.kill();
    for round in 0..10 {
        for key in AWKWARD_KEYS {
            put(setup, &mut expected, key, &[round]);
        }
        setup.send("DELETE", AWKWARD_KEYS[0], b"");
    }
    expected.as_object_mut().unwrap().remove(&format!("lake/{}", AWKWARD_KEYS[0]));
    setup.cluster.kill(0);
    setup.broker.resume();
    setup.cluster.start(ARGUMENTS);
    await_rows(setup, &expected);
}

#[test]
fn redis_gets_every_event() {
    let Some(mut setup) = Setup::new(Kind::Redis) else { return };
    check_delivery(&mut setup);
    setup.assert_refused(&setup.own_line("format=namespace"), "holds a list");
}

#[test]
#[ignore = "slow"]
fn redis_keeps_a_hash_of_the_objects() {
    let Some(mut setup) = Setup::new(Kind::Redis) else { return };
    check_namespace(&mut setup, "key=objects");
}

#[test]
fn a_hung_redis_delays_neither_requests_nor_another_target() {
    let Some(setup) = Setup::new(Kind::Redis) else { return };
    let hung = Broker::start(Kind::Redis).unwrap();
    setup.assert_refused(&Setup::line(&hung, "notify_redis:hung", ""), "certificate");
    hung.add_ca_to(&setup.cluster.path("certs"));
    expect_ok(setup.try_set(&Setup::line(&hung, "notify_redis:hung", "")));
    setup.enable("");
    let rule = Kind::Redis.rules().replace("NotificationConfiguration", "");
    let rule = rule.trim_start_matches("<>").trim_end_matches("</>");
    let rules = format!(
        "<NotificationConfiguration>{rule}{}</NotificationConfiguration>",
        rule.replace(":_:", ":hung:")
    );
    setup.cluster.client(0).put("/lake?notification=", rules.as_bytes());

    hung.signal("-STOP");
    (0..50).for_each(|key| drop(setup.send("PUT", &key.to_string(), b"")));
    setup.await_events(0..50);
    hung.signal("-CONT");
    Setup { broker: hung, ..setup }.await_events(0..50);
}

#[test]
fn nats_gets_every_event() {
    let Some(mut setup) = Setup::new(Kind::Nats) else { return };
    check_delivery(&mut setup);
    setup.assert_refused(&setup.own_line("subject=misspelt"), "misspelt");
    setup.enable("jetstream=off");
    let (_monitor, before) =
        (setup.broker.wildcard_subscriber(), setup.metric("minio_notify_events_sent_total"));
    setup.send("PUT", "without JetStream", b"");
    setup.await_events(["without JetStream"]);
    setup.cluster.wait_until("the acknowledgement", || {
        setup.metric("minio_notify_events_sent_total") > before
    });
}

#[test]
fn nats_works_without_tls_for_a_user_who_may_only_publish() {
    let change = |broker: &Broker| {
        let mut config: Value =
            serde_json::from_slice(&fs::read(broker.path("config")).unwrap()).unwrap();
        config.as_object_mut().unwrap().retain(|key, _| !key.contains("tls"));
        let permissions = json!({ "publish": ["events"], "subscribe": { "deny": [">"] } });
        config["authorization"] = json!({ "users": [
            { "user": "basalt", "password": PASSWORD },
            { "user": "writer", "password": PASSWORD, "permissions": permissions },
        ] });
        config["max_payload"] = 4096.into();
        fs::write(broker.path("config"), config.to_string()).unwrap();
    };
    let Some(setup) = Setup::of(Broker::start_with(Kind::Nats, change)) else { return };
    setup.assert_refused(&setup.own_line("jetstream=off"), "TLS");
    setup.enable("tls=off jetstream=off username=writer");
    let long = "x".repeat(4000);
    expect_ok(setup.cluster.client(0).ask("PUT", "/lake/too-large", &[("user-agent", &long)], b""));
    check_others_arrive_once(&setup);
}

/// After an event that the broker rejects.
fn check_others_arrive_once(setup: &Setup) {
    (0..20).for_each(|key| drop(setup.send("PUT", &key.to_string(), b"")));
    setup.await_events(0..20);
    let is_set_aside = || setup.metric("basalt_notify_target_set_aside_events") == 1;
    setup.cluster.wait_until("an event that is set aside", is_set_aside);
    setup.send("PUT", "last", b"");
    assert_eq!(setup.await_events(["last"]).len(), 21);
}

#[test]
fn redis_needs_rights_only_to_the_key_of_the_target() {
    let Some(mut setup) = Setup::new(Kind::Redis) else { return };
    setup.broker.kill();
    let config = fs::read_to_string(setup.broker.path("config")).unwrap();
    let limited = config.replace("~* +@all", "~objects +ping +type +hset +hdel")
        + &format!("user reader on >{PASSWORD} ~* +@all -@write\n");
    fs::write(setup.broker.path("config"), limited).unwrap();
    setup.broker.resume();
    setup.assert_refused(&setup.own_line("user=reader"), "rpush");
    check_namespace(&mut setup, "key=objects");
}

/// Only the full test run has these brokers.
mod full {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use md5::{Digest, Md5};

    use super::*;

    #[test]
    #[ignore = "slow"]
    fn kafka_gets_every_event_and_the_audit_log() {
        let Some(mut setup) = Setup::new(Kind::Kafka) else { return };
        check_delivery(&mut setup);
        for (mechanism, codec) in
            [("plain", "gzip"), ("sha256", "snappy"), ("plain", "lz4"), ("sha512", "zstd")]
        {
            setup.enable(&format!("sasl_mechanism={mechanism} compression_codec={codec}"));
            setup.send("PUT", codec, b"");
            setup.await_events([codec]);
        }
        expect_ok(setup.try_set(&Setup::line(&setup.broker, "audit_kafka", "topic=audit")));
        // Its entry is longer than Kafka's default limit.
        let object = |number| format!("<Object><Key>{number}{}</Key></Object>", "\"".repeat(1000));
        let document = format!("<Delete>{}</Delete>", String::from_iter((0..1000).map(object)));
        let md5 = BASE64.encode(Md5::digest(&document));
        expect_ok(setup.cluster.client(0).ask(
            "POST",
            "/lake?delete=",
            &[("content-md5", &md5)],
            document.as_bytes(),
        ));
        let objects =
            |message: &Value| message["value"]["api"]["objects"].as_array().map_or(0, Vec::len);
        setup.cluster.wait_until("the audit entries", || {
            setup.broker.topic("audit").iter().map(objects).sum::<usize>() >= 1000
        });
    }

    #[test]
    #[ignore = "slow"]
    fn rabbitmq_gets_every_event() {
        let Some(mut setup) = Setup::new(Kind::Amqp) else { return };
        check_delivery(&mut setup);
        setup.assert_refused(&setup.own_line("exchange_type=fanout"), "exchange events");
        setup.assert_refused(&setup.own_line("exchange=amq.misspelt"), "amq.misspelt");
    }

    #[test]
    #[ignore = "slow"]
    fn mosquitto_gets_every_event() {
        let Some(mut setup) = Setup::new(Kind::Mqtt) else { return };
        check_delivery(&mut setup);
        setup.enable("qos=2");
        setup.send("PUT", "exactly once", b"");
        setup.await_events(["exactly once"]);
    }

    #[test]
    #[ignore = "slow"]
    fn postgres_gets_every_event() {
        let Some(mut setup) = Setup::new(Kind::Postgres) else { return };
        check_delivery(&mut setup);
        setup.assert_refused(&setup.own_line("table=\"a; DROP TABLE events\""), "table");
        setup.assert_refused(&setup.own_line("format=namespace"), "does not exist");
        // As `mc` sends it, after the shell has removed the quotes.
        expect_ok(setup.try_set(&setup.own_line("").replace('"', "")));
    }

    #[test]
    #[ignore = "slow"]
    fn postgres_needs_rights_only_to_its_table_and_sets_a_rejected_row_aside() {
        let Some(setup) = Setup::new(Kind::Postgres) else { return };
        setup.broker.query(&format!(
            "CREATE USER writer PASSWORD '{PASSWORD}'; REVOKE CREATE ON SCHEMA public FROM PUBLIC; \
             CREATE TABLE events (event_time timestamptz NOT NULL, event_data jsonb \
             CHECK (event_data::text NOT LIKE '%rejected%')); GRANT SELECT, INSERT ON events TO writer"
        ));
        let url = format!("postgres://writer:{PASSWORD}@{}/postgres", setup.broker.address);
        setup.enable(&format!("connection_string={url}?TimeZone=UTC"));
        setup.send("PUT", "rejected", b"");
        check_others_arrive_once(&setup);
    }

    #[test]
    #[ignore = "slow"]
    fn postgres_changes_nothing_for_other_clients_of_a_pool() {
        let Some(setup) = Setup::new(Kind::Postgres) else { return };
        let pool = setup.broker.start_pool();
        let session = || {
            pool.query(
                "SELECT name || setting FROM pg_settings UNION ALL SELECT name FROM pg_prepared_statements",
            )
        };
        let before = session();
        let url = format!("postgres://basalt@{}/postgres?sslmode=disable", pool.address);
        setup.enable(&format!("connection_string={url}"));
        (0..20).for_each(|key| drop(setup.send("PUT", &key.to_string(), b"")));
        setup.await_events(0..20);
        assert_eq!(session(), before);
    }

    #[test]
    #[ignore = "slow"]
    fn postgres_keeps_a_table_of_the_objects() {
        let Some(mut setup) = Setup::new(Kind::Postgres) else { return };
        check_namespace(&mut setup, "table=objects");
    }
}
