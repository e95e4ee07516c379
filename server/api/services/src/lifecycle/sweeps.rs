//! Runs the sweep of each tier in its own task, so that a tier that hangs delays no other.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::SetIndex;
use basalt_iam::identity::{IamRecord, Tier};
use basalt_jobs::{Jobs, SweepShare, TierSweep};
use basalt_store::Result;

use super::Shared;

pub(super) struct Sweeps {
    shared: Rc<Shared>,
    /// `None` for the deployment's owner.
    set: Option<SetIndex>,
    /// A running sweep has a weak reference to its tier's entry, and stops if that is removed.
    tokens: BTreeMap<String, Rc<()>>,
}

impl Sweeps {
    pub(super) fn new(shared: &Rc<Shared>, set: Option<SetIndex>) -> Self {
        Self { shared: Rc::clone(shared), set, tokens: BTreeMap::new() }
    }

    /// Starts a sweep of every tier that has none running.
    pub(super) async fn start_due(&mut self) -> Result<()> {
        let tiering = self.shared.store.tiering();
        let share = tiering.sweep_share(self.set);
        if share.is_none() && self.set.is_some() {
            return Ok(());
        }
        let tiers = self.shared.store.values().list(Tier::FOLDER).await?;
        let tiers = Vec::from_iter(tiers.into_iter().map(|(tier, _)| tier));
        let Some(share) = share else { return tiering.add_up_shares(&tiers).await };
        self.tokens.retain(|_, token| Rc::weak_count(token) > 0);
        for tier in tiers {
            if self.tokens.contains_key(&tier) {
                continue;
            }
            let token = Rc::downgrade(self.tokens.entry(tier.clone()).or_default());
            let shared = Rc::clone(&self.shared);
            self.shared.store.runtime().spawn(async move {
                if let Err(error) = sweep(&shared, &tier, share, token).await {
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

async fn sweep(shared: &Shared, tier: &str, share: SweepShare, token: Weak<()>) -> Result<()> {
    let tiering = shared.store.tiering();
    let sweep = match share {
        SweepShare::WHOLE => TierSweep::begin(&tiering, tier).await?,
        // The total needs a count of every share, also of an empty one.
        share => Some(TierSweep::of_share(&tiering, tier, share)),
    };
    let Some(mut sweep) = sweep else { return Ok(()) };
    while token.strong_count() > 0 {
        let began = shared.store.runtime().now();
        if sweep.step().await? {
            break;
        }
        shared.throttle(shared.store.runtime().now().since(began)).await;
    }
    Ok(())
}
