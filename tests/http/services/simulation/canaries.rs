//! Known bugs that the checks must detect. Each is injected from outside the servers, by rewriting,
//! dropping or forging requests.

use std::time::Duration;

use basalt_encoding::date;
use basalt_s3::protocol::replication::{MARKER, MODIFIED, REPLICA, REQUEST, STATUS};
use basalt_s3::testing::TestRequest;
use serde_json::Value;

use super::checks::Check;
use super::network::Host;
use super::operator::SITE_SECRET;
use super::options::{Lifecycle, Options, Topology};
use super::rounds::run;
use super::snapshot;
use super::world::{Call, ROOTS, World};

const SEEDS_MAX: u64 = 200;
const STATE: &str = "x-basalt-source-state";
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const TOKEN: &str = "x-amz-security-token";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Canary {
    /// A replica's position loses its precision, so that the target sees ties.
    CoarsePositions,
    /// A delete marker ranks below the versions that it hides at its source.
    MisplacedMarkers,
    /// Every message has the newest stamp for the legal hold.
    UnstampedHolds,
    /// Every message has the newest stamp for the tags.
    UnstampedTags,
    /// The target does not learn that a client bypassed governance.
    ForgottenBypass,
    UnprotectedReplicas,
    DroppedChecksums,
    /// SSE-KMS arrives as SSE-S3.
    ChangedEncryption,
    SentExpiryMarkers,
    /// The other sites do not learn that a bucket was deleted and created again.
    SurvivingBucket,
    /// The former target answers in place of the current one.
    FormerTarget,
    /// Only the first site can verify a session token.
    LocalSessions,
    IgnoredDeletes,
    /// The server acknowledges a legal hold that it does not set.
    IgnoredHolds,
    /// Rules of two days act after one.
    EarlyExpiry,
    LostTierChunks,
    OrphanedTierChunks,
    LostEvents,
}

impl Canary {
    /// Changes a client's request before it is signed.
    pub(super) fn rewrite_call(self, site: usize, call: Call) -> Call {
        let replace = |from, to| {
            let body = String::from_utf8_lossy(&call.body).replace(from, to);
            Call::new(call.head.method, &format!("{}?{}", call.head.path, call.head.query), body)
        };
        match self {
            Self::EarlyExpiry if call.head.query == "lifecycle" => replace("Days>2<", "Days>1<"),
            Self::IgnoredHolds if call.head.query.contains("legal-hold") => {
                replace(">ON<", ">OFF<")
            }
            Self::LocalSessions if site > 0 && call.head.header(TOKEN).is_some() => {
                call.with(TOKEN, "unknown")
            }
            _ => call,
        }
    }

    /// Changes, redirects or drops a deployment's request.
    pub(super) fn rewrite_message(
        self,
        world: &World,
        to: Host,
        Call { mut head, body }: Call,
    ) -> Option<(Host, Call)> {
        let Host::Site(mut site) = to else {
            if self == Self::OrphanedTierChunks && head.method == "DELETE" {
                head.path.push('-');
            }
            return (self != Self::LostEvents).then_some((to, Call { head, body }));
        };
        let now_ms = world.nodes[site].wall_ms();
        let is_marker = head.header(MARKER).is_some();
        head = match self {
            Self::CoarsePositions => with_position(head, |ms| ms - ms % 1000),
            Self::MisplacedMarkers if is_marker => with_position(head, |ms| ms - 60_000),
            Self::UnstampedHolds => with_stamp(head, "hold_ms", now_ms),
            Self::UnstampedTags => with_stamp(head, "tags_ms", now_ms),
            Self::ForgottenBypass => with_stamp(head, "bypass_ms", 0),
            Self::UnprotectedReplicas => without_headers(head, "x-amz-object-lock-"),
            Self::DroppedChecksums if head.query.starts_with("versionId=") => {
                without_headers(head, "x-amz-checksum-")
            }
            Self::ChangedEncryption if head.header(ENCRYPTION).is_some() => {
                without_headers(head, ENCRYPTION).with(ENCRYPTION, "AES256")
            }
            Self::IgnoredDeletes if head.method == "DELETE" && !is_marker => {
                TestRequest { path: "/bucket/other".to_owned(), ..head }
            }
            Self::SurvivingBucket
                if world.has_recreated_bucket.get() && head.path.starts_with("/minio/") =>
            {
                return None;
            }
            Self::FormerTarget => {
                site = 1;
                head
            }
            _ => return Some((to, Call { head, body })),
        };
        Some((Host::Site(site), Call { head: sign_again(world, site, head), body }))
    }

    pub(super) async fn before_checks(self, world: &World) {
        if self == Self::LostTierChunks {
            world.tier.lose_one_object();
        }
        if self != Self::SentExpiryMarkers {
            return;
        }
        let key = world.options.keys[0];
        let versions = snapshot::list(world, 0, key).await.unwrap_or_default();
        for marker in versions.iter().filter(|version| version.is_marker) {
            let call = Call::new("DELETE", &format!("/bucket/{key}?versionId={}", marker.id), "")
                .with(REQUEST, "true")
                .with(STATUS, REPLICA)
                .with(MARKER, "true")
                .with(MODIFIED, &date::precise(marker.modified_ms));
            world.send(1, call).await;
        }
    }

    /// A small run without faults, with the features that the bug needs.
    fn options(self) -> Options {
        let topology = match self {
            Self::SurvivingBucket | Self::LocalSessions | Self::CoarsePositions => Topology::Sites,
            Self::UnstampedHolds | Self::UnstampedTags => Topology::TwoWay,
            Self::FormerTarget => Topology::MovedTarget,
            _ => Topology::OneWay,
        };
        let deployments = if topology == Topology::MovedTarget { 3 } else { 2 };
        let mut lifecycles = vec![Lifecycle::default(); deployments];
        match self {
            Self::SentExpiryMarkers => lifecycles[0].expiry_days = Some(1),
            Self::EarlyExpiry => lifecycles[0].noncurrent_days = Some(2),
            Self::LostTierChunks | Self::OrphanedTierChunks => {
                lifecycles[1].transition_days = Some(0);
            }
            _ => {}
        }
        Options {
            topology,
            deployments,
            links_late: false,
            edits_rules: false,
            has_lock: true,
            has_default_retention: false,
            has_encryption: self == Self::ChangedEncryption,
            has_quota: false,
            recreates_bucket: self == Self::SurvivingBucket,
            has_session: self == Self::LocalSessions,
            has_events: self == Self::LostEvents,
            resyncs: false,
            deletes_like_minio: false,
            lifecycles,
            keys: &["key"],
            rounds: 3,
            think_time: Duration::from_millis(400),
            latency: Duration::from_millis(40),
            skew: Duration::ZERO,
            faults: Vec::new(),
            convergence_time: Duration::from_secs(10),
        }
    }

    /// A seed counts only if it passes without the bug.
    fn is_detected_by(self, check: Check) {
        let detects = |seed: &u64| {
            let violations = run(*seed, self.options(), Some(self)).violations;
            violations.iter().any(|violation| violation.check == check)
        };
        let seed = (0..SEEDS_MAX).find(detects);
        let seed = seed.unwrap_or_else(|| panic!("{check:?} does not detect {self:?}"));
        let control = run(seed, self.options(), None);
        assert!(control.violations.is_empty(), "without {self:?}, {control}");
        println!("{check:?} detects {self:?} with seed {seed}");
    }
}

fn with_position(head: TestRequest, change: fn(u64) -> u64) -> TestRequest {
    match head.header(MODIFIED).and_then(date::parse_iso).map(change) {
        Some(ms) => with_stamp(head.with(MODIFIED, &date::precise(ms)), "order_ns", ms * 1_000_000),
        None => head,
    }
}

fn with_stamp(head: TestRequest, name: &str, value: u64) -> TestRequest {
    let Some(state) = head.header(STATE) else { return head };
    let mut state: Value = serde_json::from_str(state).expect("JSON");
    state["stamps"][name] = value.into();
    head.with(STATE, &state.to_string())
}

pub(super) fn without_headers(mut head: TestRequest, prefix: &str) -> TestRequest {
    head.headers.retain(|(name, _)| !name.starts_with(prefix));
    head
}

pub(super) fn sign_again(world: &World, site: usize, mut head: TestRequest) -> TestRequest {
    head.scope.timestamp = head.header("x-amz-date").unwrap().to_owned();
    head.signer = ROOTS[site];
    if world.options.topology == Topology::Sites {
        let (_, credential) = head.header("authorization").unwrap().split_once('=').unwrap();
        let (access_key, _) = credential.split_once(&format!("/{}/", head.scope.day())).unwrap();
        head.signer = (access_key.to_owned().leak(), SITE_SECRET);
    }
    head.without("authorization").sign()
}

macro_rules! canaries {
    ($($test:ident: $canary:ident => $check:ident,)*) => {$(
        #[test]
        #[ignore = "slow"]
        fn $test() {
            Canary::$canary.is_detected_by(Check::$check);
        }
    )*};
}

canaries! {
    coarse_positions: CoarsePositions => Order,
    misplaced_markers: MisplacedMarkers => Order,
    unstamped_holds: UnstampedHolds => LegalHold,
    unstamped_tags: UnstampedTags => Tags,
    forgotten_bypass: ForgottenBypass => Retention,
    unprotected_replicas: UnprotectedReplicas => Retention,
    dropped_checksums: DroppedChecksums => Content,
    changed_encryption: ChangedEncryption => Content,
    sent_expiry_markers: SentExpiryMarkers => Lifecycle,
    surviving_bucket: SurvivingBucket => NewBucket,
    former_target: FormerTarget => Completed,
    local_sessions: LocalSessions => Session,
    ignored_deletes: IgnoredDeletes => Deletion,
    ignored_holds: IgnoredHolds => Protection,
    early_expiry: EarlyExpiry => Presence,
    lost_tier_chunks: LostTierChunks => Readable,
    orphaned_tier_chunks: OrphanedTierChunks => TierChunks,
    lost_events: LostEvents => Events,
}
