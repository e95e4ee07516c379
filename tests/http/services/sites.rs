//! Sites over HTTP: servers that each have drives, a clock and a root of their own.

mod admission;
mod convergence;
mod faults;
mod idle;
mod lost_password;
mod operations;
mod recreation;
mod sharing;
mod slow_links;
mod temporary;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{Ownership, Runner};
use basalt_encoding::admin::encryption;
use basalt_fixture::admin::{self, Signer, TestAdminResponse};
use basalt_fixture::world::{Response, World};
use basalt_s3::auth::users::Credentials;
use basalt_s3::testing::{CAROL, NOW_MS, TestRequest};
use basalt_store::testing::TestStore;
use basalt_transport::outbound;
use futures_channel::oneshot;
use futures_util::FutureExt;
use serde_json::{Value, json};

const ROOTS: [Signer; 3] =
    [("root-0", "secret-of-0"), ("root-1", "secret-of-1"), ("root-2", "secret-of-2")];
const ANN: Signer = ("ann", "secret-of-ann");
const KEY: Signer = ("key-of-ann", "secret-of-key");
const REFUSED: &str = "XMinioSiteReplicationInvalidRequest";
const STEP: Duration = Duration::from_millis(100);

/// A request on its way.
struct Sent {
    from: usize,
    host: String,
    request: TestRequest,
    body: Vec<u8>,
    progress: outbound::Progress,
    answer: oneshot::Sender<outbound::Response>,
}

type Choice = fn(&Sent) -> bool;

/// They reach each other as `0.test`, `1.test` and so on, and are called `s0`, `s1`.
#[derive(Default)]
struct Sites {
    worlds: Vec<World>,
    sent: Rc<RefCell<Vec<Sent>>>,
    /// These reach nobody, and nobody reaches them.
    cut_off: RefCell<BTreeSet<usize>>,
    /// These sites respond only at `N.moved.test`.
    moved: RefCell<BTreeSet<usize>>,
    /// The requests that arrive, and whose answers do not.
    loses: Cell<Option<Choice>>,
    /// The requests that stay on their way.
    holds: Cell<Option<Choice>>,
    /// Whether the keeper of each is not in charge.
    is_stopped: Rc<[Cell<bool>; 3]>,
    /// How often each was started. Only its latest server is in charge.
    starts: Rc<[Cell<u32>; 3]>,
    /// Bodies of all requests and their answers.
    heard: RefCell<Vec<(Vec<u8>, Vec<u8>)>>,
    /// What is answered in the place of every site.
    forged: RefCell<Option<Vec<u8>>>,
}

impl Sites {
    fn new(count: usize) -> Self {
        Self::seeded(count, 0)
    }

    fn seeded(count: usize, seed: u64) -> Self {
        let mut sites = Self::default();
        let start = |site| sites.start(site, seed << 8 | (site as u64 + 1));
        sites.worlds = (0..count).map(start).collect();
        sites
    }

    fn joined(count: usize) -> Self {
        let sites = Self::new(count);
        sites.add(0, &(0..count).collect::<Vec<_>>()).is_done();
        sites.settle();
        sites
    }

    /// With empty drives.
    fn start(&self, from: usize, seed: u64) -> World {
        let store = TestStore::apart(seed, NOW_MS as i64).upgraded();
        let root = Credentials::new(ROOTS[from].0, ROOTS[from].1);
        self.connect(from, World::over(store, false, |settings| settings.credentials = root))
    }

    /// Connects a server to the other sites, and starts its workers.
    fn connect(&self, from: usize, world: World) -> World {
        let sent = Rc::clone(&self.sent);
        world.connect_to_slow(move |errand| {
            let methods = ["GET", "HEAD", "PUT", "POST", "DELETE"];
            let method = methods.into_iter().find(|one| errand.method == **one).expect("known");
            let mut request = TestRequest::new(method, errand.to.path(), "");
            request.query = errand.to.query().unwrap_or_default().to_owned();
            let text = |value: &http::HeaderValue| value.to_str().expect("text").to_owned();
            let headers = errand.headers.iter();
            request.headers =
                headers.map(|(name, value)| (name.to_string(), text(value))).collect();
            let (host, body) = (errand.to.host().expect("a host").to_owned(), errand.body.to_vec());
            let (answer, answered) = oneshot::channel();
            let progress = errand.progress.clone();
            sent.borrow_mut().push(Sent { from, host, request, body, progress, answer });
            answered.map(Result::ok).boxed_local()
        });
        let runner = Runner::new(world.runtime.clone());
        world.server().replicator().start(&runner, Ownership::Local);
        let is_stopped = Rc::clone(&self.is_stopped);
        let starts = Rc::clone(&self.starts);
        starts[from].update(|count| count + 1);
        let start = starts[from].get();
        let is_in_charge = async move || !is_stopped[from].get() && starts[from].get() == start;
        world.server().site_replicator().start(&runner, Ownership::when(is_in_charge));
        world
    }

    fn deliver(&self, sent: &Sent) -> Option<Response> {
        let plain = |status, body| Response { status, headers: http::HeaderMap::new(), body };
        if sent.host == "other.test" {
            return Some(plain(426, Vec::new()));
        } else if let Some(forged) = self.forged.borrow().clone() {
            return Some(plain(200, forged));
        }
        let (to, domain) = sent.host.split_once('.')?;
        let to: usize = to.parse().ok()?;
        if domain != if self.moved.borrow().contains(&to) { "moved.test" } else { "test" } {
            return None;
        }
        let is_cut_off = [to, sent.from].iter().any(|site| self.cut_off.borrow().contains(site));
        Some(self.worlds.get(to).filter(|_| !is_cut_off)?.send(&sent.request, &sent.body))
    }

    fn step(&self) {
        self.worlds.iter().for_each(|world| world.simulation.run_for(STEP));
        for sent in self.sent.take() {
            if self.holds.get().is_some_and(|holds| holds(&sent)) {
                self.sent.borrow_mut().push(sent);
                continue;
            }
            let Some(Response { status, headers, body }) = self.deliver(&sent) else { continue };
            if self.loses.get().is_some_and(|loses| loses(&sent)) {
                continue;
            }
            self.heard.borrow_mut().push((sent.body, body.clone()));
            let status = status.try_into().expect("a status");
            drop(sent.answer.send(outbound::Response { status, headers, body: body.into() }));
        }
    }

    /// Lets more time pass than any pause takes.
    fn settle(&self) {
        (0..200).for_each(|_| self.step());
    }

    fn heal(&self) {
        self.cut_off.take();
        self.loses.take();
    }

    /// What is done in between is noticed where it is done, and told afterwards.
    fn apart(&self, work: impl FnOnce()) {
        self.cut_off.replace((0..self.worlds.len()).collect());
        work();
        self.settle();
        self.cut_off.take();
        self.settle();
    }

    /// The others go on meanwhile.
    fn send(&self, site: usize, request: &TestRequest, body: &[u8]) -> Response {
        let pipe = self.worlds[site].connect();
        pipe.send(&request.wire(body));
        while pipe.peek(<[u8]>::is_empty) {
            self.step();
        }
        let response = self.worlds[site].answer(&pipe, false);
        pipe.close();
        response
    }

    fn call_as(
        &self,
        site: usize,
        by: Signer,
        call: (&'static str, &str),
        body: &[u8],
    ) -> TestAdminResponse {
        let response = self.send(site, &admin::request(by, call, body), body);
        TestAdminResponse { status: response.status, document: admin::document(&response, by.1) }
    }

    fn call(&self, site: usize, method: &'static str, path: &str) -> TestAdminResponse {
        self.call_as(site, ROOTS[site], (method, path), b"")
    }

    fn call_sealed(
        &self,
        site: usize,
        call: (&'static str, &str),
        body: &Value,
    ) -> TestAdminResponse {
        let body = encryption::encrypt_admin_body_fast(ROOTS[site].1, body.to_string().as_bytes());
        self.call_as(site, ROOTS[site], call, &body)
    }

    fn s3(&self, site: usize, method: &'static str, target: &str, body: &[u8]) -> Response {
        self.worlds[site].ask_as(ROOTS[site], method, target, &[], body)
    }

    fn add(&self, site: usize, all: &[usize]) -> TestAdminResponse {
        self.add_named(site, &all.iter().map(|site| named(*site)).collect())
    }

    fn add_named(&self, site: usize, all: &Value) -> TestAdminResponse {
        self.call_sealed(site, ("PUT", "site-replication/add"), all)
    }

    fn remove(&self, site: usize, which: &Value) -> TestAdminResponse {
        let call = ("PUT", "site-replication/remove");
        self.call_as(site, ROOTS[site], call, which.to_string().as_bytes())
    }

    fn names(&self, site: usize) -> BTreeSet<String> {
        let info = self.call(site, "GET", "site-replication/info").document;
        let all = info["sites"].as_array().into_iter().flatten();
        all.map(|one| one["name"].as_str().expect("a name").to_owned()).collect()
    }

    fn put_user(&self, site: usize, (name, secret): Signer) {
        let user = json!({"secretKey": secret, "status": "enabled"});
        self.call_sealed(site, ("PUT", &format!("add-user?accessKey={name}")), &user).is_done();
    }

    /// `verb` is `attach` or `detach`.
    fn map(&self, site: usize, verb: &str, policy: &str, user: &str) {
        let (path, body) =
            (format!("idp/builtin/policy/{verb}"), json!({"policies": [policy], "user": user}));
        self.call_sealed(site, ("POST", &path), &body).is_done();
    }

    fn put_writer(&self, site: usize, user: Signer) {
        self.put_user(site, user);
        self.map(site, "attach", "readwrite", user.0);
    }

    fn put_key(&self, site: usize, parent: &str, (name, secret): Signer) {
        let key = json!({"targetUser": parent, "accessKey": name, "secretKey": secret});
        self.call_sealed(site, ("PUT", "add-service-account"), &key).is_done();
    }

    /// Whether each site knows somebody by that secret, and allows it all of S3.
    fn let_in(&self, who: Signer) -> Vec<bool> {
        let is_let_in = |world: &World| {
            let account = admin::ask(world, who, "GET", "accountinfo").document;
            account["Policy"].to_string().contains("s3:*")
        };
        self.worlds.iter().map(is_let_in).collect()
    }
}

fn named(site: usize) -> Value {
    let (name, endpoints) = (format!("s{site}"), format!("http://{site}.test"));
    json!({"name": name, "endpoints": endpoints, "accessKey": ROOTS[site].0, "secretKey": ROOTS[site].1})
}

#[test]
fn deployments_that_cannot_be_sites_are_refused_and_none_is_changed() {
    let sites = Sites::new(3);
    for site in [1, 2] {
        assert_eq!(sites.s3(site, "PUT", "/bucket", b"").status, 200);
    }
    let other = |member: &str, value: &str| {
        let mut other = named(1);
        other[member] = value.into();
        json!([named(0), other])
    };
    let mut twice = named(0);
    twice["name"] = "again".into();
    for (all, words) in [
        (json!([named(0)]), "2 to 16"),
        (json!([named(0), twice]), "the same deployment"),
        (json!([named(1), named(2)]), "among the sites"),
        (json!([named(0), named(1), named(2)]), "s1 and s2 have buckets"),
        (other("name", "s0"), "two sites are called"),
        (other("endpoints", "http://other.test"), "is not Basalt"),
        (other("endpoints", "http://nobody.test"), "nobody is there"),
        (other("endpoints", "http://1.test/path"), "HOST"),
        (other("secretKey", "another"), "SignatureDoesNotMatch"),
    ] {
        let response = sites.add_named(0, &all);
        response.is(400, REFUSED);
        assert!(response.document["Message"].to_string().contains(words), "{response:?}");
    }
    let expiry = ("PUT", "site-replication/add?replicateILMExpiry=true");
    sites.call_sealed(0, expiry, &json!([named(0), named(1)])).is(501, "NotImplemented");
    let expiry = ("PUT", "site-replication/edit?enableILMExpiryReplication=true");
    sites.call_sealed(0, expiry, &json!({})).is(501, "NotImplemented");
    assert!((0..3).all(|site| sites.names(site).is_empty()));
    sites.add(0, &[0, 1]).is_done();
    let response = sites.add(0, &[0, 2]);
    assert!(
        response.document["Message"].to_string().contains("include that site too"),
        "{response:?}"
    );
    for (method, path) in [
        ("PUT", "add"),
        ("GET", "info"),
        ("GET", "status"),
        ("PUT", "remove"),
        ("PUT", "edit"),
        ("PUT", "resync/op"),
    ] {
        let call = (method, &*format!("site-replication/{path}"));
        sites.call_as(0, CAROL, call, b"").is(403, "AccessDenied");
    }
}

#[test]
fn the_status_names_what_a_site_lacks() {
    let sites = Sites::joined(2);
    sites.put_user(1, ANN);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    let status =
        |query: &str| sites.call(0, "GET", &format!("site-replication/status{query}")).document;
    let of = |site: usize| sites.worlds[site].store.sets().deployment().to_string();
    sites.settle();
    let report = status("");
    assert_eq!((&report["MaxUsers"], &report["MaxBuckets"]), (&json!(1), &json!(1)));
    assert_eq!((&report["UserStats"], &report["BucketStats"]), (&json!({}), &json!({})));
    assert_eq!(status("?entity=user&entityvalue=ann")["UserStats"]["ann"][of(1)]["HasUser"], true);
    sites.cut_off.replace([1].into());
    let report = status("");
    assert_eq!(report["BucketStats"]["bucket"][of(0)]["HasBucket"], true);
    assert_eq!(report["BucketStats"]["bucket"][of(1)]["HasBucket"], false);
    assert_eq!(report["Metrics"]["replMetrics"][of(1)]["isOnline"], false);
}

#[test]
fn removing_all_sites_keeps_their_data_and_deletes_the_replication_state() {
    let sites = Sites::joined(2);
    sites.put_writer(0, ANN);
    assert_eq!(sites.s3(0, "PUT", "/bucket", b"").status, 200);
    assert_eq!(sites.s3(0, "PUT", "/bucket/key", b"data").status, 200);
    sites.settle();
    assert_eq!(sites.s3(1, "DELETE", "/bucket?replication", b"").status, 400);
    sites.remove(1, &json!({"sites": ["s7"]})).is(400, REFUSED);
    assert!(
        sites.remove(1, &json!({"sites": null, "all": true})).document["errorDetail"].is_null()
    );
    sites.settle();
    sites.heard.take();
    for (site, world) in sites.worlds.iter().enumerate() {
        assert_eq!(sites.s3(site, "GET", "/bucket/key", b"").text(), "data");
        assert_eq!(sites.s3(site, "GET", "/bucket?replication", b"").status, 404);
        let store = world.store.clone();
        let left = async move {
            [store.values().list("site").await, store.values().list("remote-target/").await]
        };
        assert_eq!(world.simulation.block_on(&world.runtime, left), [Ok(vec![]), Ok(vec![])]);
    }
    sites.settle();
    assert_eq!((sites.let_in(ANN), sites.heard.take().len()), (vec![true; 2], 0));
}
