//! Runs the sweep of each tier in its own task, so that a tier that hangs delays no other.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use basalt_engine::seam::{Clock, Spawn};
use basalt_iam::identity::{IamRecord, Tier};
use basalt_jobs::{Jobs, TierSweep};
use basalt_store::Result;

use super::Shared;

pub(super) struct Sweeps {
    shared: Rc<Shared>,
    /// A running sweep has a weak reference to its tier's entry, and stops if that is removed.
    tokens: BTreeMap<String, Rc<()>>,
}

impl Sweeps {
    pub(super) fn new(shared: &Rc<Shared>) -> Self {
        Self { shared: Rc::clone(shared), tokens: BTreeMap::new() }
    }

    /// Starts a sweep of every tier that has none running.
    pub(super) async fn start_due(&mut self) -> Result<()> {
        self.tokens.retain(|_, token| Rc::weak_count(token) > 0);
        for (tier, _) in self.shared.store.values().list(Tier::FOLDER).await? {
            if self.tokens.contains_key(&tier) {
                continue;
            }
            let token = Rc::downgrade(self.tokens.entry(tier.clone()).or_default());
            let shared = Rc::clone(&self.shared);
            self.shared.store.runtime().spawn(async move {
                if let Err(error) = sweep(&shared, &tier, token).await {
                    tracing::debug!(tier, %error, "tier sweep postponed");
                    shared.reporter.error(&format_args!("sweep of tier {tier}: {error}"));
                }
            });
        }
        Ok(())
    }

    /// Ends each sweep after its current page.
    pub(super) fn stop(&mut self) {
        self.tokens.clear();
    }
}

async fn sweep(shared: &Shared, tier: &str, token: Weak<()>) -> Result<()> {
    let Some(mut sweep) = TierSweep::begin(&shared.store.tiering(), tier).await? else {
        return Ok(());
    };
    while token.strong_count() > 0 {
        let began = shared.store.runtime().now();
        if sweep.step().await? {
            break;
        }
        shared.throttle(shared.store.runtime().now().since(began)).await;
    }
    Ok(())
}
