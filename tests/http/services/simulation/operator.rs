//! Configures the deployments through their APIs, before the rounds and during them. The operator
//! repeats each request until it succeeds.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_encoding::admin::encryption::encrypt_admin_body_fast;
use basalt_engine::seam::{Clock, Random};
use basalt_fixture::admin::Signer;
use basalt_fixture::requests::WITH_LOCK;
use basalt_fixture::world::Response;
use basalt_iam::identity::Address;
use basalt_services::sites::calls::Call as SiteCall;
use basalt_services::sites::join::{Introduction, invitations};
use serde_json::{Value, json};

use super::options::{Lifecycle, Topology};
use super::webhook;
use super::world::{Call, ROOTS, World, describe};

/// Replaces the random secret of each pair of sites, so that a canary can sign its forgeries.
pub(super) const SITE_SECRET: &str = "the-secret-of-all-pairs-of-sites";
const USER: Signer = ("ann", "secret-of-ann");
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const ATTEMPTS: usize = 600;

const VERSIONING: &str =
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const DEFAULT_RETENTION: &str = "<ObjectLockConfiguration>\
    <ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>COMPLIANCE</Mode>\
    <Days>100</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
const REPLICATE_EVERYTHING: &str = "<Status>Enabled</Status>\
    <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
    <DeleteReplication><Status>Enabled</Status></DeleteReplication>\
    <ExistingObjectReplication><Status>Enabled</Status></ExistingObjectReplication>\
    <SourceSelectionCriteria><ReplicaModifications><Status>Enabled</Status></ReplicaModifications>\
    </SourceSelectionCriteria>";

pub(super) struct Operator<'a> {
    world: &'a World,
    /// The ARNs of each source's targets.
    targets: BTreeMap<usize, Vec<String>>,
}

impl<'a> Operator<'a> {
    pub(super) async fn set_up(world: &'a World) -> Self {
        let (mut operator, options) = (Self { world, targets: BTreeMap::new() }, &world.options);
        let are_sites = options.topology == Topology::Sites;
        for (site, lifecycle) in options.lifecycles[..options.deployments].iter().enumerate() {
            if lifecycle.transition_days.is_some() {
                operator.add_tier(site).await;
            }
            if site == 0 || !are_sites {
                operator.create_bucket(site).await;
            }
        }
        if !options.links_late {
            operator.link().await;
            operator.await_rules().await;
        } else if are_sites && options.deployments > 2 {
            operator.join_sites(2).await;
        }
        operator
    }

    /// Runs beside the clients. Targets are added and moved only in the first round, when no
    /// version can have expired at its source.
    pub(super) async fn run_round(&mut self, round: usize, length: Duration) {
        let (world, options) = (self.world, &self.world.options);
        world.pause_up_to(length).await;
        if round == 0 && options.links_late {
            self.link().await;
        }
        if round == 0 && options.topology == Topology::MovedTarget {
            world.pause_up_to(length).await;
            world.members.take();
            self.set_target(0, 2, &self.targets[&0][0]).await;
            world.members.replace(vec![0, 2]);
        }
        if round == 0 && options.has_session {
            self.assume_role(world.below(options.deployments)).await;
        }
        if round == 1 && options.recreates_bucket {
            self.recreate_bucket(world.below(options.deployments)).await;
        }
        if round == 1 && options.resyncs {
            self.resync().await;
        }
        if options.edits_rules {
            self.put_rules(world.below(options.sources()), round + 1).await;
        }
        if options.has_quota {
            let site = world.below(options.deployments);
            self.set_quota(site, 1000).await;
            world.pause_up_to(length).await;
            self.set_quota(site, 0).await;
        }
    }

    async fn create_bucket(&self, site: usize) {
        let options = &self.world.options;
        let create = Call::new("PUT", "/bucket", "");
        if options.has_lock {
            self.require(site, create.with(WITH_LOCK.0, WITH_LOCK.1)).await;
        } else {
            self.require(site, create).await;
            self.require(site, Call::new("PUT", "/bucket?versioning", VERSIONING)).await;
        }
        if options.has_default_retention && site == 1 {
            self.require(site, Call::new("PUT", "/bucket?object-lock", DEFAULT_RETENTION)).await;
        }
        if options.has_events {
            self.require(site, Call::new("PUT", "/bucket?notification", webhook::RULES)).await;
        }
        if options.recreates_bucket {
            self.require(site, Call::new("PUT", "/reused", "").with(WITH_LOCK.0, WITH_LOCK.1))
                .await;
        }
        self.put_lifecycles(site).await;
    }

    async fn link(&mut self) {
        let options = &self.world.options;
        let count = if options.topology == Topology::MovedTarget { 2 } else { options.deployments };
        if options.topology == Topology::Sites {
            self.join_sites(count).await;
            for site in 1..count {
                self.require(site, Call::get("/bucket?replication")).await;
                self.put_lifecycles(site).await;
            }
        } else {
            for from in 0..options.sources() {
                for to in (0..count).filter(|to| *to != from) {
                    let arn = self.set_target(from, to, "").await;
                    self.targets.entry(from).or_default().push(arn);
                }
                self.put_rules(from, 0).await;
            }
        }
        self.world.members.replace((0..count).collect());
    }

    /// Makes the calls that a deployment makes for `mc admin replicate add`. The deployment would
    /// encrypt the invitations with Argon2, which takes longer than a whole run.
    async fn join_sites(&self, count: usize) {
        let mut sites = Vec::new();
        for site in 0..count {
            let introduction = self.introduction(site).await;
            let address = Address {
                name: format!("site-{site}"),
                endpoint: format!("{site}.test"),
                deployment: introduction.deployment.clone(),
                ..Address::default()
            };
            sites.push((address, introduction));
        }
        let (now_ms, draw) = (self.world.nodes[0].wall_ms(), || self.world.runtime.random_u64());
        let invitations = invitations(&sites, &sites[0].0.deployment, now_ms, draw);
        for (site, mut invitation) in invitations.expect("they may join").into_iter().enumerate() {
            invitation.others.iter_mut().for_each(|other| other.2 = SITE_SECRET.to_owned());
            self.put_encrypted(site, SiteCall::Invite.line().1, &json!(invitation)).await;
        }
    }

    /// Adds a target and returns its ARN, or updates the target that `arn` names.
    async fn set_target(&self, from: usize, to: usize, arn: &str) -> String {
        let target = json!({
            "arn": arn,
            "endpoint": format!("{to}.test"),
            "credentials": { "accessKey": ROOTS[to].0, "secretKey": ROOTS[to].1 },
            "targetbucket": "bucket",
            "type": "replication",
        });
        let path = format!("set-remote-target?bucket=bucket&update={}", !arn.is_empty());
        serde_json::from_slice(&self.put_encrypted(from, &path, &target).await.body)
            .expect("an ARN")
    }

    /// Each revision gives the rules other priorities.
    async fn put_rules(&self, site: usize, revision: usize) {
        let mut document = "<ReplicationConfiguration>".to_owned();
        for (priority, arn) in (revision + 1..).zip(&self.targets[&site]) {
            document += &format!(
                "<Rule><Priority>{priority}</Priority>{REPLICATE_EVERYTHING}\
                 <Destination><Bucket>{arn}</Bucket></Destination></Rule>"
            );
        }
        document += "</ReplicationConfiguration>";
        self.require(site, Call::new("PUT", "/bucket?replication", document)).await;
    }

    /// A site adds its rule for each peer some time after the invitation.
    async fn await_rules(&self) {
        let peers = self.world.members.borrow().len() - 1;
        for site in 0..self.world.options.sources() {
            while self
                .require(site, Call::get("/bucket?replication"))
                .await
                .elements("Priority")
                .len()
                < peers
            {
                self.world.runtime.sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn resync(&self) {
        let call = match self.targets.get(&0) {
            Some(arns) => {
                Call::new("PUT", &format!("/bucket?replication-reset&arn={}", arns[0]), "")
            }
            None => {
                let peer = json!({ "deploymentID": self.introduction(1).await.deployment });
                admin("PUT", "site-replication/resync/op?operation=start", peer.to_string())
            }
        };
        self.require(0, call).await;
    }

    async fn introduction(&self, site: usize) -> Introduction {
        let response = self.require(site, admin("GET", SiteCall::Introduce.line().1, "")).await;
        serde_json::from_slice(&response.body).expect("JSON")
    }

    async fn add_tier(&self, site: usize) {
        let location = json!({
            "Endpoint": "http://tier.test",
            "AccessKey": "key",
            "SecretKey": "secret-of-tier",
            "Bucket": "cold",
            "Prefix": format!("{site}/"),
        });
        let tier = json!({ "Version": "v1", "Type": "minio", "Name": "COLD", "MinIO": location });
        self.put_encrypted(site, "tier", &tier).await;
    }

    async fn put_lifecycles(&self, site: usize) {
        let options = &self.world.options;
        let expiry_days = options.recreates_bucket.then_some(1);
        let of_reused = Lifecycle { expiry_days, ..Lifecycle::default() };
        for (bucket, rule) in [("bucket", options.lifecycles[site]), ("reused", of_reused)] {
            if let Some(document) = lifecycle_document(rule) {
                self.require(site, Call::new("PUT", &format!("/{bucket}?lifecycle"), document))
                    .await;
            }
        }
    }

    /// 0 removes the quota.
    async fn set_quota(&self, site: usize, bytes: u64) {
        let quota = json!({ "size": bytes, "quotatype": "hard" }).to_string();
        self.require(site, admin("PUT", "set-bucket-quota?bucket=bucket", quota)).await;
    }

    /// The former bucket has object lock, and a lifecycle rule at each site.
    async fn recreate_bucket(&self, site: usize) {
        self.repeat(site, ROOTS[site], Call::new("DELETE", "/reused", ""), &[204, 404]).await;
        self.world.has_recreated_bucket.set(true);
        self.world.pause_up_to(self.world.options.think_time).await;
        self.repeat(site, ROOTS[site], Call::new("PUT", "/reused", ""), &[200, 409]).await;
        self.require(site, Call::new("PUT", "/reused/key", "new")).await;
    }

    async fn assume_role(&self, site: usize) {
        let user = json!({ "secretKey": USER.1, "status": "enabled" });
        self.put_encrypted(site, "add-user?accessKey=ann", &user).await;
        let attach = "set-user-or-group-policy?userOrGroup=ann&isGroup=false&policyName=readwrite";
        self.require(site, admin("PUT", attach, "")).await;
        let form = "Action=AssumeRole&Version=2011-06-15&DurationSeconds=31536000";
        let mut call =
            Call::new("POST", "/", form).with("content-type", "application/x-www-form-urlencoded");
        call.head = call.head.for_tokens();
        let issued = self.repeat(site, USER, call, &[200]).await;
        let field = |name| issued.element(name).to_owned();
        let signer: Signer = (field("AccessKeyId").leak(), field("SecretAccessKey").leak());
        self.world.session.replace(Some((signer, field("SessionToken"))));
    }

    async fn put_encrypted(&self, site: usize, path: &str, document: &Value) -> Response {
        let body = encrypt_admin_body_fast(ROOTS[site].1, document.to_string().as_bytes());
        self.require(site, admin("PUT", path, body)).await
    }

    async fn require(&self, site: usize, call: Call) -> Response {
        self.repeat(site, ROOTS[site], call, &[200, 204]).await
    }

    async fn repeat(&self, site: usize, by: Signer, call: Call, expected: &[u16]) -> Response {
        let mut last = None;
        for _ in 0..ATTEMPTS {
            match self.world.send_as(site, by, call.clone()).await {
                Some(response) if expected.contains(&response.status) => return response,
                other => last = other,
            }
            self.world.runtime.sleep(RETRY_PAUSE).await;
        }
        let (head, last) = (call.head, describe(last.as_ref()));
        panic!("{} {}?{} keeps failing at site {site}: {last}", head.method, head.path, head.query)
    }
}

fn admin(method: &'static str, path: &str, body: impl AsRef<[u8]>) -> Call {
    Call::new(method, &format!("/minio/admin/v3/{path}"), body)
}

/// `None` if the rule has no action.
fn lifecycle_document(rule: Lifecycle) -> Option<String> {
    const TIER: &str = "<StorageClass>COLD</StorageClass>";
    let actions = [
        ("Expiration", "Days", rule.expiry_days, ""),
        ("NoncurrentVersionExpiration", "NoncurrentDays", rule.noncurrent_days, ""),
        ("Transition", "Days", rule.transition_days, TIER),
        ("NoncurrentVersionTransition", "NoncurrentDays", rule.transition_days, TIER),
    ];
    let actions: String = (actions.into_iter())
        .filter_map(|(name, unit, days, tier)| {
            Some(format!("<{name}><{unit}>{}</{unit}>{tier}</{name}>", days?))
        })
        .collect();
    (!actions.is_empty()).then(|| {
        format!(
            "<LifecycleConfiguration><Rule><ID>rule</ID><Status>Enabled</Status>\
             <Filter><Prefix>{}</Prefix></Filter>{actions}</Rule></LifecycleConfiguration>",
            rule.prefix
        )
    })
}
