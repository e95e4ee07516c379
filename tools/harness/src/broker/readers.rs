//! Reads what a broker has received, without the client libraries of the server under test.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::programs::postgres;
use super::{Broker, Kind, PASSWORD, output};
use crate::text;

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

impl Broker {
    pub(super) fn is_ready(&self) -> bool {
        let says = |mut command: Command, word: &str| {
            command.output().is_ok_and(|output| text(&output.stdout).contains(word))
        };
        match self.kind {
            Kind::Amqp => says(self.management("queues/%2F/lake", ""), "durable"),
            Kind::Kafka => says(self.kcat("-L -m 1"), "broker 1"),
            Kind::Mqtt | Kind::Nats => true,
            Kind::Postgres => says(self.psql("SELECT 'ready'"), "ready"),
            Kind::Redis => says(self.redis_cli("PING"), "PONG"),
        }
    }

    /// Creates what keeps the messages for the reader.
    pub(super) fn prepare(&self) {
        match self.kind {
            Kind::Mqtt => drop(output(&mut self.subscriber("-E"))),
            Kind::Nats => {
                let stream = json!({ "name": "lake", "subjects": ["events"], "storage": "file" });
                let created = self.jetstream()("STREAM.CREATE.lake", stream);
                assert!(created["error"].is_null(), "{created}");
            }
            _ => {}
        }
    }

    /// All messages so far. Each has the `value` that the target has sent, and what else the broker keeps.
    pub fn messages(&self) -> Vec<Value> {
        let of_value = |value: &str| json!({ "value": parse(value) });
        let mut consumed = self.consumed.borrow_mut();
        match self.kind {
            Kind::Amqp => {
                let get =
                    json!({ "count": 100_000, "ackmode": "ack_requeue_false", "encoding": "auto" });
                let got =
                    parse(&output(&mut self.management("queues/%2F/lake/get", &get.to_string())));
                consumed.extend(got.as_array().into_iter().flatten().map(|message| {
                    let value = parse(message["payload"].as_str().expect("text"));
                    json!({ "value": value, "headers": message["properties"]["headers"] })
                }));
            }
            Kind::Kafka => return self.topic("events"),
            Kind::Mqtt => {
                // It fails when its time is over.
                let output = self.subscriber("-W 1").output().expect("it is installed");
                consumed.extend(text(&output.stdout).lines().map(of_value));
            }
            Kind::Nats => {
                let mut call = self.jetstream();
                while let Some(data) = call(
                    "STREAM.MSG.GET.lake",
                    json!({ "seq": consumed.len() + 1 }),
                )["message"]["data"]
                    .as_str()
                {
                    consumed.push(of_value(&text(&BASE64.decode(data).expect("base64"))));
                }
            }
            Kind::Postgres => {
                return self.query("SELECT event_data FROM events").lines().map(of_value).collect();
            }
            Kind::Redis => {
                let entries = self.query("LRANGE events 0 -1");
                return entries.lines().filter(|line| !line.is_empty()).map(of_value).collect();
            }
        }
        consumed.clone()
    }

    /// The messages of a Kafka topic, with `key` and `partition`.
    pub fn topic(&self, name: &str) -> Vec<Value> {
        // It fails until the topic exists.
        let output =
            self.kcat(&format!("-C -e -J -q -t {name}")).output().expect("it is installed");
        let of_line = |line| {
            let mut message = parse(line);
            message["value"] = parse(message["payload"].as_str().expect("text"));
            message
        };
        text(&output.stdout).lines().map(of_line).collect()
    }

    /// The rows of a table or hash in the `namespace` format, as an object.
    pub fn rows(&self, name: &str) -> Value {
        let mut rows = parse(&match self.kind {
            Kind::Redis => self.query(&format!("--json HGETALL {name}")),
            _ => self.query(&format!(
                "SELECT coalesce(json_object_agg(key, value::text), '{{}}') FROM {name}"
            )),
        });
        for value in rows.as_object_mut().expect("an object").values_mut() {
            *value = parse(value.as_str().expect("text"));
        }
        rows
    }

    /// Runs a command of Redis or a statement of PostgreSQL.
    pub fn query(&self, query: &str) -> String {
        output(&mut if self.kind == Kind::Redis { self.redis_cli(query) } else { self.psql(query) })
    }

    fn redis_cli(&self, arguments: &str) -> Command {
        self.command("redis-cli", &format!("-h 127.0.0.1 -p {} {arguments}", self.plain.port()))
    }

    fn psql(&self, statement: &str) -> Command {
        let (socket, port) = (self.directory.path().display(), self.address.port());
        let options = format!("-XAt -h {socket} -p {port} -U basalt postgres -c");
        let mut psql = self.command(postgres("psql"), &options);
        psql.arg(statement);
        psql
    }

    fn kcat(&self, arguments: &str) -> Command {
        self.command("kcat", &format!("-b {} {arguments}", self.plain))
    }

    fn subscriber(&self, arguments: &str) -> Command {
        let session = format!("-u basalt -P {PASSWORD} -i reader -c -q 1 -t events");
        let port = self.plain.port();
        self.command("mosquitto_sub", &format!("-h 127.0.0.1 -p {port} {session} {arguments}"))
    }

    /// A request to RabbitMQ's HTTP API.
    fn management(&self, path: &str, body: &str) -> Command {
        let url = format!("http://{}/api/{path}", self.plain);
        let mut curl = self.command("curl", &format!("-sf --noproxy * -u basalt:{PASSWORD} {url}"));
        curl.args(if body.is_empty() { Vec::new() } else { vec!["--data", body] });
        curl
    }

    /// A connection to NATS that subscribes to every subject, and reads nothing.
    pub fn wildcard_subscriber(&self) -> TcpStream {
        self.nats("SUB > 1").0
    }

    /// Logs in and sends `subscription`. Returns once the server has processed it.
    fn nats(&self, subscription: &str) -> (TcpStream, BufReader<TcpStream>) {
        let mut stream = TcpStream::connect(self.address).expect("NATS is running");
        stream.set_nodelay(true).expect("a socket");
        let mut reader = BufReader::new(stream.try_clone().expect("a socket"));
        reader.read_line(&mut String::new()).expect("its greeting");
        let login = json!({ "user": "basalt", "pass": PASSWORD, "verbose": false });
        let commands = format!("CONNECT {login}\r\n{subscription}\r\nPING\r\n");
        stream.write_all(commands.as_bytes()).expect("sent");
        reader.read_line(&mut String::new()).expect("its reply");
        (stream, reader)
    }

    /// Connects to NATS, and returns a function that calls JetStream's API.
    fn jetstream(&self) -> impl FnMut(&str, Value) -> Value {
        let (mut stream, mut reader) = self.nats("SUB reply 1");
        move |call, request| {
            let length = request.to_string().len();
            let message = format!("PUB $JS.API.{call} reply {length}\r\n{request}\r\n");
            stream.write_all(message.as_bytes()).expect("sent");
            let lines = reader.by_ref().lines().map(|line| line.expect("a line"));
            parse(&lines.skip_while(|line| !line.starts_with("MSG")).nth(1).expect("a reply"))
        }
    }
}
