//! A simulated server with something of every kind in it. It contacts only the simulation.

use std::cell::OnceCell;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner};
use basalt_encoding::date;
use basalt_engine::seam::Clock;
use basalt_engine::sim::RunEnd;
use basalt_fixture::admin::{ROOT, put_text, send};
use basalt_fixture::node::incoming;
use basalt_fixture::requests::{WITH_LOCK, content_md5, master};
use basalt_fixture::world::{Response, World, plain};
use basalt_s3::testing::{ACCESS, NOW_MS, SECRET, TestRequest};
use basalt_store::testing::TestStore;
use basalt_transport::outbound::{self, testing::response};

use super::documents::{GROUP, LDAP, POLICY, PUBLIC, REPLICATION, TARGET, TIER, USER};
use super::inputs::Inputs;
use super::routes::{Api, Route};

pub(super) struct Server {
    world: World,
    arn: String,
    upload: String,
    /// The access key that admin calls are about.
    key: &'static str,
}

pub(super) struct Outcome {
    pub(super) status: u16,
    /// Of a stream, its beginning.
    pub(super) body: Vec<u8>,
}

/// A second simulated server answers for all hosts: as a replication target, a tier and a webhook.
fn connect_others(world: &World) {
    let other = OnceCell::new();
    world.connect_to(move |request| {
        let other: &World = other.get_or_init(|| {
            let other = World::over(TestStore::apart(2, NOW_MS as i64).upgraded(), false, |_| {});
            assert_eq!(other.ask("PUT", "/bucket", &[WITH_LOCK], b"").status, 200);
            assert_eq!(other.ask("PUT", "/cold", &[], b"").status, 200);
            other
        });
        if !request.headers.contains_key("authorization") {
            return Some(response(200, &[], ""));
        }
        let Response { status, headers, body } = other.send(&incoming(request), &request.body);
        assert_ne!(status, 500, "the other server");
        Some(outbound::Response { status: status.try_into().ok()?, headers, body: body.into() })
    });
}

impl Server {
    pub(super) fn new(route: &Route) -> Self {
        let store = TestStore::with_parts(1, NOW_MS as i64, 1).upgraded();
        let world = World::over(store, true, |settings| {
            (settings.wrapping, settings.scheme) = (master(7, &[]), "https");
        });
        world.adjust(&[("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook", "http://hook.test")]);
        connect_others(&world);
        assert_eq!(world.ask("PUT", "/bucket", &[WITH_LOCK], b"").status, 200);
        assert_eq!(world.ask("PUT", "/bucket?policy", &[], PUBLIC.as_bytes()).status, 204);
        let name = route.name().to_lowercase();
        let is_about = |parts: &str| parts.split(' ').any(|part| name.contains(part));
        let key = if is_about("service-account access-key") { "bobs-key" } else { "bob" };
        let mut server = Self { world, arn: String::new(), upload: String::new(), key };
        // Each encrypted body costs a key derivation, so a route gets only what it may use.
        if is_about("replication resync target bucket-metadata") {
            server.add_replication();
        }
        if is_about("user group policy policies account access-key iam") && route.api == Api::Admin
        {
            server.add_identities();
        }
        if is_about("tier/ tier-") {
            put_text(&server.world, ("PUT", "tier"), &server.fill(TIER)).is_done();
        }
        if is_about("ldap") && !is_about("idp-config") {
            server.world.directory.set(vec![("uid=ann,dc=test", "word", vec![("uid", "ann")])]);
            let (account, password) = basalt_iam::providers::ldap::testing::ACCOUNT;
            let text =
                format!("{LDAP} lookup_bind_dn={account} lookup_bind_password=\"{password}\"");
            put_text(&server.world, ("PUT", "idp-config/ldap/_"), &text).is_done();
        }
        server.add_objects();
        server
    }

    fn add_replication(&mut self) {
        let world = &self.world;
        let target =
            put_text(world, ("PUT", "set-remote-target?bucket=bucket"), &self.fill(TARGET));
        self.arn = target.document.as_str().unwrap_or_else(|| panic!("{target:?}")).to_owned();
        let rules = world.ask("PUT", "/bucket?replication", &[], self.fill(REPLICATION).as_bytes());
        assert_eq!(rules.status, 200, "{rules:?}");
        world.server().replicator().start(&Runner::new(world.runtime.clone()), Ownership::Local);
    }

    fn add_identities(&self) {
        let world = &self.world;
        put_text(world, ("PUT", "add-user?accessKey=bob"), USER).is_done();
        send(world, ROOT, ("PUT", "add-canned-policy?name=own"), POLICY.as_bytes()).is_done();
        send(world, ROOT, ("PUT", "update-group-members"), GROUP.as_bytes()).is_done();
        if self.key != "bob" {
            let key = r#"{"targetUser":"bob","accessKey":"bobs-key","secretKey":"a long secret"}"#;
            put_text(world, ("PUT", "add-service-account"), key).is_done();
        }
    }

    fn add_objects(&mut self) {
        self.ask("PUT", "/bucket/key", b"data");
        self.ask("PUT", "/bucket/source", b"data");
        let begun = self.ask("POST", "/bucket/key?uploads", b"");
        let id = String::from_utf8_lossy(&begun.body).into_owned();
        let id = id.split_once("<UploadId>").and_then(|(_, rest)| rest.split_once('<'));
        self.upload = id.unwrap_or_default().0.to_owned();
        self.ask("PUT", &self.fill("/bucket/key?partNumber=1&uploadId=$upload"), b"data");
    }

    /// A value that was accepted must not make later requests fail either.
    pub(super) fn use_stored_state(&mut self, route: &Route, inputs: &Inputs) {
        if route.api == Api::S3 {
            let subresource = route.parameters.first().map_or("", |(name, _)| name);
            self.ask("GET", &format!("{}?{subresource}", route.path), b"");
            self.ask("GET", "/bucket/key", b"");
            self.ask("GET", "/bucket?versions&metadata=true", b"");
        }
        if route.label.contains("Upload") || inputs.one_in(4) {
            self.add_objects();
        }
        if route.api == Api::Admin {
            let lists = [
                "list-canned-policies",
                "groups",
                "accountinfo",
                "tier",
                "list-remote-targets?bucket=bucket",
            ];
            self.ask("GET", &format!("/minio/admin/v3/{}", inputs.pick(&lists)), b"");
        }
    }

    pub(super) fn fill(&self, text: &str) -> String {
        let text = text.replace("$root", ACCESS).replace("$secret", SECRET);
        text.replace("$arn", &self.arn).replace("$upload", &self.upload).replace("$key", self.key)
    }

    /// With the present time, and the checksum that some operations require.
    pub(super) fn dated(&self, mut request: TestRequest, body: &[u8]) -> TestRequest {
        let now = date::compact(self.world.runtime.wall().0);
        request.scope.timestamp.clone_from(&now);
        if !body.is_empty() {
            request = request.with("content-md5", &content_md5(body));
        }
        request.with("x-amz-date", &now)
    }

    fn ask(&self, method: &'static str, target: &str, body: &[u8]) -> Outcome {
        self.exchange(&self.dated(plain(method, target, &[], body), body).sign().wire(body))
    }

    /// Panics unless a response begins, with another status than 500.
    pub(super) fn exchange(&self, wire: &[u8]) -> Outcome {
        let (pipe, simulation) = (self.world.connect(), &self.world.simulation);
        pipe.send(wire);
        let has_ended = || pipe.peek(|bytes| !bytes.is_empty()) || pipe.is_closed();
        assert_eq!(simulation.run_until(has_ended, Duration::from_secs(200)), RunEnd::Reached);
        let is_stream =
            pipe.peek(|bytes| String::from_utf8_lossy(bytes).contains("encoding: chunked"));
        simulation.run_for(Duration::from_millis(if is_stream { 2500 } else { 5 }));
        let bytes = pipe.receive_bytes();
        pipe.close();
        let head = bytes.windows(4).position(|four| four == b"\r\n\r\n").expect("no response");
        let status = String::from_utf8_lossy(&bytes[9..12]).parse().expect("a status");
        let body = bytes[head + 4..].to_vec();
        let text = String::from_utf8_lossy(&body);
        let message =
            text.split_once("Message").and_then(|(_, rest)| rest.split(['<', ',']).next());
        assert!(status != 500 && !text.contains("<Code>InternalError"), "500 {message:?}");
        Outcome { status, body }
    }
}
