//! The settings of the targets that are message brokers or databases.

use super::{Effect, Setting, Subsystem, fixed, here, idle, retired, secret};
use crate::value_format::ValueFormat::{Count, OneOf, Switch};

const ENABLE: Setting = here("enable", "", "off disables the target");
const QUEUE_LIMIT: Setting =
    here("queue_limit", "0", "maximum queued events per node; 0 means 100000").of(Count);
const QUEUE_DIR: Setting =
    here("queue_dir", "", "directory on each node that keeps the events of reads across restarts");
const TLS: Setting = here("tls", "off", "on connects with TLS").of(Switch);
const SKIP_VERIFY: Setting =
    here("tls_skip_verify", "off", "on skips verification of the server's certificate").of(Switch);
const USERNAME: Setting = here("username", "", "user name");
const PASSWORD: Setting = secret("password", Effect::Here, "password");
const FORMAT: Setting =
    here("format", "namespace", "namespace keeps one entry per object; access appends each event")
        .of(OneOf(&["namespace", "access"]));

const TOPIC: Setting = here("topic", "", "topic that receives the messages");
const BROKERS: Setting = here("brokers", "", "comma-separated HOST:PORT of the bootstrap brokers");
const SASL: Setting = here("sasl", "off", "on authenticates with SASL").of(Switch);
const SASL_USERNAME: Setting = here("sasl_username", "", "SASL user name");
const SASL_PASSWORD: Setting = secret("sasl_password", Effect::Here, "SASL password");
const SASL_MECHANISM: Setting =
    here("sasl_mechanism", "plain", "plain, or sha256 or sha512 for SCRAM");
const CLIENT_TLS_CERT: Setting = here("client_tls_cert", "", "file with the client certificate");
const CLIENT_TLS_KEY: Setting =
    here("client_tls_key", "", "file with the client certificate's key");
const TLS_CLIENT_AUTH: Setting =
    idle("tls_client_auth", "0", "the broker decides whether it needs a certificate");
const VERSION: Setting = idle("version", "", "the protocol version is negotiated");
const BATCHES: &str = "each request takes all messages that are waiting";
const NO_STREAMING: &str = "NATS Streaming is not supported; use jetstream";

pub(super) const AUDIT_KAFKA: Subsystem = Subsystem {
    name: "audit_kafka",
    description: "Kafka topic that receives an audit entry for each request",
    settings: &[
        ENABLE,
        BROKERS,
        TOPIC,
        SASL,
        SASL_USERNAME,
        SASL_PASSWORD,
        SASL_MECHANISM,
        TLS,
        SKIP_VERIFY,
        CLIENT_TLS_CERT,
        CLIENT_TLS_KEY,
        TLS_CLIENT_AUTH,
        VERSION,
        here(
            "queue_size",
            "100000",
            "maximum queued entries per node; further entries are dropped",
        ),
        here("queue_dir", "", "directory on each node that keeps queued entries across restarts"),
    ],
};

pub(super) const KAFKA: Subsystem = Subsystem {
    name: "notify_kafka",
    description: "Kafka topic that receives bucket events",
    settings: &[
        ENABLE,
        BROKERS,
        TOPIC,
        SASL,
        SASL_USERNAME,
        SASL_PASSWORD,
        SASL_MECHANISM,
        TLS,
        SKIP_VERIFY,
        CLIENT_TLS_CERT,
        CLIENT_TLS_KEY,
        TLS_CLIENT_AUTH,
        here("compression_codec", "", "none, gzip, snappy, lz4 or zstd"),
        idle("compression_level", "", "each codec has its default level"),
        VERSION,
        idle("batch_size", "0", BATCHES),
        idle("batch_commit_timeout", "0s", BATCHES),
        QUEUE_LIMIT,
        QUEUE_DIR,
    ],
};

pub(super) const AMQP: Subsystem = Subsystem {
    name: "notify_amqp",
    description: "AMQP 0-9-1 exchange that receives bucket events",
    settings: &[
        ENABLE,
        secret("url", Effect::Here, "amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps:// for TLS"),
        here("exchange", "", "exchange, which is declared if it is missing"),
        here("exchange_type", "", "direct, fanout, topic or headers"),
        here("routing_key", "", "routing key of the messages"),
        here("mandatory", "off", "on keeps an event queued until a queue is bound for it")
            .of(Switch),
        here("durable", "off", "on declares a durable exchange").of(Switch),
        here("internal", "off", "on declares an internal exchange").of(Switch),
        here("auto_deleted", "off", "on declares an exchange that ends with its last binding")
            .of(Switch),
        here("delivery_mode", "0", "2 makes the messages persistent").of(OneOf(&["0", "1", "2"])),
        idle("no_wait", "off", "the declaration is always awaited").of(Switch),
        idle("publisher_confirms", "off", "the broker always confirms each message").of(Switch),
        retired("arguments"),
        retired("immediate"),
        QUEUE_LIMIT,
        QUEUE_DIR,
    ],
};

pub(super) const MQTT: Subsystem = Subsystem {
    name: "notify_mqtt",
    description: "MQTT topic that receives bucket events",
    settings: &[
        ENABLE,
        here("broker", "", "tcp://HOST:PORT, or ssl://HOST:PORT for TLS"),
        TOPIC,
        USERNAME,
        PASSWORD,
        here("qos", "0", "quality of service; 0 is sent as 1, which the broker acknowledges")
            .of(OneOf(&["0", "1", "2"])),
        idle("keep_alive_interval", "0s", "the interval is 30 seconds"),
        idle("reconnect_interval", "0s", "each attempt to deliver reconnects"),
        QUEUE_LIMIT,
        QUEUE_DIR,
    ],
};

pub(super) const NATS: Subsystem = Subsystem {
    name: "notify_nats",
    description: "NATS subject that receives bucket events",
    settings: &[
        ENABLE,
        here("address", "", "HOST:PORT of a server"),
        here("subject", "", "subject that receives the messages"),
        here("jetstream", "off", "on waits until a stream has stored each message").of(Switch),
        USERNAME,
        PASSWORD,
        secret("token", Effect::Here, "authentication token"),
        here("user_credentials", "", "file with a user's JWT and seed"),
        here("nkey_seed", "", "file with an NKey seed"),
        TLS,
        SKIP_VERIFY,
        here("tls_handshake_first", "off", "on begins with the TLS handshake").of(Switch),
        here("cert_authority", "", "file with the server's CA certificates"),
        here("client_cert", "", "file with the client certificate"),
        here("client_key", "", "file with the client certificate's key"),
        idle("ping_interval", "0", "each delivery has a time-out"),
        fixed("streaming", "off"),
        idle("streaming_async", "off", NO_STREAMING),
        idle("streaming_max_pub_acks_in_flight", "0", NO_STREAMING),
        idle("streaming_cluster_id", "", NO_STREAMING),
        QUEUE_LIMIT,
        QUEUE_DIR,
    ],
};

pub(super) const POSTGRES: Subsystem = Subsystem {
    name: "notify_postgres",
    description: "PostgreSQL table that receives bucket events",
    settings: &[
        ENABLE,
        secret(
            "connection_string",
            Effect::Here,
            "host=… dbname=… user=… password=… sslmode=…, or a URL",
        ),
        here("table", "", "table, which is created if it is missing"),
        FORMAT,
        idle("max_open_connections", "2", "each node has one connection"),
        retired("host"),
        retired("port"),
        retired("database"),
        retired("username"),
        Setting { is_secret: true, ..retired("password") },
        QUEUE_LIMIT,
        QUEUE_DIR,
    ],
};

pub(super) const REDIS: Subsystem = Subsystem {
    name: "notify_redis",
    description: "Redis hash or list that receives bucket events",
    settings: &[
        ENABLE,
        here("address", "", "HOST:PORT, or rediss://HOST:PORT for TLS"),
        here("key", "", "key of the hash or list"),
        FORMAT,
        here("user", "", "user name"),
        PASSWORD,
        QUEUE_LIMIT,
        QUEUE_DIR,
    ],
};
