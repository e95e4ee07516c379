//! Targets that are not Basalt: one that behaves as MinIO does, and servers that keep less of a replica.

use std::collections::BTreeMap;

use basalt_encoding::date;
use basalt_fixture::world::etag;
use basalt_s3::protocol::replication::{ETAG, MODIFIED};
use basalt_transport::outbound::testing::response;

use super::sending::{LOCK, TAGS, queued};
use super::*;

const SSE: &str = "x-amz-server-side-encryption";
const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const HOLD: &str = "x-amz-object-lock-legal-hold";
const BYPASS: (&str, &str) = ("x-amz-bypass-governance-retention", "true");
const VERSION_ID: &str = "x-amz-version-id";

type Headers = BTreeMap<&'static str, String>;

#[derive(Default)]
struct Target {
    /// The headers of each version's HEAD.
    versions: RefCell<BTreeMap<String, Headers>>,
    /// The subresource of each PUT after the probes, or `data` or `copy`, and whether it bypasses governance.
    writes: RefCell<Vec<String>>,
    /// The response header whose value it does not take from the replica.
    loses: Cell<&'static str>,
    ignores_source_time: Cell<bool>,
    /// The subresource for which it answers 403.
    denies: Cell<&'static str>,
}

impl Target {
    fn of(source: &World) -> Rc<Self> {
        let target = Rc::new(Self::default());
        let server = Rc::clone(&target);
        source.connect_to(move |request| {
            let mut answer = server.answer(request);
            answer.headers.insert("server", http::HeaderValue::from_static("MinIO"));
            Some(answer)
        });
        target
    }

    fn answer(&self, request: &OutboundRequest) -> outbound::Response {
        let query = request.to.query().unwrap_or_default();
        let (subresource, id) = query.split_once("versionId=").unwrap_or((query, ""));
        let error =
            |status, code| response(status, &[], &format!("<Error><Code>{code}</Code></Error>"));
        match (request.method.as_str(), subresource.trim_end_matches(['=', '&'])) {
            ("GET", "versioning") => response(200, &[], std::str::from_utf8(ENABLED).unwrap()),
            ("GET", _) => response(200, &[], ""),
            _ if is_probe(request) => {
                match request.headers[MODIFIED] == "invalid" && !self.ignores_source_time.get() {
                    true => error(400, "InvalidArgument"),
                    false => error(400, "BadDigest"),
                }
            }
            ("HEAD", _) => self.versions.borrow().get(id).map_or(response(404, &[], ""), reply),
            ("DELETE", _) => {
                self.versions.borrow_mut().remove(id);
                response(204, &[(VERSION_ID, id)], "")
            }
            (_, "") if !request.headers.contains_key("x-amz-copy-source") => {
                self.store(id, request)
            }
            (_, name) if !name.is_empty() && name == self.denies.get() => {
                error(403, "AccessDenied")
            }
            (_, name) => {
                let name = if name.is_empty() { "copy" } else { name };
                let bypass =
                    if request.headers.contains_key(BYPASS.0) { " with bypass" } else { "" };
                let is_empty = request.body.starts_with(b"<Retention></");
                let cleared = if is_empty { " cleared" } else { "" };
                self.writes.borrow_mut().push(format!("{name}{cleared}{bypass}"));
                response(200, &[(VERSION_ID, id)], "")
            }
        }
    }

    fn store(&self, id: &str, request: &OutboundRequest) -> outbound::Response {
        self.writes.borrow_mut().push("data".to_owned());
        let text = |name| Some(request.headers.get(name)?.to_str().unwrap().to_owned());
        let kept = [SSE, MODE, UNTIL, HOLD, "x-amz-tagging"].into_iter();
        let mut headers: Headers = kept.filter_map(|name| Some((name, text(name)?))).collect();
        headers.extend(text("x-amz-tagging").map(|_| ("x-amz-tagging-count", "1".to_owned())));
        headers.insert(VERSION_ID, id.to_owned());
        headers.insert("etag", format!("\"{}\"", text(ETAG).unwrap()));
        headers.insert(
            "last-modified",
            date::http(date::parse_iso(&text(MODIFIED).unwrap()).unwrap()),
        );
        match self.loses.get() {
            VERSION_ID => headers.insert(VERSION_ID, format!("own{}", self.writes.borrow().len())),
            "etag" => headers.insert("etag", etag(b"other")),
            "last-modified" => headers.insert("last-modified", date::http(NOW_MS + 3_600_000)),
            name => headers.remove(name),
        };
        self.versions.borrow_mut().insert(headers[VERSION_ID].clone(), headers.clone());
        reply(&headers)
    }

    fn set(&self, id: &str, name: &'static str, value: &str) {
        self.versions.borrow_mut().get_mut(id).unwrap().insert(name, value.to_owned());
    }
}

fn reply(headers: &Headers) -> outbound::Response {
    let pairs: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    response(200, &pairs, "")
}

/// A source with object lock and a master key.
fn source() -> (World, Rc<Target>) {
    let world = versioned(1);
    world.store.keyring().wrap_with(WrappingKeys::new([1; 32], Vec::new()).named("key"));
    assert_eq!(world.ask("PUT", "/bucket?object-lock", &[], LOCK).status, 200);
    let target = Target::of(&world);
    replicate(&world, 1, REMOVALS);
    start_sender(&world);
    (world, target)
}

fn pass(world: &World, seconds: u64) {
    world.simulation.run_for(Duration::from_secs(seconds));
}

fn last_error(world: &World) -> String {
    ask(world, ROOT, "GET", "list-remote-targets?bucket=bucket").document[0]["lastError"]
        .to_string()
}

#[test]
fn an_update_sends_only_what_differs_and_never_a_copy() {
    let governed = [(MODE, "GOVERNANCE"), (UNTIL, "2030-01-01T00:00:00Z")];
    let headers =
        [&governed[..], &[(SSE, "AES256"), (HOLD, "ON"), ("x-amz-tagging", "a=b")]].concat();
    let shorter = b"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2020-01-01T00:00:00Z</RetainUntilDate></Retention>";
    let changes: [(_, _, &[u8], &[&str]); 6] = [
        ("PUT", "?replication-reset", b"", &[]),
        ("PUT", "/key?tagging", TAGS, &["tagging"]),
        ("DELETE", "/key?tagging", b"", &["tagging"]),
        ("PUT", "/key?legal-hold", b"<LegalHold><Status>OFF</Status></LegalHold>", &["legal-hold"]),
        ("PUT", "/key?retention", shorter, &["retention with bypass"]),
        ("PUT", "/key?retention", b"<Retention/>", &["retention cleared with bypass"]),
    ];
    for (method, path, body, expected) in changes {
        let (world, target) = source();
        put(&world, "key", &headers, b"data");
        pass(&world, 3);
        assert_eq!(target.writes.take(), ["data"]);
        assert!(
            world.ask(method, &format!("/bucket{path}"), &[BYPASS], body).status < 300,
            "{path}"
        );
        pass(&world, 20);
        assert_eq!(target.writes.take(), expected, "{path}");
        assert_eq!(status(&world, "key"), "COMPLETED", "{path}");
    }
}

#[test]
fn a_change_that_the_target_rejects_has_failed() {
    let (world, target) = source();
    put(&world, "key", &[], b"data");
    pass(&world, 3);
    target.denies.set("tagging");
    world.ask("PUT", "/bucket/key?tagging", &[], TAGS);
    pass(&world, 10);
    assert_eq!((status(&world, "key").as_str(), target.writes.take().len()), ("FAILED", 1));
    assert!(last_error(&world).contains("s3:PutObjectTagging"), "{}", last_error(&world));
}

#[test]
fn a_key_with_a_leading_slash_is_not_mixed_with_another() {
    let (world, target) = source();
    put(&world, "/key", &[], b"data");
    pass(&world, 10);
    assert_eq!((status(&world, "/key").as_str(), target.writes.take().len()), ("FAILED", 0));
}

#[test]
fn a_resync_reports_a_replica_that_has_lost_its_encryption() {
    let (world, target) = source();
    let id = put(&world, "key", &[(SSE, "AES256")], b"data");
    pass(&world, 3);
    target.versions.borrow_mut().get_mut(&id).unwrap().remove(SSE);
    world.ask("PUT", "/bucket?replication-reset", &[], b"");
    pass(&world, 20);
    assert_eq!(status(&world, "key"), "FAILED");
    assert!(last_error(&world).contains("encryption"), "{}", last_error(&world));
    target.versions.take();
    pass(&world, 130);
    assert_eq!(target.versions.borrow()[&id][SSE], "AES256");
}

#[test]
fn a_delete_waits_for_protection_that_a_client_has_set_at_the_target() {
    let (world, target) = source();
    let id = put(&world, "key", &[], b"data");
    pass(&world, 3);
    target.set(&id, HOLD, "ON");
    assert_eq!(world.ask("DELETE", &format!("/bucket/key?versionId={id}"), &[], b"").status, 204);
    pass(&world, 10);
    assert_eq!((target.versions.borrow().len(), queued(&world)), (1, json!(1)));
    target.set(&id, HOLD, "OFF");
    pass(&world, 130);
    assert!(target.versions.borrow().is_empty());
}

#[test]
#[ignore = "slow"]
fn the_first_replica_that_differs_from_its_source_is_removed_and_stops_the_target() {
    for (header, word) in [
        (VERSION_ID, "version ID"),
        ("etag", "ETag"),
        ("last-modified", "time"),
        (SSE, "encryption"),
    ] {
        let (world, target) = source();
        target.loses.set(header);
        put(&world, "key", &[(SSE, "AES256")], b"data");
        pass(&world, 3);
        put(&world, "other", &[], b"data");
        pass(&world, 300);
        assert_eq!((target.writes.take().len(), target.versions.take().len()), (1, 0), "{word}");
        assert_eq!(status(&world, "key"), "FAILED");
        assert!(last_error(&world).contains(word), "{}", last_error(&world));
        target.loses.set("");
        replicate(&world, 1, REMOVALS);
        pass(&world, 200);
        assert_eq!(["key", "other"].map(|key| status(&world, key)), ["COMPLETED"; 2], "{word}");
    }
}

#[test]
fn a_rule_for_a_server_that_ignores_the_replication_headers_is_refused() {
    let world = versioned(1);
    let target = Target::of(&world);
    target.ignores_source_time.set(true);
    let answer = set_rules(&world, &rule(&world, 1, ""));
    refused(&answer, 400, "InvalidRequest");
    assert!(answer.text().contains("does not keep version IDs"), "{answer:?}");
}

#[test]
fn a_rule_is_refused_if_the_target_cannot_hold_its_replicas() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let (everything, narrow) =
        (rule(here, 1, ""), rule(here, 1, "<Filter><Prefix>in/</Prefix></Filter>"));
    let is_refused = |rules: &str, word: &str| {
        let answer = set_rules(here, rules);
        assert!(answer.status == 400 && answer.text().contains(word), "{word}: {answer:?}");
    };
    let set_versioning = |inner: &str| {
        let document = format!("<VersioningConfiguration>{inner}</VersioningConfiguration>");
        assert_eq!(there.ask("PUT", "/bucket?versioning", &[], document.as_bytes()).status, 200);
    };
    set_versioning("<Status>Suspended</Status>");
    is_refused(&everything, "not versioned");
    set_versioning("<Status>Enabled</Status><ExcludeFolders>true</ExcludeFolders>");
    is_refused(&everything, "folders");
    set_versioning(
        "<Status>Enabled</Status><ExcludedPrefixes><Prefix>tmp/</Prefix></ExcludedPrefixes>",
    );
    is_refused(&everything, "tmp/");
    assert_eq!(set_rules(here, &narrow).status, 200);
    set_versioning("<Status>Enabled</Status>");

    here.store.keyring().wrap_with(WrappingKeys::new([1; 32], Vec::new()).named("key"));
    let encrypted = b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
        <SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
    assert_eq!(here.ask("PUT", "/bucket?encryption", &[], encrypted).status, 200);
    is_refused(&everything, "encrypted replica");
    assert_eq!(here.ask("PUT", "/bucket?object-lock", &[], LOCK).status, 200);
    is_refused(&everything, "object lock");
    sites.down.set(Some(1));
    assert_eq!(set_rules(here, &everything).status, 200, "an outage proves nothing");
    assert!(!versions(there).contains("<Key>"));
}

#[test]
fn a_rule_is_refused_if_its_credentials_may_not_replicate() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let rules = rule(here, 1, &format!("<Filter><Prefix>in/</Prefix></Filter>{REMOVALS}"));
    let mut actions = vec!["s3:GetBucket*", "s3:PutObject", "s3:DeleteObject"];
    for missing in ["s3:ReplicateObject", "s3:ReplicateDelete", ""] {
        let resources = ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/in/*"];
        let statement =
            json!({"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resources});
        let policy = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
        assert_eq!(there.ask("PUT", "/bucket?policy", &[], policy.as_bytes()).status, 204);
        let (access_key, secret_key) = basalt_s3::testing::ALICE;
        let credentials =
            json!({"credentials": {"accessKey": access_key, "secretKey": secret_key}});
        set_target(here, 1, &credentials).is_done();
        let answer = set_rules(here, &rules);
        assert_eq!(answer.status, if missing.is_empty() { 200 } else { 400 }, "{answer:?}");
        assert!(answer.text().contains(missing), "{answer:?}");
        actions.push(missing);
    }
}
