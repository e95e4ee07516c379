use basalt_config::stored::Stored;

use super::*;

fn decide(line: &str) -> Result<BrokerConfig> {
    let stored = Stored::default().with(line).unwrap();
    let section = stored.sections().next().unwrap();
    BrokerConfig::decide(&section, &Environment::default().over(stored.as_variables()))
}

fn postgres(connection: &str, table: &str) -> PostgresConfig {
    match decide(&format!("notify_postgres table='{table}' connection_string=\"{connection}\"")) {
        Ok(BrokerConfig::Postgres(config)) => config,
        other => panic!("{other:?}"),
    }
}

#[test]
fn addresses_have_default_ports_and_show_no_password() {
    for (line, origin) in [
        ("notify_kafka topic=t brokers=a,[::1]:1", "kafka://a:9092,[::1]:1"),
        ("notify_amqp url=amqps://user:hidden@fish@host/%2f", "amqp://host:5671"),
        ("notify_mqtt topic=a/b broker=ssl://host", "mqtt://host:8883"),
        ("notify_nats subject=a.b address=host", "nats://host:4222"),
        ("notify_redis key=k address=rediss://host:1/ password=hidden", "redis://host:1"),
        (
            "notify_postgres table=t connection_string=postgres://u:hidden@host/db",
            "postgresql://host:5432",
        ),
    ] {
        let config = decide(line).unwrap();
        assert_eq!(config.origin(), origin);
        assert!(!format!("{config:?}").contains("hidden"));
    }
}

#[test]
fn an_error_names_the_key_and_shows_no_password() {
    for (line, key) in [
        ("notify_kafka brokers=a", "topic"),
        ("notify_kafka topic=a/b brokers=a", "topic"),
        ("notify_kafka topic=t brokers=a:port", "brokers"),
        ("notify_kafka topic=t brokers=a sasl=on sasl_username=u", "sasl_password"),
        ("notify_kafka topic=t brokers=a sasl=on sasl_mechanism=gssapi", "sasl_mechanism"),
        ("notify_kafka topic=t brokers=a client_tls_cert=a.crt", "client_tls_key"),
        ("notify_amqp url=http://user:hidden@host", "url"),
        ("notify_mqtt topic=a/# broker=host", "topic"),
        ("notify_mqtt topic=a broker=ws://host", "broker"),
        ("notify_nats subject=a.> address=host", "subject"),
        ("notify_redis key=k address=redis://user:hidden@host", "address"),
        ("notify_postgres table=t connection_string=\"password='hidden\"", "connection_string"),
        ("notify_postgres table='t; DROP TABLE t' connection_string=host=a", "table"),
        ("notify_postgres table='\"t\"; DROP TABLE \"t\"' connection_string=host=a", "table"),
    ] {
        let error = decide(line).unwrap_err();
        assert!(
            error.what.contains(&format!(" {key} ")) && !error.to_string().contains("hidden"),
            "{line}: {error}"
        );
    }
}

#[test]
fn both_forms_of_a_connection_string_mean_the_same() {
    let keywords = postgres(
        r"host = db port=5432 user=u password='a \'b' dbname=lake sslmode=verify-full",
        "Lake.Events",
    );
    let url = postgres("postgresql://u:a%20'b@db:5432/lake?sslmode=verify-full", "lake.\"events\"");
    assert_eq!(keywords, url);
    assert_eq!(
        (url.parameters["password"].reveal(), url.tickets_table.as_deref()),
        ("a 'b", Some(r#""lake"."events_tickets""#))
    );
    assert_eq!(url.tls, Some(Tls::default()));
    assert!(
        postgres("host=db", "t").requires_tls && postgres("sslmode=disable", "t").tls.is_none()
    );
}

#[test]
fn a_connection_string_means_what_it_means_to_libpq() {
    let variables =
        [("PGPASSWORD", "from # the environment"), ("PGPORT", "6432"), ("PGUSER", "no")];
    let connection =
        "user=u database=lake search_path=a,b app.tenant=7 sslmode=verify-ca sslrootcert=ca";
    let stored = format!("notify_postgres table=t connection_string=\"{connection}\"");
    let stored = Stored::default().with(&stored).unwrap();
    let environment = Environment::of(&variables).over(stored.as_variables());
    let decided = BrokerConfig::decide(&stored.sections().next().unwrap(), &environment);
    let Ok(BrokerConfig::Postgres(config)) = decided else { panic!("{decided:?}") };
    let shown = |map: &std::collections::BTreeMap<String, Secret>| {
        Vec::from_iter(map.iter().map(|(name, value)| format!("{name}={}", value.reveal())))
            .join("; ")
    };
    let expected =
        "dbname=lake; host=localhost; password=from # the environment; port=6432; user=u";
    assert_eq!(shown(&config.parameters), expected);
    assert_eq!(shown(&config.settings), "app.tenant=7; search_path=a,b");
    assert!(config.tls.as_ref().is_some_and(|tls| tls.skips_host_name && !tls.skips_verification));

    let file = "other:*:*:*:no\r\nlocalhost:6432:*:u:a\\:b:c#\r\n*:*:*:*:later";
    assert_eq!(config.password_in(file).unwrap().reveal(), "a:b:c#");
    assert_eq!(postgres("postgresql://a:1,[::1]:2/db", "t").place(), "a,::1:1,2");
    assert_eq!(postgres("postgresql:///db?host=/run/postgresql", "t").tls, None);
    assert_eq!(postgres("host=db", &"t".repeat(63)).tickets_table, None);
}
