//! Each broker's program and configuration, and the settings of a target that uses it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::{Broker, Kind, PASSWORD, output};

const KAFKA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/toolchains/kafka-4.4.0/lib");
const RABBITMQ: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";

/// Debian has one directory for each major version.
pub(super) fn postgres(program: &str) -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    versions.map(|version| version.path()).max().unwrap_or_default().join("bin").join(program)
}

impl Kind {
    pub(super) fn check_installed(self) -> Result<(), String> {
        let needed: &[&Path] = match self {
            Self::Amqp => &[RABBITMQ.as_ref()],
            Self::Kafka => &[KAFKA, "/usr/bin/kcat"].map(Path::new),
            Self::Mqtt => &["/usr/sbin/mosquitto", "/usr/bin/mosquitto_sub"].map(Path::new),
            Self::Nats => &["/usr/sbin/nats-server".as_ref()],
            Self::Postgres => &[&postgres("initdb")],
            Self::Redis => &["/usr/bin/redis-server".as_ref()],
        };
        let missing = needed.iter().find(|path| !path.exists());
        missing.map_or(Ok(()), |path| {
            Err(format!("{self:?} needs {}. `.ci/run --full` installs it.", path.display()))
        })
    }
}

impl Broker {
    /// The keys and values of a target. Redis and PostgreSQL get the `access` format.
    pub fn settings(&self) -> Vec<(String, String)> {
        let (address, port) = (self.address, self.address.port());
        let login = "username=basalt password=PASSWORD";
        let (key, value, rest) = match self.kind {
            Kind::Amqp => (
                "url",
                format!("amqps://basalt:{PASSWORD}@{address}"),
                "exchange=events exchange_type=direct durable=on routing_key=lake delivery_mode=2"
                    .to_owned(),
            ),
            Kind::Kafka => (
                "brokers",
                address.to_string(),
                "topic=events tls=on sasl=on sasl_mechanism=sha512 sasl_username=basalt \
                 sasl_password=PASSWORD"
                    .to_owned(),
            ),
            Kind::Mqtt => ("broker", format!("tcps://{address}"), format!("topic=events {login}")),
            Kind::Nats => (
                "address",
                address.to_string(),
                format!("subject=events jetstream=on tls=on {login}"),
            ),
            Kind::Postgres => (
                "connection_string",
                format!(
                    "host=127.0.0.1 port={port} user=basalt password={PASSWORD} dbname=postgres \
                     sslmode=verify-full"
                ),
                "table=events format=access".to_owned(),
            ),
            Kind::Redis => (
                "address",
                format!("rediss://{address}"),
                "key=events format=access user=basalt password=PASSWORD".to_owned(),
            ),
        };
        let pairs = rest.split(' ').map(|pair| pair.split_once('=').expect("a pair"));
        let pairs = pairs.map(|(key, value)| (key.to_owned(), value.replace("PASSWORD", PASSWORD)));
        [(key.to_owned(), value)].into_iter().chain(pairs).collect()
    }

    pub(super) fn configure(&self) {
        let (secure, plain) = (self.address.port(), self.plain.port());
        let config = match self.kind {
            Kind::Amqp => return self.configure_rabbitmq(),
            Kind::Kafka => return self.configure_kafka(),
            Kind::Mqtt => {
                output(
                    &mut self
                        .command("mosquitto_passwd", &format!("-c -b users basalt {PASSWORD}")),
                );
                format!(
                    "user root\npersistence true\nmax_queued_messages 0\npassword_file users\n\
                     listener {plain} 127.0.0.1\n\
                     listener {secure} 127.0.0.1\ncertfile server.crt\nkeyfile server.key\n"
                )
            }
            Kind::Nats => json!({
                "listen": self.address,
                "jetstream": { "store_dir": "data" },
                "tls": { "cert_file": "server.crt", "key_file": "server.key" },
                "allow_non_tls": true,
                "authorization": { "user": "basalt", "password": PASSWORD },
            })
            .to_string(),
            Kind::Postgres => {
                self.write("password", PASSWORD);
                let options = "-D data -U basalt -E UTF8 --no-sync --pwfile password \
                               --auth-local trust --auth-host scram-sha-256";
                return drop(output(&mut self.command(postgres("initdb"), options)));
            }
            Kind::Redis => format!(
                "bind 127.0.0.1\nport {plain}\ntls-port {secure}\ntls-cert-file server.crt\n\
                 tls-key-file server.key\ntls-auth-clients no\nsave \"\"\nappendonly yes\n\
                 appendfsync no\nuser basalt on >{PASSWORD} ~* +@all\n"
            ),
        };
        self.write("config", &config);
    }

    fn configure_rabbitmq(&self) {
        let (directory, management) = (self.directory.path().display(), self.plain.port());
        let definitions = json!({
            "vhosts": [{ "name": "/" }],
            "users": [{ "name": "basalt", "password": PASSWORD, "tags": "administrator" }],
            "permissions": [{ "user": "basalt", "vhost": "/", "configure": ".*", "read": ".*", "write": ".*" }],
            "exchanges": [{ "name": "events", "vhost": "/", "type": "direct", "durable": true, "auto_delete": false }],
            "queues": [{ "name": "lake", "vhost": "/", "durable": true, "auto_delete": false }],
            "bindings": [{ "source": "events", "vhost": "/", "destination": "lake", "destination_type": "queue", "routing_key": "lake" }],
        });
        self.write("definitions.json", &definitions.to_string());
        self.write("plugins", "[rabbitmq_management].");
        self.write(
            "rabbitmq.conf",
            &format!(
                "listeners.tcp = none\nlisteners.ssl.default = {}\n\
                 ssl_options.cacertfile = {directory}/ca.crt\n\
                 ssl_options.certfile = {directory}/server.crt\n\
                 ssl_options.keyfile = {directory}/server.key\n\
                 management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {management}\n\
                 load_definitions = {directory}/definitions.json\n",
                self.address
            ),
        );
    }

    fn configure_kafka(&self) {
        let (secure, plain, controller) = (self.address, self.plain, self.internal[0]);
        let module = |name: &str| {
            format!("sasl.jaas.config=org.apache.kafka.common.security.{name}LoginModule required")
        };
        let (by_password, by_scram) = (module("plain.Plain"), module("scram.Scram"));
        let config = format!(
            "process.roles=broker,controller\nnode.id=1\nlog.dirs=data\nnum.partitions=3\n\
             controller.quorum.voters=1@{controller}\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://{plain},SASL_SSL://{secure},CONTROLLER://{controller}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT\n\
             offsets.topic.replication.factor=1\nlog.cleaner.dedupe.buffer.size=2097152\n\
             ssl.keystore.type=PEM\nssl.keystore.location=server.pem\n\
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\n\
             listener.name.sasl_ssl.plain.{by_password} user_basalt=\"{PASSWORD}\";\n\
             listener.name.sasl_ssl.scram-sha-256.{by_scram};\n\
             listener.name.sasl_ssl.scram-sha-512.{by_scram};\n"
        );
        self.write("config", &config);
        let scram = [256, 512]
            .map(|bits| format!("--add-scram SCRAM-SHA-{bits}=[name=basalt,password={PASSWORD}]"));
        let format = "kafka.tools.StorageTool format -t YmFzYWx0LXRlc3RzLTAwMQ -c config";
        output(&mut self.java(&format!("{format} {}", scram.join(" "))));
    }

    fn java(&self, arguments: &str) -> Command {
        let mut java = self.command("java", "-Xmx512m -XX:+UseSerialGC -cp");
        java.arg(format!("{KAFKA}/*")).args(arguments.split(' '));
        java
    }

    pub(super) fn server(&self) -> Command {
        match self.kind {
            Kind::Amqp => {
                let mut shell = self.command("sh", "-c");
                shell.arg(format!("epmd & exec {RABBITMQ}"));
                let [epmd, distribution] = self.internal.map(|it| it.port().to_string());
                shell.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", epmd);
                shell.env("RABBITMQ_DIST_PORT", distribution);
                shell.env("RABBITMQ_NODENAME", "test@localhost").env("RABBITMQ_LOGS", "-");
                let loopback = "-kernel inet_dist_use_interface {127,0,0,1}";
                shell.env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", loopback);
                for (name, path) in [
                    ("RABBITMQ_CONFIG_FILE", "rabbitmq.conf"),
                    ("RABBITMQ_ENABLED_PLUGINS_FILE", "plugins"),
                    ("RABBITMQ_MNESIA_BASE", "data"),
                    ("RABBITMQ_LOG_BASE", "logs"),
                ] {
                    shell.env(name, self.path(path));
                }
                shell
            }
            Kind::Kafka => self.java("kafka.Kafka config"),
            Kind::Mqtt => self.command("/usr/sbin/mosquitto", "-c config"),
            Kind::Nats => self.command("/usr/sbin/nats-server", "-c config"),
            Kind::Postgres => {
                let (port, socket) = (self.address.port(), self.directory.path().display());
                let tls = "-l --ssl_cert_file=../server.crt --ssl_key_file=../server.key";
                let options = format!("-D data -h 127.0.0.1 -p {port} -k {socket} {tls}");
                self.command(postgres("postgres"), &options)
            }
            Kind::Redis => self.command("redis-server", "./config"),
        }
    }
}
