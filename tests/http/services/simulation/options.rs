//! The choices that a seed makes before its run: topology, features and kinds of fault.

use std::time::Duration;

use basalt_engine::sim::Prng;

use super::faults::Fault;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Topology {
    /// Site replication between all deployments.
    Sites,
    /// Bucket replication from the first deployment to the others.
    OneWay,
    /// Bucket replication in both directions between two deployments.
    TwoWay,
    /// Bucket replication to the second deployment, until the operator points it at the third.
    MovedTarget,
}

/// One deployment's lifecycle rule.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Lifecycle {
    pub prefix: &'static str,
    pub expiry_days: Option<u64>,
    pub noncurrent_days: Option<u64>,
    pub transition_days: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Options {
    pub topology: Topology,
    pub deployments: usize,
    /// Bucket replication is added, or the last site joins, while the clients write.
    pub links_late: bool,
    pub edits_rules: bool,
    pub has_lock: bool,
    /// The second deployment has a default retention, which replicas must not get.
    pub has_default_retention: bool,
    pub has_encryption: bool,
    pub has_quota: bool,
    pub recreates_bucket: bool,
    pub has_session: bool,
    pub has_events: bool,
    /// The operator resyncs the second deployment while the clients write.
    pub resyncs: bool,
    /// Deletes of versions arrive as MinIO sends them, without the bypass that allowed them.
    pub deletes_like_minio: bool,
    /// By deployment.
    pub lifecycles: Vec<Lifecycle>,
    pub keys: &'static [&'static str],
    pub rounds: usize,
    /// The longest pause between two operations of a client.
    pub think_time: Duration,
    /// The longest time that a message takes between deployments, without faults.
    pub latency: Duration,
    /// The largest difference between two clocks.
    pub skew: Duration,
    pub faults: Vec<Fault>,
    /// The deployments must converge within this time after the last fault.
    pub convergence_time: Duration,
}

const KEYS: [&str; 3] = ["logs/a", "data/b", "logs/c"];

impl Options {
    pub(super) fn draw(seed: u64) -> Self {
        use Topology::{MovedTarget, OneWay, Sites, TwoWay};
        let prng = &mut Prng::new(!seed);
        let topology = pick(prng, &[Sites, Sites, Sites, OneWay, TwoWay, TwoWay, MovedTarget]);
        let deployments = match topology {
            Sites | OneWay => 2 + prng.index(2),
            TwoWay => 2,
            MovedTarget => 3,
        };
        let has_lock = prng.coin();
        Self {
            topology,
            deployments,
            links_late: prng.below(3) == 0,
            edits_rules: topology != Sites && prng.coin(),
            has_lock,
            has_default_retention: has_lock && topology != Sites && prng.below(3) == 0,
            has_encryption: prng.coin(),
            has_quota: prng.below(4) == 0,
            recreates_bucket: topology == Sites && prng.below(4) == 0,
            has_session: topology == Sites && prng.below(4) == 0,
            lifecycles: (0..deployments).map(|_| Lifecycle::draw(prng)).collect(),
            keys: &KEYS[..=prng.index(KEYS.len())],
            rounds: 2 + prng.index(2),
            think_time: Duration::from_millis(pick(prng, &[2, 400, 1500])),
            latency: Duration::from_millis(pick(prng, &[1, 40, 200])),
            skew: Duration::from_millis(pick(prng, &[0, 5, 2000, 240_000])),
            faults: Fault::ALL.into_iter().filter(|_| prng.below(3) == 0).collect(),
            has_events: prng.below(4) == 0,
            // With two-way bucket replication, a resync restores the versions whose delete is still queued.
            resyncs: topology != TwoWay && prng.below(6) == 0,
            deletes_like_minio: matches!(topology, OneWay | MovedTarget) && prng.coin(),
            // More than the longest backoff of a target and that of a key together.
            convergence_time: Duration::from_secs(150),
        }
    }

    /// The number of deployments, from the first, that have clients and send their versions.
    pub(super) fn sources(&self) -> usize {
        match self.topology {
            Topology::Sites | Topology::TwoWay => self.deployments,
            Topology::OneWay | Topology::MovedTarget => 1,
        }
    }

    /// The actions that apply to `key` at `site`.
    pub(super) fn lifecycle(&self, site: usize, key: &str) -> Lifecycle {
        Some(self.lifecycles[site]).filter(|rule| key.starts_with(rule.prefix)).unwrap_or_default()
    }
}

impl Lifecycle {
    fn draw(prng: &mut Prng) -> Self {
        if prng.coin() {
            return Self::default();
        }
        Self {
            prefix: pick(prng, &["", "logs/"]),
            expiry_days: prng.coin().then(|| 1 + prng.below(2)),
            noncurrent_days: prng.coin().then(|| 1 + prng.below(2)),
            transition_days: prng.coin().then(|| prng.below(2)),
        }
    }
}

pub(super) fn pick<T: Copy>(prng: &mut Prng, choices: &[T]) -> T {
    choices[prng.index(choices.len())]
}
