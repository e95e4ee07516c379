//! Imports generated MinIO drives, and looks at the result as clients do.

mod check;
mod differences;
mod policies;
mod refusals;
mod sessions;

use std::sync::Arc;
use std::time::Duration;

use basalt_admin::minio_import::{self, Accepted, Difference, Error, Finding, Plan, Setup};
use basalt_config::environment::Environment;
use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_encoding::date;
use basalt_engine::seam::Spawn;
use basalt_fixture::admin::{self, ROOT};
use basalt_fixture::world::World;
use basalt_minio::system::testing::{binary, service_account, session_token};
use basalt_minio::testing::{Generator, keys, layout};
use basalt_s3::testing::{ACCESS, NOW_MS};
use basalt_settings::BaseConfig;
use basalt_store::testing::TestStore;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

const SECRET: &str = "secret-of-all";
const ARN: &str = "arn:minio:replication::0a1b2c3d-0000-4000-8000-000000000000:copy";
const VERSIONED: (&str, &str) = (
    "VersioningConfigXML",
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
);

/// MinIO's drives, with the bucket `data`.
struct Minio(Generator);

impl Minio {
    fn new() -> Self {
        let mut generator = Generator::new(1, layout(&[(1, 4)]), keys());
        generator.bucket("data");
        Self(generator)
    }

    fn iam(&mut self, path: &str, document: &Value) {
        self.0.system_object(&format!("config/iam/{path}"), document.to_string());
    }

    fn user(&mut self, name: &str, policies: &str) {
        self.iam(&format!("users/{name}/identity.json"), &user("on"));
        self.mapping(&format!("users/{name}"), policies);
    }

    fn mapping(&mut self, holder: &str, policies: &str) {
        self.iam(&format!("policydb/{holder}.json"), &json!({ "policy": policies }));
    }

    /// `members` replace those of its credentials.
    fn access_key(&mut self, name: &str, parent: &str, claims: &Value, members: &[(&str, Value)]) {
        let mut document = service_account(parent, SECRET, claims);
        for (member, value) in members {
            document["credentials"][member] = value.clone();
        }
        self.iam(&format!("service-accounts/{name}/identity.json"), &document);
    }

    /// Adds temporary credentials that expire in `ms`, and returns their token.
    fn session(&mut self, name: &str, parent: &str, claims: &Value, key: &str, ms: u64) -> String {
        let (mut document, token) =
            (service_account(parent, SECRET, claims), session_token(key, claims));
        document["credentials"]["sessionToken"] = token.as_str().into();
        document["credentials"]["expiration"] = date::iso(NOW_MS + ms).into();
        self.iam(&format!("sts/{name}/identity.json"), &document);
        token
    }

    /// Takes lines of `mc admin config set`.
    fn settings(&mut self, lines: &[&str]) {
        let mut document = json!({});
        for line in lines {
            let (name, pairs) = line.split_once(' ').unwrap();
            let (subsystem, target) = name.split_once(':').unwrap_or((name, "_"));
            let pairs = pairs.split(' ').map(|pair| pair.split_once('=').unwrap());
            document[subsystem][target] =
                pairs.map(|(key, value)| json!({ "key": key, "value": value })).collect();
        }
        self.0.system_object("config/config.json", document.to_string());
    }

    fn preflight(&self, world: &World) -> Result<Plan, Error> {
        self.preflight_with(world, setup())
    }

    /// The plan, with these differences accepted.
    fn accepting(&self, world: &World, names: &str) -> Plan {
        let accepted = Accepted::parse([names]).unwrap();
        self.preflight_with(world, Setup { accepted, ..setup() }).unwrap()
    }

    fn preflight_with(&self, world: &World, setup: Setup) -> Result<Plan, Error> {
        let (runtime, minio) = (world.store.runtime().clone(), self.0.deployment().0);
        let preflight = async move { minio_import::preflight(&runtime, &minio, &setup).await };
        world.simulation.block_on(&world.runtime, preflight)
    }

    fn run(
        &self,
        world: &World,
        is_importer: bool,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        let (server, minio) = (world.server().clone(), self.0.deployment().0);
        async move {
            minio_import::run(server.store(), server.identities(), &minio, &setup(), is_importer)
                .await
        }
    }

    fn import(&self, world: &World) {
        world.connect_to(|request| panic!("the import contacted {}", request.to));
        world.simulation.block_on(&world.runtime, self.run(world, true)).unwrap();
    }
}

fn setup() -> Setup {
    let base_config = Arc::new(BaseConfig::new(vec![4], Environment::of(&[])));
    Setup {
        root_user: ACCESS.to_owned(),
        file_users: vec!["alice".to_owned()],
        master_key: None,
        has_key_service: false,
        base_config,
        accepted: Accepted::default(),
        pool_arguments: vec!["/data".to_owned()],
    }
}

fn user(status: &str) -> Value {
    json!({ "version": 1, "credentials": { "secretKey": SECRET, "status": status } })
}

fn policy(effect: &str, key: &str) -> Value {
    let resource = format!("arn:aws:s3:::data/{key}");
    let statement = json!({ "Effect": effect, "Action": ["s3:PutObject"], "Resource": [resource] });
    json!({ "Version": "2012-10-17", "Statement": [statement] })
}

fn inherited() -> Value {
    json!({ "sa-policy": "inherited-policy" })
}

fn restricted_by(policy: &Value) -> Value {
    json!({ "sa-policy": "embedded-policy", "sessionPolicy": BASE64_STANDARD.encode(policy.to_string()) })
}

/// In the form of older releases, which name the target in `Role`.
fn replication() -> String {
    format!(
        "<ReplicationConfiguration><Role>{ARN}</Role><Rule><Status>Enabled</Status><Destination>\
         <Bucket>arn:aws:s3:::copy</Bucket></Destination></Rule></ReplicationConfiguration>"
    )
}

const TRANSITION: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Transition>\
                          <StorageClass>COLD</StorageClass></Transition></Rule></LifecycleConfiguration>";

/// Which of the keys `a` and `b` in the bucket `data` an access key may write.
fn writable(world: &World, access_key: &'static str) -> String {
    let may_write = |key: &char| {
        let response = world.ask_as((access_key, SECRET), "PUT", &format!("/data/{key}"), &[], b"");
        assert!([200, 403].contains(&response.status), "{}", response.text());
        response.status == 200
    };
    "ab".chars().filter(may_write).collect()
}

fn items(findings: &[Finding]) -> Vec<&str> {
    findings.iter().map(|finding| finding.item.as_str()).collect()
}

fn names(differences: &[Difference]) -> Vec<String> {
    differences.iter().map(Difference::name).collect()
}

#[test]
fn identities_keep_their_restrictions() {
    let (world, mut minio) = (World::new(1), Minio::new());
    minio
        .iam("policies/not-a/policy.json", &json!({ "Version": 1, "Policy": policy("Deny", "a") }));
    minio.iam("policies/only-a/policy.json", &policy("Allow", "a"));
    for name in ["writer", "member", "disabled", "encrypted"] {
        minio.user(name, "readwrite");
    }
    minio.user("limited", "only-a,missing");
    minio.iam("users/disabled/identity.json", &user("off"));
    let encrypted =
        encrypt_admin_body_fast("minioadmin:minioadmin", user("enabled").to_string().as_bytes());
    minio.0.system_object("config/iam/users/encrypted/identity.json", encrypted);
    minio.iam(
        "groups/team/members.json",
        &json!({ "status": "enabled", "members": ["member", "gone"] }),
    );
    minio.mapping("groups/team", "not-a");
    minio.session("TEMPORARY", "writer", &json!({}), "minioadmin", 60_000);
    let only_b = restricted_by(&policy("Allow", "b"));
    minio.access_key("inherits", "limited", &inherited(), &[]);
    minio.access_key("narrow", "writer", &only_b, &[]);
    minio.access_key("disjoint", "limited", &only_b, &[]);
    minio.access_key("of-root", ACCESS, &only_b, &[]);
    minio.access_key("orphan", "gone", &inherited(), &[]);
    minio.access_key("off", "writer", &inherited(), &[("status", "off".into())]);
    for (name, end) in [("expired", NOW_MS - 1000), ("expiring", NOW_MS + 60_000)] {
        minio.access_key(name, "writer", &inherited(), &[("expiration", date::iso(end).into())]);
    }

    assert_eq!(
        items(minio.preflight(&world).unwrap().left_behind()),
        [
            "policy missing of user limited",
            "member gone of group team",
            "access key expired of writer",
            "access key orphan of gone",
        ]
    );
    minio.import(&world);
    for (expected, names) in [
        ("ab", &["writer", "encrypted", "expiring"][..]),
        ("a", &["limited", "inherits"]),
        ("b", &["member", "narrow", "of-root"]),
        ("", &["disabled", "disjoint", "orphan", "off", "expired", "TEMPORARY"]),
    ] {
        names.iter().for_each(|name| assert_eq!(writable(&world, name), expected, "{name}"));
    }
    world.simulation.run_for(Duration::from_secs(60));
    assert_eq!([writable(&world, "expiring"), writable(&world, "writer")], ["", "ab"]);
}

#[test]
fn access_keys_of_federated_users_work_while_their_providers_are_offline() {
    let (world, mut minio) = (World::new(1), Minio::new());
    minio.settings(&[
        "identity_ldap server_addr=ldap.test user_dn_search_base_dn=dc=corp user_dn_search_filter=(uid=%s)",
        "identity_openid config_url=https://openid.test/discovery client_id=basalt",
    ]);
    minio.iam("policies/not-a/policy.json", &policy("Deny", "a"));
    minio.iam("policies/only-a/policy.json", &policy("Allow", "a"));
    let (dn, group) = ("uid=dora,dc=corp", "cn=team,dc=corp");
    minio.mapping(&format!("sts-users/{dn}"), "readwrite");
    minio.mapping(&format!("groups/{group}"), "not-a");
    let claims = json!({ "sa-policy": "inherited-policy", "ldapUser": dn, "ldapUsername": "dora" });
    minio.access_key("ldap", dn, &claims, &[("groups", json!([group]))]);
    let mut claims = json!({ "sa-policy": "inherited-policy", "sub": "1", "policy": "readwrite" });
    minio.access_key("by-claim", "first", &claims, &[]);
    minio.access_key("demoted", "second", &claims, &[]);
    minio.mapping("sts-users/second", "only-a");
    claims["roleArn"] = "arn:minio:iam:::role/removed".into();
    minio.access_key("by-role", "third", &claims, &[]);

    assert_eq!(names(minio.accepting(&world, "access-key").differences()), ["access-key/by-role"]);
    minio.import(&world);
    assert_eq!(
        ["ldap", "by-claim", "demoted", "by-role"].map(|key| writable(&world, key)),
        ["b", "ab", "a", ""]
    );
}

/// Has a record of every kind.
fn configured() -> Minio {
    let mut minio = Minio::new();
    minio.user("writer", "readwrite");
    minio.access_key("narrow", "writer", &restricted_by(&policy("Allow", "b")), &[]);
    minio.settings(&[
        "api requests_max=77",
        "heal bitrotscan=off",
        "storage_class standard=EC:1 rrs=EC:2",
        "subnet license=secret-of-all",
        "notify_kafka enable=off queue_limit=0",
        "notify_nsq:log enable=on",
        "notify_kafka:lake enable=on brokers=kafka.test topic=events sasl_password=word",
        "notify_webhook:hook enable=on endpoint=http://hook.test auth_token=token",
    ]);
    let tier = json!({ "Endpoint": "http://tier.test", "AccessKey": "key", "SecretKey": SECRET, "Bucket": "cold" });
    minio.0.system_object(
        "config/tier-config.bin",
        binary(&json!({ "Tiers": { "COLD": { "S3": tier } } })),
    );
    let target = json!({ "arn": ARN, "type": "replication", "endpoint": "target.test", "targetbucket": "copy" });
    let rules = ["hook:webhook", "lake:kafka", "log:nsq"].map(|target| {
        format!(
            "<QueueConfiguration><Event>s3:ObjectCreated:*</Event>\
             <Queue>arn:minio:sqs::{target}</Queue></QueueConfiguration>"
        )
    });
    let notification =
        format!("<NotificationConfiguration>{}</NotificationConfiguration>", rules.concat());
    minio.0.bucket_with(
        "full",
        &[
            VERSIONED,
            ("LifecycleConfigXML", TRANSITION),
            ("ReplicationConfigXML", &replication()),
            ("BucketTargetsConfigJSON", &json!({ "targets": [target] }).to_string()),
            ("NotificationConfigXML", &notification),
            ("QuotaConfigJSON", r#"{"quota":5000,"quotatype":"hard"}"#),
        ],
    );
    minio.0.bucket("locked");
    let metadata = json!({ "LockEnabled": true, "Created": 86_400_000_000_000_u64 });
    minio.0.system_object("buckets/locked/.metadata.bin", binary(&metadata));
    minio
}

fn assert_configured(world: &World) {
    assert_eq!(writable(world, "narrow"), "b");
    world.adjust(&[
        ("MINIO_NOTIFY_WEBHOOK_ENABLE_hook", "on"),
        ("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook", "http://hook.test"),
    ]);
    for (target, element, expected) in [
        ("/full?lifecycle", "StorageClass", "COLD"),
        ("/full?replication", "Bucket", ARN),
        ("/full?notification", "Queue", "arn:minio:sqs::hook:webhook"),
        ("/locked?versioning", "Status", "Enabled"),
        ("/locked?object-lock", "ObjectLockEnabled", "Enabled"),
        ("/?prefix=locked", "CreationDate", "1970-01-02T00:00:00.000Z"),
    ] {
        assert_eq!(world.ask("GET", target, &[], b"").elements(element), [expected], "{target}");
    }
    let get = |path| admin::ask(world, ROOT, "GET", path).document;
    assert_eq!(get("list-remote-targets?bucket=full")[0]["arn"], ARN);
    assert_eq!(get("tier")[0]["S3"]["Bucket"], "cold");
    assert_eq!(get("get-bucket-quota?bucket=full")["size"], 5000);
    let settings = world.server().settings().clone();
    let stored =
        world.simulation.block_on(&world.runtime, async move { settings.opened().await }).unwrap();
    assert_eq!(stored.get("api", "requests_max"), Some("77"));
    assert_eq!(stored.get("storage_class", "standard"), Some("EC:1"));
    assert_eq!(stored.get("notify_webhook:hook", "auth_token"), Some("token"));
    assert_eq!(stored.get("notify_kafka:lake", "sasl_password"), Some("word"));
    assert_eq!(stored.get("heal", "bitrotscan"), None);
}

#[test]
fn settings_are_imported_or_reported() {
    let (world, minio) = (World::new(1), configured());
    let plan = minio.accepting(&world, "event-target,event-rule");
    assert_eq!(items(plan.left_behind()), ["setting storage_class rrs", "setting subnet license"]);
    assert_eq!(names(plan.differences()), ["event-target/notify_nsq:log", "event-rule/full"]);
    assert!(!plan.to_string().contains(SECRET), "{plan}");
    minio.import(&world);
    assert_configured(&world);
}

#[test]
#[ignore = "slow"]
fn an_import_that_is_killed_is_completed_and_then_never_repeated() {
    let minio = configured();
    for round in 0.. {
        let store = TestStore::new(round, NOW_MS as i64).upgraded();
        let process = store.runtime.subgroup();
        let core = store.core_on(&process);
        let world = World::over(store, false, |_| ());
        // Spreads the writes over the time in which the kills fall.
        world.delay_requests(Duration::from_millis(20));
        let (sender, mut other_node) = futures_channel::oneshot::channel();
        let (waiting, first) =
            (minio.run(&world, false), minio.run(&world.beside_on(core, process.clone()), true));
        world.runtime.spawn(async move { sender.send(waiting.await).unwrap() });
        process.spawn(async move { first.await.unwrap() });
        world.simulation.run_for(Duration::from_millis(70 * round));
        process.stop();
        if let Some(waited) = other_node.try_recv().unwrap() {
            assert!(waited.is_ok() && round > 10, "round {round}: {waited:?}");
            return assert_configured(&world);
        }

        minio.import(&world);
        assert_configured(&world);
        admin::ask(&world, ROOT, "DELETE", "remove-user?accessKey=writer").is_done();
        minio.import(&world);
        assert_eq!(writable(&world, "writer"), "", "round {round}");
    }
}

#[test]
#[ignore = "slow"]
fn many_users_and_buckets_share_the_waits_for_caches() {
    let (world, mut minio) = (World::new(1), Minio::new());
    for index in 0..1100 {
        minio.user(&format!("user{index}"), "readwrite");
    }
    let mut public = policy("Allow", "a");
    public["Statement"][0]["Principal"] = "*".into();
    for name in (0..600).map(|index| format!("bucket{index}")) {
        minio.0.bucket_with(
            &name,
            &[("PolicyConfigJSON", &public.to_string().replace("data", &name))],
        );
    }
    let began = world.simulation.now();
    minio.import(&world);
    let simulated = world.simulation.now().since(began);
    assert!(simulated < Duration::from_secs(15), "{simulated:?}");
    assert_eq!(world.ask("GET", "/", &[], b"").elements("Name").len(), 601);
    assert_eq!(world.ask_unsigned("PUT", "/bucket599/a", &[], b"").status, 200);
    assert_eq!(writable(&world, "user999"), "ab");
}
