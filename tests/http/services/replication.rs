//! Replication over HTTP, between servers that each have drives and a clock of their own.

mod catalog;
mod deletes;
mod events;
mod existing;
mod from_minio;
mod operating;
mod other_targets;
mod random_etags;
mod receiving;
mod scale;
mod sending;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner};
use basalt_fixture::admin::{ROOT, TestAdminResponse, ask, put_sealed};
use basalt_fixture::world::{Response, World, refused};
use basalt_s3::testing::{ACCESS, CAROL, NOW_MS, SECRET, TestRequest};
use basalt_sets::wrapping::WrappingKeys;
use basalt_store::testing::{TestStore, free_orphans, settle_all};
use basalt_transport::outbound::{self, OutboundRequest};
use serde_json::{Value, json};

const STATUS: &str = "x-amz-replication-status";
const ENABLED: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const MARKERS: &str = "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>";
const REMOVALS: &str = "<DeleteReplication><Status>Enabled</Status></DeleteReplication>";
const EXISTING: &str =
    "<ExistingObjectReplication><Status>Enabled</Status></ExistingObjectReplication>";

/// A server whose `bucket` keeps versions. Parts may be short.
fn versioned(seed: u64) -> World {
    let store = TestStore::with_parts(seed, NOW_MS as i64, 1).upgraded();
    let world = World::over(store, false, |_| {});
    assert_eq!(world.ask("PUT", "/bucket", &[], b"").status, 200);
    assert_eq!(world.ask("PUT", "/bucket?versioning", &[], ENABLED).status, 200);
    world
}

/// Servers that reach each other as `0.test`, `1.test` and so on.
struct Sites {
    worlds: Vec<World>,
    down: Cell<Option<usize>>,
    /// One answers, and reaches nobody meanwhile: the simulation of who asks stands still.
    is_answering: Cell<bool>,
    /// Method and address of all that was sent, except for the probes of a new rule.
    heard: RefCell<Vec<String>>,
}

impl Sites {
    /// Nobody sends yet.
    fn new(count: u64) -> Rc<Self> {
        let worlds = (1..=count).map(versioned).collect();
        let (down, is_answering, heard) = Default::default();
        let sites = Rc::new(Self { worlds, down, is_answering, heard });
        sites.worlds.iter().for_each(|world| sites.connect(world));
        sites
    }

    fn connect(self: &Rc<Self>, world: &World) {
        let sites = Rc::downgrade(self);
        world.connect_to(move |errand| sites.upgrade()?.answer(errand));
    }

    fn answer(&self, errand: &OutboundRequest) -> Option<outbound::Response> {
        if !is_probe(errand) {
            self.heard.borrow_mut().push(format!("{} {}", errand.method, errand.to));
        }
        let site: usize = errand.to.host()?.strip_suffix(".test")?.parse().ok()?;
        if self.down.get() == Some(site) || self.is_answering.replace(true) {
            return None;
        }
        let response = deliver(&self.worlds[site], errand);
        self.is_answering.set(false);
        response
    }

    fn pass(&self, seconds: u64) {
        for _ in 0..seconds {
            self.worlds.iter().for_each(|world| world.simulation.run_for(Duration::from_secs(1)));
        }
    }

    /// How often something was sent that begins so.
    fn count(&self, beginning: &str) -> usize {
        self.heard.borrow().iter().filter(|line| line.starts_with(beginning)).count()
    }
}

fn is_probe(request: &OutboundRequest) -> bool {
    request.to.path().ends_with(".basalt-replication-check")
}

fn deliver(world: &World, errand: &OutboundRequest) -> Option<outbound::Response> {
    let method =
        ["GET", "HEAD", "PUT", "POST", "DELETE"].into_iter().find(|one| errand.method == **one)?;
    let mut request = TestRequest::new(method, errand.to.path(), "");
    request.query = errand.to.query().unwrap_or_default().to_owned();
    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    request.headers =
        errand.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
    let Response { status, headers, body } = world.send(&request, &errand.body);
    Some(outbound::Response { status: status.try_into().ok()?, headers, body: body.into() })
}

/// Has drives free all that nothing needs.
fn tidy(world: &World) {
    world.let_readers_go();
    let store = world.store.clone();
    world.simulation.block_on(&world.runtime, async move {
        settle_all(&store).await;
        free_orphans(&store).await;
    });
}

fn start_sender(world: &World) {
    let runner = Runner::new(world.runtime.clone());
    world.server().replicator().start(&runner, Ownership::Local);
}

fn set_target(world: &World, site: usize, more: &Value) -> TestAdminResponse {
    let mut target = json!({
        "endpoint": format!("{site}.test"),
        "credentials": { "accessKey": ACCESS, "secretKey": SECRET },
        "targetbucket": "bucket",
        "type": "replication",
    });
    for (member, value) in more.as_object().into_iter().flatten() {
        target[member] = value.clone();
    }
    put_sealed(world, ROOT, ("PUT", "set-remote-target?bucket=bucket"), &target)
}

/// A rule with `more` in it, for a target that is set for it.
fn rule(world: &World, site: usize, more: &str) -> String {
    let response = set_target(world, site, &Value::Null);
    let arn = response.document.as_str().unwrap_or_else(|| panic!("{response:?}"));
    format!(
        "<Rule><Status>Enabled</Status><Priority>{site}</Priority>{more}\
         <Destination><Bucket>{arn}</Bucket></Destination></Rule>"
    )
}

fn set_rules(world: &World, rules: &str) -> Response {
    let document = format!("<ReplicationConfiguration>{rules}</ReplicationConfiguration>");
    world.ask("PUT", "/bucket?replication", &[], document.as_bytes())
}

fn replicate(world: &World, site: usize, more: &str) {
    let answer = set_rules(world, &rule(world, site, more));
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// Id, time, ETag and size of every version, and which are current.
fn versions(world: &World) -> String {
    world.ask("GET", "/bucket?versions", &[], b"").text().to_owned()
}

fn put(world: &World, key: &str, headers: &[(&str, &str)], body: &[u8]) -> String {
    let answer = world.ask("PUT", &format!("/bucket/{key}"), headers, body);
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.header("x-amz-version-id").to_owned()
}

fn status(world: &World, key: &str) -> String {
    world.ask("HEAD", &format!("/bucket/{key}"), &[], b"").header(STATUS).to_owned()
}

#[test]
fn a_target_is_accepted_only_if_it_can_store_replicas() {
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    assert_eq!(there.ask("PUT", "/plain", &[], b"").status, 200);
    let unanswered = "XMinioAdminReplicationRemoteConnectionError";
    for (more, status, code) in [
        (json!({"targetbucket": "absent"}), 404, "XMinioAdminRemoteTargetNotFoundError"),
        (json!({"targetbucket": "plain"}), 400, "RemoteTargetNotVersionedError"),
        (json!({"endpoint": "nobody.test"}), 400, unanswered),
        (json!({"credentials": {"accessKey": ACCESS, "secretKey": "another"}}), 400, unanswered),
        (json!({"endpoint": "user@1.test"}), 400, "XMinioAdminInvalidArgument"),
        (json!({"edge": true}), 501, "NotImplemented"),
        (json!({"storageclass": "STANDARD"}), 501, "NotImplemented"),
    ] {
        set_target(here, 1, &more).is(status, code);
    }
    let lock = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    assert_eq!(here.ask("PUT", "/bucket?object-lock", &[], lock).status, 200);
    set_target(here, 1, &Value::Null).is(400, "ReplicationDestinationMissingLockError");
    assert_eq!(ask(here, ROOT, "GET", "list-remote-targets?bucket=bucket").document, json!([]));
}

#[test]
fn only_administrators_manage_targets_and_their_secrets_are_never_shown() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, "");
    let listed = ask(here, ROOT, "GET", "list-remote-targets?bucket=bucket&type=").document;
    assert!(!listed.to_string().contains(SECRET), "{listed}");
    let arn = listed[0]["arn"].as_str().expect("one is there");
    assert_eq!(
        set_target(here, 1, &Value::Null).document,
        arn,
        "the same bucket is the same target"
    );
    let store = here.store.clone();
    let kept = here
        .simulation
        .block_on(&here.runtime, async move { store.values().list("remote-target/").await });
    let kept = String::from_utf8(kept.expect("all is well")[0].1.to_vec()).expect("JSON");
    assert!(kept.contains("sealed") && !kept.contains(SECRET), "{kept}");

    let remove = format!("remove-remote-target?bucket=bucket&arn={arn}");
    ask(here, CAROL, "GET", "list-remote-targets?bucket=bucket").is(403, "AccessDenied");
    ask(here, CAROL, "DELETE", &remove).is(403, "AccessDenied");
    put_sealed(here, CAROL, ("PUT", "set-remote-target?bucket=bucket"), &listed[0])
        .is(403, "AccessDenied");
    for method in ["GET", "PUT", "DELETE"] {
        refused(&here.ask_as(CAROL, method, "/bucket?replication", &[], b""), 403, "AccessDenied");
    }
    ask(here, ROOT, "DELETE", &remove).is(400, "XMinioAdminRemoteRemoveDisallowed");
    assert_eq!(here.ask("DELETE", "/bucket?replication", &[], b"").status, 200);
    ask(here, ROOT, "DELETE", &remove).is(404, "XMinioAdminRemoteTargetNotFoundError");
}

#[test]
fn rules_and_targets_have_limits() {
    use basalt_fixture::limits::{check, check_call};
    let sites = Sites::new(2);
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    let one = rule(here, 1, "");
    check("replication rules", 1000, 200, |count| {
        let numbered = |number| one.replace("<Priority>1<", &format!("<Priority>{number}<"));
        set_rules(here, &(0..count).map(numbered).collect::<String>())
    });
    check("ID of a replication rule", 255, 200, |count| {
        set_rules(here, &one.replace("<Rule>", &format!("<Rule><ID>{}</ID>", "é".repeat(count))))
    });
    let add_target = |number: usize| {
        let bucket = format!("bucket{number}");
        there.ask("PUT", &format!("/{bucket}"), &[], b"");
        there.ask("PUT", &format!("/{bucket}?versioning"), &[], ENABLED);
        set_target(here, 1, &json!({ "targetbucket": bucket }))
    };
    (2..16).for_each(|number| add_target(number).is_done());
    check_call("replication targets of a bucket", 16, 200, add_target);
}

#[test]
fn the_secret_of_a_target_survives_a_change_of_the_root_credentials() {
    let sites = Sites::new(2);
    replicate(&sites.worlds[0], 1, "");
    let renewed = sites.worlds[0].beside_with(|settings| {
        settings.wrapping = WrappingKeys::new([8; 32], vec![[7; 32]]);
    });
    // The second time the former key is given up.
    for _ in 0..2 {
        let identities = renewed.server().identities().clone();
        let renew = async move { identities.renew_keys().await };
        renewed.simulation.block_on(&renewed.runtime, renew).expect("all is well");
    }
    sites.connect(&renewed);
    start_sender(&renewed);
    put(&renewed, "key", &[], b"data");
    sites.pass(3);
    assert_eq!(status(&sites.worlds[1], "key"), "REPLICA");
}

#[test]
fn rules_are_returned_unchanged_and_unsupported_elements_are_refused() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    let filter =
        "<Filter><And><Prefix>in/</Prefix><Tag><Key>a</Key><Value>b</Value></Tag></And></Filter>";
    let good = rule(here, 1, &format!("<ID>one</ID>{filter}{MARKERS}"));
    let in_destination =
        |more: &str| good.replace("</Destination>", &format!("{more}</Destination>"));
    for (rules, status, code, word) in [
        (in_destination("<ReplicationTime/>"), 501, "NotImplemented", "ReplicationTime"),
        (
            in_destination("<StorageClass>GLACIER</StorageClass>"),
            400,
            "InvalidStorageClass",
            "StorageClass",
        ),
        (format!("{good}<Role>arn:aws:iam::1:role/a</Role>"), 501, "NotImplemented", "Role"),
        (good.replace("<ID>one</ID>", "<Suffix/>"), 400, "MalformedXML", "Suffix"),
        (good.repeat(2), 400, "InvalidRequest", "priority"),
        (
            good.replace(":bucket<", ":other<"),
            404,
            "XMinioAdminRemoteTargetNotFoundError",
            ":other",
        ),
    ] {
        let answer = set_rules(here, &rules);
        refused(&answer, status, code);
        assert!(answer.text().contains(word), "{answer:?}");
    }
    let with_id = |characters| good.replace(">one<", &format!(">{}<", "é".repeat(characters)));
    assert!(set_rules(here, &with_id(256)).text().contains("255 characters"));
    let metrics = |status| in_destination(&format!("<Metrics><Status>{status}</Status></Metrics>"));
    refused(&set_rules(here, &metrics("Enabled")), 501, "NotImplemented");
    for rules in [with_id(255), metrics("Disabled")] {
        assert_eq!(set_rules(here, &rules).status, 200);
    }
    assert_eq!(set_rules(here, &good).status, 200);
    let response = here.ask("GET", "/bucket?replication", &[], b"");
    assert!(response.text().contains(filter) && response.text().contains(MARKERS), "{response:?}");
    assert_eq!(here.ask("PUT", "/bucket?replication", &[], &response.body).status, 200);
    assert_eq!(here.ask("GET", "/bucket?replication", &[], b"").text(), response.text());
}

#[test]
fn a_bucket_with_rules_keeps_its_versions() {
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    let suspended =
        b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>";
    let rules = rule(here, 1, "");
    assert_eq!(set_rules(here, &rules).status, 200);
    refused(&here.ask("PUT", "/bucket?versioning", &[], suspended), 409, "InvalidBucketState");
    let forced = here.ask("DELETE", "/bucket", &[("x-minio-force-delete", "true")], b"");
    refused(&forced, 405, "MethodNotAllowed");
    assert_eq!(here.ask("DELETE", "/bucket?replication", &[], b"").status, 200);
    assert_eq!(here.ask("DELETE", "/bucket?replication", &[], b"").status, 204, "there are none");
    assert_eq!(here.ask("PUT", "/bucket?versioning", &[], suspended).status, 200);
    refused(&set_rules(here, &rules), 409, "InvalidBucketState");
}
