//! Tests of the catalog over HTTP, on simulated drives. Iceberg's own suites cover the common
//! operations (`cargo xtask clients --only iceberg-java`), and the simulation covers races.
#![cfg(test)]

mod access;
mod api;
mod bucket;
mod doubt;
mod grace_period;
mod histories;
mod image;
mod maintenance;
mod ownership;
mod registration;
mod standby;
mod writer;

use basalt_encoding::date;
use basalt_engine::seam::Clock;
use basalt_fixture::admin::{ROOT, Signer};
use basalt_fixture::iceberg::{CATALOG, namespace_path, new_table, table_path};
use basalt_fixture::world::{Response, World, plain, world};
use basalt_s3::testing::{Pipe, TestRequest};
use serde_json::{Value, json};

/// The status and the document of a response.
type Reply = (u16, Value);

/// A client of the catalog, which asks for vended credentials.
#[derive(Clone, Copy)]
struct Client<'a> {
    world: &'a World,
    signer: Signer,
    token: Option<&'a str>,
}

/// A server whose bucket has the namespaces `sales` and `hr`.
fn lake() -> World {
    let world = world().at_newest_level();
    for name in ["sales", "hr"] {
        root(&world).expect("POST", "namespaces", &json!({"namespace": [name]}));
    }
    world
}

fn root(world: &World) -> Client<'_> {
    Client { world, signer: ROOT, token: None }
}

impl Client<'_> {
    /// A request to any API of the server.
    fn send(&self, method: &'static str, target: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let headers = [("x-iceberg-access-delegation", "vended-credentials")];
        let response = self.ask(method, target, &headers, body);
        (response.status, response.body)
    }

    fn ask(
        &self,
        method: &'static str,
        target: &str,
        headers: &[(&'static str, &str)],
        body: &[u8],
    ) -> Response {
        self.world.send(&self.sign(method, target, headers, body), body)
    }

    /// Sends a request, and does not wait for its response.
    fn begin(&self, method: &'static str, target: &str, body: &[u8]) -> Pipe {
        let pipe = self.world.connect();
        pipe.send(&self.sign(method, target, &[], body).wire(body));
        pipe
    }

    /// Signs for the server's time, which a test may have moved.
    fn sign(
        &self,
        method: &'static str,
        target: &str,
        headers: &[(&'static str, &str)],
        body: &[u8],
    ) -> TestRequest {
        let (mut headers, now) = (headers.to_vec(), date::compact(self.world.runtime.wall().0));
        headers.extend(self.token.map(|token| ("x-amz-security-token", token)));
        let mut head = plain(method, target, &headers, body).with("x-amz-date", &now);
        head.scope.timestamp = now;
        head.by(self.signer).sign()
    }

    fn call(&self, method: &'static str, path: &str, body: &Value) -> Reply {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, body) = self.send(method, &format!("{CATALOG}/{path}"), body.as_bytes());
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    #[track_caller]
    fn expect(&self, method: &'static str, path: &str, body: &Value) -> Value {
        let (status, document) = self.call(method, path, body);
        assert!(status < 300, "{method} {path}: {status} {document}");
        document
    }

    fn try_create(&self, name: &str, location: Option<&str>) -> Reply {
        self.call("POST", &format!("{}/tables", namespace_path(name)), &new_table(name, location))
    }

    #[track_caller]
    fn create(&self, name: &str, location: Option<&str>) -> Value {
        self.expect("POST", &format!("{}/tables", namespace_path(name)), &new_table(name, location))
    }

    fn load(&self, name: &str) -> Reply {
        self.call("GET", &table_path(name), &Value::Null)
    }

    fn update(&self, name: &str, update: &Value) -> Reply {
        self.call("POST", &table_path(name), &json!({"requirements": [], "updates": [update]}))
    }

    fn purge(&self, name: &str) -> Reply {
        self.call("DELETE", &format!("{}?purgeRequested=True", table_path(name)), &Value::Null)
    }
}

#[track_caller]
fn assert_fails((status, document): Reply, expected: u16, text: &str) {
    let message = document["error"]["message"].as_str().unwrap_or_default();
    assert!(status == expected && message.contains(text), "{status} {document}");
}

/// The S3 request path of a location.
fn path_of(location: &Value) -> String {
    location.as_str().expect("a location").replace("s3://", "/")
}

fn keys(world: &World) -> Vec<String> {
    let listing = root(world).ask("GET", "/bucket", &[], b"");
    assert_eq!(listing.element("IsTruncated"), "false");
    listing.elements("Key").into_iter().map(str::to_owned).collect()
}
