//! What administrators ask of a node, as MinIO's admin API (version 3) has it: which question a path is,
//! and the answers, in the JSON that its clients read.
//!
//! Who may ask was decided before. Answers come from what the core knows of the drives already, and from
//! one question to each other node that is connected; nothing is waited for longer than a second, but for
//! a list of the buckets where that is asked for.

pub mod archive;
pub mod asking;
pub mod buckets;
pub mod call;
pub mod census;
pub mod degraded;
mod drives;
mod healing;
pub mod identities;
mod info;
pub mod master_keys;
pub mod onlooking;
pub mod pools;
pub mod providers;
pub mod quota;
mod rebalance;
pub mod refusal;
mod scanning;
pub mod sealed;
pub mod settings;
pub mod sites;
mod storage;
pub mod targets;
pub mod tiers;
mod unset;
mod usage;
pub mod walk;

use std::rc::Rc;

use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_engine::units::DeploymentId;
use basalt_net::mailbox::Mailbox;
use futures_util::future::{LocalBoxFuture, join};
use serde_json::json;

use crate::node::ending::{Outcomes, end_all};
use crate::node::frost::Frost;
use crate::node::overview::Overview;
use crate::node::{Cycles, Ending};
use crate::object::{self, Store};
use crate::policy::Action;

use census::Census;
use onlooking::Sight;
pub(crate) use storage::ERASURE;
pub use unset::Unset;

/// What the paths begin with, and the version that follows.
const PREFIX: &str = "/minio/admin/";
pub const VERSION: &str = "v3";
/// The same of what is asked about master keys.
pub const PREFIX_OF_MASTER_KEYS: &str = "/minio/kms/";
const VERSION_OF_MASTER_KEYS: &str = "v1";

/// What is asked by a path, behind its version: `None` where that is no administration.
pub fn operation(path: &str) -> Option<&str> {
    let below = path.strip_prefix(PREFIX).or_else(|| path.strip_prefix(PREFIX_OF_MASTER_KEYS))?;
    Some(below.split_once('/').unwrap_or_default().1)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Question {
    /// Nodes, drives, sets and pools.
    Info,
    /// Drives, and how they are used.
    StorageInfo,
    /// What buckets have, and capacity.
    DataUsageInfo,
    /// Sets, and the drives that are being filled.
    Healing,
    /// A page of the versions that have less than full redundancy.
    Degraded(degraded::Query),
    Pools,
    /// How far keys have moved to pools that were added.
    Rebalance,
    /// What drives have of the versions in a bucket.
    Walk(walk::Asked),
    /// What the background is at on these `hosts`, or else on all; `is_last` of several answers that clients read.
    Scanning {
        hosts: Vec<String>,
        is_last: bool,
    },
    /// What each set knows of the bucket of this name.
    ScanningOf(String),
    /// Has every node restart, or stop; or says only which would.
    Service {
        restarts: bool,
        is_dry: bool,
    },
    /// Has requests of S3 wait on every node, or go on; or says only where.
    Freeze {
        is_frozen: bool,
        is_dry: bool,
    },
}

impl Question {
    /// Whoever asks must be allowed one of these.
    pub fn actions(&self) -> &'static [Action] {
        match self {
            Self::Info => &[Action::ServerInfo],
            Self::StorageInfo => &[Action::StorageInfo],
            Self::DataUsageInfo => &[Action::DataUsageInfo],
            Self::Healing | Self::Degraded(_) | Self::Walk(_) => &[Action::Heal],
            Self::Pools => &[Action::ServerInfo, Action::Decommission],
            Self::Rebalance => &[Action::Rebalance],
            Self::Scanning { .. } | Self::ScanningOf(_) => &[Action::ServerInfo],
            Self::Service { restarts: true, .. } => &[Action::ServiceRestart],
            Self::Service { restarts: false, .. } => &[Action::ServiceStop],
            Self::Freeze { .. } => &[Action::ServiceFreeze],
        }
    }
}

/// What a request asks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Asked<'a> {
    Known(Question),
    /// About something that there is none of.
    OfUnset(Unset),
    /// To look at what happens, for as long as it does.
    ToLookOn(Sight),
    /// What the background is at, as often as the query says.
    OfScanning,
    /// For degraded objects: the query says which page.
    OfDegraded,
    /// About one pool: the query says which.
    OfPool,
    /// About keys that move to a new pool. That needs nobody who `starts` it: who asks for it is told how far it is.
    OfRebalance {
        starts: bool,
    },
    /// That something is done to the nodes: the query says what.
    OfService,
    /// That versions are looked at: path, query and body say which, and how.
    OfWalk,
    OfSettings(settings::Call),
    /// About what buckets are set to.
    OfBuckets(buckets::Call),
    /// About where buckets are replicated to.
    OfTargets(targets::Call),
    OfSites(sites::Call),
    OfTiers(tiers::Call<'a>),
    OfProviders(providers::Call<'a>),
    /// About users, groups, policies or access keys.
    OfIdentities(identities::Call),
    OfMasterKeys(master_keys::Call),
    /// What whoever asks may do itself: anybody may know that.
    OfAccount,
    Unknown,
    /// Of a version that is not spoken here.
    OtherVersion(&'a str),
}

/// JSON.
pub type Answer = LocalBoxFuture<'static, object::Result<String>>;

impl<'a> Asked<'a> {
    pub fn of(method: &str, path: &'a str) -> Self {
        if let Some(below) = path.strip_prefix(PREFIX_OF_MASTER_KEYS) {
            let operation = below.strip_prefix(VERSION_OF_MASTER_KEYS).unwrap_or_default();
            let call = master_keys::Call::of(method, operation);
            return call.map_or(Self::Unknown, Self::OfMasterKeys);
        }
        let below = path.strip_prefix(PREFIX).unwrap_or_default();
        let (version, operation) = below.split_once('/').unwrap_or((below, ""));
        if version != VERSION {
            return Self::OtherVersion(version);
        }
        match (method, operation) {
            ("GET", "info") => Self::Known(Question::Info),
            ("GET", "storageinfo") => Self::Known(Question::StorageInfo),
            ("POST", "service") => Self::OfService,
            ("POST", "background-heal/status") => Self::Known(Question::Healing),
            ("POST", operation) if operation.starts_with("heal/") => Self::OfWalk,
            ("GET", "degraded-objects") => Self::OfDegraded,
            ("GET", "pools/list") => Self::Known(Question::Pools),
            ("GET", "pools/status") => Self::OfPool,
            ("GET", "rebalance/status") => Self::OfRebalance { starts: false },
            ("POST", "rebalance/start") => Self::OfRebalance { starts: true },
            ("GET", "datausageinfo") => Self::Known(Question::DataUsageInfo),
            ("GET", "accountinfo") => Self::OfAccount,
            ("GET", _) if let Some(bucket) = operation.strip_prefix("scanner/status/") => {
                Self::Known(Question::ScanningOf(bucket.to_owned()))
            }
            ("GET", "metrics") => Self::OfScanning,
            _ => {
                let of_settings = settings::Call::of(method, operation).map(Self::OfSettings);
                let of_identities = identities::Call::of(method, operation).map(Self::OfIdentities);
                let of_buckets = buckets::Call::of(method, operation).map(Self::OfBuckets);
                let of_providers = providers::Call::of(method, operation).map(Self::OfProviders);
                let of_unset = Unset::of(method, operation).map(Self::OfUnset);
                let to_look_on = Sight::of(method, operation).map(Self::ToLookOn);
                let of_master_keys =
                    master_keys::Call::of_older(method, operation).map(Self::OfMasterKeys);
                let known = of_settings.or(of_identities).or(of_buckets).or(of_providers);
                let known = known
                    .or(of_master_keys)
                    .or(targets::Call::of(method, operation).map(Self::OfTargets))
                    .or(sites::Call::of(method, operation).map(Self::OfSites))
                    .or(tiers::Call::of(method, operation).map(Self::OfTiers));
                known.or(to_look_on).or(of_unset).unwrap_or(Self::Unknown)
            }
        }
    }
}

/// Asks the survey of this node.
type AskCycles = Rc<dyn Fn() -> LocalBoxFuture<'static, Cycles>>;

/// Answers on one core.
#[derive(Clone)]
pub(crate) struct Admin {
    store: Store,
    overview: Overview,
    deployment: DeploymentId,
    region: Option<String>,
    ending: Ending,
    frost: Frost,
    cycles: AskCycles,
    census: Census,
}

impl Admin {
    pub(crate) fn new(
        store: Store,
        overview: Overview,
        deployment: DeploymentId,
        region: Option<String>,
        ending: Ending,
        frost: Frost,
        cycles: AskCycles,
    ) -> Self {
        Self {
            store,
            overview,
            deployment,
            region,
            ending,
            frost,
            cycles,
            census: Census::default(),
        }
    }

    pub(crate) async fn answer(self, question: Question) -> object::Result<String> {
        let places = &*self.overview.places;
        match question {
            Question::Info => {
                let nodes = self.overview.nodes.ask(places.all_nodes()).await;
                // The rest is worth knowing when too few drives answer to say what there is.
                let (used, region) = join(self.store.used_buckets(), self.region()).await;
                let about = info::About {
                    nodes: &nodes,
                    deployment: self.deployment,
                    region: region.as_deref(),
                    used: used.as_deref().map_err(ToString::to_string),
                };
                Ok(self.overview.look(|sets| info::message(places, sets, &about)).to_string())
            }
            Question::StorageInfo => {
                Ok(self.overview.look(|sets| storage::message(places, sets)).to_string())
            }
            Question::DataUsageInfo => {
                let known = self.census.take(&self.store).await;
                Ok(self.overview.look(|sets| usage::message(sets, &known)).to_string())
            }
            Question::Healing => {
                let nodes = self.overview.nodes.ask(places.all_nodes()).await;
                Ok(self.overview.look(|sets| healing::message(places, sets, &nodes)).to_string())
            }
            Question::Degraded(query) => {
                Ok(degraded::page(&self.store, places, query).await?.to_string())
            }
            Question::Pools => {
                let now = self.store.runtime().wall();
                Ok(self.overview.look(|sets| pools::message(places, sets, now)).to_string())
            }
            Question::Rebalance => {
                let about = rebalance::About::read(&self.store).await?;
                Ok(self.overview.look(|sets| about.message(places, sets)).to_string())
            }
            Question::Walk(asked) => {
                let walks = walk::Walks { store: &self.store, places };
                Ok(walks.answer(asked).await?.to_string())
            }
            Question::Scanning { hosts, is_last } => {
                let cycles = (self.cycles)().await;
                let now = self.store.runtime().wall();
                let message =
                    |sets: &_| scanning::message(places, (sets, &cycles), &hosts, now, is_last);
                Ok(self.overview.look(message).to_string())
            }
            Question::ScanningOf(bucket) => {
                self.store.bucket(&bucket).await?;
                let now = self.store.runtime().wall();
                Ok(self.overview.look(|sets| scanning::of_bucket(places, sets, now)).to_string())
            }
            Question::Service { restarts, is_dry } => {
                Ok(self.end(restarts, is_dry).await.to_string())
            }
            Question::Freeze { is_frozen, is_dry } => {
                Ok(self.freeze(is_frozen, is_dry).await.to_string())
            }
        }
    }
}

impl Admin {
    /// That of the environment, or else the one that is set.
    async fn region(&self) -> Option<String> {
        if self.region.is_some() {
            return self.region.clone();
        }
        let stored = crate::settings::kept(&self.store).await.ok()?;
        stored.get("site", "region").or(stored.get("region", "name")).map(str::to_owned)
    }

    async fn end(&self, restarts: bool, is_dry: bool) -> serde_json::Value {
        let Overview { nodes, places, .. } = &self.overview;
        let outcomes = end_all((nodes, places), (restarts, is_dry), &self.ending).await;
        self.told(if restarts { "restart" } else { "stop" }, is_dry, outcomes)
    }

    async fn freeze(&self, is_frozen: bool, is_dry: bool) -> serde_json::Value {
        let outcomes = match is_dry {
            true => Vec::new(),
            false => self.frost.clone().set_all(is_frozen).await,
        };
        self.told(if is_frozen { "freeze" } else { "unfreeze" }, is_dry, outcomes)
    }

    /// What was done to each node, where that is known already.
    fn told(&self, action: &str, is_dry: bool, outcomes: Outcomes) -> serde_json::Value {
        let outcomes = outcomes.into_iter().chain(std::iter::repeat(Ok(())));
        let results = self.overview.places.nodes.iter().zip(outcomes);
        let results = results.map(|(node, outcome)| match outcome {
            Ok(()) => json!({ "host": node.endpoint }),
            Err(reason) => json!({ "host": node.endpoint, "err": reason }),
        });
        let results: Vec<_> = results.collect();
        json!({ "action": action, "dryRun": is_dry, "results": results })
    }
}

/// Answers the admin calls that need the state of the node.
pub type NodeQueries = Rc<dyn Fn(Question) -> Answer>;
#[cfg(test)]
mod tests;
