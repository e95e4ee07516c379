//! A seeded property test: no parameter, header or body of any S3, STS or admin route causes a
//! panic or a 500.
//!
//! Routes and names come from the server's own source, so new ones are covered without a change
//! here. `BASALT_FUZZ_SEED` chooses the seed, `BASALT_FUZZ_INPUTS` the requests per route, and
//! `BASALT_FUZZ_ROUTE` limits the run to routes whose name contains it.

mod documents;
mod inputs;
mod routes;
mod server;
mod source;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_encoding::percent::encoded;
use basalt_fixture::form::TestForm;
use basalt_s3::testing::{NOW_MS, SECRET, TestRequest, sha256_hex};

use inputs::Inputs;
use routes::{Api, Route};
use server::{Outcome, Server};
use source::Names;

const REQUESTS_PER_ROUTE: u64 = 40;
/// An encrypted response costs an Argon2 hash, so it counts as this many requests.
const COST_OF_ENCRYPTED_RESPONSE: u64 = 40;
/// A request may have 64 query parameters.
const NAMES_MAX: usize = 40;
/// Stands for a byte that is not UTF-8 in the headers of an unsigned request.
const NOT_UTF_8: char = '`';

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// The requests to one route.
struct Run<'a> {
    route: &'a Route,
    names: &'a Names,
    inputs: &'a Inputs,
    server: Server,
    /// How many hostile names a request has. It adapts, because the first invalid one hides the others.
    width: usize,
    encrypts_body: bool,
}

impl Run<'_> {
    fn parameters(&self, is_hostile: bool) -> Vec<(String, String)> {
        let Self { route, names, inputs, server, .. } = self;
        let mut parameters = route.parameters.clone();
        parameters.iter_mut().for_each(|(_, value)| *value = server.fill(value));
        for _ in 0..if is_hostile { self.width } else { 0 } {
            let name = match inputs.one_in(8) && !parameters.is_empty() {
                true => inputs.pick(&parameters).0.clone(),
                false => inputs.pick(&names.parameters).clone(),
            };
            parameters.retain(|(there, _)| *there != name);
            parameters.push((name, inputs.value(names)));
        }
        parameters
    }

    fn body(&self, is_hostile: bool) -> Vec<u8> {
        let document = self.server.fill(&documents::of(self.route, self.inputs));
        let document = match is_hostile {
            true => self.inputs.spoiled(&document, self.names),
            false => document.into_bytes(),
        };
        let body = documents::packed(self.route, document);
        match self.encrypts_body && !self.inputs.one_in(20) {
            true => encrypt_admin_body_fast(SECRET, &body),
            false => body,
        }
    }

    fn with_hostile_headers(&self, mut request: TestRequest, count: usize) -> TestRequest {
        for _ in 0..count {
            let name = match self.inputs.one_in(8) {
                true => self.inputs.pick(&request.headers).0.clone(),
                false => self.inputs.pick(&self.names.headers).clone(),
            };
            let mut value = self.inputs.value(self.names);
            value.retain(|one| !one.is_ascii_control());
            // Otherwise most requests would fail on the limit for all headers.
            value.truncate(value.floor_char_boundary(6000 / count));
            request = request.with(&name, value.trim());
        }
        request
    }

    fn request(&self) -> (TestRequest, Vec<u8>) {
        let Self { route, inputs, .. } = self;
        let has_body = matches!(route.method, "PUT" | "POST");
        let has_hostile_body = has_body && inputs.one_in(2);
        let has_hostile_headers =
            !has_hostile_body && inputs.one_in(if route.api == Api::S3 { 2 } else { 10 });
        let parameters = self.parameters(!has_hostile_body && !has_hostile_headers);
        let pair = |(name, value): &(String, String)| format!("{name}={}", encoded(value));
        let mut query = parameters.iter().map(pair).collect::<Vec<_>>().join("&");
        let mut body = if has_body { self.body(has_hostile_body) } else { Vec::new() };
        if route.api == Api::Sts && !has_hostile_body {
            body = std::mem::take(&mut query).into_bytes();
        }
        if inputs.one_in(40) {
            query += *inputs.pick(&["&prefix=%FF", "&%", "&=", "&&", "&versionId=%C3", "&%00=%00"]);
        }
        let mut path = route.path.clone();
        if route.has_free_path && inputs.one_in(6) {
            path.truncate(path.rfind('/').expect("it is absolute") + 1);
            path += &encoded(&inputs.value(self.names));
        }
        let mut request = TestRequest::new(route.method, &path, &sha256_hex(&body));
        request.query = query;
        request = self.server.dated(request, &body);
        for (name, value) in &route.headers {
            request = request.with(name, value);
        }
        if has_hostile_headers {
            request = self.with_hostile_headers(request, self.width);
        }
        (self.signed(request), body)
    }

    fn signed(&self, request: TestRequest) -> TestRequest {
        match (self.route.api, self.inputs.below(20)) {
            _ if request.target().is_err() => request,
            (Api::Sts, 0..10) | (Api::S3 | Api::Public, 0..3) => request,
            (Api::Sts, _) => request.for_tokens().sign(),
            (Api::S3, 3) => request.sign_2(),
            (Api::S3, 4) => request.presign_with_headers(&encoded(&self.inputs.number())),
            (Api::S3, 5) => request.presign_2(*self.inputs.pick(&[0, NOW_MS, 1 << 63, u64::MAX])),
            (_, 6) => self.with_hostile_headers(request.sign(), 1),
            _ => request.sign(),
        }
    }

    /// Sends one request, and returns its cost.
    fn step(&mut self, sent: &mut String) -> u64 {
        let (request, body) = self.request();
        let mut wire = request.wire(&body);
        let head = wire.len() - body.len();
        let body_text = String::from_utf8_lossy(&body);
        *sent = format!("{:.1500}{body_text:.600}", String::from_utf8_lossy(&wire[..head]));
        if request.header("authorization").is_none() {
            wire[..head]
                .iter_mut()
                .filter(|byte| **byte == NOT_UTF_8 as u8)
                .for_each(|b| *b = 0xff);
        }
        let Outcome { status, body } = self.server.exchange(&wire);
        self.encrypts_body |= String::from_utf8_lossy(&body).contains("is not encrypted with");
        self.width = match status {
            ..400 => (2 * self.width).min(NAMES_MAX),
            _ if self.inputs.one_in(8) => NAMES_MAX / 2,
            _ => (2 * self.width).div_ceil(3),
        };
        if status < 300 && !matches!(request.method, "GET" | "HEAD") {
            self.server.use_stored_state(self.route, self.inputs);
        }
        let is_encrypted = body.len() > 32 && body[32] == 0 && !body.starts_with(b"PK");
        if self.route.api == Api::Admin && is_encrypted { COST_OF_ENCRYPTED_RESPONSE } else { 1 }
    }
}

/// Tries all routes, and then fails with each distinct cause that it has found.
fn check(routes: &[Route], names: &Names) {
    let seed = setting("BASALT_FUZZ_SEED").unwrap_or(1);
    let budget = setting("BASALT_FUZZ_INPUTS").unwrap_or(REQUESTS_PER_ROUTE);
    let only = std::env::var("BASALT_FUZZ_ROUTE").unwrap_or_default();
    let mut failures = BTreeMap::new();
    for route in routes.iter().filter(|route| route.name().contains(&only)) {
        let inputs = &Inputs::new(seed, &route.name());
        let server = Server::new(route);
        let mut run = Run { route, names, inputs, server, width: 4, encrypts_body: false };
        let (mut spent, mut sent) = (0, String::new());
        while spent < budget {
            spent +=
                catch_unwind(AssertUnwindSafe(|| run.step(&mut sent))).unwrap_or_else(|panic| {
                    let cause = panic.downcast_ref::<String>().map(String::as_str);
                    let cause = cause.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
                    let what = format!("{}: {cause:.200}", route.name());
                    failures.entry(what).or_insert_with(|| sent.clone());
                    run.server = Server::new(route);
                    1
                });
        }
    }
    let report: Vec<_> = failures.iter().map(|(what, sent)| format!("== {what}\n{sent}")).collect();
    assert!(report.is_empty(), "BASALT_FUZZ_SEED={seed}\n{}", report.join("\n"));
}

#[test]
#[ignore = "slow"]
fn s3_routes() {
    let routes = routes::of_s3();
    assert!(routes.len() > 90, "only {} routes were found", routes.len());
    check(&routes, &Names::of(&["s3/src", "http/src/server"]));
}

#[test]
#[ignore = "slow"]
fn admin_routes() {
    let routes = routes::of_admin();
    assert!(routes.len() > 100, "only {} routes were found", routes.len());
    check(
        &routes,
        &Names::of(&["admin/src/api", "admin/src/calls", "admin/src/status", "services/src/sites"]),
    );
}

#[test]
#[ignore = "slow"]
fn sts_and_monitoring_routes() {
    let routes = routes::of_sts_and_monitoring();
    assert!(routes.len() > 10, "only {} routes were found", routes.len());
    check(&routes, &Names::of(&["http/src/sts", "admin/src/monitoring"]));
}

#[test]
fn post_uploads() {
    let seed = setting("BASALT_FUZZ_SEED").unwrap_or(1);
    let (inputs, names) = (Inputs::new(seed, "POST"), Names::of(&["s3/src"]));
    let world = basalt_fixture::requests::keyed();
    for _ in 0..10 * setting("BASALT_FUZZ_INPUTS").unwrap_or(REQUESTS_PER_ROUTE) {
        let kind = *inputs.pick(&[&names.headers, &names.parameters]);
        let name = inputs.pick(kind);
        let (value, form) = (inputs.value(&names), TestForm::new("key", b"file"));
        let range =
            format!(r#"["content-length-range", {}, {}]"#, inputs.number(), inputs.number());
        let form = match inputs.below(8) {
            0 => form.condition(&range).sign(),
            1 => {
                let field: &&str = inputs.pick(&["key", "x-amz-date", "policy"]);
                form.sign().spoiled(field, &value)
            }
            _ => form.with(name, &value).sign(),
        };
        let status = form.send(&world).status;
        assert_ne!(status, 500, "BASALT_FUZZ_SEED={seed}: {name}={value:.200} or {range:.200}");
    }
}

/// The fixture's status reports are mocks, so the values that the real ones cannot take are listed here.
#[test]
fn status_reports_refuse_keys_that_are_too_long() {
    use base64::Engine;
    let (world, long) = (basalt_fixture::world::world(), "a".repeat(1100));
    let base64 = |text: &str| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(text);
    for (method, call) in [
        ("GET", format!("degraded-objects?prefix={long}")),
        ("GET", format!("degraded-objects?marker={}", base64(&format!("bucket/null/{long}")))),
        ("GET", format!("takeover/changes?bucket=bucket&after={}", base64(&long))),
        ("POST", format!("heal/bucket/{long}")),
    ] {
        let path = format!("/minio/admin/v3/{call}");
        let body: &[u8] = if method == "POST" { b"{}" } else { b"" };
        assert_eq!(world.ask(method, &path, &[], body).status, 400, "{call:.30}");
    }
}
