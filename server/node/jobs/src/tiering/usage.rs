//! Stores what the sweeps have counted on each tier. The figures are only for display.
//!
//! One value holds the totals of all tiers. If the sweep is divided, each share has a value of its
//! own, so that their writers do not conflict, and the deployment's owner adds these up.

use std::collections::BTreeMap;

use basalt_sets::error::{Error, Result};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Tiering;
use super::share::SweepShare;

const TOTALS: &str = "tier-usage/all";
const SHARES: &str = "tier-usage/share/";
const RACES_MAX: usize = 16;

/// The usage of a tier.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TierUsage {
    pub bytes: u64,
    pub versions: u64,
    /// Those that are the newest of their keys.
    pub objects: u64,
}

impl TierUsage {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            versions: self.versions + other.versions,
            objects: self.objects + other.objects,
        }
    }
}

fn share_name(tier: &str, SweepShare { index, count }: SweepShare) -> String {
    format!("{tier}/{index}-of-{count}")
}

fn decode_totals(stored: Option<&Bytes>) -> BTreeMap<String, TierUsage> {
    stored.and_then(|bytes| serde_json::from_slice(bytes).ok()).unwrap_or_default()
}

impl Tiering {
    /// The usage of each non-empty tier by name, as of the last sweep.
    pub async fn tier_usage(&self) -> Result<BTreeMap<String, TierUsage>> {
        Ok(decode_totals(self.store.values().get(TOTALS).await?.as_ref()))
    }

    /// Updates the total of each of `tiers` whose shares have all been counted. Deletes the counts of
    /// other tiers, and those from a time with another number of sets.
    pub async fn add_up_shares(&self, tiers: &[String]) -> Result<()> {
        let (values, count) = (self.store.values(), self.store.sets().indexes().count());
        let mut shares = BTreeMap::from_iter(values.list(SHARES).await?);
        for tier in tiers {
            let names = (0..count).map(|index| share_name(tier, SweepShare { index, count }));
            let counted =
                names.filter_map(|name| serde_json::from_slice(&shares.remove(&name)?).ok());
            let counted: Vec<TierUsage> = counted.collect();
            if counted.len() == count {
                let total = counted.into_iter().fold(TierUsage::default(), TierUsage::plus);
                self.store_total(tier, total).await?;
            }
        }
        for name in shares.keys() {
            values.update(values.get_for_update(&format!("{SHARES}{name}")).await?, None).await?;
        }
        Ok(())
    }

    pub(super) async fn store_usage(
        &self,
        tier: &str,
        share: SweepShare,
        usage: TierUsage,
    ) -> Result<()> {
        if share == SweepShare::WHOLE {
            return self.store_total(tier, usage).await;
        }
        let values = self.store.values();
        let before = values.get_for_update(&format!("{SHARES}{}", share_name(tier, share))).await?;
        let encoded = Some(serde_json::to_vec(&usage).expect("numbers").into());
        if before.bytes == encoded { Ok(()) } else { values.update(before, encoded).await }
    }

    async fn store_total(&self, tier: &str, usage: TierUsage) -> Result<()> {
        let values = self.store.values();
        for _ in 0..RACES_MAX {
            let before = values.get_for_update(TOTALS).await?;
            let mut all = decode_totals(before.bytes.as_ref());
            if all.insert(tier.to_owned(), usage).unwrap_or_default() == usage {
                return Ok(());
            }
            all.retain(|_, usage| usage.versions > 0);
            let encoded = serde_json::to_vec(&all).expect("texts and numbers");
            match values.update(before, (!all.is_empty()).then(|| encoded.into())).await {
                Err(Error::Conflict) => {}
                stored => return stored,
            }
        }
        Err(Error::Conflict)
    }
}
